//! Tests of a current leader that takes over the log and the unfinished work of an earlier release.

use bytes::Bytes;
use caucus_api::shard::{
    Adopt, Batch, Command, Compact, Content, Decide, Freeze, MovedKey, Prepare, Put, Record,
    Request, Txn, TxnDone, Write,
};
use caucus_api::{CommandBody, Failure, RequestBody, WriteAction};
use caucus_ring::{GroupState, VnodeSet};
use caucus_state::{AppliedBatch, MoveStep, WriteVerdict};
use prost::Message;

use super::moves::apply_step;
use super::support::{ENDED_MOVE, TestShardCluster, failure, outcome, until};
use super::transactions::{add, done, text};
use crate::RevisionSource;

impl TestShardCluster {
    /// Builds a batch that names no format level, and in which every write has a revision.
    async fn old_batch(&self, writes: &[Write]) -> Batch {
        let granted = self.oracle.request_revisions(writes.len() as u32).await;
        Batch {
            first_revision: granted.unwrap(),
            writes: Vec::from_iter(writes.iter().map(|write| write.encode_to_vec().into())),
            ..Batch::default()
        }
    }

    /// Appends a command to the log of a group. The returned future waits until the command is applied.
    async fn append<T: Send + Sync + 'static>(
        &self,
        group: u32,
        command: CommandBody,
    ) -> impl Future<Output = T> + use<T> {
        let group = self.group(group, 1);
        let command = Some(command);
        let entry = Command { command }.encode_to_vec().into();
        let applied = group.propose(group.leadership().term, entry).await.unwrap();
        async move { applied.await.unwrap().take().unwrap() }
    }

    /// Applies a batch, and returns the verdict of its first write.
    async fn apply_batch(&self, group: u32, batch: Batch) -> WriteVerdict {
        let applied = self.append::<AppliedBatch>(group, CommandBody::Batch(batch));
        applied.await.await.verdicts.remove(0)
    }

    async fn apply_old_write(&self, group: u32, write: Write) -> WriteVerdict {
        let batch = self.old_batch(&[write]).await;
        self.apply_batch(group, batch).await
    }

    fn old_put(&self, key: &Bytes, value: Bytes) -> Write {
        let put = Put {
            value,
            ..Put::default()
        };
        self.write(key, WriteAction::Put(put))
    }

    async fn restart(&mut self) {
        let engine = self.stop_node(1).await;
        self.start_node(1, engine).await;
        until("the replicas", || self.nodes[&1].shard.led().len() == 2).await;
    }
}

/// The last step of a transaction whose coordinator prepares first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LastStep {
    CoordinatorPrepare,
    ParticipantPrepare,
    Decide,
}

/// Logs the steps of a request as a coordinator of format level 4 did. Returns the commit revision, if there is one.
async fn log_old_attempt(
    cluster: &TestShardCluster,
    request: &Request,
    last: LastStep,
) -> Option<u64> {
    let Some(RequestBody::Write(encoded)) = &request.body else {
        panic!("{request:?}");
    };
    let write = Write::decode(encoded.clone()).unwrap();
    let Some(WriteAction::Prepare(prepare)) = write.action.clone() else {
        panic!("{write:?}");
    };
    let step = |action| Write {
        action: Some(action),
        ..write.clone()
    };
    let verdict = cluster.apply_old_write(1, write.clone()).await;
    let WriteVerdict::Prepared { attempt, .. } = verdict else {
        panic!("{verdict:?}");
    };
    if last >= LastStep::ParticipantPrepare {
        let join = step(WriteAction::Prepare(Prepare {
            attempt,
            priority: attempt,
            ..prepare
        }));
        let vote = cluster.apply_old_write(2, join).await;
        assert!(matches!(vote, WriteVerdict::Prepared { .. }), "{vote:?}");
    }
    if last < LastStep::Decide {
        return None;
    }
    let path = vec![true];
    let decide = step(WriteAction::Decide(Decide { attempt, path }));
    match cluster.apply_old_write(1, decide).await {
        WriteVerdict::Committed { revision, .. } => Some(revision),
        verdict => panic!("{verdict:?}"),
    }
}

