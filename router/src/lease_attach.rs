//! The setup for attaching a key to a lease whose home is another group.
//!
//! ```text
//!  OPEN in the key's group ─▶ open revision ─▶ REGISTER at home ─▶ grant revision ─▶ the write carries both
//! ```
//!
//! Both revisions are cached and stay valid until the lease ends. Reuse of a lease id is detected, because the group
//! rejects an open record that no longer exists. The steps are safe to interrupt or repeat.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::shard::{LeaseStep, LeaseStepped, Put, RequestId, Txn, TxnDone, Write};
use caucus_api::txn::{TxnBuilder, for_each_operation, lease_step};
use caucus_api::{
    LeaseStepKind, ProblemKind, ReplyBody, RequestBody, TxnOp, TxnOpResponse, WriteAction,
};
use caucus_metrics::BackgroundTask;
use caucus_ring::GroupId;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::future::join_all;
use prost::Message;
use tokio::time::Instant;

use crate::attempt::{RequestError, RouteTarget};
use crate::retry::Retry;
use crate::route::RoutingTable;
use crate::router::unexpected_reply;
use crate::state::AttachRevisions;
use crate::{Completion, Error, Outcome, Reason, Router};

/// The number of times that a write reopens its leases without a backoff.
const IMMEDIATE_REOPENINGS_MAX: usize = 3;
/// The maximum number of concurrent openings of one transaction. Further openings run in sequence.
const CONCURRENT_OPENINGS_MAX: usize = 16;

/// The result of opening the leases that a transaction's puts refer to.
#[derive(Debug, Default)]
pub(crate) struct Openings {
    /// All referenced leases.
    pub(crate) leases: BTreeSet<u64>,
    /// The leases that do not exist.
    pub(crate) missing: BTreeSet<u64>,
}

/// The retries of a write whose group has rejected the openings of its leases.
#[derive(Default)]
pub(crate) struct Reopenings {
    count: usize,
    retry: Option<Box<Retry>>,
}

