//! Restoring a backup into a cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::backup::{ClusterMetadata, Deleted, Entry, Kind, Lease, MetadataReader};
use caucus_api::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX, ZNODE_BYTES_MAX};
use caucus_api::shard::Item;
use caucus_api::znode;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _, TryStreamExt as _};

use crate::gaps::advance_znode_counter;
use crate::pipeline::{Batch, Pipeline};
use crate::{Chain, Destination, Error, Keyring, verify};

/// Changes are collected up to this size, and only the last change of each key is written.
const ROUND_BYTES: usize = 8 << 20;
/// The maximum number of keys in a request. All requests in flight must fit into the write queue of one group.
const BATCH_KEYS_MAX: usize = 512;
/// The maximum number of leased keys in a request. A node writes them sequentially, within one deadline.
const LEASED_BATCH_KEYS_MAX: usize = 128;
/// Half of the shortest TTL.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The TTL for a lease that ended before the backup's revision, and whose original TTL is therefore unknown.
const UNKNOWN_TTL_S: u64 = 60;
/// The maximum number of leases that are granted concurrently.
const LEASES: usize = 64;

/// The cluster that a backup is restored into.
pub trait RestoreTarget: Send + Sync {
    /// Puts and deletes keys. Each key appears at most once.
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>>;
    /// Grants a lease with this ID, or with another ID if this one is taken. Returns the granted ID.
    fn grant(&self, lease: Lease) -> BoxFuture<'_, Result<u64, String>>;
    /// Sends keepalives for leases whose clients cannot do so yet.
    fn keep_alive(&self, leases: Vec<u64>) -> BoxFuture<'_, Result<(), String>>;
}

/// The keys to restore and their target prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySelection {
    /// Only keys with this prefix are restored.
    pub prefix: Bytes,
    /// The replacement for the prefix; `None` leaves the keys unchanged.
    pub to: Option<Bytes>,
    /// The amount by which the counters of sequential znodes advance.
    pub znode_gap: u32,
}

impl KeySelection {
    fn place(&self, key: &Bytes) -> Option<Bytes> {
        let rest = key.strip_prefix(&self.prefix[..])?;
        Some(match &self.to {
            Some(to) => [&to[..], rest].concat().into(),
            None => key.clone(),
        })
    }

    /// Refuses a znode that would enter a ZooKeeper tree without the rest of its tree, or under another path. Child counts,
    /// sequence numbers and the index of container znodes are records of their own, so such a tree would be corrupt.
    fn check_tree(&self, item: &Item, to: &[u8]) -> Result<(), Error> {
        let is_znode = item.record.as_ref().is_some_and(znode::is_part);
        let (true, Some(root), Some(to_root)) =
            (is_znode, znode::root_of(&item.key), znode::root_of(to))
        else {
            return Ok(());
        };
        let keeps_path = item.key[root.len()..] == to[to_root.len()..];
        match self.prefix.len() <= root.len() && keeps_path && znode::is_root(to_root) {
            true => Ok(()),
            false => Err(Error::PartOfTree(String::from_utf8_lossy(root).into())),
        }
    }
}

/// The result of a restore.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Restored {
    /// The number of puts and deletes that were written. A key counts once for each restored change.
    pub entries: u64,
    /// The number of leases that were granted again.
    pub leases: u64,
    /// The newest cluster metadata among the entries, which the caller restores; `None` if the source has none.
    pub metadata: Option<ClusterMetadata>,
    /// Whether the users and roles come from an earlier backup of the chain, and may have changed since.
    pub has_outdated_users: bool,
}

/// Restores the state at the end of a chain. Corruption may be detected only after part of the data is written, so call
/// this with a `Rehearsal` first.
///
/// # Errors
///
/// See [`Error`]. After an error, the restore may be partially written.
pub async fn restore(
    (place, chain): (&Destination, &Chain),
    keys: &Keyring,
    wanted: &KeySelection,
    target: &dyn RestoreTarget,
) -> Result<Restored, Error> {
    let entries = verify::entries(place, chain.links(), keys)?;
    let mut restored = write((entries, chain.until), wanted, target).await?;
    // During an upgrade, an earlier release can extend a chain that has metadata.
    restored.has_outdated_users |= restored.metadata.is_some() && chain.last().metadata.is_none();
    Ok(restored)
}

