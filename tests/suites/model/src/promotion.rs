//! Model `promotion`: two followers try to take over from a source that accepts writes.
//!
//! Follower 0 makes up to two attempts, and follower 1 makes one. Each attempt has its own *ticket*. A request to the
//! source or to the catalog may take effect long after its sender has crashed, timed out or aborted.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const WRITERS: &str = "two stores accept writes after a planned promotion";
const LOST: &str = "an acknowledged write is lost";
const REPEATED: &str = "a revision is assigned twice";
const STUCK: &str = "neither a follower nor the source is in charge";
/// The number of writes to the source.
const WRITES: u8 = 1;
/// The follower of each ticket.
const OWNERS: [usize; 3] = [0, 0, 1];

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct PromotionRules {
    /// Whether a follower must win the source's claim before it fences.
    claims: bool,
    /// Whether the fence stops the source's writes.
    fences: bool,
    /// Whether a request lifts only the fence and the claim of its own attempt.
    lifts_own_fence: bool,
    /// Whether the follower applies all changes up to the fence.
    drains: bool,
    /// Whether the fence stays until the catalog has recorded the abort.
    aborts_first: bool,
    /// Whether the catalog takes over only from the state that the driver has read.
    compares_state: bool,
    /// Whether a follower lifts the fences that delayed requests of its earlier attempts have raised.
    lifts_old_fences: bool,
    /// Whether a fenced source discards its data only for a follower that has taken over.
    awaits_takeover: bool,
    /// Whether follower 1 is forced instead.
    is_forced: bool,
    /// Whether a forced promotion skips revisions.
    skips: bool,
    /// Whether a forced promotion deposes the source.
    deposes: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum CatalogPhase {
    #[default]
    Following,
    Promoting,
    Aborting,
    Promoted,
    Forced,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum SourceRequest {
    Claim,
    Fence,
    Lift,
}

/// A driver's progress within a phase, which a crash discards.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum DriverProgress {
    #[default]
    Idle,
    Awaits(SourceRequest),
    Claimed,
    /// The source's last revision is known.
    Fenced(u8),
    Proposed,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Candidate {
    phase: CatalogPhase,
    attempts: usize,
    frontier: u8,
    progress: DriverProgress,
    /// The catalog's record that the running attempt may have sent its claim or its fence.
    may_have_fenced: bool,
    /// The attempt whose command to take over is on its way to the catalog.
    proposed: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct PromotionWorld {
    revision: u8,
    claim: Option<usize>,
    fences: [bool; 3],
    is_deposed: bool,
    /// The number of requests in flight, by ticket and by kind.
    requests: [[u8; 3]; 3],
    followers: [Candidate; 2],
    has_crashed: bool,
}

impl PromotionWorld {
    /// Returns the ticket of a follower's last attempt.
    fn ticket(&self, follower: usize) -> usize {
        2 * follower + self.followers[follower].attempts.saturating_sub(1)
    }

    fn send(&mut self, follower: usize, request: SourceRequest) {
        self.requests[self.ticket(follower)][request as usize] += 1;
        self.followers[follower].progress = DriverProgress::Awaits(request);
    }

    fn enter(&mut self, follower: usize, phase: CatalogPhase) {
        let it = &mut self.followers[follower];
        (it.phase, it.progress) = (phase, DriverProgress::Idle);
        it.may_have_fenced &= phase == CatalogPhase::Aborting;
    }
}

impl PromotionRules {
    fn is_open(&self, s: &PromotionWorld) -> bool {
        !s.is_deposed && (!self.fences || s.fences == [false; 3])
    }

    /// Executes a request in the source. Only a driver that still waits receives the response.
    fn execute(&self, s: &mut PromotionWorld, ticket: usize, request: SourceRequest) {
        s.requests[ticket][request as usize] -= 1;
        let follower = OWNERS[ticket];
        let is_awaited = s.ticket(follower) == ticket
            && s.followers[follower].progress == DriverProgress::Awaits(request)
            && s.requests[ticket][request as usize] == 0;
        let response = match request {
            SourceRequest::Claim => {
                let holder = *s.claim.get_or_insert(ticket);
                (holder == ticket || !self.claims).then_some(DriverProgress::Claimed)
            }
            SourceRequest::Fence => {
                s.fences[ticket] = true;
                Some(DriverProgress::Fenced(s.revision))
            }
            SourceRequest::Lift => {
                let lifts = |of: usize| of == ticket || !self.lifts_own_fence;
                s.fences = [0, 1, 2].map(|of| s.fences[of] && !lifts(of));
                s.claim.take_if(|of| lifts(*of));
                if is_awaited && s.followers[follower].phase == CatalogPhase::Aborting {
                    s.enter(follower, CatalogPhase::Following);
                }
                None
            }
        };
        if let Some(progress) = response.filter(|_| is_awaited) {
            s.followers[follower].progress = progress;
        }
    }

    /// Takes the next step of a follower's driver or operator.
    fn drive(&self, s: &mut PromotionWorld, follower: usize) {
        let it = &mut s.followers[follower];
        match (it.phase, it.progress) {
            (CatalogPhase::Following, _) if self.is_forced && follower == 1 => {
                it.phase = CatalogPhase::Forced;
            }
            (CatalogPhase::Following, _) if it.attempts < 2 - follower => {
                (it.phase, it.attempts) = (CatalogPhase::Promoting, it.attempts + 1);
            }
            (CatalogPhase::Promoting, DriverProgress::Idle) => {
                it.may_have_fenced = true;
                s.send(follower, SourceRequest::Claim);
            }
            (CatalogPhase::Promoting, DriverProgress::Claimed) => {
                s.send(follower, SourceRequest::Fence);
            }
            (CatalogPhase::Promoting, DriverProgress::Fenced(last))
                if it.frontier >= last || !self.drains =>
            {
                (it.proposed, it.progress) = (Some(it.attempts), DriverProgress::Proposed);
            }
            (CatalogPhase::Aborting, _) if !it.may_have_fenced => {
                s.enter(follower, CatalogPhase::Following);
            }
            (CatalogPhase::Aborting, DriverProgress::Idle) => s.send(follower, SourceRequest::Lift),
            (CatalogPhase::Forced, _) => s.is_deposed = self.deposes,
            _ => {}
        }
    }

    /// Applies the command to take over.
    fn take_over(&self, s: &mut PromotionWorld, follower: usize) {
        let it = &mut s.followers[follower];
        let is_current = |of| it.phase == CatalogPhase::Promoting && of == it.attempts;
        let proposed = it.proposed.take();
        if proposed.is_some_and(|of| is_current(of) || !self.compares_state) {
            s.enter(follower, CatalogPhase::Promoted);
        }
    }
}

impl TransitionSystem for PromotionRules {
    type State = PromotionWorld;
    type Action = (&'static str, usize);

    fn init(&self) -> PromotionWorld {
        PromotionWorld::default()
    }

    fn next(&self, s: &PromotionWorld, out: &mut Vec<(Self::Action, PromotionWorld)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut PromotionWorld)| {
            let mut next = *s;
            if is_enabled {
                change(&mut next);
            }
            out.extend((next != *s).then_some((action, next)));
        };
        let may_write = self.is_open(s) && s.revision < WRITES;
        step(may_write, ("write", 0), &|it| it.revision += 1);
        for (ticket, follower) in OWNERS.into_iter().enumerate() {
            for (name, request) in [
                ("claim", SourceRequest::Claim),
                ("fence", SourceRequest::Fence),
                ("lift", SourceRequest::Lift),
            ] {
                let is_sent = s.requests[ticket][request as usize] > 0;
                step(is_sent, (name, ticket), &|it| {
                    self.execute(it, ticket, request);
                });
            }
            let has_taken_over = s.followers[follower].phase == CatalogPhase::Promoted;
            let may_discard = s.fences[ticket] && (has_taken_over || !self.awaits_takeover);
            step(may_discard, ("discard", ticket), &|it| it.is_deposed = true);
            let lifts = s.requests[ticket][SourceRequest::Lift as usize];
            let is_left = (s.fences[ticket] || s.claim == Some(ticket)) && lifts == 0;
            let polls = s.followers[follower].phase == CatalogPhase::Following;
            let finds = self.lifts_old_fences && polls && is_left;
            step(finds, ("find an old fence", ticket), &|it| {
                it.requests[ticket][SourceRequest::Lift as usize] = 1;
            });
        }
        for (at, follower) in s.followers.iter().enumerate() {
            let has_left = [CatalogPhase::Promoted, CatalogPhase::Forced].contains(&follower.phase);
            step(!has_left, ("replicate", at), &|it| {
                it.followers[at].frontier = s.revision;
            });
            step(true, ("drive", at), &|it| self.drive(it, at));
            step(true, ("take over", at), &|it| self.take_over(it, at));
            let is_promoting = follower.phase == CatalogPhase::Promoting;
            step(is_promoting, ("abort", at), &|it| {
                it.enter(at, CatalogPhase::Aborting);
            });
            let is_in_doubt = follower.progress == DriverProgress::Proposed;
            step(is_in_doubt && !self.aborts_first, ("give up", at), &|it| {
                it.send(at, SourceRequest::Lift);
            });
            let may_crash = !s.has_crashed && follower.progress != DriverProgress::Idle;
            step(may_crash, ("crash", at), &|it| {
                (it.has_crashed, it.followers[at].progress) = (true, DriverProgress::Idle);
            });
        }
    }

    fn violation(&self, s: &PromotionWorld) -> Option<&'static str> {
        let in_phase = |phase| s.followers.iter().filter(move |it| it.phase == phase);
        let writers = in_phase(CatalogPhase::Promoted).count() + usize::from(self.is_open(s));
        let is_lost = in_phase(CatalogPhase::Promoted).any(|it| it.frontier < s.revision);
        // The skipped distance exceeds the number of revisions that the source can assign.
        let skipped = if self.skips { WRITES } else { 0 };
        let repeats = in_phase(CatalogPhase::Forced).any(|it| it.frontier + skipped < s.revision);
        let found = [(writers > 1, WRITERS), (is_lost, LOST), (repeats, REPEATED)];
        found.into_iter().find(|it| it.0).map(|it| it.1)
    }

    fn terminal(&self, s: &PromotionWorld) -> Option<&'static str> {
        let has = |phase| s.followers.iter().any(|it| it.phase == phase);
        if has(CatalogPhase::Forced) {
            return self.is_open(s).then_some("the source is never deposed");
        }
        let is_restored = self.is_open(s) && s.claim.is_none();
        (!has(CatalogPhase::Promoted) && !is_restored).then_some(STUCK)
    }
}

/// Returns the cases of model `promotion`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let planned = PromotionRules {
        claims: true,
        fences: true,
        lifts_own_fence: true,
        drains: true,
        aborts_first: true,
        compares_state: true,
        lifts_old_fences: true,
        awaits_takeover: true,
        is_forced: false,
        skips: true,
        deposes: true,
    };
    let forced = PromotionRules {
        is_forced: true,
        ..planned
    };
    cases! {
        "AC correct: two planned promotions": Holds, planned;
        "AC correct: a forced promotion beside a planned one": Holds, forced;
        "AC wrong: a follower fences without the claim": Fails(WRITERS), planned, claims = false;
        "AC wrong: the source is not fenced": Fails(WRITERS), planned, fences = false;
        "AC wrong: an abort lifts every fence": Fails(WRITERS), planned, lifts_own_fence = false;
        "AC wrong: the follower takes over before it has drained": Fails(LOST), planned, drains = false;
        "AC wrong: the fence is lifted while the outcome is unknown": Fails(WRITERS), planned, aborts_first = false;
        "AC wrong: a delayed command takes over after an abort": Fails(WRITERS), planned, compares_state = false;
        "AC wrong: a delayed fence stays": Fails(STUCK), planned, lifts_old_fences = false;
        "AC wrong: a fenced source discards its data during the promotion": Fails(STUCK), planned, awaits_takeover = false;
        "AC wrong: a forced promotion continues at the frontier": Fails(REPEATED), forced, skips = false;
        "AC wrong: a forced promotion leaves the source running": Fails("never deposed"), forced, deposes = false;
    }
}
