//! The backup workload: a restore to any revision must equal the store at that revision.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use caucus_access::{Accessor, AuthCache, BackupSelection};
use caucus_api::backup::{self, Entry, Kind};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::Record;
use caucus_backup::{KeySelection, RestoreTarget};
use caucus_history::history::Type;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Router};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::json;

use crate::scene::{Scene, deadline};

type KeySnapshot = BTreeMap<Bytes, Record>;

/// A full backup followed by incremental backups.
#[derive(Default)]
pub(crate) struct Saved {
    entries: Vec<Entry>,
    /// The first restorable revision. `last` is the last one.
    first: u64,
    last: u64,
}

/// Takes an incremental backup and verifies a restore to a random revision.
pub(crate) async fn save(scene: Arc<Scene>, router: Router, mut random: fastrand::Rng) {
    // Another front may be taking a backup concurrently.
    let before = scene
        .saved
        .lock()
        .expect("the mutex is not poisoned")
        .take();
    let accessor = Accessor::new(router.clone(), AuthCache::without_users(), None);
    let Some(saved) = add(&scene, &accessor, before).await else {
        return;
    };
    let revision = random.u64(saved.first..=saved.last);
    let there = listed(&router, revision).await;
    if let Ok(there) = there.inspect_err(|error| scene.check_failed_read(revision, error)) {
        let restored = restored(&saved, revision).await;
        assert!(
            restored == there,
            "a restore to revision {revision} produced {restored:?}, but the store had {there:?}"
        );
        let compared = json!({ "revision": revision, "keys": there.len() });
        let recorder = &scene.recorder;
        recorder.record_event(Type::Info, "harness", "restored", compared);
    }
    *scene.saved.lock().expect("the mutex is not poisoned") = Some(saved);
}

/// Extends the backup. Returns `None` if the cluster failed to provide the data.
async fn add(scene: &Scene, accessor: &Accessor, before: Option<Saved>) -> Option<Saved> {
    let mut saved = before.unwrap_or_default();
    let wanted = BackupSelection {
        after: (saved.last > 0).then_some(Revision(saved.last)),
        ..BackupSelection::default()
    };
    let (revision, mut contents) = match accessor.contents(wanted.clone(), deadline()).await {
        Ok(contents) => contents,
        // The history was compacted, so start a new full backup.
        Err(_) if wanted.after.is_some() => {
            saved = Saved::default();
            let contents = accessor
                .contents(BackupSelection::default(), deadline())
                .await;
            contents.ok()?
        }
        Err(_) => return None,
    };
    let mut arrived = BytesMut::new();
    while let Some(some) = contents.next().await {
        arrived.extend_from_slice(&some);
    }
    while let Some(entry) = backup::take(&mut arrived).expect("the backup entries are well formed")
    {
        match entry.kind {
            Some(Kind::End(end)) => {
                assert_eq!(end.revision, revision.0);
                if saved.first == 0 {
                    saved.first = revision.0;
                }
                saved.last = revision.0.max(saved.last);
                return Some(saved);
            }
            Some(Kind::Failed(failure)) => {
                let needed = wanted.after.filter(|_| saved.last > 0).unwrap_or(revision);
                assert!(
                    !format!("{failure:?}").contains("compacted")
                        || scene.highest_compaction() > needed.0,
                    "a backup failed without a compaction above {needed:?}: {failure:?}"
                );
                return None;
            }
            _ => saved.entries.push(entry),
        }
    }
    panic!("the backup stream has no end marker");
}

/// Lists all keys at a revision, which may be below the floor.
pub(crate) async fn listed(router: &Router, revision: u64) -> Result<KeySnapshot, Error> {
    let mut keys = KeySnapshot::new();
    let mut listing = Listing {
        limit: PAGE_KEYS_MAX,
        revision: Some(Revision(revision)),
        below_floor: true,
        ..Listing::default()
    };
    loop {
        let page = router.list(&listing, Revision(0), deadline()).await?;
        let items = page.items.into_iter();
        keys.extend(items.filter_map(|item| Some((item.key, item.record?))));
        match page.next {
            Some(next) => listing.start = next,
            None => return Ok(keys),
        }
    }
}

async fn restored(saved: &Saved, revision: u64) -> KeySnapshot {
    let target = Restoring::default();
    let entries = futures::stream::iter([Ok(saved.entries.clone())]);
    let done = caucus_backup::write((entries, revision), &KeySelection::default(), &target).await;
    done.expect("an in-memory restore cannot fail");
    target.0.into_inner().expect("the mutex is not poisoned")
}

#[derive(Default)]
struct Restoring(Mutex<KeySnapshot>);

impl RestoreTarget for Restoring {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        let mut keys = self.0.lock().expect("the mutex is not poisoned");
        let mut entries = BytesMut::from(entries);
        while let Some(entry) =
            backup::take(&mut entries).expect("the backup entries are well formed")
        {
            match entry.kind {
                Some(Kind::Key(item)) => {
                    keys.insert(item.key, item.record.expect("a key has a record"));
                }
                Some(Kind::Deleted(deleted)) => _ = keys.remove(&deleted.key),
                other => panic!("unexpected entry in a restore: {other:?}"),
            }
        }
        async { Ok(()) }.boxed()
    }

    fn grant(&self, backup::Lease { id, .. }: backup::Lease) -> BoxFuture<'_, Result<u64, String>> {
        async move { Ok(id) }.boxed()
    }

    fn keep_alive(&self, _: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        async { Ok(Vec::new()) }.boxed()
    }
}
