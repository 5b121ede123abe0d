//! The results of earlier checks. Every voter stores them, so they survive restarts and leader changes.

use std::time::Duration;

use caucus_api::placement::ConsistencyCheck;
use caucus_api::placement::consistency_check::Outcome;
use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_raft::Group;
use prost::Message;

use super::{Checker, lock};

/// The `record` of [`keys::node`] that stores the history. This value is persisted and must never change.
const CHECKS: u8 = keys::NodeRecordId::Checks as u8;
/// The maximum delay of a group's first check, and of the check after an incomplete one.
const RETRY_AFTER: Duration = Duration::from_secs(3600);

/// At most one entry for each group in each list.
#[derive(Clone, PartialEq, Message)]
pub(super) struct CheckHistory {
    #[prost(message, repeated, tag = "1")]
    last: Vec<ConsistencyCheck>,
    /// The mismatches that no later check has resolved. An incomplete check resolves nothing.
    #[prost(message, repeated, tag = "2")]
    pub(super) mismatches: Vec<ConsistencyCheck>,
}

impl CheckHistory {
    /// An unreadable record counts as empty, so all groups are checked again.
    pub(super) fn load(engine: &dyn Engine) -> CheckHistory {
        let stored = engine.get(Space::State, &keys::node(CHECKS));
        let decoded = stored.ok().flatten().map(CheckHistory::decode);
        decoded.and_then(Result::ok).unwrap_or_default()
    }

    pub(super) fn last(&self, group: u32) -> Option<&ConsistencyCheck> {
        self.last.iter().find(|check| check.group == group)
    }

    pub(super) fn has_mismatch(&self, group: u32) -> bool {
        self.mismatches.iter().any(|check| check.group == group)
    }

    /// Whether the periodic check of a group is due. A result from the distant future counts as old.
    pub(super) fn is_due(
        &self,
        leader: &Group,
        interval: Duration,
        now_ms: u64,
        uptime: Duration,
    ) -> bool {
        let soon = interval.min(RETRY_AFTER);
        let Some(last) = self.last(leader.id()) else {
            return uptime >= soon;
        };
        let age = Duration::from_millis(now_ms.abs_diff(last.time_ms));
        // While a voter is down, an early retry would hash the other replicas without a result.
        let voters = || leader.members().into_iter().flat_map(|it| it.voters);
        match last.outcome() {
            Outcome::Consistent if last.is_partial => age >= soon,
            Outcome::Incomplete if age >= soon && voters().all(|voter| leader.keeps_up(voter)) => {
                true
            }
            Outcome::Incomplete
            | Outcome::Consistent
            | Outcome::Quarantined
            | Outcome::Mismatch => age >= interval,
        }
    }
}

impl Checker {
    /// Stores a result, and drops those of groups that have left this node.
    pub(super) fn remember(&self, check: &ConsistencyCheck) {
        let stored = self.context.host.stored();
        let is_local = |it: &ConsistencyCheck| stored.iter().any(|(group, _)| *group == it.group);
        let mut history = lock(&self.history);
        if history.last(check.group) == Some(check) {
            return;
        }
        history
            .last
            .retain(|it| is_local(it) && it.group != check.group);
        history.last.push(check.clone());
        let is_decided = check.outcome() != Outcome::Incomplete;
        let is_open =
            |it: &ConsistencyCheck| is_local(it) && !(is_decided && it.group == check.group);
        history.mismatches.retain(is_open);
        if check.outcome() == Outcome::Mismatch {
            history.mismatches.push(check.clone());
        }
        let mut batch = WriteBatch::new();
        batch.put(Space::State, keys::node(CHECKS), history.encode_to_vec());
        match self.context.engine.write(batch.essential()) {
            Ok(()) => self.context.engine.sync(Box::new(drop)),
            Err(error) => {
                BackgroundTask::NodeState.failed(format_args!("consistency checks: {error}"))
            }
        }
    }
}
