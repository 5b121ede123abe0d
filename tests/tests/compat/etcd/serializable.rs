//! Serializable reads are fresh in a healthy cluster, and are served from local state when a node has no quorum.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::{
    CompactionRequest, HashKvRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest,
    TxnRequest,
};
use caucus_tests::wait::{pause, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use tonic::{Code, Request, Status};

use crate::etcd::requests::{put, range, revision};
use crate::etcd::{channel, node, run};

const LIMIT: Duration = Duration::from_secs(90);
/// The request timeout, which bounds the wait when there is no quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of directories, enough to span more than one group.
const SPREAD: usize = 12;
const WIDE: (&str, &str) = ("/wide/", "/wide0");

fn serializable((key, end): (&str, &str)) -> RangeRequest {
    RangeRequest {
        serializable: true,
        ..range(key, end)
    }
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(RESPONSE_TIMEOUT);
    request
}

fn range_at(address: &str, request: RangeRequest) -> Result<RangeResponse, Status> {
    run(async {
        let read = KvClient::new(channel(address))
            .range(with_timeout(request))
            .await;
        read.map(tonic::Response::into_inner)
    })
}

fn read(cluster: &DevCluster, at: u32, keys: (&str, &str)) -> RangeResponse {
    range_at(&cluster.address(at), serializable(keys)).expect("a serializable read")
}

/// Waits until a node returns these values. On a slow machine, the latest write may take longer to arrive than a read
/// waits.
fn sees(cluster: &DevCluster, at: u32, keys: (&str, &str), wanted: &[&str]) -> RangeResponse {
    wait_for(
        "writes through other nodes to become visible",
        LIMIT,
        || {
            let read = read(cluster, at, keys);
            let wanted = wanted.iter().map(|value| value.as_bytes());
            values(&read).into_iter().eq(wanted).then_some(read)
        },
    )
}

/// Writes a key through a node and returns the revision.
fn write(cluster: &DevCluster, at: u32, key: &str, value: &str) -> i64 {
    let written = run(async { KvClient::new(node(cluster, at)).put(put(key, value)).await });
    revision(written.expect("a write").into_inner().header)
}

/// Returns a transaction that writes the same value to one key in each directory.
fn write_all(value: &str) -> TxnRequest {
    let puts = (0..SPREAD).map(|n| RequestOp {
        request: Some(OpRequest::RequestPut(put(&format!("/wide/{n}/k"), value))),
    });
    TxnRequest {
        success: puts.collect(),
        ..TxnRequest::default()
    }
}

fn values(read: &RangeResponse) -> Vec<&[u8]> {
    read.kvs.iter().map(|kv| &kv.value[..]).collect()
}

#[test]
fn a_serializable_read_through_an_idle_node_is_fresh() {
    let cluster = DevCluster::start(Options::nodes(3));
    let ranges = [("/calm/", "/calm0"), ("\0", "\0")];
    // Node 3 observes one revision and then stays idle.
    write(&cluster, 3, "/calm/a", "1");
    sees(&cluster, 3, ranges[0], &["1"]);
    write(&cluster, 1, "/calm/a", "2");
    let last = write(&cluster, 1, "/calm/b", "3");
    let found = sees(&cluster, 3, ranges[0], &["2", "3"]);
    assert!(revision(found.header) >= last);
    let last = write(&cluster, 1, "/calm/b", "4");
    let compact = CompactionRequest {
        revision: last,
        physical: false,
    };
    let compacted = run(async { KvClient::new(node(&cluster, 1)).compact(compact).await });
    compacted.expect("the compaction failed");
    for range in ranges {
        sees(&cluster, 3, range, &["2", "4"]);
    }
}

#[test]
fn node_without_quorum_serves_serializable_reads() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let written = run(async { KvClient::new(node(&cluster, 2)).txn(write_all("1")).await });
    let first = revision(written.expect("written").into_inner().header);
    write(&cluster, 2, "/wide/0/k", "2");
    let mut last = ["1"; SPREAD];
    last[0] = "2";
    let before = sees(&cluster, 1, WIDE, &last);
    cluster.kill(2);
    cluster.kill(3);
    is_served(&cluster, &before, first);
}

