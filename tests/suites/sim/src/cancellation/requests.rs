//! The cases of keys, transactions, leases and compaction.

use caucus_api::holds::HoldCommand;
use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_cancellation::{SETTLE, TrialResult};
use caucus_ring::Revision;
use caucus_router::{Listing, Op};
use tokio::time::sleep;

use super::client::{TTL_S, TrialClient, ensure, refused, succeeded, write};
use crate::scene::{deadline, put};

cases![
    put_with_remote_lease,
    put_with_missing_lease,
    delete_key,
    read_key,
    list_across_groups,
    batch,
    write_across_groups,
    read_and_fail_comparison_across_groups,
    delete_prefix,
    grant_lease,
    renew_read_and_revoke_lease,
    raise_floor,
    compact,
];

async fn put_with_remote_lease(client: TrialClient) -> TrialResult {
    let [key, _] = client.keys();
    let lease = client.remote_lease(&key).await?;
    let request = client.put(&key, lease);
    succeeded(client.trial.abandon(request).await)
}

async fn put_with_missing_lease(client: TrialClient) -> TrialResult {
    let [key, _] = client.keys();
    let lease = client.remote_id(&key).await?;
    let request = client.put(&key, lease);
    refused(client.trial.abandon(request).await)
}

async fn delete_key(client: TrialClient) -> TrialResult {
    let [key, _] = client.keys();
    client.put(&key, 0).await?;
    let request = client.frontend.delete_if_there(key, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn read_key(client: TrialClient) -> TrialResult {
    let (frontend, [key, _]) = (&client.frontend, client.keys());
    let at = client.put(&key, 0).await?;
    let request = async {
        frontend.get(key.clone(), false, at, deadline()).await?;
        frontend.get_global(key.clone(), false, deadline()).await?;
        frontend
            .get_at(key.clone(), false, Some(at), at, deadline())
            .await?;
        frontend.near_revision(&[], deadline()).await?;
        frontend
            .history(key.clone(), at.0 + 1, 10, deadline())
            .await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn list_across_groups(client: TrialClient) -> TrialResult {
    let at = client.put_both(0).await?;
    let latest = Listing {
        start: "/k/".into(),
        end: "/k0".into(),
        limit: 10,
        ..Listing::default()
    };
    let snapshot = Listing {
        revision: Some(at),
        ..latest.clone()
    };
    let request = async {
        client.frontend.list(&latest, at, deadline()).await?;
        client.frontend.list(&snapshot, at, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn batch(client: TrialClient) -> TrialResult {
    let [written, key] = client.keys();
    let ops = vec![Op::Write(write(&written, 0)), Op::Get { key }];
    let results = client
        .trial
        .abandon(client.frontend.batch(ops, deadline()))
        .await;
    ensure(
        results.iter().flatten().all(Result::is_ok),
        "an operation failed",
    )
}

async fn write_across_groups(client: TrialClient) -> TrialResult {
    let [first, second] = client.keys();
    let lease = client.remote_lease(&first).await?;
    let txn = TxnBuilder::new().put(&first, Put { lease, ..put(1) });
    let txn = txn.put(&second, put(1));
    let request = client
        .frontend
        .execute(txn, client.idempotency_key(), deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn read_and_fail_comparison_across_groups(client: TrialClient) -> TrialResult {
    let [first, second] = client.keys();
    let reads = TxnBuilder::new().read(&first).read(&second);
    let unmet = TxnBuilder::new().if_there(&first).put(&second, put(1));
    let request = async {
        client.frontend.execute(reads, None, deadline()).await?;
        client.frontend.execute(unmet, None, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn delete_prefix(client: TrialClient) -> TrialResult {
    client.put_both(0).await?;
    let txn = TxnBuilder::new().remove_below(&"/k/".into());
    let request = client.frontend.execute(txn, None, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn grant_lease(client: TrialClient) -> TrialResult {
    let request = client.frontend.grant(None, TTL_S, None, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn renew_read_and_revoke_lease(client: TrialClient) -> TrialResult {
    let frontend = &client.frontend;
    let id = frontend.grant(None, TTL_S, None, deadline()).await?.id;
    client.put_both(id).await?;
    let request = async {
        frontend.keep_all_alive(vec![id], deadline()).await?;
        let lease = frontend.lease(id, deadline()).await?;
        frontend.lease_keys(&lease, deadline()).await?;
        frontend.leases(deadline()).await?;
        frontend.revoke(id, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

/// The collector removes history only up to the floor that the placement group has recorded.
async fn raise_floor(client: TrialClient) -> TrialResult {
    let (frontend, [key, _]) = (&client.frontend, client.keys());
    frontend
        .change_holds(HoldCommand::Enable(true), deadline())
        .await?;
    let old = client.put(&key, 0).await?;
    let floor = client.put(&key, 0).await?;
    let request = frontend.raise_floor(floor, false, deadline());
    succeeded(client.trial.abandon(request).await)?;
    sleep(SETTLE).await;
    let read = frontend.get_at(key, false, Some(old), Revision(0), deadline());
    let is_enforced = read.await.is_err();
    let is_recorded = frontend.holds(deadline()).await?.floor >= floor.0;
    ensure(
        is_enforced == is_recorded,
        "the groups and the catalog have different floors",
    )
}

async fn compact(client: TrialClient) -> TrialResult {
    let revision = client.put_both(0).await?;
    let request = client.frontend.compact(revision, deadline());
    succeeded(client.trial.abandon(request).await)
}
