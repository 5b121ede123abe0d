//! Wrappers around the router's operations that enforce permissions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{Access, ClusterPrivilege};
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    ConsistencyResponse, HealthSummary, Load, OperationResult, Reported, TimeMarks, TimesQuery,
};
use caucus_api::shard::{self, NoOpMode, Reply, Span, Txn, Write};
use caucus_api::{Failure, RequestBody, WriteAction};
use caucus_node_client::PlacementError;
use caucus_ring::{ClusterMap, Epoch, GroupId, NodeId, Revision};
use caucus_router::{
    AgeLookup, BatchOpResponse, Completion, Error, IdempotencyKey, Listing, Op, Page,
    PlacementFacts, Read, Readiness, Reason, RouterOptions, Transacted, Written,
};
use prost::Message as _;
use tokio::time::Instant;

use super::AuthAction;
use super::alarms::StoreEffect;
use super::audit::{self, PendingAuditLine, audited, audited_txn};
use crate::auth_action::of_write;
use crate::limits::MeteredResult as _;
use crate::revocation::ALL_KEYS;
use crate::znode_acls::{is_same_znode, znode_key};
use crate::{Accessor, StepCharge, StepDemand, Upkeep};

/// Key operations, with the same semantics as the router's.
impl Accessor {
    /// Writes one key. The write requires permission, and counts against limits and quotas.
    pub async fn write(
        &self,
        mut write: Write,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Written, Error> {
        let copy = self.copy_for_checks(&write);
        let charge = self
            .enter_step(of_write(&write), StepDemand::Write(&write), deadline)
            .await?;
        let checked = self.check_write(&mut write, deadline).await;
        if let Err(refusal) = checked {
            let exempt = self
                .exempt_retry(refusal, write.key.clone(), name, deadline)
                .await?;
            exempt.check_write(&mut write, deadline).await?;
        }
        let line = self
            .admit_change(self.draft_of_write(&write), deadline)
            .await?;
        let action = copy.as_deref().map_or(ALL_KEYS, of_write);
        let work = pin!(self.shared.router.write(write, name, deadline));
        let done = self.authorized(action, work).await;
        audited(line, charge.settle(done))
    }

    /// Checks an admitted write against lease permissions, alarms and quotas.
    async fn check_write(&self, write: &mut Write, deadline: Instant) -> Result<(), Error> {
        self.check_effect(|| StoreEffect::of_write(write))?;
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
        let demand = StepDemand::Control(Some(Upkeep::Release));
        self.enter_step(AuthAction::Key(Access::Write, &key), demand, deadline)
            .await?;
        self.check_effect(|| StoreEffect::Removes)?;
        let draft = self.draft("delete", || audit::keys([&key[..]].into_iter()));
        let line = self.admit_change(draft, deadline).await?;
        self.note_deletion(&key);
        let work = pin!(self.shared.router.delete_if_there(key.clone(), deadline));
        let work = self.authorized(AuthAction::Key(Access::Write, &key), work);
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
        let charge = self.enter_get(&key, deadline).await?;
        let read = self
            .shared
            .router
            .get(key.clone(), head, at_least, deadline);
        let read = charge.settle(read.await)?;
        self.check_key_result(&key, deadline).await?;
        self.check_znode_read(&read).map(|()| read)
    }

    /// Reads one key, strictly serializably. The read requires read permission.
    pub async fn get_global(
        &self,
        key: Bytes,
        head: bool,
        deadline: Instant,
    ) -> Result<Read, Error> {
        let charge = self.enter_get(&key, deadline).await?;
        let read = self.shared.router.get_global(key.clone(), head, deadline);
        let read = charge.settle(read.await)?;
        self.check_key_result(&key, deadline).await?;
        self.check_znode_read(&read).map(|()| read)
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
        let charge = self.enter_get(&key, deadline).await?;
        let past = at.and_then(|_| znode_key(&key));
        let read = self
            .shared
            .router
            .get_at(key.clone(), head, at, at_least, deadline);
        let read = charge.settle(read.await)?;
        self.check_key_result(&key, deadline).await?;
        self.checked_znode_read(past, read, deadline).await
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
        let charge = self.enter_get(&key, deadline).await?;
        if !beside.is_empty() && !is_same_znode(&key, &beside) {
            self.allow(AuthAction::Key(Access::Read, &beside), deadline)
                .await?;
        }
        let read = self.shared.router.get_with_sibling(
            (key.clone(), beside.clone()),
            mode,
            at_least,
            deadline,
        );
        let (read, sibling) = charge.settle(read.await)?;
        self.check_key_result(&key, deadline).await?;
        if !beside.is_empty() && !is_same_znode(&key, &beside) {
            self.check_key_result(&beside, deadline).await?;
        }
        self.check_znode_read(&read).map(|()| (read, sibling))
    }

    /// Reads one key from a nearby replica, like [`caucus_router::Router::get_local`]. The read requires read permission.
    pub async fn get_local(
        &self,
        key: Bytes,
        head: bool,
        at: (Revision, bool),
        deadline: Instant,
    ) -> Result<Read, Error> {
        let charge = self.enter_get(&key, deadline).await?;
        let past = znode_key(&key).filter(|_| !at.1);
        let read = self
            .shared
            .router
            .get_local(key.clone(), head, at, deadline);
        let read = charge.settle(read.await)?;
        self.check_key_result(&key, deadline).await?;
        self.checked_znode_read(past, read, deadline).await
    }

    /// Reads past versions of a key. The read requires read permission.
    pub async fn history(
        &self,
        key: Bytes,
        below: u64,
        limit: usize,
        deadline: Instant,
    ) -> Result<(shard::Changes, Revision), Error> {
        let charge = self
            .enter_step(
                AuthAction::Key(Access::Read, &key),
                StepDemand::Scan,
                deadline,
            )
            .await?;
        let znode = znode_key(&key);
        let history = self
            .shared
            .router
            .history(key.clone(), below, limit, deadline);
        let (changes, revision) = charge.settle(history.await)?;
        self.check_key_result(&key, deadline).await?;
        self.check_znode_history(znode, &changes, deadline).await?;
        Ok((changes, revision))
    }

    /// Like [`time_marks`](Self::time_marks), for a client's listing, which counts as a scan.
    pub async fn list_time_marks(
        &self,
        query: TimesQuery,
        deadline: Instant,
    ) -> Result<TimeMarks, Error> {
        let entered = self.enter_step(AuthAction::SignedIn, StepDemand::Scan, deadline);
        let charge = entered.await?;
        let times = self.time_marks(query, deadline).await?;
        charge.finish(size_of_val(&times.marks[..]));
        Ok(times)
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
        let charge = self
            .enter_step(auth_action, StepDemand::Scan, deadline)
            .await?;
        if !listing.beside.is_empty() && !is_same_znode(&listing.beside, &listing.start) {
            self.allow(AuthAction::Key(Access::Read, &listing.beside), deadline)
                .await?;
        }
        let mut page = charge.settle(self.shared.router.list(listing, at_least, deadline).await)?;
        self.check_result(auth_action, deadline).await?;
        self.filter_znode_page(listing, &mut page, deadline).await?;
        Ok(page)
    }

    /// Executes a transaction. The principal needs permission for every branch.
    pub async fn txn(
        &self,
        txn: Txn,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        let charge = self.enter_txn(&txn, deadline).await?;
        self.authorized_txn(txn, charge, name, deadline).await
    }

    /// Executes a transaction whose key permissions have been checked.
    pub(crate) async fn authorized_txn(
        &self,
        mut txn: Txn,
        charge: StepCharge,
        name: Option<IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Transacted, Error> {
        let admitted = self.admit_txn(&mut txn, deadline).await;
        let line = match admitted {
            Ok(line) => line,
            Err(refusal) => {
                let home = caucus_router::smallest_key(&mut txn);
                let exempt = self.exempt_retry(refusal, home, name, deadline).await?;
                exempt.admit_txn(&mut txn, deadline).await?
            }
        };
        let run = |txn| self.shared.router.txn(txn, name, deadline);
        let work = pin!(self.run_under_acls(txn, name.is_none(), deadline, run));
        audited_txn(line, self.metered_txn(charge, work).await)
    }

    /// Checks a transaction against alarms, lease permissions and quotas, and begins its audit line.
    pub(crate) async fn admit_txn(
        &self,
        txn: &mut Txn,
        deadline: Instant,
    ) -> Result<Option<PendingAuditLine>, Error> {
        self.check_effect(|| StoreEffect::of_txn(txn))?;
        self.allow_leases_of_txn(txn, deadline).await?;
        self.check_quota_for_txn(txn, deadline).await?;
        self.admit_change(self.draft_of(txn), deadline).await
    }

    /// Like [`txn`](Self::txn), but a transaction in one group that changes nothing consumes no revision.
    pub async fn txn_unless_no_op(
        &self,
        mut txn: Txn,
        no_op_mode: NoOpMode,
        next: &(dyn Fn() -> Instant + Sync),
    ) -> Result<Transacted, Error> {
        let charge = self.enter_txn(&txn, next()).await?;
        if self.is_restricted() {
            self.check_effect(|| StoreEffect::of_txn(&txn))?;
            self.check_comparable(&txn, next()).await?;
        }
        self.allow_leases_of_txn(&mut txn, next()).await?;
        self.check_quota_for_txn(&txn, next()).await?;
        let line = self.admit_change(self.draft_of(&txn), next()).await?;
        let run = |txn| self.shared.router.txn_unless_no_op(txn, no_op_mode, next);
        let work = pin!(self.run_under_acls(txn, true, next(), run));
        audited_txn(line, self.metered_txn(charge, work).await)
    }

    /// Authorizes each operation separately: denied operations fail, and the others are executed.
    pub async fn batch(
        &self,
        ops: Vec<Op>,
        deadline: Instant,
    ) -> Vec<Result<BatchOpResponse, Error>> {
        let is_unchecked =
            (self.is_system() && self.audit_log().is_none()) || !self.identifies_clients();
        if is_unchecked && !self.has_quotas() && !self.is_restricted() {
            return self.check_znode_batch(self.authorized_batch(ops, deadline).await);
        }
        // The batch waits once at the cost limits, and each operation counts against the rate limit.
        let sizes = ops.iter().map(size_of_op).sum();
        let (whole, demand) = (self.clone().prepaid(), StepDemand::Batch(ops.len(), sizes));
        let charge = match whole.admit_step(demand, true, deadline).await {
            Ok(charge) => charge,
            Err(error) => return ops.iter().map(|_| Err(error.clone())).collect(),
        };
        let each = self.for_caller(self.caller.clone());
        let mut responses = Vec::with_capacity(ops.len());
        let (mut allowed, mut lines) = (Vec::new(), Vec::new());
        let mut admission = None;
        for mut op in ops {
            let mut verdict = match &mut op {
                Op::Write(write) => match each.enter(of_write(write), deadline).await {
                    Ok(()) => self.check_write(write, deadline).await,
                    Err(error) => Err(error),
                },
                Op::Get { key } | Op::GetUpTo { key, .. } => {
                    each.enter(AuthAction::Key(Access::Read, key), deadline)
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
            responses.push(verdict.err());
        }
        let results = self.authorized_batch(allowed, deadline).await;
        charge.finish(results.iter().flatten().map(|it| it.returned_bytes()).sum());
        let done = lines.into_iter().zip(self.check_znode_batch(results));
        let mut done = done.map(|(line, result)| audited(line, result));
        let responses = responses.into_iter();
        let responses = responses.map(|refused| match refused {
            Some(refused) => Some(Err(refused)),
            None => done.next(),
        });
        responses.flatten().collect()
    }

    /// Advances the revision, for a cluster that replaces another store.
    pub async fn skip_to(&self, to: Revision, deadline: Instant) -> Result<Revision, Error> {
        self.confirm(ClusterPrivilege::Admin, deadline).await?;
        self.check_primary()?;
        let draft = self.draft("skip_revisions", || to.0.into());
        let line = self.admit_change(draft, deadline).await?;
        let work = self.shared.router.skip_to(to, deadline);
        audited(line, crate::changes::recorded(work.await))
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
        let line = self.admit_compaction(revision, deadline).await?;
        let this = self.clone();
        let steps = async move {
            let work = pin!(this.shared.router.compact(revision, deadline));
            audited(line, this.authorized(AuthAction::Compact, work).await)
        };
        Completion::new(steps).await
    }

    /// Authorizes a compaction, and begins its audit line.
    pub(super) async fn admit_compaction(
        &self,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Option<PendingAuditLine>, Error> {
        self.enter(AuthAction::Compact, deadline).await?;
        self.check_effect(|| StoreEffect::Compacts)?;
        let draft = self.draft("compact", || revision.0.into());
        self.admit_change(draft, deadline).await
    }
}

fn size_of_op(op: &Op) -> usize {
    match op {
        Op::Write(write) => write.encoded_len(),
        Op::Get { key } | Op::GetUpTo { key, .. } => key.len(),
    }
}

/// Cluster operations. Protocol servers check the privilege first, to report a denial in their own format.
impl Accessor {
    /// Sends an operator request to the placement group, if the principal has the privilege for it.
    pub async fn operate(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<OperationResult, PlacementError> {
        let duty = match &operation {
            Operation::Forecast(_)
            | Operation::Explain(_)
            | Operation::CheckPlan(_)
            | Operation::ListPlans(_) => ClusterPrivilege::Status,
            Operation::ChangeAccounts(_) | Operation::Holds(_) => ClusterPrivilege::Admin,
            Operation::Follow(_) => {
                let why = "only the cluster's nodes may send the commands of a follower";
                return Err(PlacementError::Refused(why.to_owned()));
            }
            _ => ClusterPrivilege::Rebalance,
        };
        let about = || format!("{operation:?}");
        let line = self.admit_to_placement(duty, about, deadline).await?;
        let work = self.shared.router.operate(operation, deadline);
        let operated = audit::audited_operation(line, work.await)?;
        if duty != ClusterPrivilege::Status && operated.refusal.is_empty() {
            crate::changes::record();
        }
        Ok(operated)
    }

    /// Returns the state of a group's consistency checks by node, which requires the `status` privilege. With `start`,
    /// also starts a check, which requires the `rebalance` privilege and is audited.
    pub async fn consistency(
        &self,
        group: GroupId,
        start: bool,
        deadline: Instant,
    ) -> Result<Vec<(NodeId, ConsistencyResponse)>, PlacementError> {
        let duty = match start {
            true => ClusterPrivilege::Rebalance,
            false => ClusterPrivilege::Status,
        };
        let about = || format!("Verify({group})");
        let line = self.admit_to_placement(duty, about, deadline).await?;
        let router = &self.shared.router;
        let work = router.consistency_by_node(group, start, deadline);
        audited(line, work.await)
    }

    /// Authorizes a request to the placement group, and begins its audit line.
    async fn admit_to_placement(
        &self,
        duty: ClusterPrivilege,
        about: impl FnOnce() -> String,
        deadline: Instant,
    ) -> Result<Option<PendingAuditLine>, PlacementError> {
        let allowed = match duty {
            ClusterPrivilege::None | ClusterPrivilege::Status => self.require(duty, deadline).await,
            ClusterPrivilege::Rebalance | ClusterPrivilege::Admin => {
                self.confirm(duty, deadline).await
            }
        };
        allowed.map_err(|error| match error.reason {
            Reason::Unavailable(why) => PlacementError::NotSent(why),
            _ => PlacementError::Refused(error.to_string()),
        })?;
        let draft = match duty {
            ClusterPrivilege::Rebalance => self.draft("operate", || about().into()),
            // Queries are not audited, and account changes have their own audit lines.
            ClusterPrivilege::None | ClusterPrivilege::Status | ClusterPrivilege::Admin => None,
        };
        let admitted = self.admit_change(draft, deadline).await;
        admitted.map_err(|error| PlacementError::NotSent(error.to_string()))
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
        let work = pin!(self.shared.router.call_group(group, body, deadline));
        let work = self.authorized(
            AuthAction::ClusterPrivilege(ClusterPrivilege::Rebalance),
            work,
        );
        Ok(audited(line, work.await))
    }
}

/// Exposes the router's methods of the same names, for operations that reveal no keys and need no permission.
macro_rules! unrestricted {
    ($($(#[$about:meta])* fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        impl Accessor {
            $($(#[$about])* #[inline] pub fn $name(&self, $($argument: $type),*) -> $result {
                self.shared.router.$name($($argument),*)
            })*
        }
    };
    ($($(#[$about:meta])* async fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        impl Accessor {
            $($(#[$about])* pub async fn $name(&self, $($argument: $type),*) -> $result {
                self.shared.router.$name($($argument),*).await
            })*
        }
    };
}

unrestricted! {
    /// Returns the router's options.
    fn options() -> &RouterOptions;
    /// The highest revision that this node has seen in a response.
    fn highest() -> Revision;
    /// The newest cluster map, if this node has one.
    fn map() -> Option<Arc<ClusterMap>>;
    /// The last known leader of a group.
    fn leader(group: GroupId) -> Option<NodeId>;
    /// The node that serves a key without forwarding, unless it is this one.
    fn node_hint(key: &[u8]) -> Option<caucus_router::NodeHint>;
    /// The ID of this node.
    fn local_node() -> Option<NodeId>;
    /// The last known leader and term of the placement group.
    fn placement_facts() -> PlacementFacts;
    /// Whether the node is about to shut down.
    fn is_leaving() -> bool;
}

unrestricted! {
    /// The last revision that the oracle has granted.
    async fn granted(deadline: Instant) -> Result<Revision, Error>;
    /// The time marks that a query selects.
    async fn time_marks(query: TimesQuery, deadline: Instant) -> Result<TimeMarks, Error>;
    /// Rejects a revision that the oracle has not granted.
    async fn check_granted(at: Revision, deadline: Instant) -> Result<(), Error>;
    /// The revision of a serializable read of the spans, and whether nearby replicas can serve it.
    async fn common_revision(spans: &[Span], deadline: Instant) -> Result<(Revision, bool), Error>;
    /// The revision up to which a replica of every group of the spans is complete.
    async fn lowest_revision(spans: &[Span], deadline: Instant) -> Result<Revision, Error>;
    /// Whether the oracle answers a request that is sent now.
    async fn has_oracle() -> bool;
    /// Like [`has_oracle`](Self::has_oracle), but may return an earlier result instead of waiting.
    async fn had_oracle() -> bool;
    /// Fails without an effect if the group of an idempotency record is known to be unavailable.
    async fn check_record_group(key: &[u8], deadline: Instant) -> Result<(), Error>;
    /// Waits for a cluster map that is newer than `epoch`; `None` after the deadline.
    async fn map_after(epoch: Epoch, deadline: Instant) -> Option<Arc<ClusterMap>>;
    /// The placement leader's report on nodes and leaders; `None` after the deadline.
    async fn placement_report(deadline: Instant) -> Option<Reported>;
    /// The disks of the nodes that respond to a direct query.
    async fn query_disks() -> std::collections::BTreeMap<NodeId, caucus_api::placement::DiskReport>;
    /// The result contains key names, which the caller must filter with [`may_see_key`](Self::may_see_key).
    async fn load(deadline: Instant) -> Option<Load>;
    /// Whether the node has caught up and every data group responds.
    async fn readiness(deadline: Instant) -> Readiness;
    /// Whether the node has caught up and at least one data group responds.
    async fn node_readiness(deadline: Instant) -> Readiness;
    /// The health of the cluster according to the placement leader.
    async fn health(deadline: Instant) -> HealthSummary;
}
