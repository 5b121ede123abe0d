//! Drives a state machine on an engine in memory, as the Raft adapter does.

use std::fmt::Debug;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use caucus_engine::Engine;
use caucus_engine::memory::MemoryEngine;
use caucus_raft::{Position, Reply, StateMachine, StateView, Txn};

pub(crate) static IS_REPLAY: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("FUZZ_REPLAY").is_some());

/// Prints a step of a repeated case.
pub(crate) fn trace(step: &dyn Debug) {
    if *IS_REPLAY {
        println!("{step:?}");
    }
}

pub(crate) struct FuzzedReplica<M, V> {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) published: V,
    machine: M,
    create: fn() -> (M, V),
    at: Position,
    /// The changes of the unfinished apply round.
    round: Option<Txn>,
}

impl<M: StateMachine, V> FuzzedReplica<M, V> {
    pub(crate) fn new(create: fn() -> (M, V)) -> Self {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let (mut machine, published) = create();
        machine.open(&StateView::new(engine.clone(), 1)).unwrap();
        FuzzedReplica {
            engine,
            published,
            machine,
            create,
            at: Position { term: 1, index: 0 },
            round: None,
        }
    }

    pub(crate) fn apply(&mut self, entry: Bytes, responds: bool) -> Reply {
        let txn = self
            .round
            .get_or_insert_with(|| Txn::new(StateView::new(self.engine.clone(), 1)));
        self.at.index += 1;
        self.machine
            .apply(txn, self.at, entry, responds)
            .expect("the entry applies")
    }

    pub(crate) fn end_round(&mut self) {
        if let Some(mut txn) = self.round.take() {
            self.machine.finish(&mut txn).unwrap();
            self.engine.write(txn.into_batch()).unwrap();
            self.machine.published(self.at);
        }
    }

    pub(crate) fn restart(&mut self) {
        self.end_round();
        (self.machine, self.published) = (self.create)();
        self.machine
            .open(&StateView::new(self.engine.clone(), 1))
            .expect("the state opens");
        self.machine.published(self.at);
    }
}
