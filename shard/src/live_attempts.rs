//! The attempts that this leader's tasks are driving.

use std::collections::HashSet;
use std::sync::{Arc, MutexGuard};

use caucus_sync::Mutex;

/// The attempts that one replica is driving. Status requests consult this set.
#[derive(Debug, Default)]
pub(crate) struct LiveAttempts(Mutex<HashSet<u64>>);

/// A guard that owns an attempt. While it exists, no other task drives the attempt or presumes it aborted.
pub(crate) struct AttemptGuard {
    all: Arc<LiveAttempts>,
    pub(crate) attempt: u64,
}

impl LiveAttempts {
    fn lock(&self) -> MutexGuard<'_, HashSet<u64>> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Claims an attempt. Returns `None` if another task is driving it.
    pub(crate) fn take(self: &Arc<Self>, attempt: u64) -> Option<AttemptGuard> {
        self.lock().insert(attempt).then(|| AttemptGuard {
            all: self.clone(),
            attempt,
        })
    }

    /// Whether a task is driving the attempt.
    pub(crate) fn has(&self, attempt: u64) -> bool {
        self.lock().contains(&attempt)
    }
}

impl Drop for AttemptGuard {
    fn drop(&mut self) {
        self.all.lock().remove(&self.attempt);
    }
}
