//! Counts the sequential round trips of each operation: one request at a time, through each node and to each group.
//!
//! The delay between nodes far exceeds all other latencies, so a request's duration determines its number of round trips.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caucus_api::txn::TxnBuilder;
use caucus_ring::{GroupId, Revision};
use caucus_router::Router;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::CensusOptions;
use super::cluster::{CensusCluster, STEP_MS};
use super::load::{even_keys, get, put};
use crate::scene::{self, deadline};

/// The one-way delay between nodes. A round trip stays below the initial timeout of an oracle request.
const DELAY_MS: u64 = 20;
/// The pause before each request, in which the background steps of the previous one end.
const IDLE_MS: u64 = 200;
/// The number of unmeasured passes. They open the links, find the leaders, fetch attempt IDs and enable early grants.
const WARM_UP_PASSES: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CountedOperation {
    Put,
    /// A linearizable get of the HTTP API.
    Get,
    /// A get of etcd's API, while no other node writes.
    GlobalGet,
    /// The same, after a write through another node.
    GlobalGetWithWriters,
    /// A transaction that writes keys in two groups.
    CrossGroupTxn,
}

impl CountedOperation {
    /// Returns the count of one of two passes that no occasional event has affected.
    fn usual_count(self, first: u64, second: u64) -> u64 {
        // A node resolves its replicas once per second, which spares a read its ReadIndex if it follows the write.
        if self == CountedOperation::GlobalGetWithWriters {
            return first.max(second);
        }
        // A transaction occasionally fetches a block of attempt IDs.
        first.min(second)
    }
}

const OPERATIONS: [(&str, CountedOperation); 5] = [
    ("put", CountedOperation::Put),
    ("get", CountedOperation::Get),
    ("global_get", CountedOperation::GlobalGet),
    (
        "global_get_with_writers",
        CountedOperation::GlobalGetWithWriters,
    ),
    ("cross_group_txn", CountedOperation::CrossGroupTxn),
];

/// Returns, for each operation, how many pairs of a node and a group take each number of round trips.
pub(super) fn measure_all(options: &CensusOptions) -> Result<Value, String> {
    let mut cluster = CensusCluster::start(options, DELAY_MS)?;
    let (_, map) = cluster.oracle()?;
    let keys = even_keys(&map).into_iter();
    let keys: BTreeMap<GroupId, Bytes> = keys.map(|key| (map.locate(&key).1, key)).collect();
    let keys = Vec::from_iter(keys.into_values());
    let mut counts = Map::new();
    for (name, operation) in OPERATIONS {
        for _ in 0..WARM_UP_PASSES {
            pass(&mut cluster, operation, &keys)?;
        }
        let passes = [(); 2].map(|()| pass(&mut cluster, operation, &keys));
        let passes = passes.into_iter().collect::<Result<Vec<_>, _>>()?;
        let usual = passes[0].iter().zip(&passes[1]);
        let usual = usual.map(|(first, second)| operation.usual_count(*first, *second));
        let mut cases = BTreeMap::<u64, u64>::new();
        usual.for_each(|count| *cases.entry(count).or_default() += 1);
        counts.insert(name.to_owned(), json!(cases));
    }
    Ok(counts.into())
}

/// Runs an operation through each node on each key, and returns the round trips.
fn pass(
    cluster: &mut CensusCluster,
    operation: CountedOperation,
    keys: &[Bytes],
) -> Result<Vec<u64>, String> {
    let mut counts = Vec::new();
    for host in 0..cluster.hosts.len() {
        for (key, next) in keys.iter().zip(keys.iter().cycle().skip(1)) {
            let keys = [key.clone(), next.clone()];
            if operation == CountedOperation::GlobalGetWithWriters {
                let writer = (host + 1) % cluster.hosts.len();
                count(cluster, writer, CountedOperation::Put, keys.clone())?;
            }
            counts.push(count(cluster, host, operation, keys)?);
        }
    }
    Ok(counts)
}

fn count(
    cluster: &mut CensusCluster,
    host: usize,
    operation: CountedOperation,
    keys: [Bytes; 2],
) -> Result<u64, String> {
    cluster.run_for(IDLE_MS)?;
    let router = cluster.hosts[host].alive().ok_or("a node is down")?.router;
    let took = Arc::new(OnceLock::new());
    let result = took.clone();
    cluster.hosts[host].spawn(async move {
        let begun = Instant::now();
        let is_ok = execute(&router, operation, keys).await;
        result.get_or_init(|| is_ok.then(|| begun.elapsed()));
    });
    loop {
        cluster.run_for(STEP_MS)?;
        match took.get() {
            None => {}
            Some(None) => return Err(format!("{operation:?} failed")),
            Some(Some(took)) => return Ok((took.as_millis() as u64 + DELAY_MS) / (2 * DELAY_MS)),
        }
    }
}

async fn execute(router: &Router, operation: CountedOperation, [key, other]: [Bytes; 2]) -> bool {
    match operation {
        CountedOperation::Put => put(router, key).await,
        CountedOperation::Get => {
            let read = router.get(key, false, Revision(0), deadline());
            read.await.is_ok()
        }
        CountedOperation::GlobalGet | CountedOperation::GlobalGetWithWriters => {
            get(router, key).await
        }
        CountedOperation::CrossGroupTxn => {
            let txn = TxnBuilder::new().put(&key, scene::put(1));
            let txn = txn.put(&other, scene::put(1)).build();
            router.txn(txn, None, deadline()).await.is_ok()
        }
    }
}
