//! Keeps the removal of history apart from a follower's copy and from imported changes.

use std::sync::MutexGuard;

use caucus_sync::Mutex;

/// Separates the steps of removal from the copies of a followed store. A copy may store a value again that a step is about
/// to delete with its history record (router/protocols/follower-mode.md).
#[derive(Debug, Default)]
pub(crate) struct RemovalGate(Mutex<RemovalGateState>);

/// The state that stays constant while a step writes.
#[derive(Debug, Default)]
pub(crate) struct RemovalGateState {
    /// The number of starts and ends of copies.
    pub(crate) passed: u64,
    /// The lowest compaction marker that a step may write. The entry that requires it may not have reached the engine yet.
    pub(crate) marker_min: u64,
}

impl RemovalGate {
    /// Records the start or the end of a copy. Waits for a step that is writing.
    pub(crate) fn set_copying(&self, is_copying: bool) {
        let mut gate = self.lock();
        let has_changed = is_copying == gate.passed.is_multiple_of(2);
        gate.passed += u64::from(has_changed);
    }

    /// Keeps later steps from writing a compaction marker below `through`. Waits for a step that is writing.
    pub(crate) fn raise_marker(&self, through: u64) {
        let mut gate = self.lock();
        gate.marker_min = gate.marker_min.max(through);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, RemovalGateState> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}
