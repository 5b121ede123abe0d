//! Model `recovery::generations`: fencing by generation. Three nodes are members, and a fourth joins through any of them. Each of two recoveries
//! keeps any set of members, and may stall for ever after any step. No recovery knows the IDs of the nodes that it omits.
//! Any two nodes may meet, and any node may crash, between two steps.

use crate::checker::TransitionSystem;

pub(super) const TWO_SIDES: &str = "two sides both serve after a contact";
pub(super) const STOPS_OWN: &str = "a generation stops one of its own nodes";
pub(super) const STOPS_LATER: &str = "a recovery stops the one that has replaced it";

const NODES: usize = 4;
const JOINER: usize = 3;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(super) struct Generations {
    pub(super) compares: bool,
    /// Whether all survivors store a generation before any of them enters it.
    pub(super) prepares_all: bool,
    /// Whether a generation is numbered above the prepared ones, and not only above the entered ones.
    pub(super) follows_prepared: bool,
    pub(super) breaks_ties: bool,
    /// Whether a joining node registers again if its generation has changed since its request.
    pub(super) rechecks_join: bool,
    pub(super) syncs_join: bool,
}

pub(super) const CORRECT: Generations = Generations {
    compares: true,
    prepares_all: true,
    follows_prepared: true,
    breaks_ties: true,
    rechecks_join: true,
    syncs_join: true,
};

/// A recovery and its generation. The sets are bit masks of nodes.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct GenerationRun {
    number: u8,
    survivors: u8,
    prepared: u8,
    /// Whether the other recovery shares a survivor, and had begun to fence before this one's survey.
    replaces_other: bool,
}

/// A generation is an index into `runs`. Index 0 is the original cluster.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct GenerationsState {
    runs: [GenerationRun; 3],
    current: [u8; NODES],
    durable: [u8; NODES],
    stopped: u8,
    /// The generation that has registered the joining node.
    registrar: Option<u8>,
    has_joined: bool,
    violation: Option<&'static str>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(super) enum GenerationsAction {
    Survey { run: usize, survivors: u8 },
    Prepare { run: usize, node: usize },
    Enter { run: usize, node: usize },
    Meet { node: usize, peer: usize },
    Restart(usize),
    Register(usize),
    Join,
}

type GenerationsSteps = Vec<(GenerationsAction, GenerationsState)>;

fn has(set: u8, node: usize) -> bool {
    set & (1 << node) != 0
}

impl GenerationsState {
    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn serves(&self, node: usize) -> bool {
        !has(self.stopped, node) && (node != JOINER || self.has_joined)
    }

    fn entered(&self, node: usize) -> usize {
        self.current[node].into()
    }

    fn belongs(&self, node: usize, run: usize) -> bool {
        let origin = self.registrar.filter(|_| node == JOINER).unwrap_or(0);
        has(self.runs[run].survivors, node) || usize::from(origin) == run
    }
}

impl Generations {
    fn rank(&self, s: &GenerationsState, run: usize) -> (u8, usize) {
        (s.runs[run].number, if self.breaks_ties { run } else { 0 })
    }

    /// Returns the highest rank that a node has entered or prepared.
    fn newest(&self, s: &GenerationsState, node: usize) -> (u8, usize) {
        let prepared = (1..3).filter(|run| has(s.runs[*run].prepared, node));
        let ranks = prepared
            .filter(|_| self.follows_prepared)
            .map(|run| self.rank(s, run));
        ranks.fold(self.rank(s, s.entered(node)), Ord::max)
    }

