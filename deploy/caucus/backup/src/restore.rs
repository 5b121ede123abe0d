//! Restoring a backup into a cluster.

mod leased_keys;
mod saved_leases;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;

use bytes::Bytes;
use caucus_api::backup::{ClusterMetadata, Deleted, End, Entry, Kind, Lease, MetadataReader};
use caucus_api::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX, ZNODE_BYTES_MAX};
use caucus_api::shard::Item;
use caucus_api::znode;
use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt as _};

use self::saved_leases::SavedLeases;
use crate::gaps::{advance_znode_counter, applied_offset};
use crate::pipeline::{Batch, Pipeline};
use crate::{Chain, Destination, Error, Keyring, verify};

/// Changes are collected up to this size, and only the last change of each key is written.
const ROUND_BYTES: usize = 8 << 20;
/// The maximum number of keys in a request. All requests in flight must fit into the write queue of one group.
const BATCH_KEYS_MAX: usize = 512;

/// The cluster that a backup is restored into.
pub trait RestoreTarget: Send + Sync {
    /// Puts and deletes keys. Each key appears at most once.
    fn write(&self, entries: Bytes) -> BoxFuture<'_, Result<(), String>>;
    /// Grants a lease with this ID, or with another ID if this one is taken. Returns the granted ID.
    fn grant(&self, lease: Lease) -> BoxFuture<'_, Result<u64, String>>;
    /// Sends keepalives for leases whose clients cannot do so yet. Returns the leases that have expired.
    fn keep_alive(&self, leases: Vec<u64>) -> BoxFuture<'_, Result<Vec<u64>, String>>;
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
    /// The leases whose TTL the source does not determine, with the TTL that they received.
    pub uncertain_leases: Vec<Lease>,
    /// The newest cluster metadata among the entries, which the caller restores; `None` if the source has none.
    pub metadata: Option<ClusterMetadata>,
    /// Whether the users and roles come from an earlier backup of the chain, and may have changed since.
    pub has_outdated_users: bool,
    /// The source's sequence offset. Without metadata, it is the highest offset that any sequence includes.
    pub sequence_offset: u64,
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
    let mut links = chain.links().iter();
    // An empty list marks the end of a backup.
    let entries = entries.map_ok(move |mut some| {
        if some.is_empty()
            && let Some(link) = links.next()
        {
            let revision = link.revision;
            some.push(Entry::from(Kind::End(End { revision })));
        }
        some
    });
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
        saved_leases: SavedLeases::default(),
        reader: MetadataReader::default(),
        metadata: None,
        users_version: 0,
        applied_offset: 0,
        leased: HashMap::new(),
        oversized: BTreeMap::new(),
        round: BTreeMap::new(),
        bytes: 0,
        entries: 0,
    };
    let submitted = writing.submit(entries).await;
    // The caller can undo a failed restore only when no request is in flight.
    submitted.and(writing.pipeline.drain().await)?;
    let mut leases = writing.last().await?;
    let count = leases.len() as u64;
    leases.retain(|lease| !writing.saved_leases.is_certain(lease.id));
    let saved_offset = writing.metadata.as_ref().map(|it| it.sequence_offset);
    Ok(Restored {
        sequence_offset: saved_offset.unwrap_or(writing.applied_offset),
        entries: writing.entries,
        leases: count,
        uncertain_leases: leases,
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
    applied_offset: u64,
    saved_leases: SavedLeases,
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
    /// Submits all changes, except for the keys with a lease.
    async fn submit(
        &mut self,
        entries: impl Stream<Item = Result<Vec<Entry>, Error>>,
    ) -> Result<(), Error> {
        let mut entries = pin!(entries);
        while let Some(some) = self.pipeline.during(entries.try_next()).await? {
            for entry in some {
                self.take(entry)?;
                if self.bytes >= ROUND_BYTES {
                    self.round().await?;
                }
            }
        }
        if let Some((key, why)) = self.oversized.pop_first() {
            return Err(Error::too_large(&key, why));
        }
        self.last_rounds().await
    }

    /// Submits the remaining changes, and writes each ephemeral znode twice: without its lease, and then with it. The
    /// second write deletes the znode, and the first lets a node recognize a retry of that deletion.
    async fn last_rounds(&mut self) -> Result<(), Error> {
        let mut ephemeral = BTreeMap::new();
        for (key, mut item) in std::mem::take(&mut self.leased) {
            if znode::root_of(&key).is_none() || !item.record.as_ref().is_some_and(znode::is_part) {
                self.leased.insert(key, item);
                continue;
            }
            ephemeral.insert(key.clone(), Kind::Key(item.clone()));
            item.record.get_or_insert_default().lease = 0;
            self.round.insert(key, Kind::Key(item));
        }
        self.round().await?;
        // The deletions change the records of the parents.
        self.pipeline.drain().await?;
        self.entries -= ephemeral.len() as u64;
        self.round = ephemeral;
        self.round().await
    }

    fn take(&mut self, entry: Entry) -> Result<(), Error> {
        match entry.kind {
            Some(Kind::Lease(lease)) => self.saved_leases.add(lease),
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
            Some(Kind::End(end)) => self.saved_leases.end_backup(end.revision > self.until),
            Some(Kind::Failed(_)) | None => {}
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
        self.saved_leases.has_keys = true;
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
        if let Some(offset) = record.and_then(|r| applied_offset(&item.key, &r.value)) {
            self.applied_offset = self.applied_offset.max(offset);
        }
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

    /// Writes the leases and their keys, and returns the leases.
    async fn last(&mut self) -> Result<Vec<Lease>, Error> {
        self.saved_leases.end_source();
        let keys: Vec<Item> = std::mem::take(&mut self.leased).into_values().collect();
        self.entries += keys.len() as u64;
        let mut ids = BTreeSet::from_iter(keys.iter().map(leased_keys::lease_of));
        // A lease without keys belongs to no prefix.
        if self.wanted.prefix.is_empty() && self.wanted.to.is_none() {
            ids.append(&mut self.saved_leases.live);
        }
        let leases = Vec::from_iter(ids.into_iter().map(|id| self.saved_leases.get(id)));
        let written = leased_keys::write(self.target, leases.clone(), keys).await;
        written.map(|()| leases).map_err(Error::Cluster)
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

/// Copies an item. A key or value that is kept until the end would otherwise keep its whole part in memory.
fn detached(mut item: Item) -> Item {
    item.key = Bytes::copy_from_slice(&item.key);
    if let Some(record) = &mut item.record {
        record.value = Bytes::copy_from_slice(&record.value);
    }
    item
}
