//! Polls other nodes for their events, and records the outages that the placement leader's liveness confirms.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::health::Liveness;
use caucus_ring::NodeId;
use tokio::time::{Instant, sleep_until};

use super::{ClusterEvent, ClusterEventKind as Kind, EventLog};
use crate::queries::NODE_TIMEOUT;
use crate::{Activity, MissingReason, lock};

/// The interval at which a collector polls all nodes.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which other nodes poll the collectors.
const COPY_INTERVAL: Duration = Duration::from_secs(5);
/// Collectors observe one change within this time.
const OBSERVATION_SPAN_MS: u64 = 2500;

/// Keeps this node's timeline current. Never returns.
pub async fn poll_nodes(activity: &Activity) {
    let mut outages = Outages::default();
    loop {
        let begun = Instant::now();
        let interval = match activity.sources.map() {
            None => COLLECT_INTERVAL,
            Some(map) if activity.is_collector() => {
                let nodes: Vec<_> = map.nodes().iter().map(|node| node.id).collect();
                outages.0.retain(|node, _| map.node(*node).is_some());
                collect(activity, &nodes, &mut outages).await;
                COLLECT_INTERVAL
            }
            Some(map) => {
                outages.0.clear();
                let collectors = map.placement().replicas.iter().map(|replica| replica.node);
                activity.pull_events(&Vec::from_iter(collectors)).await;
                COPY_INTERVAL
            }
        };
        sleep_until(begun + interval).await;
    }
}

/// Polls all nodes, and asks the placement leader about those that have stopped or resumed responding.
async fn collect(activity: &Activity, nodes: &[NodeId], outages: &mut Outages) {
    let (begun, observer) = (Instant::now(), activity.settings.node);
    let missing = BTreeMap::from_iter(activity.pull_events(nodes).await.missing);
    // The timeouts of a paused process say nothing about other nodes.
    if begun.elapsed() > 2 * NODE_TIMEOUT {
        return;
    }
    let changed: Vec<_> = nodes
        .iter()
        .filter(|node| **node != observer)
        .map(|node| (*node, missing.get(node).is_some_and(|why| why.is_outage())))
        .filter(|(node, is_down)| outages.is_down(*node, &lock(&activity.events)) != *is_down)
        .collect();
    if changed.is_empty() {
        return;
    }
    let reports = activity.sources.node_reports(NODE_TIMEOUT).await;
    let mut log = lock(&activity.events);
    for (node, is_down) in changed {
        let liveness = reports
            .iter()
            .find(|it| it.node == node.0)
            .map(Liveness::of);
        let observed = (observer, activity.now_ms());
        outages.record((node, is_down), liveness, observed, &mut log);
    }
}

impl MissingReason {
    fn is_outage(self) -> bool {
        match self {
            Self::Unreachable | Self::Timeout => true,
            Self::Unsupported | Self::Busy => false,
        }
    }
}

/// Whether each node is down, as this collector last recorded it. Two collectors that disagree would otherwise keep
/// contradicting each other's events.
#[derive(Default)]
struct Outages(BTreeMap<NodeId, bool>);

impl Outages {
    fn is_down(&mut self, node: NodeId, log: &EventLog) -> bool {
        *self.0.entry(node).or_insert_with(|| is_down_in(log, node))
    }

    /// Records a change if the node's liveness confirms it. Without a placement leader, the poll alone decides.
    fn record(
        &mut self,
        (node, is_down): (NodeId, bool),
        liveness: Option<Liveness>,
        (observer, time_ms): (NodeId, u64),
        log: &mut EventLog,
    ) {
        let (kind, verb, confirmation) = match is_down {
            true => (Kind::NodeDown, "stopped", Liveness::Silent),
            false => (Kind::NodeUp, "resumed", Liveness::Reporting),
        };
        if liveness.is_some_and(|liveness| liveness != confirmation) {
            return;
        }
        self.0.insert(node, is_down);
        if is_down_in(log, node) != is_down {
            let message = format!("Node {node} {verb} responding to node {observer}");
            let event = ClusterEvent::new(kind, message).on_node(node).subject(node);
            let event = event.span(time_ms..=time_ms + OBSERVATION_SPAN_MS);
            log.insert(event.observed(observer, time_ms));
        }
    }
}

fn is_down_in(log: &EventLog, node: NodeId) -> bool {
    let latest = |kind| log.latest(kind, node).map(|event| event.time_ms);
    latest(Kind::NodeDown) > latest(Kind::NodeUp)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a new collector with one poll per second. A space is no poll, `x` a timeout and `.` a response. `states` is the
    /// liveness in each second: silent, reporting, pending, or `-` without a placement leader.
    fn observe(log: &mut EventLog, observer: u32, polls: &str, states: &str) -> Vec<String> {
        let (mut outages, node) = (Outages::default(), NodeId(9));
        for (second, (poll, state)) in (0..).zip(polls.chars().zip(states.chars())) {
            let liveness = match state {
                's' => Some(Liveness::Silent),
                'r' => Some(Liveness::Reporting),
                'p' => Some(Liveness::Pending),
                _ => None,
            };
            if poll != ' ' && outages.is_down(node, log) != (poll == 'x') {
                let observed = (NodeId(observer), second * 1000);
                outages.record((node, poll == 'x'), liveness, observed, log);
            }
        }
        log.after(0)
            .map(|event| format!("{} {}", event.kind, event.time_ms / 1000))
            .collect()
    }

    #[test]
    fn brief_failures_malformed_responses_and_stale_leaders_are_not_outages() {
        assert!(observe(&mut EventLog::default(), 1, ".xx.xx..", "rrrrppss").is_empty());
        assert!(!MissingReason::Unsupported.is_outage() && !MissingReason::Busy.is_outage());
    }

    #[test]
    fn an_outage_is_recorded_without_a_placement_leader() {
        let events = observe(&mut EventLog::default(), 1, ".xxx...", "r----pr");
        assert_eq!(events, ["node_down 1", "node_up 4"]);
    }

    #[test]
    fn an_outage_is_recorded_once_across_collectors_and_restarts() {
        let (log, states) = (&mut EventLog::default(), "rrrssssssrrrs");
        assert_eq!(observe(log, 1, ".xxxx", states), ["node_down 3"]);
        assert_eq!(observe(log, 2, "    xxx", states), ["node_down 3"]);
        assert_eq!(observe(log, 1, "      xx.", states), ["node_down 3"]);
        assert_eq!(
            observe(log, 2, "         .xxx", states),
            ["node_down 3", "node_down 12", "node_up 9"]
        );
    }
}
