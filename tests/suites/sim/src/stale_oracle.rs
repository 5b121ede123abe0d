//! The workload of the nodes in runs with a stale oracle.
//!
//! The oracle's node writes to idle groups as soon as any client has received a revision from a successor. The node
//! may not know of the successor yet, and then attaches early grants, which the groups' leaders must discard.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use caucus_router::Router;
use futures::future::join_all;
use tokio::time::sleep;

use crate::plain::{get_global, write};
use crate::scene::Scene;

/// The directories that no other workload uses.
const DIRECTORIES: std::ops::Range<u32> = 100..106;
/// Only a new oracle skips this many revisions.
const NEW_ORACLE_GAP: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of polls after which the read marks are renewed.
const POLLS_MAX: u32 = 2000;
/// The time between two reads, or two writes. Writes that share a log entry get no early grant.
const SPACING: Duration = Duration::from_millis(15);

/// Reads continuously, so that a successor's revisions are seen at once.
pub(crate) async fn observe(scene: Arc<Scene>, router: Router) {
    while !scene.recorder.is_over() {
        _ = get_global(&scene, &router, Bytes::from_static(b"/p/0/r0")).await;
        sleep(4 * SPACING).await;
    }
}

/// Collects read marks while `node` runs the oracle, and uses them after its successor has appeared.
pub(crate) async fn write_after_succession(scene: Arc<Scene>, router: Router, node: u64) {
    let key = |directory| format!("/p/{directory}/r0");
    while !scene.recorder.is_over() {
        sleep(SPACING).await;
        if router.placement_facts().leader != node {
            continue;
        }
        for directory in DIRECTORIES {
            write(&scene, &router, &key(directory), false).await;
        }
        let before = scene.highest_received.load(Relaxed);
        for _ in 0..POLLS_MAX {
            sleep(POLL_INTERVAL).await;
            if scene.highest_received.load(Relaxed) > before + NEW_ORACLE_GAP {
                let (scene, router) = (&scene, &router);
                let writes = DIRECTORIES.map(|directory| async move {
                    sleep(SPACING * (directory - DIRECTORIES.start)).await;
                    write(scene, router, &key(directory), false).await;
                });
                join_all(writes).await;
                break;
            }
        }
    }
}
