//! Plans a recovery: chooses the replicas and the cut, and refuses a loss that the operator has not accepted.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_engine::{Engine, Error};
use caucus_ring::ClusterMap;
use caucus_state::VnodeHolding;
use caucus_state::changes::removed_through;

use crate::cut::{PartialTxn, TxnAudit, complete_transactions};
use crate::error::RecoverError;
use crate::ownership::KeySources;
use crate::replay::{RecoveredPlacement, ReplayedGroup};
use crate::report::{MissingGroup, RecoveryReport};
use crate::selection::{CheckProgress, SelectedReplicas, Survivor};

/// The choices of the operator.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct RecoveryOptions {
    /// Discard all changes after this revision.
    #[arg(long, value_name = "REVISION")]
    pub to_revision: Option<u64>,
    /// Continue without the groups that have no usable replica. Their data is lost.
    #[arg(long)]
    pub allow_missing_groups: bool,
    /// Keep every surviving write, even if cross-group transactions are then half applied.
    #[arg(long)]
    pub allow_partial_transactions: bool,
    /// Prefer the replicas that were set aside to the current ones. The state then lacks the later writes of their groups.
    #[arg(long)]
    pub set_aside: bool,
}

/// A consistent state of a cluster, reconstructed from surviving replicas.
pub struct OfflineRecovery {
    pub(crate) placement: Option<RecoveredPlacement>,
    pub(crate) groups: BTreeMap<u32, ReplayedGroup>,
    pub(crate) sources: KeySources,
    /// The revision at which the replicas are read; `None` for their latest state.
    pub(crate) cut: Option<u64>,
    /// The description of the state, and of what it may lack.
    pub report: RecoveryReport,
}

impl OfflineRecovery {
    /// Verifies and replays the best replica of each group. The stores must belong to one cluster, and are only read.
    /// `scratch` must be empty.
    ///
    /// # Errors
    ///
    /// See [`RecoverError`].
    pub fn plan(
        survivors: &[Survivor],
        scratch: &Arc<dyn Engine>,
        options: RecoveryOptions,
        on_progress: &dyn Fn(CheckProgress),
    ) -> Result<OfflineRecovery, RecoverError> {
        let SelectedReplicas {
            placement,
            mut groups,
            warnings,
        } = SelectedReplicas::load(survivors, scratch, options.set_aside, on_progress)?;
        let causes: String = warnings.iter().map(|why| format!("; {why}")).collect();
        let ring = |group: &ReplayedGroup| Some(group.published.view().scope.routing.clone()?.ring);
        let Some(ring) = groups.values().find_map(ring) else {
            return Err(RecoverError::NoData { causes });
        };
        complete_transactions(&mut groups)?;
        let map = placement.as_ref().map(|placement| &*placement.map);
        let sources = KeySources::choose(&groups, ring.vnodes(), map);
        let mut recovery = OfflineRecovery {
            sources,
            placement,
            groups,
            cut: None,
            report: RecoveryReport {
                vnodes: ring.vnodes(),
                warnings,
                ..RecoveryReport::default()
            },
        };
        recovery.report.missing_groups = recovery.missing_groups();
        if !recovery.report.missing_groups.is_empty() && !options.allow_missing_groups {
            let lost = recovery.report.describe_missing().join(", nor of ");
            return Err(RecoverError::MissingGroups { lost, causes });
        }
        recovery.choose_cut(options)?;
        recovery.warn_of_unrecorded_transactions();
        recovery.warn_of_unfinished_restore();
        recovery.summarize()?;
        Ok(recovery)
    }

    pub(crate) fn map(&self) -> Option<&ClusterMap> {
        self.placement.as_ref().map(|placement| &*placement.map)
    }

    /// Returns the groups that at least one key range is read from.
    pub(crate) fn source_groups(&self) -> impl Iterator<Item = &ReplayedGroup> {
        let groups = self.groups.values();
        groups.filter(|group| self.sources.holdings(group.id()).next().is_some())
    }

    fn missing_groups(&self) -> Vec<MissingGroup> {
        let mut lost = self.sources.lost();
        if self.placement.is_none() {
            lost.entry(Some(0)).or_default();
        }
        let lost = lost.into_iter();
        lost.map(|(group, keys)| MissingGroup::new(group, &keys))
            .collect()
    }

