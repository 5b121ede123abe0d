//! The events of one connection, on their way from the table of watches to the socket.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};

use caucus_sync::Mutex;
use caucus_zookeeper_wire::EventType;
use tokio::sync::mpsc;

use crate::disconnect::Disconnector;
use crate::failure::ZkFailure;

/// A watch event to send to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notification {
    pub(crate) revision: u64,
    /// The number of the change on this node, which orders the events of one revision. It is 0 for a change that the
    /// client missed while it was disconnected.
    pub(super) sequence: u64,
    pub(crate) what: EventType,
    pub(crate) path: Arc<str>,
}

/// Passes events to a connection, or holds them until its running batch has finished.
pub(crate) struct ZkEventQueue {
    sender: mpsc::Sender<Notification>,
    cut: Disconnector,
    state: Mutex<ZkEventQueueState>,
}

#[derive(Default)]
struct ZkEventQueueState {
    is_holding: bool,
    held: Vec<Notification>,
    /// The number of held events of persistent watches, which count against the capacity of the channel. Any other
    /// held event has consumed a watch, so the limits on watches and on the size of a request bound those.
    persistent: usize,
    /// The reason why an event may have been lost.
    failure: Option<&'static str>,
}

impl ZkEventQueue {
    pub(super) fn new(sender: mpsc::Sender<Notification>, cut: Disconnector) -> ZkEventQueue {
        let state = Mutex::default();
        ZkEventQueue { sender, cut, state }
    }

    fn state(&self) -> MutexGuard<'_, ZkEventQueueState> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    /// Holds all further events until the next [`release`](Self::release). A batch must be running.
    pub(super) fn hold(&self) {
        self.state().is_holding = true;
    }

    /// Closes the connection because an event may be lost. The client then reconnects and restores its watches.
    pub(super) fn fail(&self, reason: &'static str) {
        self.state().failure = Some(reason);
        self.cut.close(reason);
    }

    /// Queues an event. `is_once` states that the event has consumed a one-time watch.
    pub(super) fn push(&self, notification: Notification, is_once: bool) {
        let mut state = self.state();
        if state.failure.is_some() {
            return;
        }
        let reason = if state.is_holding {
            state.persistent += usize::from(!is_once);
            if state.persistent <= self.sender.capacity() {
                state.held.push(notification);
                return;
            }
            "too many events arrived while a watch was being set"
        } else if self.sender.try_send(notification).is_ok() {
            return;
        } else {
            "the client does not read its watch events fast enough"
        };
        state.failure = Some(reason);
        self.cut.close(reason);
    }

    /// Ends a batch that has no pending watch left, and returns all queued events together with the `missed` ones.
    ///
    /// Fails if an event may be lost. A response would advance the client's zxid beyond that event, and `setWatches`
    /// would no longer report it.
    pub(crate) fn release(
        &self,
        receiver: &mut mpsc::Receiver<Notification>,
        missed: Vec<Notification>,
    ) -> Result<ZkBatchEvents, ZkFailure> {
        let mut state = self.state();
        if let Some(reason) = state.failure {
            return Err(ZkFailure::Disconnect(reason.to_owned()));
        }
        let earlier = std::iter::from_fn(|| receiver.try_recv().ok()).collect();
        let mut held = std::mem::take(&mut *state).held;
        drop(state);
        // A change causes one event, however many watches it triggers.
        held.sort_by_key(|event| event.sequence);
        held.dedup_by_key(|event| event.sequence);
        let missed_through = missed.iter().map(|event| event.revision).max();
        held.extend(missed);
        held.sort_by_key(|event| event.revision);
        Ok(ZkBatchEvents {
            earlier,
            held: held.into(),
            missed_through: missed_through.unwrap_or(0),
        })
    }
}

/// The events to send among the responses of a batch.
pub(crate) struct ZkBatchEvents {
    /// The events from before the hold, which precede all responses.
    earlier: VecDeque<Notification>,
    held: VecDeque<Notification>,
    /// The revision of the last missed event. As in ZooKeeper, these events precede the response to `setWatches`.
    missed_through: u64,
}

impl ZkBatchEvents {
    /// Removes the next event that precedes a response with the zxid `seen`.
    pub(crate) fn next_before(&mut self, seen: u64) -> Option<Notification> {
        if let Some(event) = self.earlier.pop_front() {
            return Some(event);
        }
        if self.held.front()?.revision > seen.max(self.missed_through) {
            return None;
        }
        self.held.pop_front()
    }
}
