//! Polls other nodes for their events, and records the nodes that stop responding.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_ring::NodeId;
use tokio::time::{Instant, sleep_until};

use super::{ClusterEvent, ClusterEventKind as Kind, EventLog};
use crate::{Activity, MissingReason, lock};

/// The interval at which a collector polls all nodes.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which other nodes poll the collectors.
const COPY_INTERVAL: Duration = Duration::from_secs(5);
/// The consecutive failed polls after which a node is down. A count, unlike a timeout, ignores a pause of the observer.
const FAILURES_MAX: u32 = 3;
/// Collectors observe one change within this time, and two outages of a node start further apart.
const OBSERVATION_SPAN_MS: u64 = 2500;

/// Keeps this node's timeline current. Never returns.
pub async fn poll_nodes(activity: &Activity) {
    let mut states = BTreeMap::<NodeId, Reachability>::new();
    loop {
        let (begun, time_ms) = (Instant::now(), activity.now_ms());
        let interval = match activity.sources.map() {
            None => COLLECT_INTERVAL,
            Some(map) if activity.is_collector() => {
                let nodes: Vec<_> = map.nodes().iter().map(|node| node.id).collect();
                let missing = BTreeMap::from_iter(activity.pull_events(&nodes).await.missing);
                states.retain(|node, _| map.node(*node).is_some());
                let (observer, mut log) = (activity.settings.node, lock(&activity.events));
                for node in nodes.into_iter().filter(|node| *node != observer) {
                    let poll = PollResult {
                        observer,
                        node,
                        time_ms,
                        missing: missing.get(&node).copied(),
                    };
                    states.entry(node).or_default().update(&poll, &mut log);
                }
                COLLECT_INTERVAL
            }
            Some(map) => {
                states.clear();
                let collectors = map.placement().replicas.iter().map(|replica| replica.node);
                activity.pull_events(&Vec::from_iter(collectors)).await;
                COPY_INTERVAL
            }
        };
        sleep_until(begun + interval).await;
    }
}

struct PollResult {
    observer: NodeId,
    node: NodeId,
    time_ms: u64,
    missing: Option<MissingReason>,
}

/// The state of one node, as one collector observes it.
#[derive(Default)]
struct Reachability {
    /// `None` until this process has established the state.
    is_down: Option<bool>,
    failures: u32,
    first_failure_ms: u64,
}

impl Reachability {
    fn update(&mut self, poll: &PollResult, log: &mut EventLog) {
        let PollResult { observer, node, .. } = *poll;
        self.failures = match poll.missing {
            Some(MissingReason::Unreachable | MissingReason::Timeout) => {
                self.failures.saturating_add(1)
            }
            Some(MissingReason::Unsupported | MissingReason::Busy) | None => 0,
        };
        if self.failures == 1 {
            self.first_failure_ms = poll.time_ms;
        }
        if (1..FAILURES_MAX).contains(&self.failures) {
            return;
        }
        let is_down = self.failures > 0;
        let latest = |kind| log.latest(kind, node).map(|event| event.time_ms);
        // A poll cannot end an outage that began after it.
        let outage_ms = latest(Kind::NodeDown).filter(|begun| is_down || *begun <= poll.time_ms);
        let was_down = self.is_down.replace(is_down);
        if is_down == was_down.unwrap_or_else(|| outage_ms > latest(Kind::NodeUp)) {
            return;
        }
        let (kind, time_ms, verb) = match is_down {
            true => (Kind::NodeDown, self.first_failure_ms, "stopped"),
            false => (Kind::NodeUp, poll.time_ms, "resumed"),
        };
        let event = ClusterEvent::new(
            kind,
            format!("Node {node} {verb} responding to node {observer}"),
        );
        let event = event
            .on_node(node)
            .subject(node)
            .span(time_ms..=time_ms + OBSERVATION_SPAN_MS);
        log.insert(event.observed(observer, time_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a new collector with one poll per second: `x` is a timeout, `o` an older release, and a space no poll.
    fn observe(log: &mut EventLog, observer: u32, polls: &str) -> Vec<String> {
        let mut state = Reachability::default();
        for (second, result) in (0..)
            .zip(polls.chars())
            .filter(|(_, result)| *result != ' ')
        {
            let missing = match result {
                'x' => Some(MissingReason::Timeout),
                'o' => Some(MissingReason::Unsupported),
                _ => None,
            };
            let (observer, node, time_ms) = (NodeId(observer), NodeId(9), second * 1000);
            state.update(
                &PollResult {
                    observer,
                    node,
                    time_ms,
                    missing,
                },
                log,
            );
        }
        log.after(0)
            .map(|event| format!("{} {}", event.kind, event.time_ms / 1000))
            .collect()
    }

    #[test]
    fn brief_failures_older_releases_and_observer_pauses_are_not_outages() {
        assert!(observe(&mut EventLog::default(), 1, ".xx.oooo.x      .").is_empty());
    }

    #[test]
    fn an_outage_is_recorded_once_across_collectors_and_restarts() {
        let log = &mut EventLog::default();
        assert_eq!(observe(log, 1, ".xxxx"), ["node_down 1"]);
        assert_eq!(observe(log, 2, "..xxx"), ["node_down 1"]);
        assert_eq!(observe(log, 1, "      xxx"), ["node_down 1"]);
        assert_eq!(
            observe(log, 2, "         .xxx"),
            ["node_down 1", "node_down 10", "node_up 9"]
        );
    }
}
