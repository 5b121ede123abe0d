//! Lease requests from routers.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    Attached, AttachedKey, AttachedTo, CheckedLease, Lease, LeaseCall, LeaseNow, Leases, NoOpMode,
};
use caucus_api::{Failure, LeaseStepKind, ReplyBody, limits};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_planted as planted;
use caucus_state::txn::ReadWriteSet;
use caucus_state::versions::{self, ReadAt};
use caucus_state::{ReplicaView, last_left, leases};
use futures::future::try_join_all;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::expiry::KeepAliveResult;
use super::{Lessor, STEP_WAIT, all, is_served, over, step};
use crate::caller::Caller;
use crate::failure::{engine_failure, following};

/// The maximum number of leases per request.
const IDS_MAX: usize = 10_000;

impl Lessor {
    /// Handles a request in its own task.
    pub(crate) fn take(
        self: &Arc<Self>,
        request: LeaseCall,
        no_op_mode: NoOpMode,
        rules_version: u64,
        deadline: Instant,
        caller: Caller,
    ) {
        let arrived = Instant::now();
        let Some(call) = request.call else {
            return caller.fail(Failure::Invalid("unknown lease request".to_owned()));
        };
        if let Err(failure) = self.check(&call, rules_version) {
            return caller.fail(failure);
        }
        if let Call::KeepAlive(named) = &call {
            self.extend_unconfirmed(&named.ids, arrived);
        }
        let permits = match matches!(call, Call::KeepAlive(_) | Call::Show(_)) {
            true => &self.keepalives,
            false => &self.calls,
        };
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            RequestQueue::Lease.count_shed(ShedCause::Full);
            return caller.fail(Failure::Busy("lease requests".to_owned()));
        };
        let this = self.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let response = this.respond(
                call,
                (no_op_mode, caller.auth_version),
                rules_version,
                arrived,
                deadline,
            );
            let answered = timeout_at(deadline, response).await;
            let late = Err(Failure::Deadline { unknown: true });
            let body = match answered.unwrap_or(late) {
                Ok(body) => body,
                Err(failure) => ReplyBody::Error(failure.into()),
            };
            caller.respond(body, this.replica.published.view().highest);
        });
    }

    /// Extends leases before the confirmation, which may fail or outlast the caller. Only the acknowledgement needs it.
    fn extend_unconfirmed(self: &Arc<Self>, ids: &[u64], arrived: Instant) {
        if self.replica.published.view().is_following {
            return;
        }
        let term = self.replica.group.leadership().term;
        let checkpointed = self.with(term, |expiry| {
            Vec::from_iter(
                ids.iter()
                    .filter_map(|id| match expiry.keep_alive(*id, arrived) {
                        KeepAliveResult::Renew { grant } => Some((*id, grant)),
                        KeepAliveResult::Renewed { .. }
                        | KeepAliveResult::Busy
                        | KeepAliveResult::Gone => None,
                    }),
            )
        });
        for (id, grant) in checkpointed.into_iter().flatten() {
            // After a failure, the confirmed keepalive tries again and reports its own result.
            drop(self.spawn_renewal(term, id, grant, arrived));
        }
    }

    /// Logs a renewal, even if its caller leaves. The checkpoint would otherwise shorten the lease after a move or an election.
    fn spawn_renewal(
        self: &Arc<Self>,
        term: u64,
        id: u64,
        grant: u64,
        arrived: Instant,
    ) -> JoinHandle<Result<(), Failure>> {
        let this = self.clone();
        tokio::spawn(async move {
            let renew = all(vec![step(LeaseStepKind::Renew, id, grant)]);
            let deadline = Instant::now() + STEP_WAIT;
            let done = this.txns.run_local_txn(renew, term, deadline).await;
            let applied = matches!(&done, Ok(done) if done.problem.is_none());
            let known = this.with(term, |expiry| expiry.renewed(id, grant, arrived, applied));
            this.settle();
            known.ok_or_else(over)?;
            done.map(|_| ())
        })
    }

    /// Checks that this group is the home of the leases in the request.
    fn check(&self, call: &Call, rules_version: u64) -> Result<(), Failure> {
        let ids = match call {
            Call::KeepAlive(named) | Call::Show(named) => &named.ids[..],
            Call::Revoke(id) => std::slice::from_ref(id),
            Call::RevokeChecked(lease) => std::slice::from_ref(&lease.id),
            Call::List(_) | Call::Attached(_) => &[],
        };
        if ids.len() > IDS_MAX {
            let why = format!("a request can name at most {IDS_MAX} leases");
            return Err(Failure::Invalid(why));
        }
        let scope = self.replica.published.view().scope.clone();
        scope.routing(rules_version)?;
        self.are_at_home(ids.iter().copied())
    }

    /// Fails with `Moved` if any of the leases has moved or is moving to another group.
    pub(super) fn are_at_home(&self, ids: impl IntoIterator<Item = u64>) -> Result<(), Failure> {
        let scope = self.replica.published.view().scope.clone();
        match ids.into_iter().all(|id| is_served(&scope, id)) {
            true => Ok(()),
            false => Err(Failure::Moved { epoch: 0 }),
        }
    }

    /// Looks up a lease, and fails with `Moved` unless this group has been its home throughout the lookup.
    pub(super) fn lease_at_home(&self, id: u64) -> Result<Option<Lease>, Failure> {
        let published = &self.replica.published;
        let scope = published.view().scope.clone();
        let lease = published.leases().get(id);
        match is_served(&scope, id) && Arc::ptr_eq(&scope, &published.view().scope) {
            true => Ok(lease),
            false => Err(Failure::Moved { epoch: 0 }),
        }
    }

    async fn respond(
        self: &Arc<Self>,
        call: Call,
        (no_op_mode, auth_version): (NoOpMode, u64),
        rules_version: u64,
        arrived: Instant,
        deadline: Instant,
    ) -> Result<ReplyBody, Failure> {
        let term = match &call {
            Call::KeepAlive(_) if planted::is(planted::KEEPALIVE_NOT_CONFIRMED) => {
                self.replica.group.leadership().term
            }
            _ => self.replica.confirm().await?,
        };
        self.await_turn(&call, deadline).await?;
        // Check again: the leases may have moved before the confirmation, and its responses may announce newer accounts.
        self.replica.check_accounts(auth_version)?;
        self.check(&call, rules_version)?;
        let (response, request) = match &call {
            // The store that this cluster follows would not honor the keepalive.
            Call::KeepAlive(_) if self.replica.published.view().is_following => {
                return Err(following());
            }
            Call::KeepAlive(named) => {
                // Run concurrently, so that logged renewals share log entries.
                let each = named.ids.iter();
                let each = each.map(|id| self.keep_alive(term, *id, arrived));
                let alive = try_join_all(each).await?.into_iter().flatten().collect();
                planted::at(planted::LEASE_ANSWERING);
                (reply_of(alive), named.ids.len())
            }
            Call::Show(named) => {
                let shown = self.now(term, named.ids.iter().copied())?;
                (reply_of(shown), named.ids.len())
            }
            Call::List(_) => return self.list(term).map(ReplyBody::Leases),
            Call::Revoke(id) => {
                let lease = CheckedLease {
                    id: *id,
                    ..CheckedLease::default()
                };
                (
                    self.revoke(term, lease, (no_op_mode, auth_version), deadline)
                        .await?,
                    1,
                )
            }
            Call::RevokeChecked(lease) => (
                self.revoke(term, *lease, (no_op_mode, auth_version), deadline)
                    .await?,
                1,
            ),
            Call::Attached(request) => {
                return self.committed_keys(request).await.map(ReplyBody::Attached);
            }
        };
        // A missing lease may have moved in the meantime and still be alive.
        if matches!(&response, ReplyBody::Leases(found) if found.leases.len() < request) {
            self.check(&call, rules_version)?;
        }
        Ok(response)
    }

    /// Lets other tasks run between two listings, and drops an expired request. A late keepalive still saves its lease.
    async fn await_turn(&self, call: &Call, deadline: Instant) -> Result<(), Failure> {
        if matches!(call, Call::List(_)) {
            let _turn = self.listing.lock().await;
            tokio::task::yield_now().await;
        }
        if matches!(call, Call::KeepAlive(_)) || Instant::now() < deadline {
            return Ok(());
        }
        RequestQueue::Lease.count_shed(ShedCause::Expired);
        Err(Failure::Deadline { unknown: false })
    }

    /// Renews a lease. Returns `None` if the lease does not exist.
    async fn keep_alive(
        self: &Arc<Self>,
        term: u64,
        id: u64,
        arrived: Instant,
    ) -> Result<Option<LeaseNow>, Failure> {
        let mut settled = self.settled.subscribe();
        loop {
            settled.borrow_and_update();
            let found = self.with(term, |expiry| expiry.keep_alive(id, arrived));
            match found.ok_or_else(over)? {
                KeepAliveResult::Gone => return Ok(None),
                KeepAliveResult::Renewed { ttl } => {
                    self.replica.meters.keepalives.increment(1);
                    return Ok(Some(LeaseNow {
                        id,
                        ttl_s: ttl.as_secs(),
                        rest_ms: ttl.as_millis() as u64,
                        ..LeaseNow::default()
                    }));
                }
                KeepAliveResult::Busy => _ = settled.changed().await,
                KeepAliveResult::Renew { grant } => {
                    let renewing = self.spawn_renewal(term, id, grant, arrived);
                    // The next iteration finds the lease renewed or gone.
                    renewing.await.unwrap_or_else(|_| Err(over()))?;
                }
            }
        }
    }

    /// Lists the stored leases, with the vnodes that the group has served throughout.
    fn list(&self, term: u64) -> Result<Leases, Failure> {
        let published = &self.replica.published;
        let scope = published.view().scope.clone();
        let all = published.leases().all();
        let leases = self.now(term, all.into_iter().map(|(id, _)| id))?;
        if !Arc::ptr_eq(&scope, &published.view().scope) {
            return Err(Failure::Moved { epoch: 0 });
        }
        let homes = Some(scope.owned.homes().to_packed().into());
        Ok(Leases { leases, homes })
    }

    /// Returns the current state of the leases, omitting those that do not exist.
    fn now(&self, term: u64, ids: impl Iterator<Item = u64>) -> Result<Vec<LeaseNow>, Failure> {
        let table = self.replica.published.leases();
        let is_following = self.replica.published.view().is_following;
        let now = Instant::now();
        let shown = self.with(term, |expiry| {
            let now = ids.filter_map(|id| {
                let lease = table.get(id)?;
                let rest = match is_following {
                    true => std::time::Duration::from_secs(lease.ttl_s),
                    false => expiry.rest(id, now)?,
                };
                Some(LeaseNow {
                    id,
                    grant: lease.grant,
                    ttl_s: lease.ttl_s,
                    rest_ms: rest.as_millis() as u64,
                    ends: lease.ends,
                    groups: lease.groups,
                    owner: lease.owner,
                    is_session: !lease.secret.is_empty(),
                })
            });
            now.collect()
        });
        shown.ok_or_else(over)
    }

    /// Reads a page of a lease's keys. The read waits for the already prepared transactions that attach a key or write a
    /// listed one, because their clients may have seen them commit.
    async fn committed_keys(&self, request: &AttachedTo) -> Result<Attached, Failure> {
        let (lock, published) = (leases::lock_key(request.id), &self.replica.published);
        let mark = published.view().locks.mark();
        loop {
            // The page limit does not bound the scan, because the scan skips the copies of a move.
            let (replica, request) = (self.replica.clone(), request.clone());
            let reading = self.replica.blocking(move |_| {
                let view = replica.published.view();
                Self::attached(&view, &request).map(|page| (view, page))
            });
            let (view, page) = reading.await??;
            // A promotion reads the keys, and must not wait for a batch that its own driver has staged.
            let listed = if view.is_following {
                &[][..]
            } else {
                &page.keys[..]
            };
            let conflicts = |set: &ReadWriteSet| {
                set.names_key(&lock) || listed.iter().any(|it| set.writes_key(&it.key))
            };
            if view.locks.blocker(mark, None, conflicts).is_none() {
                return Ok(page);
            }
            drop(view);
            published.await_current_locks(None, conflicts).await;
        }
    }

    fn attached(view: &ReplicaView, request: &AttachedTo) -> Result<Attached, Failure> {
        let limit = (request.limit as usize).clamp(1, limits::PAGE_KEYS_MAX);
        if view.locks.holds(caucus_state::COPY_LOCK) {
            return Err(following());
        }
        let snapshot = view.engine.snapshot();
        let (reader, storage) = (snapshot.as_ref(), view.storage);
        // Read from the same snapshot as the keys: vnodes that had left by then are already in another group.
        let left = last_left(reader, storage).map_err(engine_failure)?;
        let scope = &view.scope;
        let routing = scope.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
        let select = |key: &[u8]| {
            // A promotion queries each group only once, so it needs the copies of a move too.
            if !view.holds(key) && !view.is_following {
                return Ok(None);
            }
            let vnode = routing.vnode(key);
            let mut frozen = view.moves.frozen.values();
            let stored = versions::find(reader, storage, vnode, key, ReadAt::Now)?;
            let attached = stored.filter(|stored| stored.record.lease == request.id);
            Ok(attached.map(|stored| AttachedKey {
                key: Bytes::copy_from_slice(key),
                lease_grant: stored.record.lease_grant,
                is_frozen: frozen.any(|keys| keys.contains(vnode, key)),
            }))
        };
        let from = (request.id, &request.start[..]);
        let page = leases::select_attached(reader, storage, from, limit, select);
        let (keys, more) = page.map_err(engine_failure)?;
        Ok(Attached { keys, more, left })
    }
}

fn reply_of(leases: Vec<LeaseNow>) -> ReplyBody {
    ReplyBody::Leases(Leases {
        leases,
        homes: None,
    })
}
