//! A dry run of a restore. It runs the code of the real restore, so it fails on the same data.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use caucus_api::backup::{self, Kind};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};

use crate::RestoreTarget;

/// A [`RestoreTarget`] that only counts keys.
#[derive(Debug, Default)]
pub struct DryRun {
    /// Hashes instead of keys: the keys of a cluster need not fit into one machine's memory.
    keys: Mutex<HashSet<u64>>,
    hasher: RandomState,
}

impl DryRun {
    /// The number of keys that the restore would leave in the cluster.
    pub fn keys(&self) -> u64 {
        self.hashes().len() as u64
    }

    fn hashes(&self) -> MutexGuard<'_, HashSet<u64>> {
        self.keys.lock().expect("the mutex is not poisoned")
    }

    fn count(&self, entries: Bytes) -> Result<(), backup::BadEntry> {
        let (mut entries, mut keys) = (BytesMut::from(entries), self.hashes());
        while let Some(entry) = backup::take(&mut entries)? {
            match entry.kind {
                Some(Kind::Key(item)) => _ = keys.insert(self.hasher.hash_one(item.key)),
                Some(Kind::Deleted(gone)) => _ = keys.remove(&self.hasher.hash_one(gone.key)),
                Some(Kind::Lease(_) | Kind::End(_) | Kind::Failed(_) | Kind::Metadata(_))
                | None => {}
            }
        }
        Ok(())
    }
}

impl RestoreTarget for DryRun {
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>> {
        ready(self.count(entries).map_err(|error| error.to_string())).boxed()
    }

    fn grant(&self, backup::Lease { id, .. }: backup::Lease) -> BoxFuture<'_, Result<u64, String>> {
        ready(Ok(id)).boxed()
    }

    fn keep_alive(&self, _: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>> {
        ready(Ok(Vec::new())).boxed()
    }
}
