//! Tests of deadline failures, and of whether they report the outcome of a write as unknown.

use std::time::Duration;

use caucus_api::shard::{Compact, Request};
use caucus_api::{Failure, RequestBody};

use crate::Options;

use super::oracle::OracleMode;
use super::support::{
    TestShardCluster, failure, outcome, until, value, within, without_oracle_timeout,
};

fn soon(request: Request) -> Request {
    Request {
        deadline_ms: 30,
        ..request
    }
}

/// Returns options with a short oracle timeout.
fn short_oracle_timeout() -> Options {
    Options {
        oracle_timeout: Duration::from_millis(5),
        ..Options::default()
    }
}

#[tokio::test]
async fn blocked_read_fails_at_its_deadline() {
    let mut cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    cluster.oracle.set(OracleMode::Hold);
    let write = cluster.send(1, cluster.put(&key, "x"));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    let late = cluster.send(1, soon(cluster.get(&key))).reply().await;
    assert_eq!(failure(late), Failure::Deadline { unknown: false });
    request.grant();
    outcome(write.reply().await);
    cluster.end().await;
}

/// One timeout covers both the wait for earlier writes and the proposal, which may still commit.
#[tokio::test(start_paused = true)]
async fn late_compaction_has_an_unknown_outcome() {
    let mut cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let compact = cluster.request(RequestBody::Compact(Compact {
        revision: outcome(cluster.call(cluster.put(&key, "x")).await).revision,
        keeps_history: false,
        breaks_pins: false,
    }));
    cluster.oracle.set(OracleMode::Hold);
    let write = cluster.send(1, cluster.put(&key, "y"));
    let request = within("an oracle request", cluster.oracle_requests.recv()).await;
    let late = cluster.call(soon(compact)).await;
    assert_eq!(failure(late), Failure::Deadline { unknown: true });
    request.unwrap().grant();
    outcome(write.reply().await);
    cluster.end().await;
}

#[tokio::test]
async fn write_that_expires_in_the_queue_is_not_applied() {
    let mut cluster = TestShardCluster::one().await;
    let (key, queued) = (cluster.key(1, 0), cluster.key(1, 1));
    cluster.oracle.set(OracleMode::Hold);
    let first = cluster.send(1, cluster.put(&key, "x"));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    let late = cluster.send(1, soon(cluster.put(&queued, "x")));
    // The sleep is required: the deadline must pass.
    tokio::time::sleep(Duration::from_millis(40)).await;
    cluster.oracle.set(OracleMode::Grant);
    request.grant();
    outcome(first.reply().await);
    let late = failure(late.reply().await);
    assert_eq!(late, Failure::Deadline { unknown: false });
    assert_eq!(value(cluster.call(cluster.get(&queued)).await), None);
    cluster.end().await;
}

// On a real clock, the write could expire before its first oracle request.
#[tokio::test(start_paused = true)]
async fn without_revisions_writes_fail_definitely_and_reads_continue() {
    let cluster = TestShardCluster::start(1, short_oracle_timeout()).await;
    let key = cluster.key(1, 0);
    outcome(cluster.call(cluster.put(&key, "before")).await);
    cluster.oracle.set(OracleMode::Refuse);
    // Send this write first, because it may form a batch of its own.
    let refused = cluster.send(1, soon(cluster.put(&key, "x")));
    let long_write = cluster.send(1, cluster.put(&cluster.key(1, 1), "later"));
    let refused = failure(refused.reply().await);
    assert!(
        matches!(&refused, Failure::Unavailable { unknown: false, reason } if reason.contains("placement")),
        "{refused:?}"
    );
    until("more oracle requests", || cluster.oracle.refused() > 5).await;
    let read = cluster.call(cluster.get(&key)).await;
    assert_eq!(value(read).as_deref(), Some(&b"before"[..]));
    // A write with a long deadline succeeds once the oracle is back.
    cluster.oracle.set(OracleMode::Grant);
    outcome(long_write.reply().await);
    outcome(cluster.call(cluster.put(&key, "after")).await);
    cluster.end().await;
}