impl Router {
    /// Opens the put's lease in the key's group if necessary, and sets the grant and open revisions in the put.
    pub(crate) fn open_for_put<'a>(
        &'a self,
        key: &'a Bytes,
        put: &'a mut Put,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut retry = Retry::new(true, put.lease);
            loop {
                (put.lease_grant, put.lease_open) = (0, 0);
                let table = self.serving_table(deadline).await?;
                let (_, group) = table.map().locate(key);
                if group == home(&table, put.lease) {
                    return Ok(());
                }
                let opened = &self.shared.opened;
                let names = match opened.get(put.lease, group) {
                    Some(names) => Ok(names),
                    None => self.open(&table, put.lease, key, group, deadline).await,
                };
                match names {
                    Ok(names) => {
                        opened.set(put.lease, group, names);
                        (put.lease_grant, put.lease_open) = (names.grant, names.open);
                        return Ok(());
                    }
                    // The key or the lease has moved to another group.
                    Err(failed) => {
                        let paused = self.pause_for_map(failed, &mut retry, deadline).await;
                        paused.map_err(not_applied)?;
                    }
                }
            }
        })
    }

    /// Opens the leases of all puts in a transaction. A missing lease is not yet an error, because its put may be in
    /// the branch that is not taken. If the put is executed, its group rejects it for having no open revision.
    pub(crate) fn open_for_txn<'a>(
        &'a self,
        txn: &'a mut Txn,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Openings, Error>> {
        Box::pin(async move {
            let mut places = Vec::new();
            for_each_operation(txn, &mut |operation| {
                if let TxnOp::Place(place) = operation
                    && !place.keep_lease
                    && place.put.as_ref().is_some_and(|put| put.lease != 0)
                {
                    places.push(place);
                }
            });
            let mut found = Openings::default();
            if places.len() > 1 {
                let mut keys = Vec::new();
                for place in &places {
                    let Some(put) = &place.put else { continue };
                    keys.push((place.key.clone(), put.lease));
                }
                found.missing = self.open_concurrently(keys, deadline).boxed().await?;
            }
            for place in places {
                let Some(put) = &mut place.put else { continue };
                found.leases.insert(put.lease);
                // A nonzero grant distinguishes this from a lease whose home is the put's group, for which the receiver
                // would look up the lease elsewhere.
                let missing = (1, 0);
                if found.missing.contains(&put.lease) {
                    (put.lease_grant, put.lease_open) = missing;
                    continue;
                }
                match self.open_for_put(&place.key, put, deadline).await {
                    Err(error) if error.reason == Reason::LeaseNotFound => {
                        (put.lease_grant, put.lease_open) = missing;
                        found.missing.insert(put.lease);
                    }
                    result => result?,
                }
            }
            Ok(found)
        })
    }

    /// Caches the openings of keys and their leases, and returns the leases that do not exist.
    async fn open_concurrently(
        &self,
        keys: Vec<(Bytes, u64)>,
        deadline: Instant,
    ) -> Result<BTreeSet<u64>, Error> {
        let table = self.serving_table(deadline).await?;
        let (mut seen, mut openings) = (BTreeSet::new(), Vec::new());
        for (key, lease) in keys {
            let (_, group) = table.map().locate(&key);
            if seen.len() < CONCURRENT_OPENINGS_MAX && seen.insert((lease, group)) {
                openings.push(async move {
                    let mut put = Put {
                        lease,
                        ..Put::default()
                    };
                    (lease, self.open_for_put(&key, &mut put, deadline).await)
                });
            }
        }
        let mut missing = BTreeSet::new();
        for (lease, result) in join_all(openings).await {
            match result {
                Err(error) if error.reason == Reason::LeaseNotFound => _ = missing.insert(lease),
                result => result?,
            }
        }
        Ok(missing)
    }

    /// Evicts the cached openings that a group has rejected. Repeated rejections mean that the map lags behind a move, so
    /// the write then backs off until its deadline. They never prove that a lease is missing.
    pub(crate) fn prepare_reopening<'a>(
        &'a self,
        leases: &'a BTreeSet<u64>,
        reopenings: &'a mut Reopenings,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.shared.opened.forget(leases);
            reopenings.count += 1;
            if reopenings.count <= IMMEDIATE_REOPENINGS_MAX {
                return Ok(());
            }
            let seed = leases.first().copied().unwrap_or(0);
            let retry = reopenings
                .retry
                .get_or_insert_with(|| Box::new(Retry::new(true, seed)));
            let stale = RequestError::Stale { is_unknown: false };
            let paused = self.pause_for_map(stale, retry, deadline).await;
            paused.map_err(|error| Error::unavailable("the lease's home is moving", error.outcome))
        })
    }

    /// Opens a lease in a group. The steps outlive a cancellation, so that only a crash leaves a record to the group's sweep.
    async fn open(
        &self,
        table: &std::sync::Arc<RoutingTable>,
        lease: u64,
        key: &Bytes,
        group: GroupId,
        deadline: Instant,
    ) -> Result<AttachRevisions, RequestError> {
        let (this, table, key) = (self.clone(), table.clone(), key.clone());
        let steps = async move {
            this.open_and_register(&table, lease, &key, group, deadline)
                .await
        };
        Completion::new(steps).await
    }

    async fn open_and_register(
        &self,
        table: &std::sync::Arc<RoutingTable>,
        lease: u64,
        key: &Bytes,
        group: GroupId,
        deadline: Instant,
    ) -> Result<AttachRevisions, RequestError> {
        let open = lease_step(LeaseStepKind::Open, lease);
        let (opened, at) = self.lease_step(table, group, key, open, deadline).await?;
        let is_new = opened.open == at;
        let register = LeaseStep {
            group: group.0,
            ..lease_step(LeaseStepKind::Register, lease)
        };
        let home = home(table, lease);
        let nowhere = Bytes::new();
        match self
            .lease_step(table, home, &nowhere, register, deadline)
            .await
        {
            Ok((registered, _)) => Ok(AttachRevisions {
                grant: registered.grant,
                open: opened.open,
            }),
            Err(error) => {
                let is_missing = |error: &Error| error.reason == Reason::LeaseNotFound;
                if is_new || matches!(&error, RequestError::Failed(error) if is_missing(error)) {
                    // Close the record, ahead of the sweep in its group. This router attached nothing under it, and
                    // a concurrent writer that just saw it open will find it closed and reopen it.
                    let close = lease_step(LeaseStepKind::Close, lease);
                    let (this, table, key) = (self.clone(), table.clone(), key.clone());
                    tokio::spawn(async move {
                        let deadline = Instant::now() + this.options().timeout;
                        let closed = this.lease_step(&table, group, &key, close, deadline).await;
                        if let Err(RequestError::Failed(error)) = closed {
                            BackgroundTask::Cleanup.retries(error);
                        }
                    });
                }
                Err(error)
            }
        }
    }

    async fn lease_step(
        &self,
        table: &std::sync::Arc<RoutingTable>,
        group: GroupId,
        key: &Bytes,
        step: LeaseStep,
        deadline: Instant,
    ) -> Result<(LeaseStepped, u64), RequestError> {
        let write = Write {
            // The step is not deduplicated, because it is safe to execute twice.
            id: Some(RequestId::default()),
            key: key.clone(),
            rules_version: table.map().rules().version(),
            action: Some(WriteAction::Own(TxnBuilder::new().lease(step).build())),
            ..Write::default()
        };
        let body = RequestBody::Write(write.encode_to_vec().into());
        let target = RouteTarget::Group(table, group);
        let sent = self.run_target(target, &body, 0, Retry::new(true, 0), deadline, None);
        let stepped = match sent.await?.body {
            Some(ReplyBody::Txn(done)) => stepped(done),
            Some(_) | None => Err(unexpected_reply(Outcome::NotApplied)),
        };
        stepped.map_err(RequestError::Failed)
    }
}

/// Returns the result of a lease step and its revision.
fn stepped(done: TxnDone) -> Result<(LeaseStepped, u64), Error> {
    if done.problem.is_some() {
        return Err(Error::lease_not_found());
    }
    match done
        .responses
        .into_iter()
        .next()
        .and_then(|did| did.response)
    {
        Some(TxnOpResponse::Lease(stepped)) => Ok((stepped, done.revision)),
        Some(_) | None => Err(unexpected_reply(Outcome::NotApplied)),
    }
}

/// Marks an error as not applied: the dependent write was never sent, whatever the outcome of the lease step.
fn not_applied(error: Error) -> Error {
    Error {
        outcome: Outcome::NotApplied,
        ..error
    }
}

/// Returns whether the transaction failed because a cached lease opening is stale.
pub(crate) fn is_not_open(done: &TxnDone) -> bool {
    is_problem(done, ProblemKind::LeaseNotOpen)
}

/// Returns whether the transaction failed because a put's lease does not exist.
pub(crate) fn is_lease_missing(done: &TxnDone) -> bool {
    is_problem(done, ProblemKind::LeaseNotFound)
}

fn is_problem(done: &TxnDone, kind: ProblemKind) -> bool {
    done.problem.as_ref().map(|problem| problem.kind()) == Some(kind)
}

/// Returns the group that owns a lease.
pub(crate) fn home(table: &RoutingTable, id: u64) -> GroupId {
    let map = table.map();
    map.owner(map.ring().lease_vnode(id))
}
