//! Probes that end leases with keys in two groups.

use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_history::expiry::ExpiryBound;
use caucus_ring::Revision;
use caucus_router::Reason;
use futures::future::join;
use tokio::time::{Duration, Instant, sleep};

use super::prober::{POLL_INTERVAL, ProbeScript, Prober, STEP, probe};
use crate::scene::put;

/// The keys that fence the load's transactions.
pub(super) const EXPIRING_FENCE: &str = "expiring";
pub(super) const REVOKED_FENCE: &str = "revoked";
const SHORT_TTL_S: u64 = 2;
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
const EXPIRY: &str = "lease-expiry";
const EXPIRY_BOUND: ExpiryBound = ExpiryBound {
    // A link takes at most three steps, and a sync one.
    round_trip_ms: 7 * STEP,
    outage_ms: 0,
    restarts: 0,
};

pub(super) const SCRIPTS: &[ProbeScript] = &[
    |client| Box::pin(expiry(client)),
    |client| Box::pin(revocation(client)),
];

pub(super) fn leased(lease: u64) -> Put {
    Put { lease, ..put(1) }
}

fn attach(client: &Prober, lease: u64, name: &str) -> TxnBuilder {
    let txn = TxnBuilder::new().put(&client.key(0, name), leased(lease));
    txn.put(&client.key(1, name), leased(lease))
}

/// Creates a short lease with two keys, and never renews it.
pub(super) async fn abandon(client: Prober, number: usize) -> Option<()> {
    let expiry = Instant::now() + Duration::from_secs(SHORT_TTL_S);
    let lease = probe!(client.grant_to(None, None, SHORT_TTL_S, None))?.id;
    let txn = attach(&client, lease, &format!("lease-{number}")).build();
    let attaching = async {
        match client.router.txn(txn, None, client.deadline()).await {
            // The TTL is shorter than the bound of a request.
            Err(error) if error.reason == Reason::LeaseNotFound && Instant::now() >= expiry => {
                Ok(())
            }
            result => result.map(drop),
        }
    };
    client.request("Router::txn attach", attaching).await
}

async fn revocation(client: Prober) -> Option<()> {
    let lease = probe!(client.grant_to(None, None, 3600, None))?.id;
    let txn = attach(&client, lease, REVOKED_FENCE);
    client.transact("Router::txn attach", txn).await?;
    probe!(client.keep_all_alive(vec![lease, client.lease]));
    probe!(client.revoke(lease)).map(drop)
}

async fn expiry(client: Prober) -> Option<()> {
    let lease = probe!(client.grant_to(None, None, SHORT_TTL_S, None))?.id;
    let txn = attach(&client, lease, EXPIRING_FENCE);
    tokio::select! {
        biased;
        attached = client.transact("Router::txn attach", txn) => attached?,
        () = renew(&client, lease) => return None,
    }
    let ttl = probe!(client.keep_alive(lease))?;
    let renewed = Instant::now();
    sleep(ttl).await;
    let [first, second] = [0, 1].map(|it| await_deletion(&client, it, renewed, ttl));
    let (first, second) = join(first, second).await;
    first.and(second)
}

/// Renews a lease until that fails.
async fn renew(client: &Prober, lease: u64) {
    while probe!(client.keep_alive(lease)).is_some() {
        sleep(KEEPALIVE_INTERVAL).await;
    }
}

/// A read proves only that the key existed when the read began, so its own latency does not count.
async fn await_deletion(
    client: &Prober,
    directory: usize,
    renewed: Instant,
    ttl: Duration,
) -> Option<()> {
    let lifetime_max = Duration::from_millis(EXPIRY_BOUND.lifetime_ms_max(ttl.as_millis() as u64));
    loop {
        let (key, lifetime) = (client.key(directory, EXPIRING_FENCE), renewed.elapsed());
        let delay = lifetime.saturating_sub(ttl);
        let read = probe!(client.get(key, false, Revision(0)), "leased")?;
        client.record_latency(EXPIRY, delay);
        if read.record.is_none() {
            return Some(());
        }
        if lifetime > lifetime_max {
            client.fail(EXPIRY, delay, "a key has outlived its lease");
            return None;
        }
        sleep(POLL_INTERVAL).await;
    }
}