    fn survey(&self, s: &GenerationsState, run: usize, out: &mut GenerationsSteps) {
        let has_fenced = (0..NODES).any(|node| s.entered(node) == 3 - run);
        for survivors in 1..1 << NODES {
            let nodes = (0..NODES).filter(|node| has(survivors, *node));
            if nodes.clone().all(|node| s.serves(node)) {
                let started = GenerationRun {
                    number: nodes.map(|node| self.newest(s, node).0).fold(0, u8::max) + 1,
                    survivors,
                    prepared: 0,
                    replaces_other: has_fenced && s.runs[3 - run].survivors & survivors != 0,
                };
                let next = s.with(|n| n.runs[run] = started);
                out.push((GenerationsAction::Survey { run, survivors }, next));
            }
        }
    }

    fn fence(&self, s: &GenerationsState, run: usize, out: &mut GenerationsSteps) {
        let it = s.runs[run];
        let accepts = |node| s.serves(node) && self.newest(s, node) <= self.rank(s, run);
        for node in (0..NODES).filter(|node| has(it.survivors, *node) && accepts(*node)) {
            if !has(it.prepared, node) {
                let next = s.with(|n| n.runs[run].prepared |= 1 << node);
                out.push((GenerationsAction::Prepare { run, node }, next));
            } else if it.prepared == it.survivors || !self.prepares_all {
                let next = s.with(|n| (n.current[node], n.durable[node]) = (run as u8, run as u8));
                out.push((GenerationsAction::Enter { run, node }, next));
            }
        }
    }

    /// Lets `node` learn the generation of a member whose rank is at least its own.
    fn meet(&self, s: &mut GenerationsState, node: usize, theirs: usize) {
        let ours = s.entered(node);
        if self.compares && self.rank(s, ours) < self.rank(s, theirs) {
            if !s.serves(node) || has(s.runs[theirs].prepared, node) {
                s.current[node] = theirs as u8;
            } else {
                s.stopped |= 1 << node;
                let own = s.belongs(node, theirs).then_some(STOPS_OWN);
                s.violation = own.or(s.runs[ours].replaces_other.then_some(STOPS_LATER));
            }
        }
        if s.serves(node) && !s.belongs(node, theirs) {
            s.violation = Some(TWO_SIDES);
        }
    }

    fn join(&self, s: &GenerationsState, out: &mut GenerationsSteps) {
        let own = s.current[JOINER];
        for node in (0..JOINER).filter(|node| s.serves(*node) && s.current[*node] == own) {
            out.push((
                GenerationsAction::Register(node),
                s.with(|n| n.registrar = Some(own)),
            ));
        }
        if s.registrar
            .is_some_and(|it| it == own || !self.rechecks_join)
        {
            let durable = if self.syncs_join { own } else { 0 };
            let next = s.with(|n| (n.has_joined, n.durable[JOINER]) = (true, durable));
            out.push((GenerationsAction::Join, next));
        }
    }
}

impl TransitionSystem for Generations {
    type State = GenerationsState;
    type Action = GenerationsAction;

    fn init(&self) -> GenerationsState {
        GenerationsState::default()
    }

    fn next(&self, s: &GenerationsState, out: &mut GenerationsSteps) {
        if s.violation.is_some() {
            return;
        }
        for run in 1..3 {
            match s.runs[run].survivors {
                0 => self.survey(s, run, out),
                _ => self.fence(s, run, out),
            }
        }
        if !s.has_joined {
            self.join(s, out);
        }
        for node in (0..NODES).filter(|node| !has(s.stopped, *node)) {
            out.push((
                GenerationsAction::Restart(node),
                s.with(|n| n.current[node] = n.durable[node]),
            ));
            let rank = |node| self.rank(s, s.entered(node));
            for peer in
                (0..NODES).filter(|it| *it != node && s.serves(*it) && rank(*it) >= rank(node))
            {
                let next = s.with(|n| self.meet(n, node, s.entered(peer)));
                out.push((GenerationsAction::Meet { node, peer }, next));
            }
        }
    }

    fn violation(&self, s: &GenerationsState) -> Option<&'static str> {
        s.violation
    }

    fn terminal(&self, _: &GenerationsState) -> Option<&'static str> {
        None
    }
}
