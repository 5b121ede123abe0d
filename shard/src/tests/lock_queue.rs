//! Tests of transactions that contend for keys, and of the revisions that their steps take.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{
    Abort, Participant, Prepare, RangeRead, Remove, Reply, Request, Txn, Write,
};
use caucus_api::txn::{TxnBuilder, only};
use caucus_api::{Failure, ReplyBody, RequestBody, TxnOp, WriteAction};
use prost::Message;

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, until, without_oracle_timeout};
use super::transactions::{add, done, text};
use crate::write::job::KEY_ORDERED;

fn increments(keys: [&Bytes; 2]) -> Txn {
    Txn {
        then: keys.map(|key| add(key, 1)).into(),
        ..Txn::default()
    }
}

async fn with_reservation_timeout(timeout: Duration) -> TestShardCluster {
    let mut options = without_oracle_timeout();
    options.reservation_timeout = timeout;
    TestShardCluster::start(1, options).await
}

#[track_caller]
pub(super) fn assert_prepared(reply: Reply) {
    assert!(
        matches!(reply.body, Some(ReplyBody::Prepared(_))),
        "{reply:?}"
    );
}

impl TestShardCluster {
    /// Builds a step that the other group, as the coordinator, sends to `group`.
    pub(super) fn step(&self, group: u32, home: &Bytes, action: WriteAction) -> Request {
        let write = self.write(home, action).encode_to_vec();
        Request {
            group,
            ..self.request(RequestBody::Write(write.into()))
        }
    }

    /// Builds a Prepare that locks `key` in `group`.
    fn lock(&self, group: u32, [home, key]: [&Bytes; 2], attempt: u64, priority: u64) -> Request {
        let txn = TxnBuilder::new().add(key, 1);
        self.prepare_step((group, home), txn, [attempt, priority], true)
    }

    /// Builds a Prepare that takes a shared lock in group 2. Unless it always `waits`, its attempt is its age.
    fn share(&self, [home, key]: [&Bytes; 2], attempt: u64, waits: bool) -> Request {
        self.prepare_step((2, home), TxnBuilder::new().read(key), [attempt; 2], waits)
    }

    pub(super) fn prepare_step(
        &self,
        (group, home): (u32, &Bytes),
        txn: TxnBuilder,
        [attempt, priority]: [u64; 2],
        waits: bool,
    ) -> Request {
        let participants = [1, 2].map(|group| Participant {
            group,
            vnodes: self.vnodes(group).to_packed().into(),
        });
        let prepare = Prepare {
            txn: Some(txn.build()),
            coordinator: 3 - group,
            participants: participants.into(),
            attempt,
            priority,
            waits,
            ..Prepare::default()
        };
        self.step(group, home, WriteAction::Prepare(prepare))
    }

    /// Keeps participants from learning that no coordinator knows the attempts of [`lock`](Self::lock).
    pub(super) fn block_status_queries(&self) {
        (self.reach).gate(|_, body| !matches!(body, RequestBody::CheckTxn(_)));
    }

    pub(super) async fn unlock(&self, group: u32, home: &Bytes, attempt: u64) {
        let abort = self.step(group, home, WriteAction::Abort(Abort { attempt }));
        self.send(1, abort).reply().await;
    }

    async fn log_index(&self, group: u32) -> u64 {
        let read = self.send(1, self.get_of(group, &self.key(group, 9), 0));
        read.reply().await.position.expect("a position").index
    }
}

#[tokio::test]
async fn waiters_get_a_lock_in_arrival_order_without_the_oracle() {
    const WAITERS: u64 = 16;
    let cluster = TestShardCluster::one().await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.leader(2).await;
    cluster.block_status_queries();
    cluster.oracle.set(OracleMode::Refuse);
    let before = cluster.log_index(2).await;
    // Neither the attempt IDs nor the deadlines are in arrival order.
    let send = |number: u64| {
        let attempt = 1000 + number * 7 % WAITERS;
        let mut request = cluster.lock(2, [&home, &key], attempt, KEY_ORDERED);
        request.deadline_ms = 60_000 - 100 * number as u32;
        (attempt, cluster.send(1, request))
    };
    for (attempt, pending) in (0..WAITERS).map(send).collect::<Vec<_>>() {
        assert_prepared(pending.reply().await);
        cluster.unlock(2, &home, attempt).await;
    }
    let entries = cluster.log_index(2).await - before;
    assert!(entries <= 2 * WAITERS + 2, "{entries} entries");
    assert_eq!(cluster.oracle.refused(), 0);
    cluster.end().await;
}

