//! A breadth-first explicit-state model checker. Only the current layer is held as full states. Each visited state is
//! stored as a 64-bit fingerprint with its parent's fingerprint, so that a shortest counterexample can be replayed.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A finite transition system.
pub(crate) trait TransitionSystem: Sync {
    type State: Copy + Hash + Send + Sync;
    type Action: Debug;
    fn init(&self) -> Self::State;
    /// Appends all successors of a state to `out`. A violation is recorded in the successor state.
    fn next(&self, state: &Self::State, out: &mut Vec<(Self::Action, Self::State)>);
    fn violation(&self, state: &Self::State) -> Option<&'static str>;
    /// Returns the violation, if any, in a state that has no successor.
    fn terminal(&self, state: &Self::State) -> Option<&'static str>;
    /// Describes the last state of a counterexample.
    fn show(&self, _state: &Self::State) -> String {
        String::new()
    }
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) states: u64,
    pub(crate) time: Duration,
    pub(crate) threads: usize,
}

/// The result of a search.
#[derive(Debug)]
pub(crate) struct SearchOutcome {
    pub(crate) states: u64,
    pub(crate) transitions: u64,
    pub(crate) depth: usize,
    pub(crate) terminals: u64,
    /// Whether the search ended without reaching a bound.
    pub(crate) complete: bool,
    /// The violations at the smallest depth, each with the steps that lead to it.
    pub(crate) violations: Vec<(&'static str, Vec<String>)>,
    pub(crate) time: Duration,
}

/// An identity hasher, because fingerprints are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only u64 is hashed")
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value;
    }
}

/// A hasher that packs small fields into words before mixing them.
struct Fingerprint {
    hash: u64,
    word: u64,
    bits: u32,
}

impl Fingerprint {
    fn mix(&mut self, word: u64) {
        let product =
            u128::from(self.hash ^ word).wrapping_mul(0xA076_1D64_78BD_642F_E703_7ED1_A0B4_28DB);
        let folded = ((product >> 64) as u64) ^ (product as u64);
        self.hash = folded.rotate_left(23) ^ word.wrapping_mul(0x8EBC_6AF0_9C88_C6E3);
    }
}

impl Hasher for Fingerprint {
    fn finish(&self) -> u64 {
        self.hash
    }
    #[inline]
    fn write_u8(&mut self, value: u8) {
        self.word = self.word << 8 | u64::from(value);
        self.bits += 8;
        if self.bits == 64 {
            self.mix(self.word);
            (self.word, self.bits) = (0, 0);
        }
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u8(*byte);
        }
    }

    /// Hashes `usize` fields and array lengths. Most values are small, so they are written as varints.
    #[inline]
    fn write_usize(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.write_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.write_u8(value as u8);
    }

    /// Hashes `isize` fields and enum discriminants.
    #[inline]
    fn write_isize(&mut self, value: isize) {
        self.write_usize(value.cast_unsigned());
    }
}

fn fingerprint<S: Hash>(state: &S) -> u64 {
    let mut hasher = Fingerprint {
        hash: 0x9E37_79B9_7F4A_7C15,
        word: 0,
        bits: 0,
    };
    state.hash(&mut hasher);
    // The leading 1 separates last words that differ only in their number of leading zero bytes.
    hasher.mix(1 << hasher.bits | hasher.word);
    hasher.mix(0x5851_F42D_4C95_7F2D);
    // 0 is reserved for the parent of the initial state.
    hasher.finish().max(1)
}

const SHARDS: usize = 64;

/// The parent of each visited state, by fingerprint. The map is sharded to reduce lock contention.
struct VisitedStates(Vec<Mutex<HashMap<u64, u64, BuildHasherDefault<IdentityHasher>>>>);

impl VisitedStates {
    fn new() -> VisitedStates {
        VisitedStates((0..SHARDS).map(|_| Mutex::default()).collect())
    }

    /// Records a state, and returns whether it is new.
    fn insert(&self, print: u64, parent: u64) -> bool {
        let mut shard = self.0[(print >> 58) as usize]
            .lock()
            .expect("the mutex is not poisoned");
        match shard.entry(print) {
            Entry::Occupied(_) => false,
            Entry::Vacant(entry) => {
                entry.insert(parent);
                true
            }
        }
    }

    fn parent(&self, print: u64) -> u64 {
        self.0[(print >> 58) as usize]
            .lock()
            .expect("the mutex is not poisoned")[&print]
    }
}

struct BreadthFirstSearch<'a, M: TransitionSystem> {
    model: &'a M,
    bounds: Bounds,
    began: Instant,
    seen: VisitedStates,
    states: AtomicU64,
    transitions: AtomicU64,
    terminals: AtomicU64,
    found: Mutex<BTreeMap<&'static str, u64>>,
}

/// Explores the whole state space, within the bounds.
#[expect(
    clippy::disallowed_methods,
    reason = "measures how long a search takes"
)]
pub(crate) fn check<M: TransitionSystem>(model: &M, bounds: Bounds) -> SearchOutcome {
    let search = BreadthFirstSearch {
        model,
        bounds,
        began: Instant::now(),
        seen: VisitedStates::new(),
        states: AtomicU64::new(1),
        transitions: AtomicU64::new(0),
        terminals: AtomicU64::new(0),
        found: Mutex::default(),
    };
    search.run()
}

