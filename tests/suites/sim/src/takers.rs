//! A workload that uses a key as a lock. The client that creates the key holds it until that client or another one
//! deletes it. The creation revision is the fencing token of a guarded write. Unlike the product's lock recipe, every
//! acquisition uses the same key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::compare::Target;
use caucus_api::txn::TxnBuilder;
use caucus_history::history::Type;
use caucus_router::Router;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::scene::{Scene, apply, deadline, put};

const KEY: &str = "/taken/a";
const GUARDED: &str = "/taken/guarded";
/// The maximum pause of a holder before its guarded write, in ms.
const SLOW_MAX: u64 = 5_000;

pub(crate) async fn play(scene: Arc<Scene>, router: Router, number: u64) {
    let seed = scene.plan.seed.rotate_left(53) ^ number;
    let mut random = fastrand::Rng::with_seed(seed);
    while !scene.recorder.is_over() {
        turn(&scene, &router, &mut random).await;
        let pause = random.u64(0..scene.plan.think_max);
        sleep(Duration::from_millis(pause)).await;
    }
}

async fn turn(scene: &Scene, router: &Router, random: &mut fastrand::Rng) {
    let by = format!("taker-{}", scene.recorder.process());
    let record_step = |kind, f: &str, token: &Value| {
        scene
            .recorder
            .record_event(kind, &by, f, json!({"lock": KEY, "token": token}));
    };
    record_step(Type::Invoke, "lock", &Value::Null);
    let key = Bytes::from_static(KEY.as_bytes());
    let take = TxnBuilder::new().if_equal(&key, Target::Version(0));
    let (kind, revision) = apply(router, take.put(&key, put(&by))).await;
    let token = match kind {
        Type::Ok => Value::from(revision),
        _ => Value::Null,
    };
    record_step(kind, "lock", &token);
    if kind != Type::Ok {
        if random.u8(0..3) == 0 {
            // Break the lock, as if its holder were too slow. The result does not matter.
            let remove = TxnBuilder::new().remove(&key).build();
            drop(router.txn(remove, None, deadline()).await);
        }
        return;
    }
    if random.bool() {
        sleep(Duration::from_millis(random.u64(0..SLOW_MAX))).await;
    }
    let has_it = TxnBuilder::new().if_created(&key, revision);
    record_step(Type::Invoke, "guarded", &token);
    let write = has_it.clone().put(&GUARDED.into(), put(&by));
    let (kind, _) = apply(router, write).await;
    record_step(kind, "guarded", &token);
    apply(router, has_it.remove(&key)).await;
}
