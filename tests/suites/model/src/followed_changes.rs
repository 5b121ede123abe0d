//! Model `followed_changes`: two drivers copy a followed store's changes into two groups, while a client reads and watches.
//!
//! The source's revision 1 changes a key in each group, and revision 2 only the key in group 0. A set of revisions is a
//! bit mask. Either driver may claim at any time, and the network repeats and delays every step without limit.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const ABOVE: &str = "a change above the frontier is visible";
const MISSED: &str = "a read misses a change at or below the frontier";
const PARTIAL: &str = "a part of a revision is visible";
const TWICE: &str = "a change is applied twice";
const SKIPPED: &str = "a watch skips a change";
const LAST: u8 = 2;
/// The revisions that change each group.
const CHANGES: [u8; 2] = [0b11, 0b01];

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct IngestRules {
    /// Whether a group refuses the steps of an earlier driver.
    fences_steps: bool,
    /// Whether a group applies each step of a driver only once, and in order.
    numbers_steps: bool,
    /// Whether the catalog refuses the frontier of an earlier driver.
    fences_frontier: bool,
    /// Whether the frontier rises only after all groups have staged the batch.
    awaits_all_groups: bool,
    /// Whether a group commits only what the frontier covers.
    commits_by_frontier: bool,
    /// Whether Begin commits a decided batch.
    begin_commits: bool,
    /// Whether Begin drops an undecided batch.
    begin_drops: bool,
    /// Whether a replica publishes a lock before the log position that admits reads.
    locks_before_position: bool,
    /// Whether a read waits for the batch that it finds staged.
    read_waits: bool,
    /// Whether a progress notification waits for a staged batch below its revision.
    progress_waits: bool,
    /// Whether the reader expects the frontier at its arrival, and not only what its first read has shown.
    expects_frontier: bool,
}

