//! The plain workload, which resembles most real traffic: single-key reads (linearizable per key), single-key writes,
//! and listings of all keys at one revision, some of them served by any replica. Splits add listings of one
//! directory.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Delete, ReadMode, Write};
use caucus_api::txn::below;
use caucus_api::{OutcomeKind, WriteAction};
use caucus_history::history::{Line, Process, Type};
use caucus_history::record::line;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Outcome, Read, Router};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::clients::{read_value, register, register_text, shown};
use crate::scene::{Scene, deadline, latest_read_failure, place, put};

const PREFIX: &str = "/p/";
/// A page limit that exceeds the number of keys.
const LIMIT: usize = 10_000;
const WRITER_BURST: usize = 6;
const WRITER_PAUSE_MS_MAX: u64 = 2000;
const READER_BURST: usize = 6;
const READER_PAUSE_MS_MAX: u64 = 4000;

/// Runs the plain workload. If `reads` is set, the client only reads single keys.
pub(crate) async fn play(scene: Arc<Scene>, router: Router, number: u64, reads: bool) {
    let seed = scene.plan.seed.rotate_left(41) ^ number;
    let mut random = fastrand::Rng::with_seed(seed);
    let mut seen = 0;
    while !scene.recorder.is_over() {
        match random.u8(0..8) {
            _ if reads => get(&scene, &router, &register(&scene.plan, &mut random), false).await,
            0 if random.bool() => list(&scene, &router, None).await,
            0 => list(&scene, &router, Some(&mut seen)).await,
            1 => {
                let key = register(&scene.plan, &mut random);
                write(&scene, &router, &key, random.u8(0..4) == 0).await;
            }
            _ => get(&scene, &router, &register(&scene.plan, &mut random), false).await,
        }
        let pause = random.u64(0..scene.plan.think_max);
        sleep(Duration::from_millis(pause)).await;
    }
}

/// Only writes single keys, in bursts: a write needs the read mark of its predecessor for an early grant.
pub(crate) async fn play_writer(scene: Arc<Scene>, router: Router, number: u64) {
    let mut random = fastrand::Rng::with_seed(scene.plan.seed.rotate_left(23) ^ number);
    while !scene.recorder.is_over() {
        let key = register(&scene.plan, &mut random);
        for _ in 0..WRITER_BURST {
            write(&scene, &router, &key, false).await;
        }
        sleep(Duration::from_millis(random.u64(0..WRITER_PAUSE_MS_MAX))).await;
    }
}

/// Only reads single keys globally, in bursts: a node's own replica serves such reads without a round, except for the first.
pub(crate) async fn play_global_reader(scene: Arc<Scene>, router: Router, number: u64) {
    let mut random = fastrand::Rng::with_seed(scene.plan.seed.rotate_left(11) ^ number);
    while !scene.recorder.is_over() {
        for _ in 0..READER_BURST {
            get(&scene, &router, &register(&scene.plan, &mut random), true).await;
        }
        sleep(Duration::from_millis(random.u64(0..READER_PAUSE_MS_MAX))).await;
    }
}

/// Reads one key, half of the time from any replica. The response must be the state at its revision.
async fn get(scene: &Scene, router: &Router, key: &str, is_global: bool) {
    let process = scene.recorder.process();
    let by = Process::Client(process);
    let step = |value| json!([["r", key, value]]);
    let begin = line(Type::Invoke, by, "txn", step(Value::Null));
    scene.recorder.write(begin.clone());
    let bytes = Bytes::copy_from_slice(key.as_bytes());
    let read = if is_global || process % 4 == 1 {
        get_global(scene, router, bytes).await
    } else if process.is_multiple_of(2) {
        router.get(bytes, false, Revision(0), deadline()).await
    } else {
        let keys = (bytes, Bytes::new());
        let read = router.get_with_sibling(keys, ReadMode::Local, Revision(0), deadline());
        read.await.map(|(read, _)| read)
    };
    scene.recorder.write(match read {
        Ok(read) => {
            let record = read.record.as_ref();
            Line {
                kind: Type::Ok,
                value: step(read_value(key, record)),
                held: Some(true),
                mods: vec![record.map_or(0, |record| record.mod_revision)],
                at_least: Some(read.revision.0),
                at: place(read.position),
                ..begin
            }
        }
        Err(error) => Line {
            kind: Type::Fail,
            error: Some(latest_read_failure(&error)),
            ..begin
        },
    });
}

/// Reads one key as etcd's API does. The response must not be older than any that a client has received.
pub(crate) async fn get_global(scene: &Scene, router: &Router, key: Bytes) -> Result<Read, Error> {
    let received = scene.highest_received.load(Relaxed);
    let read = router.get_global(key, false, deadline()).await?;
    let revision = read.revision.0;
    assert!(
        revision >= received,
        "a global read at revision {revision} followed a response at revision {received}"
    );
    scene.highest_received.fetch_max(revision, Relaxed);
    Ok(read)
}

