//! Tests of vnode moves beside lock holders, leases and leader changes.

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::move_call::Call as MoveRequest;
use caucus_api::shard::{
    Adopt, Command, Freeze, LeaseCall, LeaseIds, MoveCall, Purge, Put, Remove, Unit,
};
use caucus_api::txn::{TxnBuilder, lease_step, only};
use caucus_api::{CommandBody, Failure, LeaseStepKind, ReplyBody, RequestBody, TxnOp, WriteAction};
use caucus_ring::VnodeSet;
use caucus_state::{MoveStep, copy_checkpoint};
use prost::Message;

use super::lock_queue::assert_prepared;
use super::support::{ENDED_MOVE, RETRIED_MOVE, TestShardCluster, failure, outcome, until, within};
use super::transactions::text;

#[tokio::test]
async fn after_a_failed_freeze_a_move_admits_no_new_holders_or_leases() {
    let cluster = TestShardCluster::one().await;
    cluster.block_status_queries();
    let (home, held) = (cluster.key(2, 0), cluster.key(1, 0));
    let sibling = Bytes::from([&held[..], b"-sibling"].concat());
    let [source, target] = [1, 2].map(|group| cluster.nodes[&1].shard.published(group));
    let prepare = |attempt, txn| cluster.prepare_step((1, &home), txn, [attempt; 2], true);
    let holder = prepare(1000, TxnBuilder::new().add(&held, 1));
    assert_prepared(cluster.call(holder).await);
    cluster.start_move(1, &held);
    until("the freeze", || !source.view().moves.frozen.is_empty()).await;
    until("the thaw", || source.view().moves.frozen.is_empty()).await;

    cluster.start_move(2, &held);
    let moved = Failure::Moved { epoch: 0 };
    let rejection = Some(ReplyBody::Error(moved.clone().into()));
    let leased = Put {
        lease: cluster.lease_id(2, 0),
        ..Put::default()
    };
    let attach = || cluster.step(1, &sibling, WriteAction::Put(leased.clone()));
    within("the gate", async {
        while cluster.call(attach()).await.body != rejection {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
    let txn = TxnBuilder::new().put(&sibling, leased).build();
    for request in [
        prepare(1001, TxnBuilder::new().add(&sibling, 1)),
        cluster.step(1, &sibling, WriteAction::Txn(txn)),
    ] {
        assert_eq!(failure(cluster.call(request).await), moved);
    }
    outcome(cluster.call(cluster.put(&sibling, "served")).await);
    let remove = TxnOp::Remove(Remove {
        span: Some(only(&sibling)),
        previous: false,
        lease: 7,
        lease_grant: 1,
    });
    let deletion = prepare(1002, TxnBuilder::new().operation(remove));
    assert_prepared(cluster.call(deletion).await);
    for attempt in [1000, 1002] {
        cluster.unlock(1, &home, attempt).await;
    }
    until("the move", || target.view().taken == 2).await;
    assert_eq!(cluster.read_of(2, &sibling).await, text("served"));
    cluster.end().await;
}

#[tokio::test]
async fn a_failed_freeze_does_not_count_against_a_lease() {
    let cluster = TestShardCluster::one().await;
    cluster.block_status_queries();
    let (map, home, held) = (cluster.map(), cluster.key(2, 0), cluster.key(1, 0));
    let ids = [true, false].map(|moves| {
        let mut ids = (0..1000).map(|number| cluster.lease_id(1, number));
        ids.find(|id| (map.ring().lease_vnode(*id) == map.locate(&held).0) == moves)
            .unwrap()
    });
    let grants = TxnBuilder::new().grant(ids[0], 600).grant(ids[1], 600);
    cluster.execute_in(1, grants).await;
    let txn = TxnBuilder::new().add(&held, 1);
    let holder = cluster.prepare_step((1, &home), txn, [1000; 2], true);
    assert_prepared(cluster.call(holder).await);
    let source = cluster.nodes[&1].shard.published(1);
    cluster.start_move(1, &held);
    until("the freeze", || !source.view().moves.frozen.is_empty()).await;
    until("the thaw", || source.view().moves.frozen.is_empty()).await;
    within("the remaining TTLs to differ", async {
        loop {
            let call = Some(Call::Show(LeaseIds { ids: ids.to_vec() }));
            let mut request = cluster.request(RequestBody::Lease(LeaseCall { call }));
            request.group = 1;
            if let Some(ReplyBody::Leases(shown)) = cluster.call(request).await.body
                && shown.leases[0].rest_ms > shown.leases[1].rest_ms + 200
            {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
    cluster.end().await;
}

#[tokio::test]
async fn a_flipped_move_repeats_its_copy_despite_a_lost_lease() {
    let cluster = TestShardCluster::one().await;
    let (map, key) = (cluster.map(), cluster.key(1, 0));
    let mut ids = (0..1000).map(|number| cluster.lease_id(1, number));
    let lease = ids
        .find(|id| map.ring().lease_vnode(*id) != map.locate(&key).0)
        .unwrap();
    let open = lease_step(LeaseStepKind::Open, lease);
    cluster.execute_in(1, TxnBuilder::new().lease(open)).await;
    let [source, target] = [1, 2].map(|group| cluster.nodes[&1].shard.published(group));
    let put = Put {
        lease,
        lease_grant: 1,
        lease_open: source.view().highest,
        ..Put::default()
    };
    cluster
        .execute_in(1, TxnBuilder::new().put(&key, put))
        .await;
    cluster.publish_move(1, &key, true);
    until("the move", || target.view().taken == 1).await;
    cluster.end().await;
}

/// Applies a step of a move in group 1.
pub(super) async fn apply_step(cluster: &TestShardCluster, step: CommandBody) -> Option<MoveStep> {
    let (group, command) = (cluster.group(1, 1), Some(step));
    let entry = Command { command }.encode_to_vec().into();
    let proposed = group.propose(group.leadership().term, entry).await;
    proposed.ok()?.await.ok()?.take()
}

#[tokio::test]
async fn a_copy_that_arrives_after_its_abort_is_deleted() {
    let cluster = TestShardCluster::one().await;
    outcome(cluster.call(cluster.put(&cluster.key(1, 0), "v")).await);
    let vnode = cluster.map().locate(&cluster.key(2, 0)).0;
    let adopt = CommandBody::Adopt(Adopt {
        r#move: ENDED_MOVE,
        vnodes: VnodeSet::single(vnode).to_packed().into(),
        sender: 1,
        resumes: false,
    });
    assert_eq!(apply_step(&cluster, adopt).await, Some(MoveStep::Done));
    let target = cluster.nodes[&1].shard.published(1);
    until("the deletion", || target.view().moves.arriving.is_empty()).await;
    cluster.end().await;
}

/// Leaves one key of an ended move in group 1, and returns the last revision.
async fn interrupt_deletion(cluster: &TestShardCluster) -> u64 {
    let key = cluster.key(1, 0);
    let sibling = Bytes::from([&key[..], b"-sibling"].concat());
    outcome(cluster.call(cluster.put(&key, "v")).await);
    let last = outcome(cluster.call(cluster.put(&sibling, "v")).await).revision;
    let vnode = cluster.map().locate(&key).0;
    let freeze = CommandBody::Freeze(Freeze {
        r#move: ENDED_MOVE,
        vnodes: VnodeSet::single(vnode).to_packed().into(),
    });
    let purge = CommandBody::Purge(Purge {
        r#move: ENDED_MOVE,
        records_max: 1,
    });
    assert_eq!(apply_step(cluster, freeze).await, Some(MoveStep::Done));
    assert_eq!(apply_step(cluster, purge).await, Some(MoveStep::More));
    last
}

#[tokio::test]
async fn the_retry_of_a_failed_cleanup_resumes_deletions() {
    let cluster = TestShardCluster::one().await;
    let published = cluster.nodes[&1].shard.published(1);
    let empty = published.view().applied.hash;
    let last = interrupt_deletion(&cluster).await;
    let vnode = cluster.map().locate(&cluster.key(2, 0)).0;
    let adopt = CommandBody::Adopt(Adopt {
        r#move: RETRIED_MOVE,
        vnodes: VnodeSet::single(vnode).to_packed().into(),
        sender: 1,
        resumes: false,
    });
    assert_eq!(apply_step(&cluster, adopt).await, Some(MoveStep::Done));
    until("the deletion", || {
        let view = published.view();
        view.highest >= last && view.applied.hash == empty
    })
    .await;
    cluster.end().await;
}

#[tokio::test]
async fn a_new_leader_completes_the_deletion_of_an_ended_move() {
    let mut cluster = TestShardCluster::one().await;
    let empty = cluster.nodes[&1].shard.published(1).view().applied.hash;
    let last = interrupt_deletion(&cluster).await;
    let engine = cluster.stop_node(1).await;
    cluster.start_node(1, engine).await;
    until("the replica", || cluster.nodes[&1].shard.led().len() == 2).await;
    let published = cluster.nodes[&1].shard.published(1);
    until("the deletion", || {
        let view = published.view();
        view.highest >= last && view.applied.hash == empty
    })
    .await;
    cluster.end().await;
}

#[tokio::test]
async fn a_list_of_leases_does_not_cover_frozen_vnodes() {
    let cluster = TestShardCluster::one().await;
    outcome(cluster.call(cluster.put(&cluster.key(1, 0), "v")).await);
    let (vnode, group) = cluster.map().locate(&cluster.key(1, 0));
    let freeze = CommandBody::Freeze(Freeze {
        r#move: 1,
        vnodes: VnodeSet::single(vnode).to_packed().into(),
    });
    assert_eq!(apply_step(&cluster, freeze).await, Some(MoveStep::Done));
    let mut served = cluster.map().owned_by(group).homes();
    assert!(served.remove(vnode));
    within("the list", async {
        loop {
            let call = Some(Call::List(Unit {}));
            let mut request = cluster.request(RequestBody::Lease(LeaseCall { call }));
            request.group = 1;
            if let Some(ReplyBody::Leases(listed)) = cluster.call(request).await.body {
                assert_eq!(listed.homes, Some(Bytes::from(served.to_packed())));
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
    cluster.end().await;
}

/// The keys of an interrupted copy, which need several parts.
const COPIED_KEYS: usize = 600;

/// Restarts the node after the first part of a copy. Returns the stored checkpoint and all delivered steps of the move.
async fn interrupt_copy() -> (Bytes, Vec<MoveRequest>) {
    let mut cluster = TestShardCluster::one().await;
    let prefix = cluster.key(1, 0);
    let key = |number: usize| Bytes::from([&prefix[..], number.to_string().as_bytes()].concat());
    for number in 0..COPIED_KEYS {
        outcome(cluster.call(cluster.put(&key(number), "v")).await);
    }
    let (sender, mut steps) = tokio::sync::mpsc::unbounded_channel();
    let (blocked, mut interruption) = tokio::sync::mpsc::unbounded_channel();
    cluster.reach.gate(move |_, body| {
        let RequestBody::Move(MoveCall { call: Some(call) }) = body else {
            return true;
        };
        let is_later_part = matches!(call, MoveRequest::Content(it) if it.number > 0);
        let is_blocked = is_later_part && blocked.send(()).is_ok();
        if !is_blocked {
            _ = sender.send(call.clone());
        }
        !is_blocked
    });
    cluster.start_move(1, &prefix);
    within("the second part", interruption.recv()).await;
    let mut delivered = vec![steps.try_recv().unwrap()];
    let MoveRequest::Adopt(adopt) = &delivered[0] else {
        panic!("{delivered:?}");
    };
    let stored = {
        let target = cluster.nodes[&1].shard.published(2);
        let view = target.view();
        copy_checkpoint(&*view.engine.snapshot(), view.storage, adopt)
    };
    let engine = cluster.stop_node(1).await;
    drop(interruption);
    cluster.start_node(1, engine).await;
    until("the replica", || cluster.nodes[&1].shard.led().len() == 2).await;
    let target = cluster.nodes[&1].shard.published(2);
    until("the move", || target.view().taken == 1).await;
    for number in 0..COPIED_KEYS {
        assert_eq!(cluster.read_of(2, &key(number)).await, text("v"));
    }
    cluster.end().await;
    delivered.extend(std::iter::from_fn(|| steps.try_recv().ok()));
    (stored.unwrap().unwrap(), delivered)
}

#[tokio::test]
async fn a_new_leader_resumes_a_copy() {
    let (stored, steps) = interrupt_copy().await;
    assert!(!stored.is_empty());
    let mut keys = Vec::new();
    for step in steps {
        match step {
            MoveRequest::Adopt(adopt) => assert!(adopt.resumes),
            MoveRequest::Content(part) => {
                assert_eq!(part.checkpoint.is_empty(), part.urgent);
                keys.push(part.keys.len());
            }
            MoveRequest::Take(_) => {}
        }
    }
    // Only the key at the checkpoint is sent twice.
    assert_eq!(keys.iter().sum::<usize>(), COPIED_KEYS + 1);
}

#[tokio::test]
async fn the_source_reports_the_bytes_of_a_move() {
    let cluster = TestShardCluster::one().await;
    let (shard, key) = (&cluster.nodes[&1].shard, cluster.key(1, 0));
    outcome(cluster.call(cluster.put(&key, "value")).await);
    cluster.start_move(2, &key);
    let target = shard.published(2);
    until("the move", || target.view().taken == 2).await;
    let copies = shard.copies(cluster.map().pending());
    assert_eq!((copies.len(), copies[0].change), (1, 2));
    assert!(copies[0].bytes > key.len() as u64, "{copies:?}");
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_move_completes_although_each_sync_takes_a_second() {
    let cluster = TestShardCluster::one().await;
    let (key, engine) = (cluster.key(1, 0), cluster.nodes[&1].engine.clone());
    outcome(cluster.call(cluster.put(&key, "v")).await);
    let [source, target] = [1, 2].map(|group| cluster.nodes[&1].shard.published(group));
    let is_frozen = || !source.view().moves.frozen.is_empty();
    engine.hold_syncs();
    let syncs = async {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            engine.complete_syncs();
        }
    };
    let attempts = async {
        for number in 1..=3 {
            cluster.start_move(number, &key);
            until("the freeze", is_frozen).await;
            until("the end of the freeze", || !is_frozen()).await;
            if target.view().taken == number {
                return Some(number);
            }
        }
        None
    };
    let completed = tokio::select! {
        () = syncs => None,
        completed = attempts => completed,
    };
    assert!(completed > Some(1), "{completed:?}");
    engine.release_syncs();
    cluster.end().await;
}