/// Returns the Prepare of the same request's next attempt.
fn retried(request: &Request, attempt: u64) -> Request {
    let Some(RequestBody::Write(encoded)) = &request.body else {
        panic!("expected a write");
    };
    let mut write = Write::decode(encoded.clone()).unwrap();
    if let Some(WriteAction::Prepare(prepare)) = &mut write.action {
        prepare.attempt = attempt;
    }
    Request {
        body: Some(RequestBody::Write(write.encode_to_vec().into())),
        ..request.clone()
    }
}

#[tokio::test]
async fn retry_keeps_its_place_unless_an_older_waiter_holds_locks() {
    for holds_locks in [false, true] {
        let cluster = with_reservation_timeout(Duration::from_secs(60)).await;
        let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
        cluster.leader(2).await;
        cluster.block_status_queries();
        let lock = |attempt| cluster.lock(2, [&home, &key], attempt, KEY_ORDERED);
        assert_prepared(cluster.send(1, lock(1000)).reply().await);
        let request = lock(1001);
        let first = cluster.send(1, request.clone());
        let other = cluster.send(1, cluster.share([&home, &key], 1002, !holds_locks));
        cluster.unlock(2, &home, 1001).await;
        assert_eq!(failure(first.reply().await), Failure::Conflict);
        let retry = cluster.send(1, retried(&request, 1003));
        // This entry shows that the earlier writes are in the lock queue.
        cluster.unlock(2, &home, 999).await;
        cluster.unlock(2, &home, 1000).await;
        let mut order = [(1003, retry), (1002, other)];
        order.rotate_left(usize::from(holds_locks));
        for (attempt, pending) in order {
            assert_prepared(pending.reply().await);
            cluster.unlock(2, &home, attempt).await;
        }
        cluster.end().await;
    }
}

#[tokio::test]
async fn a_request_keeps_its_age_when_its_router_retries() {
    let cluster = TestShardCluster::one().await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    let (sender, mut prepares) = tokio::sync::mpsc::unbounded_channel();
    cluster.reach.gate(move |group, body| {
        if let (3, RequestBody::Write(encoded)) = (group, body)
            && let Some(WriteAction::Prepare(it)) = Write::decode(encoded.clone()).unwrap().action
        {
            sender.send(it).unwrap();
        }
        true
    });
    // Group 3 does not exist, so every attempt fails.
    let participants = [1, 2, 3].map(|group| Participant {
        group,
        vnodes: cluster.vnodes(group).to_packed().into(),
    });
    let action = WriteAction::Prepare(Prepare {
        txn: Some(increments([&home, &key])),
        coordinator: 1,
        participants: participants.into(),
        ..Prepare::default()
    });
    let request = cluster.step(1, &home, action.clone());
    let mut sent = Vec::new();
    for request in [request.clone(), cluster.step(1, &home, action), request] {
        failure(cluster.call(request).await);
        cluster.wait_for_transactions().await;
        sent.push(prepares.try_recv().unwrap());
    }
    let (first, other, retry) = (&sent[0], &sent[1], &sent[2]);
    assert_ne!(retry.attempt, first.attempt);
    assert_eq!(retry.priority, first.priority);
    assert!(retry.priority < other.priority);
    cluster.end().await;
}

