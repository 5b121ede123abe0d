//! A follower may apply committed entries before they are durable on its own disk. After a crash, its state must never
//! be ahead of its log, whichever unsynced writes survive.

use std::sync::Arc;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Engine, Reader, Space, keys};
use prost::Message;

use super::support::{LogFixture, until};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};
use crate::log::{Log, LogPlace, MILESTONE_BYTES_MAX};
use crate::wire;

/// The [`keys::meta`] record of the applied position.
const META_APPLIED: u8 = 1;

/// Returns the applied position and the last log position of a replica after a crash.
fn positions(engine: &MemoryEngine, replica: u64) -> (Option<wire::LogId>, Option<wire::LogId>) {
    let rig = LogFixture::memory(engine);
    let place = rig.places.of(GROUP, replica).unwrap();
    let at = LogPlace {
        group: GROUP,
        replica,
        storage: place.log,
        tail_bytes_max: 1 << 20,
        read_bytes_max: 1 << 20,
        milestone_bytes: MILESTONE_BYTES_MAX,
    };
    let log = Log::open(
        at,
        rig.engine.clone(),
        rig.writer.clone(),
        rig.marks.clone(),
    );
    let last = log.unwrap_or_else(|error| panic!("{error}")).last();
    let key = keys::meta(place.state, META_APPLIED);
    let applied = engine.get(Space::State, &key).unwrap();
    let applied = applied.map(|bytes| wire::Applied::decode(bytes).unwrap());
    (applied.and_then(|applied| applied.last), last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_leaves_no_state_ahead_of_its_log() {
    let (mut cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    cluster.agree(20).await;
    let slow = leader % 3 + 1;
    let engine = &engines[slow as usize - 1];
    engine.hold_syncs();
    let taped = cluster.nodes[&slow].taped.clone();
    let before = taped.borrow().index;
    // One batch is written and waits for its sync, while the others stay in the writer's queue.
    for round in 0..10 {
        cluster.propose(leader, commands("b", 10, round)).await;
    }
    let mut looks = 0;
    until("the follower applies unsynced entries", || {
        looks += 1;
        // The held batch may be an earlier one without any of these entries, in which case the next batch has some.
        if looks % 100 == 0 {
            engine.complete_syncs();
        }
        taped.borrow().index > before
    })
    .await;
    // A flush does not wait for pending sync requests.
    engine.flush().unwrap();
    for round in 0..3 {
        cluster.propose(leader, commands("c", 10, round)).await;
    }
    let unsynced = engine.unsynced_batches();
    let mut ahead_of_sync = 0;
    for keep in 0..=unsynced {
        let crashed = engine.crash_with(keep);
        let (applied, last) = positions(&crashed, replica(slow));
        assert!(applied <= last, "keeping {keep}: {applied:?} > {last:?}");
        ahead_of_sync = ahead_of_sync.max(applied.map_or(0, |id| id.index));
    }
    assert!(ahead_of_sync > 20, "an entry was applied before its sync");
    cluster.stop(slow).await;
    let crashed = Arc::new(engine.crash());
    cluster.start(slow, crashed).await.unwrap();
    cluster.agree(150).await;
    cluster.end().await;
}
