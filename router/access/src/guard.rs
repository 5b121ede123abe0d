//! Wrappers around the router's operations that enforce permissions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{Access, ClusterPrivilege};
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    HealthSummary, Load, OperationResult, Reported, TimeMarks, TimesQuery,
};
use caucus_api::shard::{self, NoOpMode, Reply, Span, Txn, Write};
use caucus_api::znode;
use caucus_api::{Failure, RequestBody, WriteAction};
use caucus_client::PlacementError;
use caucus_ring::{ClusterMap, Epoch, GroupId, NodeId, Revision};
use caucus_router::{
    AgeLookup, Error, IdempotencyKey, Listing, Op, OpAnswer, Page, PlacementFacts, Read, Readiness,
    RouterOptions, Transacted, Written,
};
use tokio::time::Instant;

use super::AuthAction;
use super::alarms::StoreEffect;
use super::audit::{self, AuditDraft, audited};
use crate::Frontend;

/// Key operations, with the same semantics as the router's.
impl Frontend {
    /// Writes one key. The write requires permission, and counts against limits and quotas.
    pub async fn write(
        &self,
        write: Write,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Written, Error> {
        self.check_write(&write, deadline).await?;
        let line = self
            .admit_change(self.draft_of_write(&write), deadline)
            .await?;
        let work = self.shared.router.write(write, name, deadline);
        audited(line, work.await)
    }

    /// Checks a write against permissions, limits, alarms and quotas.
    async fn check_write(&self, write: &Write, deadline: Instant) -> Result<(), Error> {
        self.enter(of_write(write), deadline).await?;
        self.check_alarms(|| StoreEffect::of_write(write))?;
        self.allow_leases_of_write(write, deadline).await?;
        self.check_quota(write, deadline).await
    }

    fn draft_of_write(&self, write: &Write) -> Option<audit::AuditDraft> {
        let action = match &write.action {
            Some(WriteAction::Delete(_)) => "delete",
            _ => "put",
        };
        self.draft(action, || audit::keys([&write.key[..]].into_iter()))
    }

    /// Deletes a key if it exists. The deletion requires write permission.
    pub async fn delete_if_there(
        &self,
        key: Bytes,
        deadline: Instant,
    ) -> Result<Option<Written>, Error> {
        self.enter(AuthAction::Key(Access::Write, &key), deadline)
            .await?;
        self.check_alarms(|| StoreEffect::Removes)?;
        let draft = self.draft("delete", || audit::keys([&key[..]].into_iter()));
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.delete_if_there(key, deadline);
        audited(line, work.await)
    }

    /// Reads one key. The read requires read permission.
    pub async fn get(
        &self,
        key: Bytes,
        head: bool,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.enter(AuthAction::Key(Access::Read, &key), deadline)
            .await?;
        self.shared.router.get(key, head, at_least, deadline).await
    }

    /// Reads one key, strictly serializably. The read requires read permission.
    pub async fn get_global(
        &self,
        key: Bytes,
        head: bool,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.enter(AuthAction::Key(Access::Read, &key), deadline)
            .await?;
        self.shared.router.get_global(key, head, deadline).await
    }

    /// Reads one key, optionally at a past revision. The read requires read permission.
    pub async fn get_at(
        &self,
        key: Bytes,
        head: bool,
        at: Option<Revision>,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.enter(AuthAction::Key(Access::Read, &key), deadline)
            .await?;
        let read = self.shared.router.get_at(key, head, at, at_least, deadline);
        read.await
    }

    /// Reads `key`, and `beside` from the same vnode at the same revision. Both keys require read permission, unless
    /// `beside` is the directory record of the znode `key`.
    pub async fn get_with_sibling(
        &self,
        (key, beside): (Bytes, Bytes),
        mode: shard::ReadMode,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<(Read, Option<shard::Record>), Error> {
        self.enter(AuthAction::Key(Access::Read, &key), deadline)
            .await?;
        if !is_same_znode(&key, &beside) {
            self.allow_sibling(&beside, deadline).await?;
        }
        let read = self
            .shared
            .router
            .get_with_sibling((key, beside), mode, at_least, deadline);
        read.await
    }

    /// Checks read permission on the additional key of a read. An empty key means that there is none.
    async fn allow_sibling(&self, sibling: &[u8], deadline: Instant) -> Result<(), Error> {
        match sibling.is_empty() {
            true => Ok(()),
            false => {
                self.allow(AuthAction::Key(Access::Read, sibling), deadline)
                    .await
            }
        }
    }

    /// Reads one key from a nearby replica. The read requires read permission.
    pub async fn get_near(
        &self,
        key: Bytes,
        head: bool,
        at: Revision,
        deadline: Instant,
    ) -> Result<Read, Error> {
        self.enter(AuthAction::Key(Access::Read, &key), deadline)
            .await?;
        self.shared.router.get_near(key, head, at, deadline).await
    }

    /// Reads past versions of a key. The read requires read permission.
    pub async fn history(
        &self,
        key: Bytes,
        below: u64,
        limit: usize,
        deadline: Instant,
    ) -> Result<(shard::Changes, Revision), Error> {
        self.enter(AuthAction::Key(Access::Read, &key), deadline)
            .await?;
        let history = self.shared.router.history(key, below, limit, deadline);
        history.await
    }

    /// Reads one page of a range. The read requires read permission on the range, and on `listing.beside` unless that
    /// key is the znode whose children are listed.
    pub async fn list(
        &self,
        listing: &Listing,
        at_least: Revision,
        deadline: Instant,
    ) -> Result<Page, Error> {
        let auth_action = AuthAction::Range(Access::Read, &listing.start, &listing.end);
        self.enter(auth_action, deadline).await?;
        if !is_same_znode(&listing.beside, &listing.start) {
            self.allow_sibling(&listing.beside, deadline).await?;
        }
        self.shared.router.list(listing, at_least, deadline).await
    }

    /// Executes a transaction. The principal needs permission for every branch.
    pub async fn txn(
        &self,
        txn: Txn,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        self.enter(AuthAction::Txn(&txn), deadline).await?;
        self.authorized_txn(txn, name, deadline).await
    }

    /// Executes a transaction whose key permissions have been checked.
    pub(crate) async fn authorized_txn(
        &self,
        mut txn: Txn,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        self.check_alarms(|| StoreEffect::of_txn(&txn))?;
        self.allow_leases_of_txn(&mut txn, deadline).await?;
        self.check_quota_for_txn(&txn, deadline).await?;
        let line = self.admit_change(self.draft_of(&txn), deadline).await?;
        let work = self.shared.router.txn(txn, name, deadline);
        audited(line, work.await)
    }

    /// Like [`txn`](Self::txn), but a transaction in one group that changes nothing consumes no revision.
    pub async fn txn_unless_no_op(
        &self,
        mut txn: Txn,
        no_op_mode: NoOpMode,
        next: &(dyn Fn() -> Instant + Sync),
    ) -> Result<Transacted, Error> {
        self.enter(AuthAction::Txn(&txn), next()).await?;
        self.check_alarms(|| StoreEffect::of_txn(&txn))?;
        self.allow_leases_of_txn(&mut txn, next()).await?;
        self.check_quota_for_txn(&txn, next()).await?;
        let line = self.admit_change(self.draft_of(&txn), next()).await?;
        let work = self.shared.router.txn_unless_no_op(txn, no_op_mode, next);
        audited(line, work.await)
    }

    /// Starts an audit line if the transaction may write.
    fn draft_of(&self, txn: &Txn) -> Option<AuditDraft> {
        let written = self.is_audited().then(|| audit::written(txn))?;
        match written.is_null() {
            true => None,
            false => self.draft("txn", || written),
        }
    }

    /// Authorizes each operation separately: denied operations fail, and the others are executed.
    pub async fn batch(&self, ops: Vec<Op>, deadline: Instant) -> Vec<Result<OpAnswer, Error>> {
        let is_unchecked = self.is_system() || !self.identifies_clients();
        if is_unchecked && !self.has_quotas() && self.strictest_alarm().is_none() {
            return self.shared.router.batch(ops, deadline).await;
        }
        let mut answers = Vec::with_capacity(ops.len());
        let (mut allowed, mut lines) = (Vec::new(), Vec::new());
        let mut admission = None;
        for op in ops {
            let mut verdict = match &op {
                Op::Write(write) => self.check_write(write, deadline).await,
                Op::Get { key } => {
                    self.enter(AuthAction::Key(Access::Read, key), deadline)
                        .await
                }
            };
            let mut line = None;
            if let (Ok(()), Op::Write(write)) = (&verdict, &op) {
                let admitted = match &admission {
                    Some(admitted) => admitted,
                    None => admission.insert(self.admit_changes(deadline).await),
                };
                match admitted {
                    Ok(admitted) => line = admitted.begin(self.draft_of_write(write)),
                    Err(error) => verdict = Err(error.clone()),
                }
            }
            if verdict.is_ok() {
                allowed.push(op);
                lines.push(line);
            }
            answers.push(verdict.err());
        }
        let results = self.shared.router.batch(allowed, deadline).await;
        let done = lines.into_iter().zip(results);
        let mut done = done.map(|(line, result)| audited(line, result));
        let answers = answers.into_iter();
        let answers = answers.map(|refused| match refused {
            Some(refused) => Some(Err(refused)),
            None => done.next(),
        });
        answers.flatten().collect()
    }

    /// Advances the revision, for a cluster that replaces another store.
    pub async fn skip_to(&self, to: Revision, deadline: Instant) -> Result<Revision, Error> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        let draft = self.draft("skip_revisions", || to.0.into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.skip_to(to, deadline);
        audited(line, work.await)
    }

    /// The first step of a compaction by age, so it requires the same privilege.
    pub async fn revision_at_age(
        &self,
        age: Duration,
        deadline: Instant,
    ) -> Result<AgeLookup, Error> {
        self.allow(AuthAction::Compact, deadline).await?;
        self.shared.router.revision_at_age(age, deadline).await
    }

    /// Discards history up to a revision. Compaction requires its own privilege.
    pub async fn compact(&self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        self.enter(AuthAction::Compact, deadline).await?;
        self.check_alarms(|| StoreEffect::Removes)?;
        let draft = self.draft("compact", || revision.0.into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.compact(revision, deadline);
        audited(line, work.await)
    }
}

/// Returns the action of a write. A condition reveals the key's state, so it also requires read permission.
fn of_write(write: &Write) -> AuthAction<'_> {
    let access = match write.condition {
        Some(_) => Access::ReadWrite,
        None => Access::Write,
    };
    match &write.action {
        Some(WriteAction::Txn(txn)) => AuthAction::Txn(txn),
        _ => AuthAction::Key(access, &write.key),
    }
}

/// Cluster operations. Protocol servers check the privilege first, to report a denial in their own format.
impl Frontend {
    /// Sends an operator request to the placement group, if the principal has the privilege for it.
    pub async fn operate(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<OperationResult, PlacementError> {
        let duty = match &operation {
            Operation::Forecast(_) | Operation::Explain(_) => ClusterPrivilege::Status,
            Operation::ChangeAccounts(_) => ClusterPrivilege::Admin,
            _ => ClusterPrivilege::Rebalance,
        };
        let allowed = self.require(duty, deadline).await;
        allowed.map_err(|error| PlacementError::Refused(error.to_string()))?;
        let draft = match duty {
            ClusterPrivilege::Rebalance => {
                self.draft("operate", || format!("{operation:?}").into())
            }
            // Queries are not audited, and account changes have their own audit lines.
            ClusterPrivilege::None | ClusterPrivilege::Status | ClusterPrivilege::Admin => None,
        };
        let line = self.admit_placement_change(draft, deadline).await?;
        let work = self.shared.router.operate(operation, deadline);
        audited(line, work.await)
    }

    /// Sends an operator request to a group, if the principal has the privilege for it. The outer error means that the
    /// request was not sent, and the inner one comes from the group.
    pub async fn call_group(
        &self,
        group: u32,
        body: &RequestBody,
        deadline: Instant,
    ) -> Result<Result<Reply, Failure>, Error> {
        self.require(ClusterPrivilege::Rebalance, deadline).await?;
        let draft = self.draft("operate", || format!("{body:?} in group {group}").into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.call_group(group, body, deadline);
        Ok(audited(line, work.await))
    }
}

/// Operations that reveal no keys and need no permission.
impl Frontend {
    /// Returns the router's options.
    #[inline]
    pub fn options(&self) -> &RouterOptions {
        self.shared.router.options()
    }

    /// The highest revision that this node has seen in a response.
    #[inline]
    pub fn highest(&self) -> Revision {
        self.shared.router.highest()
    }

    /// The last revision that the oracle has granted.
    pub async fn granted(&self, deadline: Instant) -> Result<Revision, Error> {
        self.shared.router.granted(deadline).await
    }

    /// The time marks that a query selects, or `None` if the cluster's format level records no times.
    pub async fn time_marks(
        &self,
        query: TimesQuery,
        deadline: Instant,
    ) -> Result<Option<TimeMarks>, Error> {
        self.shared.router.time_marks(query, deadline).await
    }

    /// Rejects a revision that the oracle has not granted.
    pub async fn check_granted(&self, at: Revision, deadline: Instant) -> Result<(), Error> {
        self.shared.router.check_granted(at, deadline).await
    }

    /// A revision at which nearby replicas can serve the spans, if one is known.
    pub async fn near_revision(
        &self,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<Option<Revision>, Error> {
        self.shared.router.near_revision(spans, deadline).await
    }

    /// The revision up to which a replica of every group of the spans is complete.
    pub async fn lowest_revision(
        &self,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<Revision, Error> {
        self.shared.router.lowest_revision(spans, deadline).await
    }

    /// Whether the oracle answers a request that is sent now.
    pub async fn has_oracle(&self) -> bool {
        self.shared.router.has_oracle().await
    }

    /// Like [`has_oracle`](Self::has_oracle), but may return an earlier result instead of waiting.
    pub async fn had_oracle(&self) -> bool {
        self.shared.router.had_oracle().await
    }

    /// The newest cluster map, if this node has one.
    #[inline]
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.shared.router.map()
    }

    /// Waits for a cluster map that is newer than `epoch`; `None` after the deadline.
    pub async fn map_after(&self, epoch: Epoch, deadline: Instant) -> Option<Arc<ClusterMap>> {
        self.shared.router.map_after(epoch, deadline).await
    }

    /// The last known leader of a group.
    #[inline]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.shared.router.leader(group)
    }

    /// The last known leader and term of the placement group.
    #[inline]
    pub fn placement_facts(&self) -> PlacementFacts {
        self.shared.router.placement_facts()
    }

    /// The placement leader's report on nodes and leaders; `None` after the deadline.
    pub async fn placement_report(&self, deadline: Instant) -> Option<Reported> {
        self.shared.router.placement_report(deadline).await
    }

    /// The result contains key names, which the caller must filter with [`may_see_key`](Self::may_see_key).
    pub async fn load(&self, deadline: Instant) -> Option<Load> {
        self.shared.router.load(deadline).await
    }

    /// Whether the node has caught up and every data group responds.
    pub async fn readiness(&self, deadline: Instant) -> Readiness {
        self.shared.router.readiness(deadline).await
    }

    /// Whether the node has caught up and at least one data group responds.
    pub async fn node_readiness(&self, deadline: Instant) -> Readiness {
        self.shared.router.node_readiness(deadline).await
    }

    /// The health of the cluster according to the placement leader.
    pub async fn health(&self, deadline: Instant) -> HealthSummary {
        self.shared.router.health(deadline).await
    }

    /// The number of revisions that automatic compaction keeps, if new writes alone can make it discard history.
    pub fn revisions_kept(&self) -> Option<u64> {
        self.shared.router.revisions_kept()
    }

    /// Whether the node is about to shut down.
    #[inline]
    pub fn is_leaving(&self) -> bool {
        self.shared.router.is_leaving()
    }
}

/// Whether `key` is a znode and `directory` is its directory record. A znode's stat is stored in both records, so read
/// permission on either one covers it.
fn is_same_znode(key: &[u8], directory: &[u8]) -> bool {
    znode::root_of(key).is_some_and(|root| match directory == root {
        true => key == znode::key(root, b"/"),
        false => directory.strip_suffix(b"/") == Some(key),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_two_records_of_one_znode_share_a_permission() {
        let (root, other) = (znode::root("tree"), znode::root("other"));
        let paths: [&[u8]; 4] = [b"/", b"/a", b"/a/b", b"/ab"];
        for path in paths {
            let key = znode::key(&root, path);
            for of in paths {
                let directory = znode::directory(&root, of);
                assert_eq!(
                    is_same_znode(&key, &directory),
                    path == of,
                    "{key:?} {directory:?}"
                );
                assert!(!is_same_znode(&key, &znode::directory(&other, of)));
                assert!(!is_same_znode(&key, &znode::key(&root, of)));
            }
        }
        assert!(!is_same_znode(b"/a", b"/a/"));
        assert!(!is_same_znode(b"", b"/"));
    }
}