/// Writes entries from any source, which must be in the order of their changes. Changes after the revision `until` are
/// skipped.
///
/// # Errors
///
/// See [`Error`]. After an error, the entries may be partially written.
pub async fn write(
    (entries, until): (impl Stream<Item = Result<Vec<Entry>, Error>>, u64),
    wanted: &KeySelection,
    target: &dyn RestoreTarget,
) -> Result<Restored, Error> {
    let mut writing = Writing {
        target,
        pipeline: Pipeline::new(target),
        wanted,
        until,
        saved_leases: HashMap::new(),
        reader: MetadataReader::default(),
        metadata: None,
        users_version: 0,
        leases: HashMap::new(),
        leased: HashMap::new(),
        oversized: BTreeMap::new(),
        round: BTreeMap::new(),
        bytes: 0,
        entries: 0,
    };
    let mut entries = pin!(entries);
    while let Some(some) = writing.pipeline.during(entries.try_next()).await? {
        for entry in some {
            writing.take(entry)?;
            if writing.bytes >= ROUND_BYTES {
                writing.round().await?;
            }
        }
    }
    if let Some((key, why)) = writing.oversized.pop_first() {
        return Err(Error::too_large(&key, why));
    }
    writing.round().await?;
    writing.pipeline.drain().await?;
    writing.last().await?;
    Ok(Restored {
        entries: writing.entries,
        leases: writing.leases.len() as u64,
        has_outdated_users: writing.metadata.as_ref().is_some_and(|metadata| {
            !metadata.users_omitted && metadata.accounts_version != writing.users_version
        }),
        metadata: writing.metadata,
    })
}

struct Writing<'a> {
    target: &'a dyn RestoreTarget,
    pipeline: Pipeline<'a>,
    wanted: &'a KeySelection,
    until: u64,
    reader: MetadataReader,
    metadata: Option<ClusterMetadata>,
    /// The accounts version of the users and roles in `metadata`.
    users_version: u64,
    /// The leases of the source, by original ID.
    saved_leases: HashMap<u64, Lease>,
    /// The granted ID of each lease, by original ID.
    leases: HashMap<u64, u64>,
    /// The keys with a lease. Creation order determines the position in a lock queue, so these keys are written last
    /// and sequentially.
    leased: HashMap<Bytes, Item>,
    /// Keys whose latest version exceeds a limit, with the cause. A later change can still replace that version.
    oversized: BTreeMap<Bytes, String>,
    /// The pending changes: the latest change of each key.
    round: BTreeMap<Bytes, Kind>,
    bytes: usize,
    entries: u64,
}