impl<M: TransitionSystem> BreadthFirstSearch<'_, M> {
    fn run(self) -> SearchOutcome {
        let init = self.model.init();
        self.seen.insert(fingerprint(&init), 0);
        let mut layer = vec![init];
        let mut depth = 0;
        let mut complete = true;
        while !layer.is_empty() {
            let next = self.layer(&layer);
            if !self
                .found
                .lock()
                .expect("the mutex is not poisoned")
                .is_empty()
            {
                break;
            }
            if self.exceeds_bounds() {
                complete = false;
                break;
            }
            layer = next;
            depth += 1;
        }
        // Report all violations in the last layer, so that the result does not depend on thread scheduling.
        let found = self
            .found
            .lock()
            .expect("the mutex is not poisoned")
            .clone();
        SearchOutcome {
            states: self.states.load(Ordering::Relaxed),
            transitions: self.transitions.load(Ordering::Relaxed),
            depth,
            terminals: self.terminals.load(Ordering::Relaxed),
            complete,
            violations: found
                .into_iter()
                .map(|(what, print)| (what, self.replay(print)))
                .collect(),
            time: self.began.elapsed(),
        }
    }

    fn exceeds_bounds(&self) -> bool {
        self.states.load(Ordering::Relaxed) > self.bounds.states
            || self.began.elapsed() > self.bounds.time
    }

    fn layer(&self, layer: &[M::State]) -> Vec<M::State> {
        let threads = self.bounds.threads;
        let chunk = 4096.max(layer.len() / (threads * 8) + 1);
        let work = Mutex::new(layer.chunks(chunk));
        let worker = || {
            let (mut next, mut out) = (Vec::new(), Vec::new());
            while !self.exceeds_bounds() {
                let Some(part) = work.lock().expect("the mutex is not poisoned").next() else {
                    break;
                };
                for state in part {
                    self.expand(state, &mut out, &mut next);
                }
            }
            next
        };
        if layer.len() <= 4096 {
            return worker();
        }
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
            let parts = workers
                .into_iter()
                .map(|w| w.join().expect("a worker thread panicked"));
            parts.flatten().collect()
        })
    }

    fn expand(
        &self,
        state: &M::State,
        out: &mut Vec<(M::Action, M::State)>,
        next: &mut Vec<M::State>,
    ) {
        let print = fingerprint(state);
        self.model.next(state, out);
        self.transitions
            .fetch_add(out.len() as u64, Ordering::Relaxed);
        if out.is_empty() {
            self.terminals.fetch_add(1, Ordering::Relaxed);
            self.find(self.model.terminal(state), print);
        }
        for (_, successor) in out.drain(..) {
            let new = fingerprint(&successor);
            if self.seen.insert(new, print) {
                self.states.fetch_add(1, Ordering::Relaxed);
                self.find(self.model.violation(&successor), new);
                next.push(successor);
            }
        }
    }

    fn find(&self, violation: Option<&'static str>, print: u64) {
        if let Some(what) = violation {
            let mut found = self.found.lock().expect("the mutex is not poisoned");
            let least = found.entry(what).or_insert(print);
            *least = print.min(*least);
        }
    }

    fn replay(&self, mut print: u64) -> Vec<String> {
        let mut path = Vec::new();
        while print != 0 {
            path.push(print);
            print = self.seen.parent(print);
        }
        path.reverse();
        let mut state = self.model.init();
        let (mut steps, mut out) = (Vec::new(), Vec::new());
        for print in &path[1..] {
            self.model.next(&state, &mut out);
            let step = out.drain(..).find(|(_, n)| fingerprint(n) == *print);
            let (action, next) = step.expect("the recorded path can be replayed");
            steps.push(format!("{action:?}"));
            state = next;
        }
        steps.push(self.model.show(&state));
        steps
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// A model that counts up to `LAST`, where it reports a violation.
    struct Counter;

    const LAST: usize = 300;

    impl TransitionSystem for Counter {
        type State = usize;
        type Action = ();

        fn init(&self) -> usize {
            0
        }

        fn next(&self, state: &usize, out: &mut Vec<((), usize)>) {
            out.push(((), state + 1));
        }

        fn violation(&self, state: &usize) -> Option<&'static str> {
            (*state == LAST).then_some("the last state is reachable")
        }

        fn terminal(&self, _: &usize) -> Option<&'static str> {
            None
        }
    }

    fn assert_distinct<S: Hash + Debug>(states: impl IntoIterator<Item = S>) {
        let mut seen = HashSet::new();
        for state in states {
            assert!(seen.insert(fingerprint(&state)), "{state:?} collides");
        }
    }

    #[test]
    fn states_that_differ_in_a_usize_field_are_explored() {
        let bounds = Bounds {
            states: 1000,
            time: Duration::MAX,
            threads: 1,
        };
        let outcome = check(&Counter, bounds);
        assert_eq!((outcome.violations.len(), outcome.depth + 1), (1, LAST));
    }

    #[test]
    fn distinct_states_have_distinct_fingerprints() {
        let sizes = [0, 1, 127, 128, 256, 1 << 14, 1 << 31, usize::MAX];
        assert_distinct(sizes.iter().flat_map(|a| sizes.map(|b| (*a, b))));
        assert_distinct([0, 1, 256, -1, -256, isize::MIN]);
        assert_distinct([(0_u8, Some(0_u8)), (1, None)]);
    }
}
