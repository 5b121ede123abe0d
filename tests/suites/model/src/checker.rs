//! A breadth-first explicit-state model checker. Only the current layer is held as full states. Each visited state is
//! stored as a 64-bit fingerprint with its parent's fingerprint, so that a shortest counterexample can be replayed.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::fingerprint::Fingerprinter;
use crate::visited::VisitedStates;

/// The number of states whose successors are looked up together.
const BATCH: usize = 16;

/// A finite transition system.
pub(crate) trait TransitionSystem: Sync {
    type State: Copy + Hash + Send + Sync;
    type Action: Debug;
    fn init(&self) -> Self::State;
    /// Appends all successors of a state to `out`, and leaves its earlier items unchanged. A violation is recorded in
    /// the successor state.
    fn next(&self, state: &Self::State, out: &mut Vec<(Self::Action, Self::State)>);
    fn violation(&self, state: &Self::State) -> Option<&'static str>;
    /// Returns the violation, if any, in a state that has no successor.
    fn terminal(&self, state: &Self::State) -> Option<&'static str>;
    /// Describes the last state of a counterexample.
    fn show(&self, _state: &Self::State) -> String {
        String::new()
    }
}

/// The effect of an action on a state.
type StateChange<'a, S> = &'a dyn Fn(&mut S);

/// Returns a function that appends a successor of `state` to `out`. It takes a guard, the action and its effect.
pub(crate) fn steps<A, S: Copy>(
    state: &S,
    out: &mut Vec<(A, S)>,
) -> impl FnMut(bool, A, StateChange<'_, S>) {
    move |is_enabled, action, change| {
        if is_enabled {
            let mut next = *state;
            change(&mut next);
            out.push((action, next));
        }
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

/// The fingerprints of a state and of the state from which the search first reached it.
#[derive(Clone, Copy)]
struct Edge {
    print: u64,
    parent: u64,
}

/// The new states that one thread has found in a layer, and the edge to each.
struct LayerPart<S> {
    states: Vec<S>,
    edges: Vec<Edge>,
}

/// The buffers of one thread.
struct Worker<M: TransitionSystem> {
    fingerprinter: Fingerprinter,
    /// The successors of the current batch, with their fingerprints and those of their parents.
    successors: Vec<(M::Action, M::State)>,
    prints: Vec<u64>,
    parents: Vec<u64>,
    found: LayerPart<M::State>,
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
        let print = Fingerprinter::new().of(&init);
        self.seen.insert_all(&[print], drop);
        let mut layer = vec![LayerPart {
            states: vec![init],
            edges: vec![Edge { print, parent: 0 }],
        }];
        // The edges of all layers, from which a counterexample is reconstructed.
        let mut edges = Vec::new();
        let mut depth = 0;
        let mut complete = true;
        while layer.iter().any(|part| !part.states.is_empty()) {
            let next = self.layer(&layer);
            let expanded = std::mem::replace(&mut layer, next);
            edges.extend(expanded.into_iter().map(|part| part.edges));
            if self.has_violation() {
                break;
            }
            if self.exceeds_bounds() {
                complete = false;
                break;
            }
            depth += 1;
        }
        edges.extend(layer.into_iter().map(|part| part.edges));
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
                .map(|(what, print)| (what, self.replay(&edges, print)))
                .collect(),
            time: self.began.elapsed(),
        }
    }

    fn has_violation(&self) -> bool {
        let found = self.found.lock().expect("the mutex is not poisoned");
        !found.is_empty()
    }

    fn exceeds_bounds(&self) -> bool {
        self.states.load(Ordering::Relaxed) > self.bounds.states
            || self.began.elapsed() > self.bounds.time
    }

    fn layer(&self, layer: &[LayerPart<M::State>]) -> Vec<LayerPart<M::State>> {
        const CHUNK: usize = 4096;
        let chunks = layer
            .iter()
            .flat_map(|part| part.states.chunks(CHUNK).zip(part.edges.chunks(CHUNK)));
        let work = Mutex::new(chunks);
        let run_worker = || {
            let mut worker = Worker {
                fingerprinter: Fingerprinter::new(),
                successors: Vec::new(),
                prints: Vec::new(),
                parents: Vec::new(),
                found: LayerPart {
                    states: Vec::new(),
                    edges: Vec::new(),
                },
            };
            // A layer with a violation is always completed, because it may also contain the expected violation.
            while !self.exceeds_bounds() || self.has_violation() {
                let Some((states, edges)) = work.lock().expect("the mutex is not poisoned").next()
                else {
                    break;
                };
                for (states, edges) in states.chunks(BATCH).zip(edges.chunks(BATCH)) {
                    self.expand(states, edges, &mut worker);
                }
            }
            worker.found
        };
        if layer.iter().map(|part| part.states.len()).sum::<usize>() <= CHUNK {
            return vec![run_worker()];
        }
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.bounds.threads)
                .map(|_| scope.spawn(run_worker))
                .collect();
            let parts = workers
                .into_iter()
                .map(|w| w.join().expect("a worker thread panicked"));
            parts.collect()
        })
    }

    fn expand(&self, states: &[M::State], edges: &[Edge], worker: &mut Worker<M>) {
        let Worker {
            fingerprinter,
            successors,
            prints,
            parents,
            found,
        } = worker;
        for (state, edge) in states.iter().zip(edges) {
            self.model.next(state, successors);
            if successors.len() == parents.len() {
                self.terminals.fetch_add(1, Ordering::Relaxed);
                self.find(self.model.terminal(state), edge.print);
            }
            parents.resize(successors.len(), edge.print);
        }
        prints.extend(successors.iter().map(|(_, state)| fingerprinter.of(state)));
        let before = found.states.len();
        self.seen.insert_all(prints, |index| {
            let (state, print, parent) = (&successors[index].1, prints[index], parents[index]);
            self.find(self.model.violation(state), print);
            found.states.push(*state);
            found.edges.push(Edge { print, parent });
        });
        let new = found.states.len() - before;
        self.states.fetch_add(new as u64, Ordering::Relaxed);
        self.transitions
            .fetch_add(prints.len() as u64, Ordering::Relaxed);
        successors.clear();
        prints.clear();
        parents.clear();
    }

    fn find(&self, violation: Option<&'static str>, print: u64) {
        if let Some(what) = violation {
            let mut found = self.found.lock().expect("the mutex is not poisoned");
            let least = found.entry(what).or_insert(print);
            *least = print.min(*least);
        }
    }

    fn replay(&self, edges: &[Vec<Edge>], mut print: u64) -> Vec<String> {
        let mut path = Vec::new();
        // A parent is in an earlier layer than its successors.
        for edge in edges.iter().flatten().rev() {
            if edge.print == print {
                path.push(print);
                print = edge.parent;
            }
        }
        path.reverse();
        let mut state = self.model.init();
        let mut fingerprinter = Fingerprinter::new();
        let (mut steps, mut out) = (Vec::new(), Vec::new());
        for print in &path[1..] {
            self.model.next(&state, &mut out);
            let step = out.drain(..).find(|(_, n)| fingerprinter.of(n) == *print);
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
}
