//! The workload of history holds: an acknowledged floor stays in force, and held history is never removed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::holds::{HoldCommand, NewHold};
use caucus_history::history::Type;
use caucus_ring::Revision;
use caucus_router::{Error, Reason, Router};
use serde_json::json;
use tokio::time::sleep;

use crate::backups::listed;
use crate::scene::{Scene, deadline};
use crate::wire::HostId;
use crate::world::SimWorld;

/// No run lasts this long, so no hold expires.
const TTL_S: u32 = 86_400;
/// The maximum wait before the held history is read, in ms. Replicas remove records up to 10 s after a compaction.
const WAIT_MAX: u64 = 13_000;

pub(crate) fn hold(world: &SimWorld, host: HostId, mut random: fastrand::Rng) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    let scene = world.scene.clone();
    world.hosts[host].spawn(async move {
        let name = format!("hold-{}", random.u64(..));
        check(&scene, &alive.router, &name, &mut random).await;
        drop(
            alive
                .router
                .change_holds(HoldCommand::Release(name), deadline())
                .await,
        );
    });
}

/// Returns `None` if a fault has interrupted the check.
async fn check(
    scene: &Arc<Scene>,
    router: &Router,
    name: &str,
    random: &mut fastrand::Rng,
) -> Option<()> {
    let revision = router.granted(deadline()).await.ok()?.0.max(1);
    let check_failure = |error: &Error| scene.check_failed_read(revision, error);
    let before = listed(router, revision).await;
    let before = before.inspect_err(check_failure).ok()?;
    let hold = NewHold {
        name: name.to_owned(),
        revision,
        ttl_s: TTL_S,
    };
    router
        .change_holds(HoldCommand::Take(hold), deadline())
        .await
        .ok()?;
    let keys: Vec<&Bytes> = before.keys().collect();
    let key = *random.choice(&keys)?;
    check_floor(scene, router, key).await;

    sleep(Duration::from_millis(random.u64(0..500))).await;
    let floor = router.granted(deadline()).await.ok()?;
    scene.requested_floor.fetch_max(floor.0, Relaxed);
    if router.raise_floor(floor, false, deadline()).await.is_ok() {
        scene.floor.fetch_max(floor.0, Relaxed);
    }
    check_floor(scene, router, key).await;
    sleep(Duration::from_millis(random.u64(0..WAIT_MAX))).await;
    check_floor(scene, router, key).await;

    match listed(router, revision).await.inspect_err(check_failure) {
        Ok(after) => assert!(after == before, "the held revision {revision} has changed"),
        Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {
            let state = router.holds(deadline()).await.ok()?;
            let is_broken = state.get(name).is_some_and(|hold| hold.is_broken);
            assert!(
                is_broken || scene.discarded.load(Relaxed) > revision,
                "the held revision {revision} was removed: {error}; {state:?}"
            );
        }
        Err(_) => return None,
    }
    let checked = json!({ "revision": revision, "floor": floor.0 });
    scene
        .recorder
        .record_event(Type::Info, "harness", "held", checked);
    Some(())
}

async fn check_floor(scene: &Scene, router: &Router, key: &Bytes) {
    let floor = scene.floor.load(Relaxed);
    if floor > 1 {
        let below = Some(Revision(floor - 1));
        let read = router.get_at(key.clone(), true, below, Revision(0), deadline());
        assert!(
            read.await.is_err(),
            "a client has read {key:?} below the floor {floor}"
        );
    }
}
