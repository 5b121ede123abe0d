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
    let request = client.accessor.delete_if_there(key, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn read_key(client: TrialClient) -> TrialResult {
    let (accessor, [key, _]) = (&client.accessor, client.keys());
    let at = client.put(&key, 0).await?;
    let request = async {
        accessor.get(key.clone(), false, at, deadline()).await?;
        accessor.get_global(key.clone(), false, deadline()).await?;
        accessor
            .get_at(key.clone(), false, Some(at), at, deadline())
            .await?;
        accessor.common_revision(&[], deadline()).await?;
        accessor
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
        client.accessor.list(&latest, at, deadline()).await?;
        client.accessor.list(&snapshot, at, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn batch(client: TrialClient) -> TrialResult {
    let [written, key] = client.keys();
    let ops = vec![Op::Write(write(&written, 0)), Op::Get { key }];
    let results = client
        .trial
        .abandon(client.accessor.batch(ops, deadline()))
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
        .accessor
        .execute(txn, client.idempotency_key(), deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn read_and_fail_comparison_across_groups(client: TrialClient) -> TrialResult {
    let [first, second] = client.keys();
    let reads = TxnBuilder::new().read(&first).read(&second);
    let unmet = TxnBuilder::new().if_there(&first).put(&second, put(1));
    let request = async {
        client.accessor.execute(reads, None, deadline()).await?;
        client.accessor.execute(unmet, None, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

async fn delete_prefix(client: TrialClient) -> TrialResult {
    client.put_both(0).await?;
    let txn = TxnBuilder::new().remove_below(&"/k/".into());
    let request = client.accessor.execute(txn, None, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn grant_lease(client: TrialClient) -> TrialResult {
    let request = client.accessor.grant(None, TTL_S, None, deadline());
    succeeded(client.trial.abandon(request).await)
}

async fn renew_read_and_revoke_lease(client: TrialClient) -> TrialResult {
    let accessor = &client.accessor;
    let id = accessor.grant(None, TTL_S, None, deadline()).await?.id;
    client.put_both(id).await?;
    let request = async {
        accessor.keep_all_alive(vec![id], deadline()).await?;
        let lease = accessor.lease(id, deadline()).await?;
        accessor.lease_keys(&lease, deadline()).await?;
        accessor.leases(deadline()).await?;
        accessor.revoke(id, deadline()).await
    };
    succeeded(client.trial.abandon(request).await)
}

/// The collector removes history only up to the floor that the placement group has recorded.
async fn raise_floor(client: TrialClient) -> TrialResult {
    let (accessor, [key, _]) = (&client.accessor, client.keys());
    accessor
        .change_holds(HoldCommand::Enable(true), deadline())
        .await?;
    let old = client.put(&key, 0).await?;
    let floor = client.put(&key, 0).await?;
    let request = accessor.raise_floor(floor, false, deadline());
    succeeded(client.trial.abandon(request).await)?;
    sleep(SETTLE).await;
    let read = accessor.get_at(key, false, Some(old), Revision(0), deadline());
    let is_enforced = read.await.is_err();
    let is_recorded = accessor.holds(deadline()).await?.floor >= floor.0;
    ensure(
        is_enforced == is_recorded,
        "the groups and the catalog have different floors",
    )
}

async fn compact(client: TrialClient) -> TrialResult {
    let revision = client.put_both(0).await?;
    let request = client.accessor.compact(revision, deadline());
    succeeded(client.trial.abandon(request).await)
}
