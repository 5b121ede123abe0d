//! Tracks node liveness and group leaders from node reports.
//!
//! The state lives only in the placement leader's memory, and a report writes nothing to the log. A new leader treats
//! all nodes as alive at the start of its term, so a leader change never looks like a node failure.
//!
//! The module is pure: the caller passes the time as a duration from a fixed origin on its monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_ring::{GroupId, NodeId};

/// The timeouts after which a node is suspect or dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The time without a report after which a node is suspect.
    pub suspect_after: Duration,
    /// The time without a report after which a node is dead and its replicas are rebuilt elsewhere.
    pub dead_after: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            suspect_after: Duration::from_secs(30),
            dead_after: Duration::from_secs(600),
        }
    }
}

/// The liveness timeouts are inconsistent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node must be suspect before it is dead: suspect after {suspect:?}, dead after {dead:?}")]
pub struct InvalidOptions {
    /// The configured suspect timeout.
    pub suspect: Duration,
    /// The configured dead timeout.
    pub dead: Duration,
}

impl Options {
    /// Returns the options if they are valid.
    pub fn validate(self) -> Result<Options, InvalidOptions> {
        if self.suspect_after.is_zero() || self.suspect_after > self.dead_after {
            return Err(InvalidOptions {
                suspect: self.suspect_after,
                dead: self.dead_after,
            });
        }
        Ok(self)
    }
}

/// The liveness of a node, based on the time since its last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeState {
    /// The node reported recently.
    Alive,
    /// The node has not reported within the suspect timeout.
    Suspect,
    /// The node has not reported within the dead timeout.
    Dead,
}

/// The leader of a group, as one of its replicas sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReportedLeader {
    /// The leader's node.
    pub node: NodeId,
    /// The leader's term.
    pub term: u64,
}

/// The aggregate of all reports.
#[derive(Clone, Debug)]
pub struct NodeLiveness {
    options: Options,
    started: Duration,
    /// The time of each node's last report.
    last_report: BTreeMap<NodeId, Duration>,
    /// The leader of each group in the highest term reported.
    leaders: BTreeMap<GroupId, ReportedLeader>,
}

impl NodeLiveness {
    /// Starts tracking at `now`, with no reports.
    pub fn new(options: Options, now: Duration) -> NodeLiveness {
        NodeLiveness {
            options,
            started: now,
            last_report: BTreeMap::new(),
            leaders: BTreeMap::new(),
        }
    }

    /// Records the leaders that a node has reported. A delayed report never overwrites newer information.
    pub fn record_leaders(&mut self, leaders: impl Iterator<Item = (GroupId, ReportedLeader)>) {
        for (group, leader) in leaders {
            let known = self.leaders.entry(group).or_insert(leader);
            // A term has at most one leader, so an equal term adds no information.
            if leader.term > known.term {
                *known = leader;
            }
        }
    }

    /// Records that a node has reported or registered.
    pub fn record_alive(&mut self, node: NodeId, now: Duration) {
        let last_report = self.last_report.entry(node).or_insert(now);
        *last_report = now.max(*last_report);
    }

    /// Returns the time since tracking started.
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.started)
    }

    /// Whether a node has reported or registered since tracking started.
    pub fn has_reported(&self, node: NodeId) -> bool {
        self.last_report.contains_key(&node)
    }

    /// Returns the time since a node's last report, or since tracking started if it never reported.
    pub fn silent_for(&self, node: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.last_report.get(&node).copied().unwrap_or(self.started))
    }

    /// Returns the liveness of a node.
    pub fn state(&self, node: NodeId, now: Duration) -> NodeState {
        let silent = self.silent_for(node, now);
        if silent >= self.options.dead_after {
            NodeState::Dead
        } else if silent >= self.options.suspect_after {
            NodeState::Suspect
        } else {
            NodeState::Alive
        }
    }

    /// Returns the leader of each group in the highest term reported, sorted by group.
    pub fn leaders(&self) -> impl Iterator<Item = (GroupId, ReportedLeader)> + '_ {
        self.leaders.iter().map(|(group, leader)| (*group, *leader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(1);

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn silent_node_becomes_suspect_then_dead() {
        let mut liveness = NodeLiveness::new(Options::default(), seconds(1000));
        liveness.record_alive(NODE, seconds(1100));
        for (now, expected) in [
            (1100, NodeState::Alive),
            (1129, NodeState::Alive),
            (1130, NodeState::Suspect),
            (1699, NodeState::Suspect),
            (1700, NodeState::Dead),
            // A clock that was read before the report arrived.
            (1050, NodeState::Alive),
        ] {
            assert_eq!(liveness.state(NODE, seconds(now)), expected, "{now}");
        }
        liveness.record_alive(NODE, seconds(1800));
        assert_eq!(liveness.state(NODE, seconds(1800)), NodeState::Alive);
    }

    #[test]
    fn timeout_of_unreported_node_counts_from_start() {
        let mut liveness = NodeLiveness::new(Options::default(), seconds(1000));
        assert_eq!(liveness.state(NODE, seconds(1029)), NodeState::Alive);
        assert_eq!(liveness.state(NODE, seconds(1600)), NodeState::Dead);
        liveness.record_alive(NODE, seconds(1600));
        assert_eq!(liveness.state(NODE, seconds(1600)), NodeState::Alive);
    }

    #[test]
    fn a_lower_term_never_overwrites() {
        let mut liveness = NodeLiveness::new(Options::default(), seconds(0));
        let leads =
            |liveness: &NodeLiveness| liveness.leaders().next().map(|(_, l)| (l.node.0, l.term));
        assert_eq!(leads(&liveness), None);
        for (node, term, expected) in [
            (1, 5, (1, 5)),
            (2, 4, (1, 5)),
            (2, 6, (2, 6)),
            (1, 5, (2, 6)),
        ] {
            let leader = ReportedLeader {
                node: NodeId(node),
                term,
            };
            liveness.record_leaders([(GroupId(1), leader)].into_iter());
            assert_eq!(leads(&liveness), Some(expected), "{node} {term}");
        }
        liveness.record_leaders(std::iter::empty());
        assert_eq!(leads(&liveness), Some((2, 6)));
        assert_eq!(liveness.leaders().count(), 1);
    }

    #[test]
    fn options_are_validated() {
        assert!(Options::default().validate().is_ok());
        let options = |suspect, dead| Options {
            suspect_after: seconds(suspect),
            dead_after: seconds(dead),
        };
        assert!(options(2, 1).validate().is_err());
        assert!(options(0, 1).validate().is_err());
        assert!(options(1, 1).validate().is_ok());
    }
}
