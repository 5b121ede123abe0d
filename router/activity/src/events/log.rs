//! The bounded set of events that a node knows. Inserting a known event changes nothing, so exchanges between nodes end.

use std::collections::BTreeMap;

use caucus_ring::NodeId;

use super::{ClusterEvent, ClusterEventKind};

/// Each kind has its own limit, so frequent elections do not evict rare events.
const EVENTS_PER_KIND_MAX: usize = 500;
const KINDS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct EventLog {
    /// The events of each kind, oldest first, with the sequence numbers of their insertions.
    kinds: BTreeMap<String, Vec<(u64, ClusterEvent)>>,
    sequence: u64,
}

impl EventLog {
    /// Adds an event. The earliest record of a change replaces its duplicates.
    pub(crate) fn insert(&mut self, mut event: ClusterEvent) {
        if self.kinds.len() == KINDS_MAX && !self.kinds.contains_key(&event.kind) {
            return;
        }
        let events = self.kinds.entry(event.kind.clone()).or_default();
        let position = events.partition_point(|(_, known)| known.order() <= event.order());
        if position == 0 && events.len() == EVENTS_PER_KIND_MAX {
            return;
        }
        if let Some(index) = events
            .iter()
            .position(|(_, known)| known.duplicates(&event))
        {
            if index < position {
                return;
            }
            // A client that follows the timeline may have seen the duplicate's ID.
            event.id = events.remove(index).1.id;
        }
        // A replaced record with a wide span may have left its ID to another change.
        while events.iter().any(|(_, known)| known.id == event.id) {
            event.id.push('+');
        }
        self.sequence += 1;
        events.insert(position, (self.sequence, event));
        if events.len() > EVENTS_PER_KIND_MAX {
            events.remove(0);
        }
    }

    /// The sequence number of the last insertion.
    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The events that were inserted after a sequence number.
    pub(crate) fn after(&self, sequence: u64) -> impl Iterator<Item = &ClusterEvent> {
        let kinds = self
            .kinds
            .values()
            .filter(move |_| sequence < self.sequence);
        let newer = kinds
            .flatten()
            .filter(move |(inserted, _)| *inserted > sequence);
        newer.map(|(_, event)| event)
    }

    /// The newest event of a kind that affects a node.
    pub(crate) fn latest(&self, kind: ClusterEventKind, node: NodeId) -> Option<&ClusterEvent> {
        let mut events = self.kinds.get(kind.name())?.iter().map(|(_, event)| event);
        events.rfind(|event| event.nodes.contains(&node.0))
    }
}

#[cfg(test)]
mod tests {
    use caucus_ring::GroupId;

    use super::*;

    #[test]
    fn duplicates_collapse_to_the_earliest_record_and_keep_their_id() {
        let paused = |observer, time_ms, epochs| {
            let event = ClusterEvent::new(ClusterEventKind::RebalancingPaused, "");
            event
                .subject("cluster")
                .span(epochs)
                .observed(NodeId(observer), time_ms)
        };
        // Node 1 was frozen during two pauses, and saw only their result.
        let records = [
            paused(1, 900, 5..=9),
            paused(2, 100, 5..=5),
            paused(3, 101, 4..=5),
            paused(2, 200, 9..=9),
        ];
        let mut log = EventLog::default();
        records.iter().for_each(|event| log.insert(event.clone()));
        let events: Vec<_> = log.after(0).collect();
        assert_eq!(
            Vec::from_iter(events.iter().map(|event| event.time_ms)),
            [100, 200]
        );
        assert_eq!(events[0].id, records[0].id);
        assert_ne!(events[0].id, events[1].id);

        let settled = log.sequence();
        records.into_iter().for_each(|event| log.insert(event));
        assert_eq!(log.sequence(), settled);
    }

    #[test]
    fn frequent_events_evict_only_their_own_kind_and_do_not_return() {
        let node = NodeId(1);
        let election =
            |term| ClusterEvent::leader_elected(node, GroupId(1), term).observed(node, term);
        let mut log = EventLog::default();
        log.insert(ClusterEvent::node_joined(node).observed(node, 0));
        (1..=700).for_each(|term| log.insert(election(term)));
        assert_eq!(log.after(0).count(), EVENTS_PER_KIND_MAX + 1);
        assert!(log.latest(ClusterEventKind::NodeJoined, node).is_some());

        let settled = log.sequence();
        (1..=701).for_each(|term| log.insert(election(term)));
        assert_eq!(Vec::from_iter(log.after(settled)), [&election(701)]);
    }
}