#[tokio::test]
async fn lease_deletions_go_first_but_pass_the_first_waiter_only_once() {
    let cluster = with_reservation_timeout(Duration::from_secs(60)).await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.leader(2).await;
    cluster.block_status_queries();
    let lock = |attempt| cluster.send(1, cluster.lock(2, [&home, &key], attempt, KEY_ORDERED));
    let delete = |attempt| {
        let remove = Remove {
            span: Some(only(&key)),
            previous: false,
            lease: attempt,
            lease_grant: 1,
        };
        let txn = TxnBuilder::new().operation(TxnOp::Remove(remove));
        cluster.send(1, cluster.prepare_step((2, &home), txn, [attempt; 2], true))
    };
    assert_prepared(lock(1000).reply().await);
    let [second, fourth, first, third] = [lock(1002), lock(1004), delete(1001), delete(1003)];
    // This entry shows that the earlier writes are in the lock queue.
    cluster.unlock(2, &home, 999).await;
    for (holder, next) in (1000..).zip([first, second, third, fourth]) {
        cluster.unlock(2, &home, holder).await;
        assert_prepared(next.reply().await);
    }
    cluster.end().await;
}

#[tokio::test]
async fn waiter_fails_at_its_deadline_and_the_next_one_proceeds() {
    let cluster = TestShardCluster::one().await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.leader(2).await;
    cluster.block_status_queries();
    let lock = |attempt| cluster.lock(2, [&home, &key], attempt, KEY_ORDERED);
    cluster.send(1, lock(1000)).reply().await;
    let hasty = Request {
        deadline_ms: 50,
        ..lock(1001)
    };
    let (hasty, patient) = (cluster.send(1, hasty), cluster.send(1, lock(1002)));
    let refused = failure(hasty.reply().await);
    assert!(
        !refused.is_unknown() && refused != Failure::Conflict,
        "{refused:?}"
    );
    cluster.unlock(2, &home, 1000).await;
    assert_prepared(patient.reply().await);
    cluster.end().await;
}

#[tokio::test]
async fn aborted_waiter_never_takes_the_lock() {
    let cluster = TestShardCluster::one().await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.leader(2).await;
    cluster.block_status_queries();
    let lock = |attempt| cluster.send(1, cluster.lock(2, [&home, &key], attempt, KEY_ORDERED));
    lock(1000).reply().await;
    let (aborted, next) = (lock(1001), lock(1002));
    cluster.unlock(2, &home, 1001).await;
    cluster.unlock(2, &home, 1000).await;
    assert_eq!(failure(aborted.reply().await), Failure::Conflict);
    assert_prepared(next.reply().await);
    cluster.end().await;
}

#[tokio::test]
async fn shared_locks_do_not_overtake_a_waiting_put() {
    let cluster = with_reservation_timeout(Duration::from_secs(60)).await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.leader(2).await;
    cluster.block_status_queries();
    let share = |key, attempt, waits| cluster.send(1, cluster.share([&home, key], attempt, waits));
    assert_prepared(share(&key, 1000, true).reply().await);
    let put = cluster.send(
        1,
        Request {
            group: 2,
            ..cluster.put(&key, "1")
        },
    );
    let waiting = [share(&key, 1001, true), share(&key, 999, false)];
    // A younger transaction with locks elsewhere restarts, because the holder might wait for it.
    assert_eq!(
        failure(share(&key, 1002, false).reply().await),
        Failure::Conflict
    );
    // The reservation delays neither the holder's repeated Prepare nor other keys.
    let other = cluster.key(2, 1);
    assert_prepared(share(&key, 1000, true).reply().await);
    assert_prepared(share(&other, 1003, true).reply().await);
    assert_eq!(cluster.nodes[&1].shard.prepared(2).len(), 2);

    cluster.unlock(2, &home, 1000).await;
    put.reply().await;
    assert_eq!(cluster.read_of(2, &key).await, text("1"));
    for pending in waiting {
        assert_prepared(pending.reply().await);
    }
    cluster.end().await;
}

#[tokio::test]
async fn reservation_ends_when_its_waiter_leaves() {
    let cluster = with_reservation_timeout(Duration::from_secs(60)).await;
    let (home, key) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.leader(2).await;
    cluster.block_status_queries();
    let share = |attempt| cluster.send(1, cluster.share([&home, &key], attempt, true));
    assert_prepared(share(1000).reply().await);
    let writer = cluster.send(1, cluster.lock(2, [&home, &key], 1001, KEY_ORDERED));
    let reader = share(1002);
    assert_prepared(share(1000).reply().await);
    assert_eq!(cluster.nodes[&1].shard.prepared(2).len(), 1);
    cluster.unlock(2, &home, 1001).await;
    assert_eq!(failure(writer.reply().await), Failure::Conflict);
    assert_prepared(reader.reply().await);
    cluster.end().await;
}

