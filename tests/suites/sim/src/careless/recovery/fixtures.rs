//! The leases and keys on which a stale replica disagrees with the other groups or with the catalog.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::Put;
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::{Listing, Router};
use futures::future::try_join_all;
use tokio::time::{Duration, Instant, sleep};

use crate::careless::commands::debug_text;
use crate::scene::put;

/// The prefix that may get a routing rule.
pub(super) const ROUTED_PREFIX: &str = "/routed/keys/";
const ROUTED_KEYS: u32 = 6;
/// Each lease has one key below this prefix, often outside its home group.
const LEASED_PREFIX: &str = "/leased/";

/// The leases that do not change while the node is down.
const UNCHANGED: Range<u64> = 10..14;
/// The leases whose revocation the node misses.
const REVOKED: Range<u64> = 20..26;
/// The leases whose key it misses.
const ATTACHED: Range<u64> = 30..36;
/// The leases whose grant it misses.
const GRANTED: Range<u64> = 40..46;
/// The leases that expire after the recovery.
const EXPIRING: Range<u64> = 50..54;
const LONG_TTL_S: u64 = 3600;
const SHORT_TTL_S: u64 = 2;

/// A request outlasts an election.
fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

fn leased_key(lease: u64) -> Bytes {
    format!("{LEASED_PREFIX}{lease}/key").into()
}

async fn commit(router: &Router, txn: TxnBuilder) -> Result<(), String> {
    let committed = Box::pin(router.txn(txn.build(), None, deadline())).await;
    committed.map(drop).map_err(debug_text)
}

async fn grant(router: &Router, leases: Range<u64>, ttl_s: u64) -> Result<(), String> {
    let grants = leases.map(|id| router.grant_to(None, Some(id), ttl_s, None, deadline()));
    try_join_all(grants).await.map(drop).map_err(debug_text)
}

async fn attach(router: &Router, leases: Range<u64>) -> Result<(), String> {
    let puts = leases.map(|lease| {
        let txn = TxnBuilder::new().put(&leased_key(lease), Put { lease, ..put(1) });
        commit(router, txn)
    });
    try_join_all(puts).await.map(drop)
}

async fn revoke(router: &Router, leases: Vec<u64>) -> Result<(), String> {
    let revocations = leases.into_iter().map(|id| router.revoke(id, deadline()));
    try_join_all(revocations)
        .await
        .map(drop)
        .map_err(debug_text)
}

/// Returns the keys below a prefix, with their leases.
async fn list(router: &Router, prefix: &'static str) -> Result<BTreeMap<Bytes, u64>, String> {
    let span = below(&prefix.into());
    let listing = Listing {
        start: span.start,
        end: span.end,
        limit: PAGE_KEYS_MAX,
        ..Listing::default()
    };
    let page = router.list(&listing, Revision(0), deadline()).await;
    let mut keys = BTreeMap::new();
    for item in page.map_err(debug_text)?.items {
        let lease = item.record.map_or(0, |record| record.lease);
        if keys.insert(item.key.clone(), lease).is_some() {
            return Err(format!("a listing has {:?} twice", item.key));
        }
    }
    Ok(keys)
}

/// Creates the state that all replicas have.
pub(super) async fn prepare(router: Router) -> Result<(), String> {
    for leases in [UNCHANGED, REVOKED] {
        grant(&router, leases.clone(), LONG_TTL_S).await?;
        attach(&router, leases).await?;
    }
    grant(&router, ATTACHED, LONG_TTL_S).await?;
    fill_prefix(router).await
}

pub(super) async fn change_leases(router: Router) -> Result<(), String> {
    revoke(&router, Vec::from_iter(REVOKED)).await?;
    attach(&router, ATTACHED).await?;
    grant(&router, GRANTED, LONG_TTL_S).await?;
    attach(&router, GRANTED).await
}

pub(super) async fn fill_prefix(router: Router) -> Result<(), String> {
    let mut txn = TxnBuilder::new();
    for number in 0..ROUTED_KEYS {
        txn = txn.put(&format!("{ROUTED_PREFIX}{number}").into(), put(number));
    }
    commit(&router, txn).await
}

pub(super) async fn empty_prefix(router: Router) -> Result<(), String> {
    let txn = TxnBuilder::new().remove_below(&ROUTED_PREFIX.into());
    commit(&router, txn).await
}

/// Checks that a key lives exactly as long as its lease, which ends by a revocation or an expiry.
pub(super) async fn check_leases(router: Router) -> Result<(), String> {
    let leases = router.leases(deadline()).await.map_err(debug_text)?;
    let leases = Vec::from_iter(leases.into_iter().map(|it| it.id));
    let keys = list(&router, LEASED_PREFIX).await?;
    for lease in UNCHANGED {
        if !leases.contains(&lease) || !keys.contains_key(&leased_key(lease)) {
            return Err(format!(
                "lease {lease} or its key is gone, although every replica had both"
            ));
        }
        let renewed = router.keep_alive(lease, deadline()).await;
        renewed.map_err(|error| format!("lease {lease} cannot be renewed: {error}"))?;
    }
    grant(&router, EXPIRING, SHORT_TTL_S).await?;
    attach(&router, EXPIRING).await?;
    revoke(&router, leases.clone()).await?;
    let end = deadline();
    loop {
        let keys = list(&router, LEASED_PREFIX).await?;
        if keys.is_empty() {
            return Ok(());
        }
        if Instant::now() >= end {
            return Err(format!(
                "keys have outlived their leases: {keys:?}; the cluster listed {leases:?}"
            ));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Checks that listings agree with gets, puts and deletions.
pub(super) async fn check_routing(router: Router) -> Result<(), String> {
    for prefix in ["/d/", ROUTED_PREFIX] {
        let keys = Vec::from_iter(list(&router, prefix).await?.into_keys());
        for key in keys {
            let read = router
                .get(key.clone(), false, Revision(0), deadline())
                .await;
            if read.map_err(debug_text)?.record.is_none() {
                return Err(format!("a get does not find the listed key {key:?}"));
            }
        }
    }
    fill_prefix(router.clone()).await?;
    let filled = list(&router, ROUTED_PREFIX).await?;
    empty_prefix(router.clone()).await?;
    let left = list(&router, ROUTED_PREFIX).await?;
    match filled.len() == ROUTED_KEYS as usize && left.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "a prefix has {filled:?} after its puts, and {left:?} after its deletion"
        )),
    }
}