#[tokio::test]
async fn each_write_in_a_batch_has_its_own_deadline() {
    // The first oracle request must not time out: its retry would be rejected and block the other writes.
    let options = Options {
        oracle_timeout: Duration::from_secs(2),
        ..Options::default()
    };
    let mut cluster = TestShardCluster::start(1, options).await;
    cluster.oracle.set(OracleMode::Hold);
    let first = cluster.send(1, cluster.put(&cluster.key(1, 0), "x"));
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    // These writes queue up while the first one waits for its revision.
    cluster.oracle.set(OracleMode::Refuse);
    let late = cluster.send(1, soon(cluster.put(&cluster.key(1, 1), "x")));
    let live = cluster.send(1, cluster.put(&cluster.key(1, 2), "x"));
    request.grant();
    assert!(!failure(late.reply().await).is_unknown());
    cluster.oracle.set(OracleMode::Grant);
    outcome(first.reply().await);
    outcome(live.reply().await);
    let read = cluster.call(cluster.get(&cluster.key(1, 1))).await;
    assert_eq!(value(read), None);
    cluster.end().await;
}

// On a real clock, the write could expire before it is proposed.
#[tokio::test(start_paused = true)]
async fn proposed_write_that_times_out_has_an_unknown_outcome() {
    // The second entry does not wait for the first.
    let options = Options {
        pipelined_writes_min: 1,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let key = cluster.key(1, 0);
    let engine = cluster.nodes[&1].engine.clone();
    engine.hold_syncs();
    let live = cluster.send(1, cluster.put(&cluster.key(1, 1), "y"));
    let late = cluster.send(1, soon(cluster.put(&key, "x"))).reply().await;
    assert_eq!(failure(late), Failure::Deadline { unknown: true });
    // The write is applied after all.
    engine.release_syncs();
    outcome(live.reply().await);
    let read = cluster.call(cluster.get(&key)).await;
    assert_eq!(value(read).as_deref(), Some(&b"x"[..]));
    cluster.end().await;
}

/// While an entry is stalled, the small batch after it is not proposed.
#[tokio::test]
async fn write_that_expires_waiting_for_another_entry_is_not_applied() {
    let cluster = TestShardCluster::start(1, without_oracle_timeout()).await;
    let [first, queued] = [0, 1].map(|n| cluster.key(1, n));
    let engine = cluster.nodes[&1].engine.clone();
    engine.hold_syncs();
    let hanging = cluster.send(1, cluster.put(&first, "x"));
    until("the first write is in the log", || engine.held_syncs() > 0).await;
    // Queue the short-lived write after one with a longer deadline.
    let behind = cluster.send(1, cluster.put(&cluster.key(1, 2), "x"));
    let late = cluster
        .send(1, soon(cluster.put(&queued, "x")))
        .reply()
        .await;
    assert_eq!(failure(late), Failure::Deadline { unknown: false });
    engine.release_syncs();
    outcome(hanging.reply().await);
    outcome(behind.reply().await);
    assert_eq!(value(cluster.call(cluster.get(&queued)).await), None);
    cluster.end().await;
}

/// An oracle request that times out is abandoned: it blocks no read, and its late grant is not used.
#[tokio::test]
async fn late_grant_is_discarded() {
    let mut cluster = TestShardCluster::start(1, short_oracle_timeout()).await;
    let key = cluster.key(1, 0);
    cluster.oracle.set(OracleMode::Hold);
    let write = cluster.send(1, cluster.put(&key, "x"));
    let slow = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    // The oracle request is still pending; the read waits only until it is abandoned.
    let read = cluster.send(1, cluster.get(&key)).reply().await;
    assert_eq!(value(read), None);
    let void = slow.grant();
    let next = within("the next oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    cluster.oracle.set(OracleMode::Grant);
    next.grant();
    let revision = outcome(write.reply().await).revision;
    assert!(revision > void, "{revision} after {void}");
    cluster.end().await;
}

/// After a timeout the next oracle request gets more time, so a distant oracle still works.
// On a real clock, the timeout and the sleep could end together, and the first grant would win.
#[tokio::test(start_paused = true)]
async fn timeout_grows_for_a_slow_oracle() {
    let mut cluster = TestShardCluster::start(1, short_oracle_timeout()).await;
    let key = cluster.key(1, 0);
    cluster.oracle.set(OracleMode::Hold);
    let reply = tokio::spawn(cluster.send(1, cluster.put(&key, "x")).reply());
    let mut oracle_requests = 0;
    while !reply.is_finished() {
        let request = within("an oracle request", cluster.oracle_requests.recv())
            .await
            .unwrap();
        oracle_requests += 1;
        // The sleep is required: it exceeds the timeout of the first requests.
        tokio::time::sleep(Duration::from_millis(20)).await;
        request.grant();
        assert!(oracle_requests < 20, "every oracle request timed out");
        until("a reply or the next oracle request", || {
            reply.is_finished() || !cluster.oracle_requests.is_empty()
        })
        .await;
    }
    assert!(
        oracle_requests > 1,
        "the first oracle request must time out"
    );
    outcome(reply.await.unwrap());
    cluster.end().await;
}
