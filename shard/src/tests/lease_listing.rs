//! A test of a lease listing that overlaps a move. It owns the pause hook of this test binary.

use std::panic::Location;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{Freeze, LeaseCall, Purge, Reply, Unit};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, Failure, ReplyBody, RequestBody};
use caucus_ring::{Vnode, VnodeSet};
use caucus_state::MoveStep;
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

use super::moves::apply_step;
use super::support::{TestShardCluster, failure, until, within};

/// Suspends the task of a lease request before one of its reads of the replica's view.
struct Breakpoint {
    /// Excludes the requests of other tests in this process.
    runtime: runtime::Id,
    reads_to_skip: usize,
    /// Receives a guard whose drop resumes the task.
    paused: oneshot::Sender<mpsc::Sender<()>>,
}

static BREAKPOINT: Mutex<Option<Breakpoint>> = Mutex::new(None);

fn pause_hook(site: &'static Location<'static>) {
    if !site.file().ends_with("lease/calls.rs") || tokio::task::try_id().is_none() {
        return;
    }
    let mut armed = BREAKPOINT.lock().unwrap();
    let Some(mut breakpoint) = armed.take_if(|it| it.runtime == Handle::current().id()) else {
        return;
    };
    if breakpoint.reads_to_skip > 0 {
        breakpoint.reads_to_skip -= 1;
        *armed = Some(breakpoint);
        return;
    }
    drop(armed);
    let (guard, resumed) = mpsc::channel();
    _ = breakpoint.paused.send(guard);
    _ = tokio::task::block_in_place(|| resumed.recv());
}

/// Freezes a vnode of group 1, and deletes its contents.
async fn move_away(cluster: &TestShardCluster, vnode: Vnode) {
    let freeze = CommandBody::Freeze(Freeze {
        r#move: 1,
        vnodes: VnodeSet::single(vnode).to_packed().into(),
    });
    let purge = CommandBody::Purge(Purge {
        r#move: 1,
        records_max: 100,
    });
    for step in [freeze, purge] {
        assert_eq!(apply_step(cluster, step).await, Some(MoveStep::Done));
    }
    let published = cluster.nodes[&1].shard.published(1);
    until("the new scope", || {
        !published.view().scope.owned.has_leases(vnode)
    })
    .await;
}

/// Lists the leases of group 1, and moves a vnode away at the breakpoint. Returns `None` if the request ends before it.
async fn list_during_move(
    cluster: &TestShardCluster,
    vnode: Vnode,
    reads_to_skip: usize,
) -> Option<Reply> {
    let list = || {
        let call = Some(Call::List(Unit {}));
        let request = cluster.request(RequestBody::Lease(LeaseCall { call }));
        cluster.send(1, request).reply()
    };
    within("the lessor", async {
        while !matches!(list().await.body, Some(ReplyBody::Leases(_))) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let (paused, pause) = oneshot::channel();
    *BREAKPOINT.lock().unwrap() = Some(Breakpoint {
        runtime: Handle::current().id(),
        reads_to_skip,
        paused,
    });
    let mut reply = Box::pin(list());
    let guard = tokio::select! {
        guard = pause => guard.unwrap(),
        _ = &mut reply => return None,
    };
    move_away(cluster, vnode).await;
    drop(guard);
    Some(reply.await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_during_a_move_omits_no_lease_of_a_covered_vnode() {
    caucus_sync::set_pause_hook(pause_hook);
    let mut was_rejected = false;
    for reads in 0.. {
        let cluster = TestShardCluster::one().await;
        let lease = cluster.lease_id(1, 0);
        let vnode = cluster.map().ring().lease_vnode(lease);
        cluster
            .execute_in(1, TxnBuilder::new().grant(lease, 600))
            .await;
        let reply = list_during_move(&cluster, vnode, reads).await;
        cluster.end().await;
        let Some(reply) = reply else { break };
        if let Some(ReplyBody::Leases(listed)) = &reply.body {
            let homes = VnodeSet::from_packed(listed.homes.as_ref().unwrap()).unwrap();
            let is_listed = listed.leases.iter().any(|it| it.id == lease);
            assert_eq!(
                is_listed,
                homes.contains(vnode),
                "a move after {reads} reads: {listed:?}"
            );
        } else {
            assert_eq!(failure(reply), Failure::Moved { epoch: 0 });
            was_rejected = true;
        }
    }
    assert!(was_rejected, "no move interrupted a listing");
}