/// Checks the outcome of an old attempt after a restart. With `retries_early`, the retry meets the attempt's locks.
async fn recover_old_attempt(last: LastStep, retries_early: bool) {
    let mut cluster = TestShardCluster::one().await;
    let keys = [1, 2].map(|group| (group, cluster.key(group, 0)));
    let txn = Txn {
        then: Vec::from_iter(keys.iter().map(|(_, key)| add(key, 1))),
        ..Txn::default()
    };
    let request = cluster.over_both(&keys[0].1, txn);
    let committed = log_old_attempt(&cluster, &request, last).await;
    cluster.restart().await;
    let shard = &cluster.nodes[&1].shard;
    until("the replay", || !shard.prepared(1).is_empty()).await;
    if !retries_early {
        cluster.wait_for_transactions().await;
        for (group, key) in &keys {
            let value = cluster.read_of(*group, key).await;
            assert_eq!(value, committed.and(text("1")), "after {last:?}");
        }
    }
    let again = done(cluster.call(request).await);
    assert!(again.problem.is_none() && !again.forgotten && again.responses.len() == 2);
    assert_eq!(again.revision, committed.unwrap_or(again.revision));
    cluster.wait_for_transactions().await;
    for (group, key) in &keys {
        let value = cluster.read_of(*group, key).await;
        assert_eq!(value, text("1"), "the transaction must apply exactly once");
    }
    cluster.end().await;
}

