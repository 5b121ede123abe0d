//! Tests computations on blocking threads. Each runtime has one thread, so work in the caller's task would stall the test.

use std::sync::{Arc, mpsc};

use caucus_engine::Engine;
use caucus_engine::rocks::{Options, RocksEngine};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::cluster::LIMIT;
use crate::compute::SharedComputation;

fn computation(dir: &TempDir) -> SharedComputation<u32> {
    let engine = RocksEngine::open(dir.path(), Options::default()).unwrap();
    let engine: Arc<dyn Engine> = Arc::new(engine);
    SharedComputation::new(&engine)
}

#[tokio::test]
async fn concurrent_callers_share_a_current_result() {
    let dir = TempDir::new().unwrap();
    let shared = computation(&dir);
    let (release, released) = mpsc::channel::<u32>();
    let first = shared.run(|_| true, move |_| released.recv_timeout(LIMIT).unwrap());
    let second = shared.run(|_| true, |_| 2);
    let outdated = shared.run(|_| false, |_| 3);
    let releasing = async { release.send(1).unwrap() };
    let (first, second, outdated, ()) = tokio::join!(first, second, outdated, releasing);
    assert_eq!([*first, *second, *outdated], [1, 1, 3]);
    let later = shared.run(|_| true, |_| 4).await;
    assert_eq!(*later, 4, "a result is not cached for later callers");
}

#[tokio::test]
async fn abandoned_work_is_cancelled_and_its_result_is_discarded() {
    let dir = TempDir::new().unwrap();
    let shared = computation(&dir);
    let (start, started) = oneshot::channel::<()>();
    let (release, released) = mpsc::channel::<u32>();
    let (report, was_cancelled) = oneshot::channel::<bool>();
    let abandoned = shared.run(
        |_| true,
        move |token| {
            start.send(()).unwrap();
            let result = released.recv_timeout(LIMIT).unwrap();
            report.send(token.is_cancelled()).unwrap();
            result
        },
    );
    tokio::select! {
        _ = abandoned => panic!("the work has not been released"),
        _ = started => {}
    }
    let next = shared.run(|_| true, |_| 2);
    let (next, ()) = tokio::join!(next, async { release.send(1).unwrap() });
    assert!(was_cancelled.await.unwrap());
    assert_eq!(*next, 2);
}
