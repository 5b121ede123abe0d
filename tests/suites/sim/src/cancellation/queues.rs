//! The cases of locks, elections and barriers.

use std::time::Duration;

use caucus_cancellation::{SETTLE, TrialResult};
use caucus_recipes::elections::{self, Candidacy};
use caucus_recipes::locks::{self, AcquireOptions, HeldEntry, LockKind};
use caucus_recipes::{barriers, directory};
use caucus_router::IdempotencyKey;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::client::{TTL_S, TrialClient, WAIT, refused, succeeded};
use crate::scene::{deadline, put};

cases![
    try_held_lock,
    retry_with_idempotency_key,
    original_with_idempotency_key,
    retry_with_lease,
    original_with_lease,
    acquire_free_lock,
    wait_for_lock_with_lease,
    wait_for_permit_with_idempotency_key,
    acquire_as_other_kind,
    force_lock_whose_lease_has_keys,
    campaign_behind_leader,
    proclaim_and_resign,
    wait_at_barrier,
    enter_barrier_first,
    enter_barrier_last,
    leave_barrier,
];

/// The lease and the idempotency key of an acquire.
type AttemptIdentity = (Option<u64>, Option<IdempotencyKey>);

const ANONYMOUS: AttemptIdentity = (None, None);
/// A wait that outlasts a trial.
const LONG_WAIT: Duration = Duration::from_secs(60);

fn acquire(
    client: &TrialClient,
    kind: LockKind,
    wait: Duration,
    (lease, key): AttemptIdentity,
) -> BoxFuture<'static, Result<HeldEntry, locks::Error>> {
    let (accessor, name) = (client.accessor.clone(), client.trial.name.clone());
    let options = AcquireOptions {
        kind,
        ttl_s: TTL_S,
        delay_s: 0,
        wait,
        owner: String::new(),
        lease,
    };
    Box::pin(async move { locks::acquire(&accessor, &name, &options, key, deadline()).await })
}

async fn hold(client: &TrialClient) -> TrialResult<HeldEntry> {
    Ok(acquire(client, LockKind::Mutex, WAIT, ANONYMOUS).await?)
}

async fn with_lease(client: &TrialClient) -> TrialResult<AttemptIdentity> {
    let queue = directory("lock", &client.trial.name);
    Ok((Some(client.remote_lease(&queue).await?), None))
}

/// Two attempts share an entry. One of them freezes, and is cancelled after the other has returned the lock as held.
async fn cancel_one_of_two(
    client: &TrialClient,
    identity: AttemptIdentity,
    is_retry_cancelled: bool,
) -> TrialResult {
    let (accessor, name) = client.object();
    let first = hold(client).await?;
    let attempt = || acquire(client, LockKind::Mutex, LONG_WAIT, identity);
    let original = is_retry_cancelled.then(|| tokio::spawn(attempt()));
    let mut frozen = attempt();
    succeeded(client.trial.abandon(&mut frozen).await)?;
    let other = original.unwrap_or_else(|| tokio::spawn(attempt()));
    sleep(SETTLE).await;
    locks::release(accessor, name, &first.key, first.token, None, deadline()).await?;
    let held = other.await??;
    drop(frozen);
    sleep(SETTLE).await;
    locks::check(accessor, name, &held.key, held.token, deadline()).await?;
    Ok(())
}

async fn try_held_lock(client: TrialClient) -> TrialResult {
    hold(&client).await?;
    let request = acquire(&client, LockKind::Mutex, Duration::ZERO, ANONYMOUS);
    refused(client.trial.abandon(request).await)
}

async fn retry_with_idempotency_key(client: TrialClient) -> TrialResult {
    cancel_one_of_two(&client, (None, client.idempotency_key()), true).await
}

async fn original_with_idempotency_key(client: TrialClient) -> TrialResult {
    cancel_one_of_two(&client, (None, client.idempotency_key()), false).await
}

async fn retry_with_lease(client: TrialClient) -> TrialResult {
    let identity = with_lease(&client).await?;
    cancel_one_of_two(&client, identity, true).await
}

async fn original_with_lease(client: TrialClient) -> TrialResult {
    let identity = with_lease(&client).await?;
    cancel_one_of_two(&client, identity, false).await
}

async fn acquire_free_lock(client: TrialClient) -> TrialResult {
    let request = hold(&client);
    succeeded(client.trial.abandon(request).await)
}

async fn wait_for_lock_with_lease(client: TrialClient) -> TrialResult {
    hold(&client).await?;
    let identity = with_lease(&client).await?;
    let request = acquire(&client, LockKind::Mutex, WAIT, identity);
    refused(client.trial.abandon(request).await)
}

async fn wait_for_permit_with_idempotency_key(client: TrialClient) -> TrialResult {
    let kind = LockKind::Semaphore { permits: 1 };
    acquire(&client, kind, WAIT, ANONYMOUS).await?;
    let request = acquire(&client, kind, WAIT, (None, client.idempotency_key()));
    refused(client.trial.abandon(request).await)
}

async fn acquire_as_other_kind(client: TrialClient) -> TrialResult {
    hold(&client).await?;
    let request = acquire(&client, LockKind::Read, WAIT, ANONYMOUS);
    refused(client.trial.abandon(request).await)
}

async fn force_lock_whose_lease_has_keys(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let held = hold(&client).await?;
    client.put_both(held.lease).await?;
    let request = locks::force(accessor, name, held.lease, deadline());
    succeeded(client.trial.abandon(request).await)
}

pub(super) async fn campaign(client: &TrialClient) -> TrialResult<HeldEntry> {
    let (accessor, name) = client.object();
    let candidacy = Candidacy {
        ttl_s: TTL_S,
        wait: Some(WAIT),
        value: "value".into(),
        content_type: String::new(),
        lease: None,
    };
    Ok(elections::campaign(accessor, name, &candidacy, None, deadline()).await?)
}

async fn campaign_behind_leader(client: TrialClient) -> TrialResult {
    campaign(&client).await?;
    let request = campaign(&client);
    refused(client.trial.abandon(request).await)
}

async fn proclaim_and_resign(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let held = campaign(&client).await?;
    let leader = (&held.key, held.token);
    let request = async {
        elections::proclaim(accessor, name, leader, put(1), None, deadline()).await?;
        elections::resign(accessor, name, leader, None, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn wait_at_barrier(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    barriers::close(accessor, name, None, deadline()).await?;
    let request = barriers::wait(accessor, name, Instant::now() + WAIT, deadline());
    refused(client.trial.abandon(request).await)
}

async fn enter(client: &TrialClient, parties: usize) -> TrialResult<HeldEntry> {
    let (accessor, name) = client.object();
    let until = Instant::now() + WAIT;
    Ok(barriers::enter(accessor, name, (parties, TTL_S), None, until, deadline()).await?)
}

async fn enter_barrier_first(client: TrialClient) -> TrialResult {
    let request = enter(&client, 2);
    refused(client.trial.abandon(request).await)
}

async fn enter_barrier_last(client: TrialClient) -> TrialResult {
    let request = enter(&client, 1);
    succeeded(client.trial.abandon(request).await)
}

async fn leave_barrier(client: TrialClient) -> TrialResult {
    let (accessor, name) = client.object();
    let party = enter(&client, 1).await?;
    client.put_both(party.lease).await?;
    let until = Instant::now() + WAIT;
    let request = barriers::leave(accessor, name, (&party.key, party.token), until, deadline());
    succeeded(client.trial.abandon(request).await)
}