    fn choose_cut(&mut self, options: RecoveryOptions) -> Result<(), RecoverError> {
        let oldest = self.oldest_readable()?;
        if options
            .to_revision
            .is_some_and(|revision| revision < oldest)
        {
            return Err(RecoverError::Compacted(oldest));
        }
        let is_included = |revision: u64| options.to_revision.is_none_or(|to| revision <= to);
        let partial = self
            .first_partial()?
            .filter(|txn| is_included(txn.revision));
        let unverifiable = self.unverifiable()?;
        self.cut = options.to_revision;
        // The change index of a follower does not list the groups that share a revision.
        let groups = self.groups.values();
        let is_follower = groups.clone().any(|it| it.published.view().is_following);
        if is_follower && !options.allow_partial_transactions {
            return Err(RecoverError::Follower);
        }
        if options.allow_partial_transactions {
            let followed = groups
                .map(|it| it.committed_highest)
                .min()
                .filter(|_| is_follower);
            let bounds = partial
                .map(|txn| txn.revision - 1)
                .into_iter()
                .chain(followed);
            let bound = bounds
                .chain(unverifiable.map(|(revision, ..)| revision))
                .min();
            self.report.partial_transactions_after = bound;
            return Ok(());
        }
        let unreadable = partial.filter(|txn| txn.revision - 1 < oldest);
        let unreadable = unreadable.map(|txn| (txn.revision - 1, txn.group, oldest));
        if let Some((revision, group, compacted)) = unverifiable.or(unreadable) {
            return Err(RecoverError::TooFarApart {
                group,
                revision,
                compacted,
            });
        }
        if let Some(PartialTxn { revision, group }) = partial {
            self.cut = Some(revision - 1);
            self.report.limited_by_group = Some(group);
        }
        Ok(())
    }

    fn first_partial(&self) -> Result<Option<PartialTxn>, Error> {
        let missing = &self.report.missing_groups;
        let is_given_up = |id: u32| {
            missing
                .iter()
                .any(|one| one.group.is_none_or(|group| group == id))
        };
        let audit = TxnAudit {
            groups: &self.groups,
            sources: &self.sources,
            map: self.map(),
            is_given_up: &is_given_up,
        };
        audit.first_partial()
    }

    /// Returns the oldest revision at which all keys can be read. Compacted history counts until it is removed, unless it
    /// precedes a change of the routing rules, which may have relocated its keys.
    fn oldest_readable(&self) -> Result<u64, Error> {
        let rules_since = self.map().map_or(0, |map| map.pending().rules.since.0);
        let mut oldest = 0;
        for group in self.source_groups() {
            oldest = oldest.max(group.compacted.min(rules_since));
            oldest = oldest.max(removed_through(group.reader(), group.storage())?);
            for holding in self.sources.holdings(group.id()) {
                if let VnodeHolding::Arrived { compacted, .. } = holding {
                    oldest = oldest.max(compacted);
                }
            }
        }
        Ok(oldest)
    }

    /// Finds a replica that ends before the change index of another replica begins, so that the transactions in between
    /// are unknown. Returns the replica's revision, its group, and the end of the gap. An idle group has no such gap,
    /// because it applies every compaction.
    fn unverifiable(&self) -> Result<Option<(u64, u32, u64)>, Error> {
        let mut removed = 0;
        for group in self.groups.values() {
            removed = removed.max(removed_through(group.reader(), group.storage())?);
        }
        let lagging = self.source_groups().filter(|group| {
            let is_final = group.replica.has_quorum && group.undecided().next().is_none();
            !is_final && group.resolved() < removed
        });
        Ok(lagging
            .map(|group| (group.resolved(), group.id(), removed))
            .min())
    }

    fn warn_of_unfinished_restore(&mut self) {
        let accounts = self.placement.as_ref().map(|it| it.catalog.accounts());
        if accounts.is_some_and(|accounts| !accounts.restores().unfinished.is_empty()) {
            let warning =
                "a restore or import was unfinished, so the state may hold only a part of its keys";
            self.report.warnings.push(warning.to_owned());
        }
    }

    /// Earlier releases record cross-group transactions only in the Raft log, which may have been purged.
    fn warn_of_unrecorded_transactions(&mut self) {
        let map = self.map();
        if map
            .is_some_and(|map| caucus_state::indexes_cross_group_transactions(map.pending().level))
        {
            return;
        }
        let purged = self
            .groups
            .values()
            .filter(|group| group.replica.log.start > 0);
        let logged_from = |group: &ReplayedGroup| {
            let first = group.logged_writes().next();
            (
                first.map_or(group.highest, |(revision, _)| revision),
                group.id(),
            )
        };
        let Some((horizon, holder)) = purged.map(logged_from).max() else {
            return;
        };
        let others = self.source_groups();
        let others = others.filter(|group| !group.replica.has_quorum && group.id() != holder);
        let oldest = others.map(|group| (group.resolved(), group.id())).min();
        if let Some((revision, group)) = oldest.filter(|(revision, _)| *revision < horizon) {
            self.report.warnings.push(format!(
                "cross-group transactions between the revisions {revision} and {horizon} cannot be verified, because an \
                 earlier release may have applied them; group {group} is assumed to have been idle in that range, and \
                 --to-revision {revision} avoids the assumption"
            ));
        }
    }
}
