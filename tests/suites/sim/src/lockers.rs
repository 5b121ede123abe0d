//! The lock workload: each client acquires the lock, performs a write guarded by its fencing token, and releases the
//! lock. A client whose wait times out lists the queue instead.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Accessor, AuthCache};
use caucus_api::txn::TxnBuilder;
use caucus_history::history::Type;
use caucus_recipes::locks::{self, AcquireOptions, Error, LockKind};
use caucus_router::Router;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::scene::{Scene, apply, deadline, put};

const LOCK: &str = "proof";
/// The TTL of the lock, in seconds.
const TTL: u64 = 3;

pub(crate) async fn play(scene: Arc<Scene>, router: Router, number: u64) {
    let accessor = Accessor::new(router.clone(), AuthCache::without_users(), None);
    let seed = scene.plan.seed.rotate_left(17) ^ number;
    let mut random = fastrand::Rng::with_seed(seed);
    while !scene.recorder.is_over() {
        turn(&scene, (&router, &accessor), number, &mut random).await;
        let pause = random.u64(0..2 * scene.plan.think_max);
        sleep(Duration::from_millis(pause)).await;
    }
}

async fn turn(
    scene: &Scene,
    (router, accessor): (&Router, &Accessor),
    number: u64,
    random: &mut fastrand::Rng,
) {
    // Each call has its own process name, so that a lost response is never attributed to a later call.
    let by = format!("locker-{number}-{}", scene.recorder.process());
    let lock = |token: &Value| json!({"lock": LOCK, "token": token});
    scene
        .recorder
        .record_event(Type::Invoke, &by, "lock", lock(&Value::Null));
    let options = AcquireOptions {
        kind: LockKind::Mutex,
        ttl_s: TTL,
        delay_s: 0,
        wait: Duration::from_millis([0, 20, 2000, 2000][random.usize(0..4)]),
        owner: by.clone(),
        lease: None,
    };
    let Some(held) = attempt(scene, accessor, &options).await else {
        scene
            .recorder
            .record_event(Type::Info, &by, "lock", lock(&Value::Null));
        return;
    };
    let token = Value::from(held.token);
    scene
        .recorder
        .record_event(Type::Ok, &by, "lock", lock(&token));
    if random.u8(0..4) == 0 {
        // The client may pause for longer than the lock's TTL.
        sleep(Duration::from_millis(random.u64(0..3 * TTL * 1000))).await;
    }
    scene
        .recorder
        .record_event(Type::Invoke, &by, "guarded", lock(&token));
    let write = TxnBuilder::new().if_created(&held.key, held.token);
    let write = write.put(&"/guarded/a".into(), put(held.token));
    let (kind, _) = apply(router, write).await;
    scene
        .recorder
        .record_event(kind, &by, "guarded", lock(&token));
    // A failed release is harmless, because the lease expires.
    let released = locks::release(accessor, LOCK, &held.key, held.token, None, deadline());
    if released.await.is_ok() {
        let recorder = &scene.recorder;
        recorder.record_event(Type::Ok, &by, "release", Value::Null);
    }
}

/// Tries to acquire the lock, and records the attempt for the checker of refusals.
async fn attempt(
    scene: &Scene,
    accessor: &Accessor,
    options: &AcquireOptions,
) -> Option<locks::HeldEntry> {
    let record = |kind, f, value| scene.recorder.record_event(kind, &options.owner, f, value);
    let queue = json!({"queue": LOCK, "permits": 1});
    record(Type::Invoke, "attempt", queue.clone());
    let acquired = locks::acquire(accessor, LOCK, options, None, deadline()).await;
    let kind = match acquired {
        Ok(_) => Type::Ok,
        Err(Error::NotAcquired { .. }) => Type::Fail,
        Err(_) => Type::Info,
    };
    record(kind, "attempt", queue);
    if kind == Type::Fail {
        record(Type::Invoke, "queue", json!({}));
        match locks::show(accessor, LOCK, deadline()).await {
            Ok((attempts, _)) => {
                let names = |holds| {
                    let these = attempts.iter().filter(|attempt| attempt.holds == holds);
                    Vec::from_iter(these.map(|attempt| attempt.owner.clone()))
                };
                let listed = json!({"holders": names(true), "waiters": names(false)});
                record(Type::Ok, "queue", listed);
            }
            Err(_) => record(Type::Info, "queue", json!({})),
        }
    }
    acquired.ok()
}
