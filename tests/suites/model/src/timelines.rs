//! Model `timelines`: the lineages of three clusters. Cluster 0 starts as the primary, 1 follows it, and 2 follows either of them.
//! An operator promotes, forces, restores, changes sources and discards copies. A stream of changes runs ahead of the polls
//! that copy the lineage, and a hand-over may be repeated or arrive late. Model `promotion` has the steps of one promotion.

use crate::case::Expected::{Fails, Holds, HoldsSlow};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const TWO_PRIMARIES: &str = "two primaries accept writes after a contact";
const NO_CONTACT: &str = "a demoted cluster and its successor accept writes without a contact";
const HEIR_DEPOSED: &str = "a promotion deposes its own descendant";
const MIXED: &str = "a copy mixes two histories";
const NEEDLESS_STOP: &str = "a follower stops although its stream was never interrupted";

const CLUSTERS: usize = 3;
const WRITES: usize = 2;
const FORKS: usize = 5;
/// The distance between the first revisions of two forced promotions.
const SKIP: u8 = 10;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct TimelineRules {
    /// The number of the operator's commands.
    commands: u8,
    is_chain: bool,
    /// Whether a hand-over compares lineages instead of the numbers of promotions.
    compares: bool,
    ignores_known: bool,
    sender_yields: bool,
    passes_planned: bool,
    polls_at_skips: bool,
    restores_fork: bool,
    /// Whether a hand-over omits the restores that have followed its promotion.
    ends_at_promotion: bool,
    /// Whether the operator only restores and resumes, and a restore leaves no trace but a lower revision.
    is_etcd: bool,
    stores_divergence: bool,
    /// Whether the operator may end a new primary's attempts to reach its former source.
    stops: bool,
    /// Whether a demoted cluster stores its standby as the receiver of its own hand-over.
    remembers_standby: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum TimelineRole {
    #[default]
    Primary,
    Following,
    Diverged,
    Demoted(u8),
    Deposed,
}
use TimelineRole::{Demoted, Deposed, Diverged, Following, Primary};

/// One cluster. `writes` and `forks` are bit sets.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct TimelineCluster {
    role: TimelineRole,
    /// The followed cluster, or the one that a primary or a demoted cluster must notify of its promotion.
    source: Option<u8>,
    is_streaming: bool,
    revision: u8,
    writes: u8,
    forks: u8,
    forced_to: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct TimelineState {
    clusters: [TimelineCluster; CLUSTERS],
    write_revisions: [u8; WRITES],
    fork_revisions: [u8; FORKS],
    /// The sets of forks by kind.
    planned: u8,
    forced: u8,
    restores: u8,
    commands: u8,
    /// The sender of a hand-over that is still in the network, and its state at that time.
    delayed: Option<(u8, TimelineCluster)>,
    violation: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
enum TimelineAction {
    Write,
    Poll,
    Apply,
    HandOver,
    HandOverWithoutReply,
    LateHandOver,
    Promote,
    Force,
    Restore,
    Stop,
    Follow(u8),
    Discard(u8),
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl TimelineState {
    fn fail_if(&mut self, condition: bool, violation: &'static str) {
        self.violation = self.violation.or(condition.then_some(violation));
    }

    /// Adds a fork to a cluster's lineage, and returns its bit.
    fn fork(&mut self, at: usize, revision: u8) -> u8 {
        let index = (self.planned | self.forced | self.restores).count_ones();
        self.fork_revisions[index as usize] = revision;
        self.clusters[at].forks |= 1 << index;
        1 << index
    }

    fn adopt(&mut self, at: usize, from: TimelineCluster) {
        let own = &mut self.clusters[at];
        (own.forks, own.forced_to) = (from.forks, from.forced_to);
    }

    /// Ends the streams from a cluster that replaces its data.
    fn end_streams(&mut self, from: usize) {
        for other in &mut self.clusters {
            other.is_streaming &= other.source != Some(from as u8);
        }
    }
}

impl TimelineRules {
    fn continues(self, s: &TimelineState, own: TimelineCluster, source: TimelineCluster) -> bool {
        let passed = if self.passes_planned { s.planned } else { 0 };
        let forks = (own.forks ^ source.forks) & !(source.forks & passed);
        let is_kept = |it: usize| forks & (1 << it) == 0 || own.revision <= s.fork_revisions[it];
        own.revision <= source.revision && (0..FORKS).all(is_kept)
    }

    /// Compares a follower with its source, and returns whether it continues.
    fn poll(self, s: &mut TimelineState, at: usize) -> Option<bool> {
        let own = s.clusters[at];
        require(own.role == Following)?;
        let source = s.clusters[usize::from(own.source?)];
        let continues = self.continues(s, own, source);
        s.clusters[at].is_streaming = continues;
        if continues {
            s.adopt(at, source);
        } else {
            s.clusters[at].role = Diverged;
            s.fail_if(own.is_streaming, NEEDLESS_STOP);
        }
        Some(continues)
    }

    fn apply(self, s: &mut TimelineState, at: usize) -> Option<()> {
        let own = s.clusters[at];
        require(own.role == Following && own.is_streaming)?;
        let source = s.clusters[usize::from(own.source?)];
        let skips = source.revision / SKIP > own.revision / SKIP;
        if skips && self.polls_at_skips && !self.poll(s, at)? {
            return Some(());
        }
        let later = (0..WRITES).filter(|it| s.write_revisions[*it] > own.revision);
        let writes = own.writes | (source.writes & later.map(|it| 1 << it).sum::<u8>());
        (s.clusters[at].writes, s.clusters[at].revision) = (writes, source.revision);
        s.fail_if(writes != source.writes, MIXED);
        Some(())
    }

    /// Delivers a hand-over, and returns whether the receiver confirms it.
    fn receive(self, s: &mut TimelineState, at: usize, from: u8, ticket: TimelineCluster) -> bool {
        let (own, promotions) = (s.clusters[at], s.planned | s.forced);
        let count = |it: TimelineCluster| (it.forks & promotions).count_ones();
        let is_known = ticket.forks & !own.forks & promotions == 0;
        let is_in_charge = matches!(own.role, Primary | Demoted(_));
        let prevails = match self.compares {
            true => own.forced_to > ticket.forced_to,
            false => count(own) >= count(ticket),
        };
        if is_in_charge && prevails {
            return false;
        }
        if !is_in_charge || (is_known && self.ignores_known) {
            return is_known;
        }
        s.fail_if(is_known, HEIR_DEPOSED);
        let follows = own.role == Demoted(from) && own.forced_to == ticket.forced_to;
        s.clusters[at].role = if follows { Following } else { Deposed };
        s.clusters[at].source = follows.then_some(from);
        if follows {
            s.adopt(at, ticket);
        }
        true
    }

    fn hand_over(self, s: &mut TimelineState, at: usize, has_reply: bool) -> Option<()> {
        let mut own = s.clusters[at];
        require(own.role == Primary)?;
        let to = usize::from(own.source?);
        if self.ends_at_promotion {
            own.forks &= u8::MAX >> (own.forks & !s.restores).leading_zeros();
        }
        let is_confirmed = self.receive(s, to, at as u8, own);
        if !has_reply {
            s.delayed = Some((at as u8, own));
            return Some(());
        }
        let rival = s.clusters[to];
        if is_confirmed {
            s.clusters[at].source = None;
        } else if self.sender_yields && rival.role == Primary && rival.forced_to > own.forced_to {
            self.receive(s, at, to as u8, rival);
        }
        let both_write = rival.role == Primary && s.clusters[at].role == Primary;
        s.fail_if(both_write, TWO_PRIMARIES);
        Some(())
    }

    fn promote(self, s: &mut TimelineState, at: usize) -> Option<()> {
        let source = usize::from(s.clusters[at].source?);
        require(!self.is_etcd && s.clusters[source].role == Primary && self.poll(s, at)?)?;
        self.apply(s, at)?;
        s.clusters[source].role = Demoted(at as u8);
        s.clusters[source].source = self.remembers_standby.then_some(at as u8);
        s.planned |= s.fork(at, s.clusters[at].revision);
        (s.clusters[at].role, s.clusters[at].is_streaming) = (Primary, false);
        Some(())
    }

    fn force(self, s: &mut TimelineState, at: usize) -> Option<()> {
        require(!self.is_etcd && s.clusters[at].role != Primary)?;
        if let Demoted(standby) = s.clusters[at].role {
            let successor = s.clusters[usize::from(standby)];
            let meets = successor.source == Some(at as u8) || s.clusters[at].source.is_some();
            s.fail_if(successor.role == Primary && !meets, NO_CONTACT);
        }
        s.forced |= s.fork(at, s.clusters[at].revision);
        let (own, above) = (&mut s.clusters[at], s.forced.count_ones() as u8 * SKIP);
        (own.role, own.is_streaming) = (Primary, false);
        (own.revision, own.forced_to) = (above, above);
        Some(())
    }

    /// Loses the writes of a primary, as a restore or a group recovery does.
    fn restore(self, s: &mut TimelineState, at: usize) -> Option<()> {
        require(s.clusters[at].role == Primary && s.clusters[at].writes != 0)?;
        s.clusters[at].writes = 0;
        s.end_streams(at);
        if self.is_etcd {
            // No follower can detect a restore of etcd unless it sees the lower revision.
            s.clusters[at].revision = 1;
            for other in 0..CLUSTERS {
                self.poll(s, other);
            }
        } else if self.restores_fork {
            s.restores |= s.fork(at, 0);
        }
        Some(())
    }

    fn follow(self, s: &mut TimelineState, at: usize, to: u8, discards: bool) -> Option<()> {
        let (own, source) = (s.clusters[at], s.clusters[usize::from(to)]);
        require(usize::from(to) != at && own.revision <= source.revision)?;
        require(!self.is_etcd || to == 0)?;
        if discards {
            require(matches!(own.role, Following | Diverged | Deposed))?;
            s.clusters[at] = source;
            s.end_streams(at);
        } else {
            let is_barred = self.stores_divergence && own.source == Some(to);
            require(own.role == Following || (own.role == Diverged && !is_barred))?;
            require(self.continues(s, own, source))?;
        }
        let own = &mut s.clusters[at];
        (own.role, own.source, own.is_streaming) = (Following, Some(to), false);
        Some(())
    }

    fn step(self, s: &mut TimelineState, at: usize, action: TimelineAction) -> Option<()> {
        match action {
            TimelineAction::Write => {
                let index = s.write_revisions.iter().position(|it| *it == 0)?;
                let own = &mut s.clusters[at];
                (own.revision, own.writes) = (own.revision + 1, own.writes | (1 << index));
                s.write_revisions[index] = own.revision;
                require(own.role == Primary)
            }
            TimelineAction::Poll => self.poll(s, at).map(drop),
            TimelineAction::Apply => self.apply(s, at),
            TimelineAction::HandOver => self.hand_over(s, at, true),
            TimelineAction::HandOverWithoutReply => self.hand_over(s, at, false),
            TimelineAction::LateHandOver => {
                let (from, ticket) = s.delayed.filter(|it| it.1.source == Some(at as u8))?;
                self.receive(s, at, from, ticket);
                Some(())
            }
            TimelineAction::Promote => self.promote(self.charge(s)?, at),
            TimelineAction::Force => self.force(self.charge(s)?, at),
            TimelineAction::Restore => self.restore(self.charge(s)?, at),
            TimelineAction::Stop => {
                require(self.stops && s.clusters[at].role == Primary)?;
                self.charge(s)?.clusters[at].source.take().map(drop)
            }
            TimelineAction::Follow(to) => self.follow(self.charge(s)?, at, to, false),
            TimelineAction::Discard(to) => self.follow(self.charge(s)?, at, to, true),
        }
    }

    /// Counts a command of the operator.
    fn charge(self, s: &mut TimelineState) -> Option<&mut TimelineState> {
        s.commands += 1;
        (s.commands <= self.commands).then_some(s)
    }
}

impl TransitionSystem for TimelineRules {
    type State = TimelineState;
    type Action = (usize, TimelineAction);

    fn init(&self) -> TimelineState {
        let mut s = TimelineState::default();
        // An empty store is at revision 1, so no copy continues across a fork at revision 0.
        for cluster in &mut s.clusters {
            cluster.revision = 1;
        }
        for (at, source) in [(1, 0), (2, u8::from(self.is_chain))] {
            (s.clusters[at].role, s.clusters[at].source) = (Following, Some(source));
        }
        s
    }

    fn next(&self, s: &TimelineState, out: &mut Vec<(Self::Action, TimelineState)>) {
        use TimelineAction as A;
        let sources = (0..CLUSTERS as u8).flat_map(|to| [A::Follow(to), A::Discard(to)]);
        let contacts = [A::HandOver, A::HandOverWithoutReply, A::LateHandOver];
        let others = [
            A::Write,
            A::Poll,
            A::Apply,
            A::Promote,
            A::Force,
            A::Restore,
            A::Stop,
        ];
        for action in sources.chain(contacts).chain(others) {
            for at in 0..CLUSTERS {
                let mut next = *s;
                if s.violation.is_none() && self.step(&mut next, at, action).is_some() {
                    out.push(((at, action), next));
                }
            }
        }
    }

    fn violation(&self, s: &TimelineState) -> Option<&'static str> {
        s.violation
    }

    fn terminal(&self, _: &TimelineState) -> Option<&'static str> {
        None
    }
}

pub(crate) fn cases() -> Vec<ModelCase> {
    let star = TimelineRules {
        commands: 3,
        is_chain: false,
        compares: true,
        ignores_known: true,
        sender_yields: true,
        passes_planned: true,
        polls_at_skips: true,
        restores_fork: true,
        ends_at_promotion: true,
        is_etcd: false,
        stores_divergence: true,
        stops: false,
        remembers_standby: true,
    };
    cases! {
        "AE correct: two standbys": Holds, star;
        "AE correct: a chain": Holds, star, is_chain = true;
        "AE correct: two standbys and five commands": HoldsSlow, star, commands = 5;
        "AE correct: a chain and five commands": HoldsSlow, star, commands = 5, is_chain = true;
        "AE correct: a restored etcd": Holds, star, is_etcd = true;
        "AE correct: a stop precedes the hand-over": Holds, star, stops = true;
        "AE wrong: a demoted cluster cannot reach its standby": Fails(NO_CONTACT), star, stops = true, remembers_standby = false;
        "AE wrong: a hand-over compares the numbers of promotions": Fails(TWO_PRIMARIES), star, compares = false;
        "AE wrong: a late hand-over takes effect": Fails(HEIR_DEPOSED), star, ignores_known = false;
        "AE wrong: only the receiver of a hand-over yields": Fails(TWO_PRIMARIES), star, sender_yields = false;
        "AE wrong: a planned promotion of the source limits the frontier": Fails(NEEDLESS_STOP), star, passes_planned = false;
        "AE wrong: a stream passes skipped revisions without a poll": Fails(NEEDLESS_STOP), star, polls_at_skips = false, is_chain = true;
        "AE wrong: a restore is no fork": Fails(MIXED), star, restores_fork = false;
        "AE wrong: a former primary adopts a later restore": Fails(MIXED), star, ends_at_promotion = false;
        "AE wrong: a diverged follower resumes": Fails(MIXED), star, is_etcd = true, stores_divergence = false;
    }
}