/// A step to all groups. It stages the revisions above `frontier` up to `through`. A driver's first step is Begin.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct DriverStep {
    frontier: u8,
    through: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct IngestDriver {
    /// The fencing number; 0 before the claim.
    number: u8,
    frontier: u8,
    steps: [DriverStep; 5],
    sent: usize,
    /// The groups that have acknowledged the last step.
    acks: [bool; 2],
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct IngestGroup {
    /// The driver and the number of the last step.
    last: (u8, usize),
    /// The staged revisions, and the step that has staged them.
    staged: Option<(u8, DriverStep)>,
    is_lock_late: bool,
    applied: u8,
    /// The revision through which watchers expect no further change.
    resolved: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct IngestWorld {
    driver: u8,
    frontier: u8,
    drivers: [IngestDriver; 2],
    groups: [IngestGroup; 2],
    /// The reader reads the latest state of group 0, and then that of group 1.
    reads_done: usize,
    /// The current read: the frontier at its arrival, and the end of the batch that it has found staged, or 0.
    read: Option<(u8, u8)>,
    seen: u8,
    broken: Option<&'static str>,
}

/// Returns the revisions up to this one.
fn up_to(revision: u8) -> u8 {
    (1 << revision) - 1
}

impl IngestGroup {
    fn lock(&self) -> Option<DriverStep> {
        let staged = self.staged.filter(|_| !self.is_lock_late);
        staged.map(|(_, step)| step)
    }
}

impl IngestDriver {
    fn send(&mut self, through: u8) {
        let frontier = self.frontier;
        self.steps[self.sent] = DriverStep { frontier, through };
        (self.sent, self.acks) = (self.sent + 1, [false; 2]);
    }
}

impl IngestRules {
    /// Delivers a driver's step with this index to a group.
    fn deliver(&self, s: &mut IngestWorld, driver: usize, index: usize, at: usize) {
        let (sender, group) = (&mut s.drivers[driver], &mut s.groups[at]);
        let (id, step) = ((sender.number, index + 1), sender.steps[index]);
        let is_same = id.0 == group.last.0;
        if id.0 < group.last.0 && self.fences_steps {
            return;
        }
        sender.acks[at] |= id.1 == sender.sent;
        if is_same && id.1 <= group.last.1 && self.numbers_steps {
            return;
        }
        group.last = id;
        let is_begin = index == 0;
        let is_decided = |(_, staged): &mut (u8, DriverStep)| {
            (staged.through <= step.frontier || !self.commits_by_frontier)
                && (!is_begin || self.begin_commits)
        };
        if let Some((changes, _)) = group.staged.take_if(is_decided) {
            let twice = (changes & group.applied != 0).then_some(TWICE);
            let skipped = (changes & up_to(group.resolved) != 0).then_some(SKIPPED);
            s.broken = s.broken.or(twice).or(skipped);
            group.applied |= changes;
        }
        group.staged.take_if(|_| is_begin && self.begin_drops);
        let changes = CHANGES[at] & up_to(step.through) & !up_to(step.frontier);
        if changes != 0 {
            let earlier = group.staged.map_or(0, |(earlier, _)| earlier);
            s.broken = s.broken.or((earlier & changes != 0).then_some(TWICE));
            group.staged = Some((earlier | changes, step));
            group.is_lock_late = !self.locks_before_position;
        }
    }

    /// Takes a driver's next step, for which a new batch would end at `through`.
    fn drive(&self, s: &mut IngestWorld, driver: usize, through: u8) {
        let it = &mut s.drivers[driver];
        if it.number == 0 {
            s.driver += 1;
            (it.number, it.frontier) = (s.driver, s.frontier);
            return it.send(0);
        }
        let (last, is_acked) = (it.steps[it.sent - 1], it.acks == [true; 2]);
        if last.through > it.frontier {
            let is_staged = is_acked || it.acks[0] && !self.awaits_all_groups;
            if is_staged && (it.number == s.driver || !self.fences_frontier) {
                (it.frontier, s.frontier) = (last.through, s.frontier.max(last.through));
            }
        } else if is_acked && (through > it.frontier || through == 0 && last.through > 0) {
            it.send(through);
        }
    }

    fn read(&self, s: &mut IngestWorld) {
        let Some(group) = s.groups.get(s.reads_done) else {
            return;
        };
        let lock = group.lock().map_or(0, |step| step.through);
        let Some((frontier, found)) = s.read else {
            s.read = Some((s.frontier, lock));
            return;
        };
        if self.read_waits && (1..=found).contains(&lock) {
            return;
        }
        let lacks = CHANGES[s.reads_done] & !group.applied;
        let missed = self.expects_frontier && lacks & up_to(frontier) != 0;
        let partial = (lacks & s.seen != 0).then_some(PARTIAL);
        s.broken = s.broken.or(missed.then_some(MISSED)).or(partial);
        (s.seen, s.read, s.reads_done) = (group.applied, None, s.reads_done + 1);
    }
}

impl TransitionSystem for IngestRules {
    type State = IngestWorld;
    type Action = (&'static str, [usize; 3]);

    fn init(&self) -> IngestWorld {
        IngestWorld::default()
    }

    fn next(&self, s: &IngestWorld, out: &mut Vec<(Self::Action, IngestWorld)>) {
        let mut step = |action, change: &dyn Fn(&mut IngestWorld)| {
            let mut next = *s;
            change(&mut next);
            out.extend((next != *s).then_some((action, next)));
        };
        // The drivers are interchangeable, so driver 0 claims first.
        for (driver, state) in s.drivers[..=usize::from(s.driver > 0)].iter().enumerate() {
            for through in 0..=LAST {
                let action = ("drive", [driver, through.into(), 0]);
                step(action, &|it| self.drive(it, driver, through));
            }
            for (index, at) in (0..state.sent).flat_map(|it| [(it, 0), (it, 1)]) {
                let action = ("deliver", [driver, index, at]);
                step(action, &|it| self.deliver(it, driver, index, at));
            }
        }
        step(("read", [s.reads_done, 0, 0]), &|it| self.read(it));
        for (at, group) in s.groups.iter().enumerate() {
            let action = ("publish the lock", [at, 0, 0]);
            step(action, &|it| it.groups[at].is_lock_late = false);
            let is_blocked = group.staged.is_some_and(|(_, it)| it.frontier < s.frontier);
            if !is_blocked || !self.progress_waits {
                let action = ("notify of progress", [at, 0, 0]);
                step(action, &|it| it.groups[at].resolved = s.frontier);
            }
        }
    }

    fn violation(&self, s: &IngestWorld) -> Option<&'static str> {
        let is_above = |group: &IngestGroup| group.applied > up_to(s.frontier);
        s.broken.or(s.groups.iter().any(is_above).then_some(ABOVE))
    }

    fn terminal(&self, s: &IngestWorld) -> Option<&'static str> {
        let is_done = s.groups.map(|group| group.applied) == CHANGES && s.reads_done == 2;
        (!is_done).then_some("a change or a read never completes")
    }
}

/// Returns the cases of model `followed_changes`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = IngestRules {
        fences_steps: true,
        numbers_steps: true,
        fences_frontier: true,
        awaits_all_groups: true,
        commits_by_frontier: true,
        begin_commits: true,
        begin_drops: true,
        locks_before_position: true,
        read_waits: true,
        progress_waits: true,
        expects_frontier: true,
    };
    cases! {
        "AB correct: two drivers, a reader and a watcher": Holds, correct;
        "AB wrong: a group accepts an earlier driver": Fails(TWICE), correct, fences_steps = false;
        "AB wrong: a group repeats a step": Fails(TWICE), correct, numbers_steps = false;
        "AB wrong: an earlier driver raises the frontier": Fails(MISSED), correct, fences_frontier = false;
        "AB wrong: the frontier rises before all groups have staged": Fails(MISSED), correct, awaits_all_groups = false;
        "AB wrong: any step commits the staged batch": Fails(ABOVE), correct, commits_by_frontier = false;
        "AB wrong: Begin drops a decided batch": Fails(MISSED), correct, begin_commits = false;
        "AB wrong: Begin keeps an undecided batch": Fails(TWICE), correct, begin_drops = false;
        "AB wrong: a replica publishes its position before the lock": Fails(MISSED), correct, locks_before_position = false;
        "AB wrong: a read passes a staged batch": Fails(MISSED), correct, read_waits = false;
        "AB wrong: the second of two reads passes a staged batch": Fails(PARTIAL), correct, read_waits = false, expects_frontier = false;
        "AB wrong: progress passes a staged batch": Fails(SKIPPED), correct, progress_waits = false;
    }
}
