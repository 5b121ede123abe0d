//! The shared index: the tickets of writes and views, and the lock around the ranges.

use super::ranges::{IndexedRanges, ScanStep};
use crate::error::Result;
use crate::keys::{StorageId, state_kind};
use crate::{Direction, Op, Space, WriteBatch};
use bytes::Bytes;
use caucus_sync::{Mutex, PublishedU64};
use std::sync::MutexGuard;

/// The length of a storage id and a kind.
const KIND_PREFIX_BYTES: usize = size_of::<StorageId>() + 1;

/// The index of one store. Every write to the store must hold a [`WriteGuard`].
#[derive(Default)]
pub struct LiveKeyIndex {
    state: Mutex<IndexState>,
    /// The lowest unfinished ticket.
    finished_below: PublishedU64,
}

#[derive(Default)]
pub(super) struct IndexState {
    pub(super) ranges: IndexedRanges,
    next_ticket: u64,
    /// The tickets of the writes in progress, in ascending order.
    unfinished: Vec<u64>,
    /// The next ticket at the time when the newest range was added.
    range_added: u64,
}

/// A lower bound of the writes that a view includes.
#[derive(Clone, Copy, Debug)]
pub struct ViewTicket(u64);

/// A write in progress. The guard must live until the batch is visible or has failed.
#[must_use]
pub struct WriteGuard<'a> {
    index: &'a LiveKeyIndex,
    batch: &'a WriteBatch,
    /// `None` if the batch changes no indexed kind.
    ticket: Option<u64>,
}

impl LiveKeyIndex {
    /// Whether a scan can use the index: it reads current keys or history, in ascending order.
    pub fn serves(space: Space, start: &[u8], end: &[u8], direction: Direction) -> bool {
        if direction != Direction::Forward || !is_indexed(space, start) {
            return false;
        }
        let mut prefix = [0; KIND_PREFIX_BYTES];
        prefix.copy_from_slice(&start[..KIND_PREFIX_BYTES]);
        prefix[KIND_PREFIX_BYTES - 1] += 1;
        start < end && end <= &prefix[..]
    }

    /// Returns the ticket for a view that is opened after this call.
    pub fn view_ticket(&self) -> ViewTicket {
        ViewTicket(self.finished_below.get())
    }

    /// Returns an upper bound of the index's memory.
    pub fn memory_bytes(&self) -> usize {
        self.lock().ranges.charged_bytes()
    }

    /// Records the puts of a batch that is about to be written.
    pub fn begin_write<'a>(&'a self, batch: &'a WriteBatch) -> WriteGuard<'a> {
        let changes_indexed_kind = batch.ops().any(|op| match op {
            Op::Put { space, key, .. } | Op::Delete { space, key } => is_indexed(*space, key),
            Op::DeleteRange { space, .. } => *space == Space::State,
        });
        let ticket = changes_indexed_kind.then(|| {
            let mut state = self.lock();
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            state.unfinished.push(ticket);
            state.record_puts(batch, ticket);
            ticket
        });
        WriteGuard {
            index: self,
            batch,
            ticket,
        }
    }

    pub(super) fn step(&self, view: ViewTicket, from: &[u8], end: &Bytes) -> ScanStep {
        self.lock().ranges.step(view.0, from, end)
    }

    pub(super) fn mark_deleted(&self, view: ViewTicket, key: &[u8]) {
        let state = &mut *self.lock();
        state.ranges.mark_deleted(key, view.0, state.next_ticket);
    }

    /// Indexes the run of tombstones at `start`, and returns whether the view can use the result. `first_key` returns the first
    /// key between two bounds in the latest state.
    pub(super) fn add_run(
        &self,
        view: ViewTicket,
        (start, end): (&[u8], &Bytes),
        first_key: impl FnOnce(&[u8], &[u8]) -> Result<Option<Bytes>>,
    ) -> bool {
        let mut state = self.lock();
        let Some(pending) = state.ranges.add(start, end) else {
            return state.ranges.covers(start, view.0);
        };
        state.range_added = state.next_ticket;
        drop(state);
        let first = first_key(&pending.bounds.start, &pending.bounds.end);
        let state = &mut *self.lock();
        match first {
            Ok(first) => (state.ranges).confirm(&pending, first.as_deref(), state.next_ticket),
            // The scan continues without the index, and reports the error if its own view is affected.
            Err(_) => state.ranges.cancel(&pending),
        }
        state.ranges.covers(start, view.0)
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, IndexState> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

impl IndexState {
    fn record_puts(&mut self, batch: &WriteBatch, ticket: u64) {
        if self.ranges.is_empty() {
            return;
        }
        for op in batch.ops() {
            if let Op::Put { space, key, .. } = op
                && is_indexed(*space, key)
            {
                self.ranges.put(key, ticket);
            }
        }
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else {
            return;
        };
        let mut state = self.index.lock();
        if ticket < state.range_added {
            state.record_puts(self.batch, ticket);
        }
        state.unfinished.retain(|other| *other != ticket);
        let lowest = state.unfinished.first().unwrap_or(&state.next_ticket);
        self.index.finished_below.set(*lowest);
    }
}

/// Whether listings read the kind of a key. Every log entry also writes other kinds, which need no lookup.
fn is_indexed(space: Space, key: &[u8]) -> bool {
    let kind = key.get(KIND_PREFIX_BYTES - 1).copied();
    space == Space::State && matches!(kind, Some(state_kind::CURRENT | state_kind::HISTORY))
}