impl Writing<'_> {
    fn take(&mut self, entry: Entry) -> Result<(), Error> {
        match entry.kind {
            Some(Kind::Lease(lease)) => _ = self.saved_leases.insert(lease.id, lease),
            Some(Kind::Metadata(chunk)) => {
                let complete = self.reader.push(&chunk);
                let corrupt = |error| Error::Cluster(format!("the backup is corrupt: {error}"));
                if let Some(metadata) = complete.map_err(corrupt)? {
                    self.set_metadata(metadata);
                }
            }
            Some(Kind::Key(item)) => {
                let revision = item.record.as_ref().map_or(0, |record| record.mod_revision);
                if let Some(key) = self.select(&item.key, revision) {
                    self.wanted.check_tree(&item, &key)?;
                    self.put(Item { key, ..item });
                }
            }
            Some(Kind::Deleted(deleted)) => {
                let key = self.select(&deleted.key, deleted.revision);
                if let Some(key) = key.filter(|key| exceeded_limit(key, 0).is_none()) {
                    self.bytes += key.len();
                    let deleted = Deleted { key, ..deleted };
                    self.round
                        .insert(deleted.key.clone(), Kind::Deleted(deleted));
                }
            }
            Some(Kind::End(_) | Kind::Failed(_)) | None => {}
        }
        Ok(())
    }

    /// Replaces the metadata. If the newer copy has no users and roles, those of the earlier copy remain.
    fn set_metadata(&mut self, mut newer: ClusterMetadata) {
        match self.metadata.take() {
            Some(earlier) if newer.users_omitted && !earlier.users.is_empty() => {
                (newer.users, newer.roles) = (earlier.users, earlier.roles);
                newer.users_omitted = false;
            }
            Some(_) | None => self.users_version = newer.accounts_version,
        }
        self.metadata = Some(newer);
    }

    /// Returns the key to write if a change is to be restored, and discards the pending change of that key.
    fn select(&mut self, key: &Bytes, revision: u64) -> Option<Bytes> {
        let key = self.wanted.place(key).filter(|_| revision <= self.until)?;
        self.leased.remove(&key);
        self.oversized.remove(&key);
        self.round.remove(&key);
        Some(key)
    }

    fn put(&mut self, mut item: Item) {
        if let Some(directory) = item.record.as_mut().and_then(|r| r.directory.as_mut()) {
            directory.created = advance_znode_counter(directory.created, self.wanted.znode_gap);
        }
        let record = item.record.as_ref();
        let (lease, value_bytes) = record.map_or((0, 0), |r| (r.lease, r.value.len()));
        if let Some(why) = exceeded_limit(&item.key, value_bytes) {
            self.oversized
                .insert(Bytes::copy_from_slice(&item.key), why);
        } else if lease != 0 {
            let item = detached(item);
            self.leased.insert(item.key.clone(), item);
        } else {
            self.bytes += item.key.len() + value_bytes;
            self.round.insert(item.key.clone(), Kind::Key(item));
        }
    }

    /// Submits the pending changes to the pipeline.
    async fn round(&mut self) -> Result<(), Error> {
        self.entries += self.round.len() as u64;
        self.bytes = 0;
        let mut entries = std::mem::take(&mut self.round).into_iter();
        while let Some(batch) = Batch::take(&mut entries, BATCH_KEYS_MAX) {
            self.pipeline.push(batch).await?;
        }
        Ok(())
    }

    /// Writes the keys that have leases.
    async fn last(&mut self) -> Result<(), Error> {
        let mut leased: Vec<Item> = std::mem::take(&mut self.leased).into_values().collect();
        leased.sort_unstable_by_key(|item| item.record.as_ref().map(|r| r.create_revision));
        self.grant(&leased).await?;
        for item in &mut leased {
            if let Some(record) = &mut item.record
                && let Some(lease) = self.leases.get(&record.lease)
            {
                record.lease = *lease;
            }
        }
        self.entries += leased.len() as u64;
        let (target, ids) = (self.target, self.leases.values().copied().collect());
        let write_all = async {
            let mut entries = leased
                .into_iter()
                .map(|item| (item.key.clone(), Kind::Key(item)));
            while let Some(batch) = Batch::take(&mut entries, LEASED_BATCH_KEYS_MAX) {
                target.write(batch.body.freeze()).await?;
            }
            Ok(())
        };
        let done = tokio::select! {
            biased;
            done = write_all => done,
            error = keep_alive(target, ids) => Err(error),
        };
        done.map_err(Error::Cluster)
    }

    /// Grants the leases that these keys are attached to.
    async fn grant(&mut self, leased: &[Item]) -> Result<(), Error> {
        let leases = leased
            .iter()
            .filter_map(|item| Some(item.record.as_ref()?.lease));
        let missing: BTreeSet<u64> = leases.collect();
        let (target, saved) = (self.target, &self.saved_leases);
        let grants = missing.into_iter().map(|id| async move {
            let lease = saved.get(&id).cloned().unwrap_or(Lease {
                id,
                ttl_s: UNKNOWN_TTL_S,
                owner: String::new(),
            });
            let got = target.grant(lease).await.map_err(Error::Cluster)?;
            Ok::<(u64, u64), Error>((id, got))
        });
        let grants = futures::stream::iter(grants).buffer_unordered(LEASES);
        let granted: Vec<(u64, u64)> = grants.try_collect().await?;
        self.leases.extend(granted);
        Ok(())
    }
}

/// Describes the limit that a key or its value exceeds, if any.
pub fn exceeded_limit(key: &[u8], value_bytes: usize) -> Option<String> {
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        let bytes = key.len();
        return Some(format!(
            "the key has {bytes} bytes, and must have 1 to {KEY_BYTES_MAX}"
        ));
    }
    let limit = match znode::root_of(key) {
        Some(_) => ZNODE_BYTES_MAX,
        None => VALUE_BYTES_MAX,
    };
    (value_bytes > limit)
        .then(|| format!("the value has {value_bytes} bytes, and the limit is {limit}"))
}

/// Sends keepalives until one fails, and returns that error.
async fn keep_alive(target: &dyn RestoreTarget, leases: Vec<u64>) -> String {
    loop {
        if let Err(error) = target.keep_alive(leases.clone()).await {
            return error;
        }
        tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
    }
}

/// Copies an item. A key or value that is kept until the end would otherwise keep its whole part in memory.
fn detached(mut item: Item) -> Item {
    item.key = Bytes::copy_from_slice(&item.key);
    if let Some(record) = &mut item.record {
        record.value = Bytes::copy_from_slice(&record.value);
    }
    item
}
