//! Compiles the product's lock-free source files against loom. This crate stands in for the crates that they import.

#![cfg(test)]
#![allow(dead_code)]

extern crate self as caucus_api;
extern crate self as caucus_sync;

#[path = "../../../../router/src/failure_streak.rs"]
mod failure_streak;
#[path = "../../../../router/node-client/src/leading.rs"]
mod leading;
#[path = "../../../../shard/foundation/peer/src/overdue.rs"]
mod overdue;
#[path = "../../../../shard/foundation/sync/src/published.rs"]
mod published;
mod races;

use std::sync::Arc;

use loom::sync::{Mutex, atomic};

mod placement {
    #[derive(Debug, Default, Clone, Copy, PartialEq)]
    pub(crate) struct Leading {
        pub(crate) node: u32,
        pub(crate) term: u64,
    }
}

enum RequestBody {
    Get(()),
    Lease(()),
    Write(()),
    Other,
}

/// A linearizable register, which is what `arc_swap` guarantees.
#[derive(Debug, Default)]
struct ArcSwapAny<T>(Mutex<T>);
type ArcSwap<T> = ArcSwapAny<Arc<T>>;
type ArcSwapOption<T> = ArcSwapAny<Option<Arc<T>>>;

impl<T: Clone> ArcSwapAny<T> {
    fn load(&self) -> Box<T> {
        Box::new(self.0.lock().unwrap().clone())
    }

    fn store(&self, value: T) {
        *self.0.lock().unwrap() = value;
    }

    fn rcu<R: Into<T>>(&self, mut update: impl FnMut(&T) -> R) {
        let mut value = self.0.lock().unwrap();
        *value = update(&value).into();
    }
}
