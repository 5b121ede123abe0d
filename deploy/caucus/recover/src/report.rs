//! The description of a recovered state, and of what it may lack.

use std::collections::BTreeSet;

use caucus_engine::Error;
use caucus_ring::{ClusterMap, VnodeRanges};
use caucus_state::VnodeHolding;
use caucus_state::range_scan::FirstKeys;
use caucus_state::resolved::ResolvedReplicas;
use serde::Serialize;

use crate::plan::OfflineRecovery;
use crate::replay::ReplayedGroup;
use crate::selection::SurvivingReplica;

/// The result of planning a recovery. The field names are those of `caucus recover -o json`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct RecoveryReport {
    /// The revision of the recovered state. No later change is included.
    pub revision: u64,
    /// The state includes every write up to this revision, except those of the missing groups.
    pub complete_through: u64,
    /// The revision under which the backup is stored: the highest that the cluster is known to have reserved.
    pub backup_revision: u64,
    /// The group that lacks the cross-group transaction at the next revision, if that limits `revision`.
    pub limited_by_group: Option<u32>,
    /// The revision after which cross-group transactions may be half applied, if the operator has allowed that.
    pub partial_transactions_after: Option<u64>,
    /// The number of prepared transactions that were committed because another group had committed them.
    pub completed_transactions: u64,
    /// The number of keys.
    pub keys: u64,
    /// The size of all keys and values.
    pub bytes: u64,
    /// The number of vnodes in the ring.
    pub vnodes: u32,
    /// The recovered groups. Group 0 is the placement group.
    pub groups: Vec<GroupRecovery>,
    /// The groups whose data is lost.
    pub missing_groups: Vec<MissingGroup>,
    /// Unusable replicas and other findings.
    pub warnings: Vec<String>,
}

/// The recovered part of one group.
#[derive(Debug, Clone, Default, Serialize)]
pub struct GroupRecovery {
    /// The group.
    pub group: u32,
    /// The directory of the chosen replica.
    pub data_dir: String,
    /// Whether a quorum of replicas has survived, so that the chosen replica has every acknowledged write.
    pub has_quorum: bool,
    /// The number of replayed log entries that were not known to be committed.
    pub unconfirmed_entries: u64,
    /// The number of vnodes that are read from this replica, in whole or in part.
    pub vnodes: u32,
    /// The number of keys.
    pub keys: u64,
    /// The highest revision in the replica.
    pub last_revision: u64,
    /// The group's writes after this revision may be missing.
    pub complete_through: u64,
    /// The number of key changes that the replica has, but that follow the recovered revision.
    pub discarded_changes: u64,
}

/// A group without a usable replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct MissingGroup {
    /// The group; `None` if the catalog, which names the owners, is lost too.
    pub group: Option<u32>,
    /// The number of vnodes that are lost in whole or in part.
    pub vnodes: u32,
    /// The number of those vnodes in which only some key ranges are lost with this group.
    #[serde(skip_serializing_if = "is_zero")]
    pub partial_vnodes: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl MissingGroup {
    pub(crate) fn new(group: Option<u32>, lost: &VnodeRanges) -> MissingGroup {
        let vnodes = lost.vnodes();
        let partial = vnodes.iter().filter(|vnode| lost.is_partial(*vnode));
        MissingGroup {
            group,
            vnodes: vnodes.len() as u32,
            partial_vnodes: partial.count() as u32,
        }
    }
}

impl RecoveryReport {
    /// Describes each missing group with the data that is lost.
    pub(crate) fn describe_missing(&self) -> Vec<String> {
        let describe = |missing: &MissingGroup| {
            let (whole, all) = (missing.vnodes - missing.partial_vnodes, self.vnodes);
            let keys = match (whole, missing.partial_vnodes) {
                (_, 0) => format!("the keys and leases in {whole} of {all} vnodes"),
                (0, partial) => format!("some key ranges in {partial} of {all} vnodes"),
                (_, partial) => format!(
                    "the keys and leases in {whole} of {all} vnodes, and some key ranges in {partial} more"
                ),
            };
            match missing.group {
                Some(0) => {
                    "group 0 (users, roles, quotas, routing rules and the authentication setting)"
                        .to_owned()
                }
                Some(group) => format!("group {group} ({keys})"),
                None => format!("some data groups ({keys})"),
            }
        };
        self.missing_groups.iter().map(describe).collect()
    }
}