/// Writes or deletes one key. Its revision must exceed any that a client has received.
pub(crate) async fn write(scene: &Scene, router: &Router, key: &str, removes: bool) {
    let received = scene.highest_received.load(Relaxed);
    let by = Process::Client(scene.recorder.process());
    let value = scene.recorder.value();
    let (step, action) = match removes {
        true => (json!(["d", key]), WriteAction::Delete(Delete {})),
        false => {
            let put = put(register_text(value));
            (json!(["w", key, value]), WriteAction::Put(put))
        }
    };
    let begin = line(Type::Invoke, by, "txn", json!([step]));
    scene.recorder.write(begin.clone());
    let write = Write {
        key: Bytes::copy_from_slice(key.as_bytes()),
        action: Some(action),
        ..Write::default()
    };
    let (kind, rev, at, error) = match router.write(write, None, deadline()).await {
        // Deleting a missing key has no effect, so it is recorded as a failure.
        Ok(written) if written.outcome.kind() == OutcomeKind::Absent => {
            (Type::Fail, None, None, None)
        }
        Ok(written) => {
            let revision = written.outcome.revision;
            assert!(
                revision > received,
                "a write at revision {revision} followed a response at revision {received}"
            );
            scene.highest_received.fetch_max(revision, Relaxed);
            (Type::Ok, Some(revision), place(written.position), None)
        }
        Err(error) if error.outcome == Outcome::NotApplied => {
            (Type::Fail, None, None, Some(error.to_string()))
        }
        Err(error) => (Type::Info, None, None, Some(error.to_string())),
    };
    let held = (kind == Type::Ok).then_some(true);
    scene.recorder.write(Line {
        kind,
        rev,
        at,
        error,
        held,
        mods: held.map(|_| 0).into_iter().collect(),
        ..begin
    });
}

/// Lists all keys at the latest granted revision. If `seen` is given, the listing needs no quorum, but must not be
/// older than the previous such listing.
async fn list(scene: &Scene, router: &Router, seen: Option<&mut u64>) {
    let by = format!("lister-{}", scene.recorder.process());
    let prefers_local = seen.is_some();
    let begin = json!({"prefix": PREFIX, "near": prefers_local});
    scene
        .recorder
        .record_event(Type::Invoke, &by, "list", begin.clone());
    let Ok((items, revision)) = listed(scene, router, prefers_local).await else {
        scene.recorder.record_event(Type::Info, &by, "list", begin);
        return;
    };
    if let Some(seen) = seen {
        assert!(
            revision >= *seen,
            "a listing at revision {revision} followed one at revision {seen}"
        );
        *seen = revision;
    }
    let value = json!({"prefix": PREFIX, "near": prefers_local, "items": items});
    scene.recorder.write(Line {
        rev: Some(revision),
        ..line(Type::Ok, Process::Other(by), "list", value)
    });
}

/// Lists one directory without naming a revision. The page must be a snapshot, even if the directory is split.
pub(crate) async fn list_directory(scene: &Scene, router: &Router, prefix: &str) {
    let by = format!("lister-{}", scene.recorder.process());
    let mut value = json!({"prefix": prefix, "directory": true});
    let recorder = &scene.recorder;
    recorder.record_event(Type::Invoke, &by, "list", value.clone());
    let span = below(&Bytes::copy_from_slice(prefix.as_bytes()));
    let listing = Listing {
        start: span.start,
        end: span.end,
        limit: LIMIT,
        ..Listing::default()
    };
    let page = router.list(&listing, Revision(0), deadline()).await;
    // A routing rule may spread the prefix over many vnodes, whose listing is not a snapshot. No run removes a rule, so
    // a prefix that has one vnode now also had one during the listing.
    let has_one_vnode = router.map().is_some_and(|map| {
        let keys = map.route_range(&listing.start, &listing.end);
        keys.vnodes().len() == 1
    });
    if !has_one_vnode {
        value["unit"] = json!("key");
    }
    let Ok(page) = page.map_err(|error| latest_read_failure(&error)) else {
        recorder.record_event(Type::Info, &by, "list", value);
        return;
    };
    assert!(page.next.is_none(), "all keys must fit in one page");
    value["items"] = page.items.iter().map(shown).collect();
    recorder.record_event_at(Type::Ok, &by, "list", value, Some(page.revision.0));
}

async fn listed(
    scene: &Scene,
    router: &Router,
    prefers_local: bool,
) -> Result<(Vec<Value>, u64), Error> {
    let deadline = deadline();
    let span = below(&PREFIX.into());
    let (revision, prefers_local) = match prefers_local {
        true => {
            router
                .common_revision(std::slice::from_ref(&span), deadline)
                .await?
        }
        false => (router.granted(deadline).await?, false),
    };
    let listing = Listing {
        start: span.start,
        end: span.end,
        limit: LIMIT,
        revision: Some(revision),
        prefers_local,
        ..Listing::default()
    };
    let page = router.list(&listing, Revision(0), deadline).await;
    let page = page.inspect_err(|error| scene.check_failed_read(revision.0, error))?;
    assert!(page.next.is_none(), "all keys must fit in one page");
    Ok((page.items.iter().map(shown).collect(), revision.0))
}