// On a real clock, the recovery could end the attempt before the restart.
#[tokio::test(start_paused = true)]
async fn an_undecided_attempt_of_a_prepared_coordinator_aborts() {
    for retries_early in [false, true] {
        recover_old_attempt(LastStep::CoordinatorPrepare, retries_early).await;
        recover_old_attempt(LastStep::ParticipantPrepare, retries_early).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_decided_attempt_of_a_prepared_coordinator_commits() {
    for retries_early in [false, true] {
        recover_old_attempt(LastStep::Decide, retries_early).await;
    }
}

#[tokio::test]
async fn a_request_cannot_carry_decide() {
    let cluster = TestShardCluster::one().await;
    let decide = WriteAction::Decide(Decide::default());
    let request = cluster.step(1, &cluster.key(1, 0), decide);
    let refusal = failure(cluster.call(request).await);
    assert!(matches!(refusal, Failure::Invalid(_)), "{refusal:?}");
    cluster.end().await;
}

#[tokio::test]
async fn the_retry_of_an_old_transaction_gets_its_results_until_a_compaction() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    // The state before the first revision needs no history.
    let put = cluster.old_put(&key, "0".into());
    cluster.apply_old_write(1, put).await;
    let txn = Txn {
        then: vec![add(&key, 1)],
        ..Txn::default()
    };
    let write = cluster.write(&key, WriteAction::Txn(txn));
    let retry = cluster.request(RequestBody::Write(write.encode_to_vec().into()));
    let WriteVerdict::Txn(original) = cluster.apply_old_write(1, write).await else {
        panic!("the transaction must execute");
    };
    assert_eq!(done(cluster.call(retry.clone()).await), original);

    let later = cluster.call(cluster.put(&cluster.key(1, 1), "later")).await;
    let compact = RequestBody::Compact(Compact {
        revision: later.revision,
        ..Compact::default()
    });
    outcome(cluster.call(cluster.request(compact)).await);
    let without_results = TxnDone {
        responses: Vec::new(),
        forgotten: true,
        ..original
    };
    assert_eq!(done(cluster.call(retry).await), without_results);
    assert_eq!(cluster.read_of(1, &key).await, text("1"));
    cluster.end().await;
}

/// The time of an earlier release returns to 0 when its last record expires. The leader has not applied that entry yet.
#[tokio::test(start_paused = true)]
async fn an_unapplied_idempotency_record_keeps_its_window() {
    const DAY_MS: u64 = 86_400_000;
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let keyed = || Write {
        fingerprint: 7,
        ..cluster.old_put(&key, "keyed".into())
    };
    let first = Batch {
        time_ms: DAY_MS,
        ..cluster.old_batch(&[keyed()]).await
    };
    cluster.apply_batch(1, first).await;

    let (engine, group) = (&cluster.nodes[&1].engine, cluster.group(1, 1));
    let log_end = group.progress().last;
    engine.hold_syncs();
    let expiry = Batch {
        time_ms: 2 * DAY_MS,
        forget_before_ms: DAY_MS + 1,
        ..Batch::default()
    };
    let write = keyed();
    let last = cluster.old_batch(std::slice::from_ref(&write)).await;
    let revision = last.first_revision;
    for batch in [expiry, last] {
        let batch = CommandBody::Batch(batch);
        drop(cluster.append::<AppliedBatch>(1, batch).await);
    }
    let pending = cluster.send(1, cluster.put(&key, "plain"));
    let is_logged = || group.progress().last >= log_end + 3;
    until("the leader's first batch", is_logged).await;
    let published = cluster.nodes[&1].shard.published(1);
    assert_eq!(published.view().idempotency.time, DAY_MS);
    engine.release_syncs();
    outcome(pending.reply().await);

    let retry = cluster.request(RequestBody::Write(write.encode_to_vec().into()));
    assert_eq!(outcome(cluster.call(retry).await).revision, revision);
    assert_eq!(cluster.read_of(1, &key).await, text("plain"));
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_without_a_checkpoint_starts_again() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let put = cluster.old_put(&key, "v".into());
    cluster.apply_old_write(1, put).await;
    let deleted = Bytes::from([&key[..], b"-deleted"].concat());
    let adopt = Adopt {
        r#move: 1,
        vnodes: (VnodeSet::single(cluster.map().vnode(&key)).to_packed()).into(),
        sender: 1,
        resumes: false,
    };
    let record = Record {
        mod_revision: 1,
        ..Record::default()
    };
    let part = Content {
        r#move: 1,
        sender: 1,
        keys: vec![MovedKey {
            key: deleted.clone(),
            record: record.encode_to_vec().into(),
            ..MovedKey::default()
        }],
        ..Content::default()
    };
    for step in [CommandBody::Adopt(adopt), CommandBody::Content(part)] {
        let applied = cluster.append::<MoveStep>(2, step).await;
        assert_eq!(applied.await, MoveStep::Done);
    }
    cluster.start_move(1, &key);
    let target = cluster.nodes[&1].shard.published(2);
    until("the move", || target.view().taken == 1).await;
    assert_eq!(cluster.read_of(2, &key).await, text("v"));
    assert_eq!(cluster.read_of(2, &deleted).await, None);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_purge_completes_an_interrupted_let_go() {
    /// One more than LetGo deletes in an entry.
    const KEYS: usize = 2001;
    let mut cluster = TestShardCluster::one().await;
    let empty = cluster.nodes[&1].shard.published(1).view().applied.hash;
    let prefix = cluster.key(1, 0);
    let puts = Vec::from_iter((0..KEYS).map(|number| {
        let key = [&prefix[..], number.to_string().as_bytes()].concat();
        cluster.old_put(&key.into(), Bytes::new())
    }));
    cluster.apply_batch(1, cluster.old_batch(&puts).await).await;
    let freeze = CommandBody::Freeze(Freeze {
        r#move: ENDED_MOVE,
        vnodes: (VnodeSet::single(cluster.map().vnode(&prefix)).to_packed()).into(),
    });
    assert_eq!(apply_step(&cluster, freeze).await, Some(MoveStep::Done));
    let let_go = CommandBody::LetGo(ENDED_MOVE);
    assert_eq!(apply_step(&cluster, let_go).await, Some(MoveStep::More));
    cluster.restart().await;
    let published = cluster.nodes[&1].shard.published(1);
    until("the deletion", || {
        let view = published.view();
        view.highest >= KEYS as u64 && view.applied.hash == empty
    })
    .await;
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_of_an_active_group_converts_inline_values() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let large = Bytes::from(vec![b'v'; 100_000]);
    let put = cluster.old_put(&key, large.clone());
    cluster.apply_old_write(1, put).await;
    let published = cluster.nodes[&1].shard.published(1);
    assert!(published.value_bytes().is_empty());
    let mut content = cluster.map().content().clone();
    for group in &mut content.groups {
        group.state = GroupState::Active;
    }
    cluster.publish_map(content);
    until("the conversion", || !published.value_bytes().is_empty()).await;
    assert_eq!(cluster.read_of(1, &key).await, Some(large));
    cluster.end().await;
}
