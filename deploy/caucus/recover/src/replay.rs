//! Applies the log entries that a replica's stored state lacks.
//!
//! All intact entries are applied, including those that are not known to be committed: the stored commit index lags
//! behind the acknowledged writes. A deposed leader's log can end in entries that were never committed, so only the
//! committed part counts as proof that the replica is complete.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{Batch, Command, Commit, CrossGroupCommit, Decide, PreparedTxn, Write};
use caucus_api::{CommandBody, WriteAction};
use caucus_engine::keys::StorageId;
use caucus_engine::{Error, Reader};
use caucus_placement::CatalogView;
use caucus_raft::{Position, StateMachine, StateView, Txn};
use caucus_ring::ClusterMap;
use caucus_state::{GroupState, PublishedState};
use prost::Message;

use crate::evidence::{decode, writes};
use crate::selection::SurvivingReplica;

/// The catalog of the chosen placement replica.
pub(crate) struct RecoveredPlacement {
    pub(crate) replica: SurvivingReplica,
    pub(crate) catalog: Arc<CatalogView>,
    pub(crate) map: Arc<ClusterMap>,
}

impl RecoveredPlacement {
    /// Returns `None` if the replica has not received the cluster's initialization.
    pub(crate) fn replay(
        replica: SurvivingReplica,
        view: &StateView,
    ) -> Result<Option<Self>, Error> {
        let (mut machine, catalog) = caucus_placement::machine();
        replay_until(&mut machine, view, &replica, replica.log.end)?;
        Ok(catalog.map().map(|map| RecoveredPlacement {
            replica,
            catalog,
            map,
        }))
    }
}

/// The state of a data group's chosen replica.
pub(crate) struct ReplayedGroup {
    pub(crate) replica: SurvivingReplica,
    pub(crate) state: GroupState,
    pub(crate) published: Arc<PublishedState>,
    view: StateView,
    /// The highest revision at the end of the log.
    pub(crate) highest: u64,
    /// The highest revision in the committed part of the log.
    pub(crate) committed_highest: u64,
    /// The revision of the last compaction. A leader proposes one only after all earlier changes.
    pub(crate) compacted: u64,
    /// The attempts that were prepared at the end of the committed part.
    committed_prepares: BTreeSet<u64>,
    /// The commit revisions of the cross-group transactions after the committed part.
    pub(crate) later_commits: BTreeSet<u64>,
    /// The commit revisions of the transactions that [`ReplayedGroup::complete`] has applied.
    pub(crate) completed: BTreeSet<u64>,
}

impl ReplayedGroup {
    pub(crate) fn replay(replica: SurvivingReplica, view: StateView) -> Result<Self, Error> {
        let (mut state, published) = GroupState::new();
        let log = replica.log.clone();
        replay_until(&mut state, &view, &replica, log.committed)?;
        let prepared = published.prepared().all();
        let mut group = ReplayedGroup {
            committed_highest: published.view().highest,
            compacted: published.view().compacted,
            committed_prepares: prepared.iter().map(|txn| txn.attempt).collect(),
            highest: 0,
            later_commits: BTreeSet::new(),
            completed: BTreeSet::new(),
            replica: replica.clone(),
            state,
            published,
            view,
        };
        let mut commands = replica.commands(log.committed..log.end)?;
        while let Some((at, command)) = commands.next_command()? {
            apply(&mut group.state, &group.view, at, command.clone())?;
            group.observe(decode(command)?);
        }
        group.highest = group.published.view().highest;
        Ok(group)
    }

    fn observe(&mut self, command: Command) {
        if let Some(CommandBody::Compact(compact)) = &command.command
            && !compact.keeps_history
        {
            self.compacted = self.compacted.max(compact.revision);
        }
        for (revision, action) in writes(&command) {
            if let WriteAction::Commit(commit) = &action {
                self.later_commits.insert(commit.revision);
            } else if matches!(action, WriteAction::Settle(_) | WriteAction::Decide(_)) {
                self.later_commits.insert(revision);
            }
        }
    }

    pub(crate) fn id(&self) -> u32 {
        self.replica.stored.group
    }

    pub(crate) fn reader(&self) -> &dyn Reader {
        &**self.view.engine()
    }

    pub(crate) fn storage(&self) -> StorageId {
        self.view.storage()
    }

    /// Returns the prepared transactions whose outcome this replica does not know.
    pub(crate) fn undecided(&self) -> impl Iterator<Item = Arc<PreparedTxn>> + use<> {
        let all = self.published.prepared().all();
        all.into_iter().filter(|txn| txn.revision == 0)
    }

    pub(crate) fn is_undecided(&self, attempt: u64) -> bool {
        let prepared = self.published.prepared().get(attempt);
        prepared.is_some_and(|txn| txn.revision == 0)
    }

    /// Whether this replica may commit its part of a transaction. An uncommitted Prepare may have been replaced by one
    /// that a later leader evaluated on a different state.
    pub(crate) fn can_complete(&self, commit: &CrossGroupCommit) -> bool {
        let is_final = self.replica.has_quorum || self.committed_prepares.contains(&commit.attempt);
        is_final && !commit.path.is_empty() && self.is_undecided(commit.attempt)
    }

    /// Commits this replica's part of a transaction that another group has committed.
    pub(crate) fn complete(&mut self, commit: CrossGroupCommit) -> Result<(), Error> {
        let (attempt, revision, path) = (commit.attempt, commit.revision, commit.path);
        let prepared = self.published.prepared().get(attempt);
        let coordinator = prepared.and_then(|txn| Some(txn.prepare.as_ref()?.coordinator));
        // In the logs of the first releases, a coordinator prepares too.
        let (action, first_revision) = match coordinator == Some(self.id()) {
            true => (WriteAction::Decide(Decide { attempt, path }), revision),
            false => {
                let commit = Commit {
                    attempt,
                    revision,
                    path,
                };
                (WriteAction::Commit(commit), 0)
            }
        };
        let write = Write {
            action: Some(action),
            ..Write::default()
        };
        let command = Some(CommandBody::Batch(Batch {
            first_revision,
            writes: vec![write.encode_to_vec().into()],
            ..Batch::default()
        }));
        let at = Position {
            term: self.replica.log.term,
            index: self
                .published
                .view()
                .applied
                .index
                .max(self.replica.log.end)
                + 1,
        };
        let command = Command { command }.encode_to_vec().into();
        apply(&mut self.state, &self.view, at, command)?;
        if !self.is_undecided(attempt) {
            self.completed.insert(revision);
        }
        Ok(())
    }
}

/// Opens the stored state, and applies the log entries that follow it, below the index `end`.
fn replay_until(
    machine: &mut dyn StateMachine,
    view: &StateView,
    replica: &SurvivingReplica,
    end: u64,
) -> Result<(), Error> {
    machine.open(view)?;
    machine.published(Position {
        term: 0,
        index: replica.log.applied.saturating_sub(1),
    });
    let mut commands = replica.commands(replica.log.applied..end)?;
    while let Some((at, command)) = commands.next_command()? {
        apply(machine, view, at, command)?;
    }
    Ok(())
}

/// Applies one entry as its own batch, which bounds the memory.
fn apply(
    machine: &mut dyn StateMachine,
    view: &StateView,
    at: Position,
    command: Bytes,
) -> Result<(), Error> {
    let mut txn = Txn::new(view.clone());
    machine.apply(&mut txn, at, command, false)?;
    machine.finish(&mut txn)?;
    view.engine().write(txn.into_batch())?;
    machine.published(at);
    Ok(())
}
