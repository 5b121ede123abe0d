//! Tests revision times in whole placement groups: leader changes and restarts.

use std::time::Duration;

use caucus_api::placement::{GrantRequest, TimeMark, TimesQuery};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_engine::memory::MemoryEngine;
use caucus_node_client::PlacementClient;
use caucus_sync::atomic::{AtomicU64, Ordering};
use tokio::time::{sleep, timeout};

use super::cluster::{
    LIMIT, PlacementTestNode, call_placement, client, leader, map_at, register, start,
};

const START: u64 = 1_800_000_000;
/// The wall clock of all test nodes. Only the test below sets it.
static NOW_S: AtomicU64 = AtomicU64::new(START);

/// Returns a time just before the end of a second, so that the recorder waits only briefly.
pub(super) fn unix_ms() -> u64 {
    NOW_S.load(Ordering::Relaxed) * 1000 + 980
}

async fn grant_at(client: &PlacementClient, second: u64) -> TimeMark {
    NOW_S.store(second, Ordering::Relaxed);
    let request = GrantRequest {
        count: 1,
        ..GrantRequest::default()
    };
    match call_placement(client, PlacementRequestBody::GrantRequest(request)).await {
        PlacementResponseBody::Granted(block) => TimeMark {
            revision: block.first,
            since_s: second,
            until_s: second,
        },
        other => panic!("{other:?}"),
    }
}

async fn all_marks(client: &PlacementClient) -> Vec<TimeMark> {
    let query = TimesQuery {
        limit: 100,
        ..TimesQuery::default()
    };
    match call_placement(client, PlacementRequestBody::Times(query)).await {
        PlacementResponseBody::Times(times) => times.marks,
        other => panic!("{other:?}"),
    }
}

async fn await_marks(node: &PlacementTestNode, count: usize) {
    let logged = async {
        while !node.placement.pending_marks.all().is_empty() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, logged).await.expect("the marks are logged");
    assert_eq!(node.placement.view().times().len(), count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn times_are_logged_and_survive_a_restart() {
    let engines = [MemoryEngine::new()];
    let mut members = start(&engines, 1).await;
    let (before, node) = (client(&members), &members[&1]);
    register(&before, &members, 1).await;
    map_at(&before, &node.addr, |map| map.has_owners()).await;

    let early = grant_at(&before, START + 10).await;
    let late = grant_at(&before, START + 20).await;
    await_marks(node, 3).await;
    assert_eq!(all_marks(&before).await[1..], [early, late]);

    // An idle leader logs nothing, even if it serves queries.
    let index = node.placement.view().applied().at.index;
    NOW_S.store(START + 30, Ordering::Relaxed);
    all_marks(&before).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(node.placement.view().applied().at.index, index);

    members.remove(&1).unwrap().stop().await;
    let members = start(&engines, 1).await;
    leader(&members).await;
    let after = client(&members);
    let marks = all_marks(&after).await;
    assert_eq!(marks[1..3], [early, late]);
    // The new term marks the revisions that its predecessor may have granted without logging their time.
    assert!(
        marks[3].revision > late.revision && marks[3].until_s == START + 30,
        "{marks:?}"
    );
    let newest = grant_at(&after, START + 40).await;
    assert_eq!(all_marks(&after).await[4..], [newest]);
}