#[tokio::test]
async fn stalled_holder_does_not_block_the_other_keys_of_its_waiters() {
    let cluster = with_reservation_timeout(Duration::from_millis(50)).await;
    let (home, key, other) = (cluster.key(1, 0), cluster.key(2, 0), cluster.key(2, 1));
    cluster.leader(2).await;
    cluster.block_status_queries();
    let lock = |key, attempt| cluster.send(1, cluster.lock(2, [&home, key], attempt, KEY_ORDERED));
    assert_prepared(lock(&key, 1000).reply().await);
    let both = TxnBuilder::new().add(&key, 1).add(&other, 1);
    let waiter = cluster.send(
        1,
        cluster.prepare_step((2, &home), both, [1001, KEY_ORDERED], true),
    );
    assert_prepared(lock(&other, 1002).reply().await);
    for attempt in [1000, 1002] {
        cluster.unlock(2, &home, attempt).await;
    }
    assert_prepared(waiter.reply().await);
    cluster.end().await;
}

/// A decision waits for a holder with a smaller home key. It restarts for a larger one, which might wait for it.
#[tokio::test]
async fn decision_waits_only_in_the_order_of_home_keys() {
    for (holder_home, waits) in [("/", true), ("~", false)] {
        let cluster = TestShardCluster::one().await;
        let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
        let holder_home = Bytes::from_static(holder_home.as_bytes());
        cluster.leader(2).await;
        cluster.block_status_queries();
        let lock = cluster.lock(1, [&holder_home, &mine], 1_000_000, KEY_ORDERED);
        cluster.send(1, lock).reply().await;
        let txn = cluster.send(1, cluster.over_both(&mine, increments([&mine, &theirs])));
        // In both cases, the transaction ends up waiting with its participant's lock: at once, or by age.
        let holder = || cluster.nodes[&1].shard.prepared(2).pop();
        until("the transaction to wait", || {
            holder().is_some_and(|it| (it.priority == KEY_ORDERED) == waits)
        })
        .await;
        let attempt = holder().map(|it| it.attempt);
        assert_eq!(cluster.read_of(1, &cluster.key(1, 1)).await, None);
        assert_eq!(holder().map(|it| it.attempt), attempt);
        cluster.unlock(1, &holder_home, 1_000_000).await;
        assert!(done(txn.reply().await).problem.is_none());
        assert_eq!(cluster.read_of(2, &theirs).await, text("1"));
        cluster.end().await;
    }
}

#[tokio::test]
async fn idle_participant_reads_at_a_revision_of_another_group() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    cluster.call(cluster.put(&mine, "1")).await;
    let revision = cluster.call(cluster.put(&mine, "2")).await.revision;
    let read = TxnOp::Range(RangeRead {
        span: Some(only(&theirs)),
        revision: revision as i64,
        ..RangeRead::default()
    });
    let txn = Txn {
        then: vec![add(&mine, 1), read.into()],
        ..Txn::default()
    };
    let response = done(cluster.call(cluster.over_both(&mine, txn)).await);
    assert_eq!((response.problem, response.responses.len()), (None, 2));
    cluster.end().await;
}

/// Every decision in the log takes a revision, even a rejected one.
#[tokio::test]
async fn waiters_for_one_key_do_not_all_reenter_the_log() {
    const WAITERS: u64 = 64;
    // Each transaction takes up to two attempt IDs from the doubling blocks, and a revision for each numbered step.
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let txn = increments([&mine, &theirs]);
    let send = |_| cluster.send(1, cluster.over_both(&mine, txn.clone()));
    for pending in (0..WAITERS).map(send).collect::<Vec<_>>() {
        assert!(done(pending.reply().await).problem.is_none());
    }
    assert_eq!(cluster.read_of(2, &theirs).await, text("64"));
    let granted = cluster.oracle.last();
    assert!(granted <= 4 * WAITERS + 8, "{granted} revisions");
    cluster.end().await;
}
