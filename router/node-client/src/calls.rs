//! The table of in-flight requests to one node.

use std::collections::HashSet;

use caucus_api::shard::Reply;
use tokio::sync::oneshot;

use crate::CallError;

pub(crate) type CallResult = Result<Reply, CallError>;

/// In-flight requests by call id. An id combines a slot index with the slot's generation, so lookup needs no hashing
/// and a stale id matches nothing.
///
/// Invariant: `free` lists the vacant slots, and `bytes` is the sum of the sizes in the others.
#[derive(Debug, Default)]
pub(crate) struct CallTable {
    slots: Vec<CallSlot>,
    free: Vec<u32>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct CallSlot {
    generation: u32,
    bytes: usize,
    waiting: Option<oneshot::Sender<CallResult>>,
}

impl CallTable {
    /// Returns the number of in-flight requests.
    pub(crate) fn open(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns the total size of in-flight requests.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Registers a request and returns its call id.
    pub(crate) fn insert(&mut self, waiting: oneshot::Sender<CallResult>, bytes: usize) -> u64 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(CallSlot::default());
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        slot.generation = slot.generation.wrapping_add(1);
        slot.bytes = bytes;
        slot.waiting = Some(waiting);
        self.bytes += bytes;
        number(index, slot.generation)
    }

    /// Whether a request is in flight.
    pub(crate) fn contains(&self, call: u64) -> bool {
        let index = call as u32;
        let slot = self.slots.get(index as usize);
        slot.is_some_and(|slot| number(index, slot.generation) == call && slot.waiting.is_some())
    }

    /// Removes a request. Returns `None` if it is not in flight.
    pub(crate) fn remove(&mut self, call: u64) -> Option<oneshot::Sender<CallResult>> {
        let index = call as u32;
        let slot = self.slots.get_mut(index as usize)?;
        if number(index, slot.generation) != call {
            return None;
        }
        let waiting = slot.waiting.take()?;
        self.bytes -= slot.bytes;
        self.free.push(index);
        Some(waiting)
    }

    /// Removes all requests except those in `kept`.
    pub(crate) fn drain_but(&mut self, kept: &HashSet<u64>) -> Vec<oneshot::Sender<CallResult>> {
        let open: Vec<u64> = self
            .slots
            .iter()
            .enumerate()
            .filter(|(_, slot)| slot.waiting.is_some())
            .map(|(index, slot)| number(index as u32, slot.generation))
            .filter(|call| !kept.contains(call))
            .collect();
        open.into_iter()
            .filter_map(|call| self.remove(call))
            .collect()
    }
}

fn number(index: u32, generation: u32) -> u64 {
    u64::from(generation) << 32 | u64::from(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_id_matches_only_its_own_caller() {
        let mut calls = CallTable::default();
        let (first, _first) = oneshot::channel();
        let (second, _second) = oneshot::channel();
        let a = calls.insert(first, 10);
        assert!(calls.remove(a).is_some());
        let b = calls.insert(second, 20);
        assert_ne!(a, b, "a reused slot must get a new call id");
        assert!(calls.remove(a).is_none(), "a late reply");
        assert_eq!((calls.open(), calls.bytes()), (1, 20));
        assert!(calls.remove(b).is_some());
        assert!(calls.remove(b).is_none(), "a second reply");
        assert!(calls.remove(u64::MAX).is_none(), "nonsense");
        assert_eq!((calls.open(), calls.bytes()), (0, 0));
    }

    #[test]
    fn kept_calls_stay_open() {
        let mut calls = CallTable::default();
        let numbers: Vec<u64> = (0..4)
            .map(|_| calls.insert(oneshot::channel().0, 1))
            .collect();
        let kept = HashSet::from([numbers[1], numbers[3]]);
        assert_eq!(calls.drain_but(&kept).len(), 2);
        assert_eq!(calls.open(), 2);
        assert!(calls.remove(numbers[0]).is_none());
        assert!(calls.remove(numbers[3]).is_some());
    }
}
