//! The cluster's record of restores and imports, and the generation of its history (deploy/caucus/protocols/backup-chains.md).

use caucus_accounts::{Access, Change, ChangeOptions, ClusterPrivilege, RestoreRunStep, Restores};
use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use caucus_router::Completion;
use tokio::time::Instant;

use crate::{
    Accessor, AccountChangeError, AuthAction, BackupSelection, ContentsError, RESTORED_REVISION_MAX,
};

impl Accessor {
    /// Returns the number of unfinished restores and imports that this node knows of.
    pub fn unfinished_restore_count(&self) -> usize {
        let known = self.shared.auth_cache.now();
        let restores = known.as_ref().map(|known| known.accounts().restores());
        restores.map_or(0, |restores| restores.unfinished.len())
    }

    /// Whether an unfinished restore or import may write this key. Background tasks must then leave the key unchanged.
    pub fn is_restoring(&self, key: &[u8]) -> bool {
        let known = self.shared.auth_cache.now();
        known.as_ref().is_some_and(|known| {
            let prefixes = &known.accounts().restores().unfinished;
            prefixes.iter().any(|it| key.starts_with(it.as_bytes()))
        })
    }

    /// Records the start or the end of a restore or an import. The cluster takes no backups in between. Returns whether
    /// the step has an ID, which distinguishes its run from others with the same prefix.
    pub async fn record_restore_step(
        &self,
        step: RestoreRunStep,
        deadline: Instant,
    ) -> Result<bool, AccountChangeError> {
        // A record stops the backups of the whole cluster.
        self.require(ClusterPrivilege::Admin, deadline).await?;
        let is_distinct = step.id != 0;
        let is_start = step.is_complete.is_none();
        let change = match (is_distinct, is_start) {
            (true, _) => Change::RestoreRun(step),
            (false, true) => Change::StartRestore(step.start),
            (false, false) => Change::EndRestore(step.start.prefix),
        };
        self.change_accounts(change, deadline).await?;
        match is_start {
            true => self.record_restore(ClusterEventKind::RestoreStarted, "started"),
            false => self.record_restore(ClusterEventKind::RestoreFinished, "finished"),
        }
        Ok(is_distinct)
    }

    /// Clears the records of the unfinished restores and imports under a prefix, and returns their prefixes.
    pub async fn abandon_restores(
        &self,
        prefix: &str,
        dry_run: bool,
        deadline: Instant,
    ) -> Result<Vec<String>, AccountChangeError> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        let known = self.newest_accounts(deadline).await?;
        let mut prefixes = known.accounts().restores().unfinished.clone();
        prefixes.retain(|unfinished| unfinished.starts_with(prefix));
        if dry_run || prefixes.is_empty() {
            return Ok(prefixes);
        }
        let ends = Vec::from_iter(prefixes.iter().cloned().map(Change::EndRestore));
        let this = self.clone();
        let steps = async move {
            let ended = this.change_accounts_atomically(ends, ChangeOptions::default(), deadline);
            ended.await?;
            this.record_restore(ClusterEventKind::RestoreAbandoned, "was abandoned");
            Ok::<(), AccountChangeError>(())
        };
        Completion::new(steps).await?;
        Ok(prefixes)
    }

    fn record_restore(&self, kind: ClusterEventKind, verb: &str) {
        if let Some(activity) = self.shared.activity.get() {
            let event = ClusterEvent::new(kind, format!("A restore or import {verb}"));
            activity.record(event);
        }
    }

    /// Returns the current record, unless a restore or an import is unfinished.
    pub(crate) async fn finished_restores(
        &self,
        deadline: Instant,
    ) -> Result<Restores, ContentsError> {
        let known = self.newest_accounts(deadline).await?;
        let restores = known.accounts().restores();
        match restores.unfinished.is_empty() {
            true => Ok(restores.clone()),
            false => Err(ContentsError::RestoreUnfinished),
        }
    }

    /// Returns the generation of the cluster's history. Only backups of one generation form a chain.
    ///
    /// # Errors
    ///
    /// The principal may not read all keys, or the cluster takes no backups now.
    pub async fn generation(&self, deadline: Instant) -> Result<u64, ContentsError> {
        self.allow(AuthAction::Range(Access::Read, &[], &[]), deadline)
            .await?;
        let restores = self.finished_restores(deadline).await?;
        Ok(self.generation_with(&restores))
    }

    pub(crate) fn generation_with(&self, restores: &Restores) -> u64 {
        restores.generation(self.shared.router.lost_node_count())
    }

    /// Binds a client's selection to the current generation unless it names one, and returns the current generation.
    pub async fn bind_generation(
        &self,
        wanted: &mut BackupSelection,
        deadline: Instant,
    ) -> Result<u64, ContentsError> {
        let generation = self.generation(deadline).await?;
        // A client that states no generation may be continuing a backup from before a group recovery.
        // A read after the highest revision only asks for the cluster ID.
        let continues = wanted
            .after
            .is_some_and(|after| after.0 <= RESTORED_REVISION_MAX)
            || !wanted.from.is_empty();
        if wanted.generation.is_none() && continues && self.shared.router.lost_node_count() > 0 {
            return Err(ContentsError::HistoryReplaced);
        }
        wanted.generation.get_or_insert(generation);
        Ok(generation)
    }
}