/// Without a quorum, node 1 serves the same data as before, and requests that need a quorum fail.
fn is_served(cluster: &DevCluster, before: &RangeResponse, first: i64) {
    let address = cluster.address(1);
    for _ in 0..3 {
        let found = read(cluster, 1, WIDE);
        assert_eq!(found.kvs, before.kvs);
        let one = read(cluster, 1, ("/wide/0/k", ""));
        assert_eq!(values(&one), [b"2"]);
    }
    let past = RangeRequest {
        revision: first,
        ..serializable(WIDE)
    };
    let past = range_at(&address, past).expect("the historical read failed");
    assert_eq!(values(&past), [b"1"; SPREAD]);
    let future = RangeRequest {
        revision: i64::MAX,
        ..serializable(WIDE)
    };
    let refused = range_at(&address, future).expect_err("a future revision is rejected");
    assert_eq!(refused.code(), Code::OutOfRange, "{refused}");
    let refused =
        range_at(&address, range("/wide/0/k", "")).expect_err("a linearizable read needs a quorum");
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled];
    assert!(codes.contains(&refused.code()), "{refused}");
    run(async {
        let reads = [("/wide/0/k", ""), WIDE].map(|keys| RequestOp {
            request: Some(OpRequest::RequestRange(serializable(keys))),
        });
        let reads = TxnRequest {
            success: reads.into(),
            ..TxnRequest::default()
        };
        let done = KvClient::new(channel(&address))
            .txn(with_timeout(reads))
            .await;
        let done = done.expect("the read-only transaction failed").into_inner();
        assert!(done.succeeded && done.responses.len() == 2);
        let mut maintenance = MaintenanceClient::new(channel(&address));
        let status = maintenance.status(with_timeout(StatusRequest {})).await;
        assert!(status.expect("a status").into_inner().db_size > 0);
        let hash = maintenance.hash_kv(with_timeout(HashKvRequest { revision: first }));
        let hash = hash.await.expect("a hash").into_inner();
        assert_eq!(hash.hash_revision, first);
    });
}

/// Sets the stop flag on drop, so that a panic in one thread stops the others.
struct StopFlagGuard<'a>(&'a AtomicBool);

impl Drop for StopFlagGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reads from one node until stopped, checking atomicity and monotonicity.
fn read_on(address: &str, is_over: &AtomicBool, answered: &AtomicU64, restarts: &AtomicU32) {
    let _ends = StopFlagGuard(is_over);
    let (mut highest, mut of) = (0, 0);
    while !is_over.load(Ordering::Relaxed) {
        let started = restarts.load(Ordering::Relaxed);
        let Ok(found) = range_at(address, serializable(WIDE)) else {
            pause();
            continue;
        };
        let all: BTreeSet<&[u8]> = values(&found).into_iter().collect();
        assert_eq!(
            (found.kvs.len(), all.len()),
            (SPREAD, 1),
            "a transaction is partially visible"
        );
        let revision = revision(found.header);
        assert!(revision >= found.kvs[0].mod_revision);
        if std::mem::replace(&mut of, started) == started {
            assert!(revision >= highest, "{revision} after {highest}");
        }
        highest = revision;
        answered.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn no_node_exposes_a_partial_transaction() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let written = run(async { KvClient::new(node(&cluster, 1)).txn(write_all("0")).await });
    written.expect("written");
    for at in cluster.nodes() {
        sees(&cluster, at, WIDE, &["0"; SPREAD]);
    }
    let addresses: Vec<String> = cluster.nodes().map(|at| cluster.address(at)).collect();
    let is_over = AtomicBool::new(false);
    let (written, answered) = (AtomicU64::new(0), [const { AtomicU64::new(0) }; 3]);
    let restarts = [const { AtomicU32::new(0) }; 3];
    std::thread::scope(|scope| {
        let _ends = StopFlagGuard(&is_over);
        scope.spawn(|| {
            let mut number = 0_usize;
            while !is_over.load(Ordering::Relaxed) {
                number += 1;
                let address = &addresses[number % addresses.len()];
                let write = with_timeout(write_all(&number.to_string()));
                let done = run(async { KvClient::new(channel(address)).txn(write).await });
                match done {
                    Ok(_) => _ = written.fetch_add(1, Ordering::Relaxed),
                    Err(_) => pause(),
                }
            }
        });
        for ((address, answered), restarts) in addresses.iter().zip(&answered).zip(&restarts) {
            let is_over = &is_over;
            scope.spawn(move || read_on(address, is_over, answered, restarts));
        }
        let await_progress = |but: Option<usize>| {
            let counts = || {
                [&answered[0], &answered[1], &answered[2], &written]
                    .map(|count| count.load(Ordering::Relaxed))
            };
            let before = counts();
            wait_until("reads and writes to make progress", LIMIT, || {
                let mut pairs = before.iter().zip(counts()).enumerate();
                pairs.all(|(of, (before, now))| now > before + 3 || Some(of) == but)
            });
        };
        await_progress(None);
        for killed in 1..=3_u32 {
            let index = killed as usize - 1;
            cluster.kill(killed);
            await_progress(Some(index));
            restarts[index].fetch_add(1, Ordering::Relaxed);
            cluster.revive(killed);
            await_progress(None);
        }
    });
}
