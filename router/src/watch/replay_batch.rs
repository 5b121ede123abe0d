//! The spans of one shared read of the history, and the distribution of its events among them.

use std::collections::HashMap;
use std::sync::Arc;

use caucus_api::interests::Interests;
use caucus_api::shard::{Interest, Span};
use caucus_ring::{ClusterMap, VnodeRanges};

use crate::fan_out::event::Event;
use crate::fan_out::group_watches::{SPAN_UPDATES_MAX, UPDATE_BYTES_MAX};

/// The distinct spans of a read.
#[derive(Default)]
pub(super) struct ReplayBatch {
    /// The index of each span in `spans`.
    slots: HashMap<Span, usize>,
    spans: Vec<BatchedSpan>,
    /// The slots with the same keys, which differ in their vnodes.
    by_keys: Interests<Vec<usize>>,
    bytes: usize,
}

struct BatchedSpan {
    /// The vnodes of a range.
    vnodes: Option<VnodeRanges>,
    previous: bool,
    events: Vec<Arc<Event>>,
}

impl ReplayBatch {
    /// Returns the slot of a span, or `None` if the batch is full.
    pub(super) fn add(&mut self, span: &Span, previous: bool) -> Option<usize> {
        if let Some(&slot) = self.slots.get(span) {
            self.spans[slot].previous |= previous;
            return Some(slot);
        }
        let slot = self.spans.len();
        if slot >= SPAN_UPDATES_MAX || self.bytes >= UPDATE_BYTES_MAX {
            return None;
        }
        self.bytes += span.start.len() + span.end.len() + span.vnodes.len();
        self.slots.insert(span.clone(), slot);
        let vnodes = || VnodeRanges::from_packed(&span.vnodes).unwrap_or_default();
        self.spans.push(BatchedSpan {
            vnodes: span.range.then(vnodes),
            previous,
            events: Vec::new(),
        });
        match self.by_keys.get_mut(span) {
            Some(slots) => slots.push(slot),
            None => self.by_keys.insert(span, vec![slot]),
        }
        Some(slot)
    }

    /// Returns one interest for each key or range, because a leader keeps only the last of several.
    pub(super) fn interests(&self) -> Vec<Interest> {
        let interest = |(mut span, slots): (Span, &Vec<usize>)| {
            let mut merged = slots.iter().map(|slot| &self.spans[*slot]);
            if span.range {
                let mut all = VnodeRanges::new();
                let sets = merged.clone().filter_map(|it| it.vnodes.as_ref());
                sets.for_each(|vnodes| all.union_with(vnodes));
                span.vnodes = all.to_packed().into();
            }
            Interest {
                span: Some(span),
                previous: merged.any(|it| it.previous),
            }
        };
        self.by_keys.iter().map(interest).collect()
    }

    /// Assigns events to the spans. `map` has the routing rules of the read.
    pub(super) fn distribute(&mut self, events: Vec<Arc<Event>>, map: &ClusterMap) {
        if let [only] = &mut self.spans[..] {
            only.events = events;
            return;
        }
        for event in events {
            let (key, mut vnode) = (&event.key, None);
            self.by_keys.each(key, |slots| {
                for slot in slots {
                    let span = &mut self.spans[*slot];
                    // A range that another map has routed receives some of its keys from another group.
                    let has_key = |own: &VnodeRanges| {
                        own.contains(*vnode.get_or_insert_with(|| map.vnode(key)), key)
                    };
                    if span.vnodes.as_ref().is_none_or(has_key) {
                        span.events.push(event.clone());
                    }
                }
            });
        }
    }

    /// Returns the events of a slot above a revision.
    pub(super) fn events(&self, slot: usize, after: u64) -> Vec<Arc<Event>> {
        let events = &self.spans[slot].events;
        events[events.partition_point(|event| event.revision <= after)..].to_vec()
    }
}