impl SurvivingReplica {
    /// Returns the revision through which the replica's leader had confirmed that the committed part lacks no change.
    /// The log of an idle group does not show that.
    fn recorded_resolved(&self) -> u64 {
        let record = ResolvedReplicas::load(&*self.survivor.store);
        let last = self.log.committed.checked_sub(1);
        last.and_then(|last| record.revision(self.stored.group, self.stored.replica, last))
            .unwrap_or(0)
    }
}

impl GroupRecovery {
    fn of(replica: &SurvivingReplica) -> GroupRecovery {
        GroupRecovery {
            group: replica.stored.group,
            data_dir: replica.survivor.name.clone(),
            has_quorum: replica.has_quorum,
            unconfirmed_entries: replica.log.end - replica.log.committed,
            ..GroupRecovery::default()
        }
    }
}

impl OfflineRecovery {
    /// Fills in the revisions and the groups of the report.
    pub(crate) fn summarize(&mut self) -> Result<(), Error> {
        let mut report = self.report.clone();
        for group in self.groups.values() {
            let keys = self.sources.keys(group.id());
            let range = self.key_range(group, &keys);
            let totals = range.count::<Error>(&FirstKeys::new(), &mut |_| Ok(()))?;
            report.keys += totals.keys;
            report.bytes += totals.bytes;
            let mut summary = GroupRecovery {
                vnodes: keys.vnodes().len() as u32,
                keys: totals.keys,
                last_revision: group.published.view().highest,
                ..GroupRecovery::of(&group.replica)
            };
            let cut = self.cut.unwrap_or(u64::MAX);
            group.changes(cut, &mut |first, record| {
                for revision in record.changes.iter().map(|change| first + change.offset) {
                    // The changes of arriving keys can be above the group's own revision.
                    summary.last_revision = summary.last_revision.max(revision);
                    summary.discarded_changes += u64::from(revision > cut);
                }
            })?;
            report.groups.push(summary);
        }
        let last = report.groups.iter().map(|group| group.last_revision).max();
        let last = last.unwrap_or(0);
        report.revision = self.cut.map_or(last, |cut| cut.min(last));
        report.complete_through = report.revision;
        for (summary, group) in report.groups.iter_mut().zip(self.groups.values()) {
            summary.complete_through = self.complete_through(group).min(report.revision);
            if summary.vnodes > 0 {
                report.complete_through = report.complete_through.min(summary.complete_through);
            }
        }
        let completed = self.groups.values().flat_map(|group| &group.completed);
        let completed: BTreeSet<&u64> = completed.filter(|at| **at <= report.revision).collect();
        report.completed_transactions = completed.len() as u64;
        let placement = self.placement.as_ref();
        let ceiling = placement.map_or(0, |placement| placement.catalog.applied().ceiling.0);
        let compacted = self.groups.values().map(|group| group.compacted);
        report.backup_revision = compacted.fold(ceiling.max(last).max(1), u64::max);
        let placement = placement.map(|placement| GroupRecovery::of(&placement.replica));
        report.groups.splice(..0, placement);
        self.report = report;
        Ok(())
    }

    /// Returns the revision through which the keys that are read from a group have every acknowledged write.
    fn complete_through(&self, group: &ReplayedGroup) -> u64 {
        let mut holdings = self.sources.holdings(group.id());
        if !holdings.any(|holding| matches!(holding, VnodeHolding::Frozen(_))) {
            return self.acknowledged_through(group);
        }
        // Any other group may have taken the frozen keys and accepted writes.
        let is_known = |group: &caucus_ring::Group| self.groups.contains_key(&group.id.0);
        let all_known = |map: &ClusterMap| map.groups().iter().all(is_known);
        if !self.map().is_some_and(all_known) {
            return 0;
        }
        let acknowledged = |group| self.acknowledged_through(group);
        self.groups.values().map(acknowledged).min().unwrap_or(0)
    }

    fn acknowledged_through(&self, group: &ReplayedGroup) -> u64 {
        if !group.replica.has_quorum {
            return group.resolved().max(group.replica.recorded_resolved());
        }
        // Only the decision of a coordinator without a quorum can have been lost.
        let has_quorum = |id: u32| {
            self.groups
                .get(&id)
                .is_some_and(|one| one.replica.has_quorum)
        };
        let in_doubt = group.undecided();
        let in_doubt = in_doubt.filter(|txn| {
            !txn.prepare
                .as_ref()
                .is_some_and(|one| has_quorum(one.coordinator))
        });
        in_doubt.map(|txn| txn.floor).min().unwrap_or(u64::MAX)
    }
}
