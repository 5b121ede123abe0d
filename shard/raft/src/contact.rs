//! A replica's contact with the rest of its group, for health reports. No safety property depends on it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use crate::Group;
use crate::members::CAUGHT_UP_LAG_ENTRIES_MAX;

/// A replica's contact with the rest of its group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contact {
    /// The latest term seen.
    pub term: u64,
    /// Whether this replica leads in that term.
    pub leads: bool,
    /// For a leader: a quorum has responded recently. For a follower: a leader has sent a message recently.
    pub has_leader: bool,
    /// The replicas that have not responded to this leader recently.
    pub silent: Vec<u64>,
    /// The replicas that are silent, or lag behind this leader.
    pub out_of_sync: Vec<u64>,
    /// The commit index that the current leader has announced since this replica started.
    pub leader_commit: Option<u64>,
}

impl Group {
    /// A peer is silent after `timeout` without a message.
    pub(crate) fn contact(&self, timeout: Duration) -> Contact {
        let leadership = self.leadership();
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.running_state.is_err() {
            return Contact::default();
        }
        let committed = metrics.cluster_committed;
        let committed = committed.filter(|id| id.leader_id.term == leadership.term);
        let mut contact = Contact {
            term: leadership.term,
            leads: leadership.here,
            has_leader: self
                .last_contact
                .silence()
                .is_some_and(|silence| silence < timeout),
            leader_commit: committed.map(|id| id.index),
            ..Contact::default()
        };
        let Some(replication) = metrics.replication.as_ref().filter(|_| leadership.here) else {
            return contact;
        };
        // A new leader allows its followers the rest of the timeout for their first response.
        let is_new = contact.has_leader;
        let last = metrics.last_log_index.unwrap_or(0);
        for (&id, matched) in replication.iter().filter(|(id, _)| **id != self.replica()) {
            let responds = self
                .acked
                .silence(id)
                .is_some_and(|silence| silence < timeout);
            if !responds && !is_new {
                contact.silent.push(id);
            }
            if !responds
                || matched.is_none_or(|matched| matched.index + CAUGHT_UP_LAG_ENTRIES_MAX < last)
            {
                contact.out_of_sync.push(id);
            }
        }
        let has_quorum = |voters: &BTreeSet<u64>| {
            let responding = voters.iter().filter(|id| !contact.silent.contains(id));
            2 * responding.count() > voters.len()
        };
        let configurations = metrics.membership_config.membership().get_joint_config();
        contact.has_leader = configurations.iter().all(has_quorum);
        contact
    }
}
