//! Serializes publications of the same path within one router. Publications through different routers conflict in the
//! store and retry, but retries alone would starve many publishers under contention.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};

use caucus_sync::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::path::Path;

type PathLock = Arc<tokio::sync::Mutex<()>>;

/// One lock for each path that is being published.
#[derive(Debug, Default)]
pub(super) struct PathLocks {
    paths: Mutex<HashMap<Path, PathLock>>,
}

/// Holds a publication's path locks until dropped.
#[derive(Debug)]
pub(super) struct PathGuard<'t> {
    turns: &'t PathLocks,
    paths: Vec<&'t Path>,
    guards: Vec<OwnedMutexGuard<()>>,
}

impl PathLocks {
    fn lock(&self) -> MutexGuard<'_, HashMap<Path, PathLock>> {
        self.paths.lock().expect("the mutex is not poisoned")
    }

    /// Waits for the locks of all paths.
    pub(super) async fn take<'t>(&'t self, paths: impl Iterator<Item = &'t Path>) -> PathGuard<'t> {
        let mut taken = PathGuard {
            turns: self,
            paths: paths.collect(),
            guards: Vec::new(),
        };
        // Lock in sorted order to avoid deadlocks.
        taken.paths.sort_unstable();
        for at in 0..taken.paths.len() {
            let turn = Arc::clone(self.lock().entry(taken.paths[at].clone()).or_default());
            taken.guards.push(turn.lock_owned().await);
        }
        taken
    }
}

impl Drop for PathGuard<'_> {
    fn drop(&mut self) {
        self.guards.clear();
        let mut paths = self.turns.lock();
        for path in &self.paths {
            // The lock has no holder or waiter, and cannot gain one while the map is locked.
            if paths
                .get(*path)
                .is_some_and(|turn| Arc::strong_count(turn) == 1)
            {
                paths.remove(*path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn publications_of_a_path_are_serialized_and_locks_are_freed() {
        let turns = PathLocks::default();
        let path = |text| Path::parse(text).expect("a path");
        let (a, b, c) = (path("ns/a"), path("ns/b"), path("ns/c"));
        let mut first = pin!(turns.take([&b, &a].into_iter()));
        let Some(first) = poll_once(first.as_mut()) else {
            panic!("uncontended locks must be acquired immediately");
        };
        let mut other = pin!(turns.take([&c].into_iter()));
        assert!(poll_once(other.as_mut()).is_some());
        {
            let mut given_up = pin!(turns.take([&a].into_iter()));
            assert!(poll_once(given_up.as_mut()).is_none());
        }
        let mut second = pin!(turns.take([&a, &b].into_iter()));
        assert!(poll_once(second.as_mut()).is_none());
        drop(first);
        assert!(poll_once(second.as_mut()).is_some());
        assert!(turns.lock().is_empty());
    }

    fn poll_once<F: Future>(future: std::pin::Pin<&mut F>) -> Option<F::Output> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            std::task::Poll::Ready(output) => Some(output),
            std::task::Poll::Pending => None,
        }
    }
}
