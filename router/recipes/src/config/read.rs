//! Reads current values and past versions.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::{Item, Record};
use caucus_api::txn::below;
use caucus_ring::Revision;
use caucus_router::{HistoryPin, Listing};
use prost::Message;
use tokio::time::Instant;

use super::path::Path;
use super::point::{ReadPoint, record_at};
use super::stored::{Meta, VersionPolicy};
use super::{Error, KIND};
use crate::key_in;
use crate::sharing::ReadCost;

/// The maximum number of values in an effective configuration.
const EFFECTIVE_MAX: usize = PAGE_KEYS_MAX;
/// The maximum size of an effective configuration.
pub(super) const EFFECTIVE_BYTES_MAX: usize = 16 << 20;
/// The size at which a page ends early.
pub const LIST_BYTES_MAX: usize = 4 << 20;

/// A current value.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigEntry {
    /// The path.
    pub path: Path,
    /// The value with its media type.
    pub record: Record,
    /// The latest version's metadata; `None` if the key was written directly rather than published.
    pub meta: Option<Meta>,
}

/// A page of values.
#[derive(Debug, Clone, PartialEq)]
pub struct Listed {
    /// The values, in path order.
    pub entries: Vec<ConfigEntry>,
    /// Whether more values follow.
    pub more: bool,
    /// The revision of the read.
    pub revision: Revision,
}

/// A retained version.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigVersion {
    /// The version's metadata.
    pub meta: Meta,
    /// The value; `None` if the version is a deletion.
    pub record: Option<Record>,
}

pub(super) fn policy_key(namespace: &str) -> Bytes {
    key_in(KIND, namespace, &["p"])
}

/// Returns the error for a missing version.
pub(super) fn missing(path: &Path, version: u64, newest: Option<&Meta>) -> Error {
    let path = path.to_string();
    match newest {
        Some(meta) if version <= meta.version && version > 0 => Error::VersionGone {
            path,
            version,
            oldest: meta.oldest,
        },
        newest => Error::NoVersion {
            path,
            version,
            newest: newest.map_or(0, |meta| meta.version),
        },
    }
}

/// Reads a value, if the path has one.
pub async fn get(
    accessor: &Accessor,
    path: &Path,
    point: ReadPoint,
    deadline: Instant,
) -> Result<(Option<ConfigEntry>, Revision), Error> {
    let keys = [path.value(), path.newest()];
    let ([record, newest], revision) = point.records(accessor, &keys, deadline).await?;
    let entry = record.map(|record| ConfigEntry {
        path: path.clone(),
        record,
        meta: Meta::of_value(newest.as_ref()),
    });
    Ok((entry, revision))
}

/// Reads a version.
pub async fn version(
    accessor: &Accessor,
    path: &Path,
    version: u64,
    point: ReadPoint,
    deadline: Instant,
) -> Result<(ConfigVersion, Revision), Error> {
    let keys = [
        path.version("h/", version),
        path.version("m/", version),
        path.newest(),
    ];
    let ([record, meta, newest], revision) = point.records(accessor, &keys, deadline).await?;
    let meta = Meta::of_version(meta.as_ref(), record.as_ref())?;
    let newest = Meta::read(newest.as_ref())?;
    let found = ConfigVersion {
        meta: meta.ok_or_else(|| missing(path, version, newest.as_ref()))?,
        record,
    };
    Ok((found, revision))
}

/// Returns the versions below `before` (0 for all), newest first, and whether there are more.
pub async fn history(
    accessor: &Accessor,
    path: &Path,
    before: u64,
    limit: usize,
    point: ReadPoint,
    deadline: Instant,
) -> Result<(Vec<Meta>, bool, Revision), Error> {
    let read = |at: Listing| async move {
        let (newest, revision) = record_at(accessor, &path.newest(), &at, deadline).await?;
        let Some(newest) = Meta::read(newest.as_ref())? else {
            return Ok(None);
        };
        let end = match before {
            0 => newest.version.saturating_add(1),
            before => before.min(newest.version.saturating_add(1)),
        };
        // Retained versions are normally contiguous, so the start of the page can be computed.
        let oldest = newest.oldest.min(end);
        let start = oldest.max(end.saturating_sub(limit as u64));
        let mut records = last_versions(accessor, path, start..end, limit, &at, deadline).await?;
        let mut more = start > oldest;
        // An import of old versions can leave a gap.
        if more && records.len() < limit {
            records = last_versions(accessor, path, oldest..end, limit + 1, &at, deadline).await?;
            more = records.len() > limit;
        }
        let versions = records.iter().rev().take(limit);
        let versions = versions.filter_map(|record| Meta::read(Some(record)).transpose());
        let versions = versions.collect::<Result<Vec<Meta>, _>>()?;
        Ok(Some((versions, more, revision)))
    };
    let spans = [path.read_span(), below(&path.versions("m/"))];
    let found = point.read(accessor, &spans, deadline, read).await?;
    found.ok_or_else(|| Error::NotFound(path.to_string()))
}

/// Returns the metadata of the last `count` retained versions in a range, oldest first.
async fn last_versions(
    accessor: &Accessor,
    path: &Path,
    versions: Range<u64>,
    count: usize,
    at: &Listing,
    deadline: Instant,
) -> Result<VecDeque<Record>, caucus_router::Error> {
    let mut records = VecDeque::new();
    if versions.is_empty() {
        return Ok(records);
    }
    let listing = Listing {
        start: path.version("m/", versions.start),
        end: path.version("m/", versions.end),
        limit: (versions.end - versions.start).min(PAGE_KEYS_MAX as u64) as usize,
        ..at.clone()
    };
    let push = |item: Item| {
        records.extend(item.record);
        if records.len() > count {
            records.pop_front();
        }
    };
    accessor.scan(listing, deadline, push).await?;
    Ok(records)
}

/// Returns the retention policy of a namespace.
pub async fn policy(
    accessor: &Accessor,
    namespace: &str,
    point: ReadPoint,
    deadline: Instant,
) -> Result<(VersionPolicy, Revision), Error> {
    let keys = [policy_key(namespace)];
    let ([record], revision) = point.records(accessor, &keys, deadline).await?;
    Ok((VersionPolicy::read(record.as_ref())?, revision))
}

/// Lists the values under a prefix in ascending order, starting after `after`, or the single value of a path. A page
/// has up to `limit` values, and fewer if they are large.
pub async fn list(
    accessor: &Accessor,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    point: ReadPoint,
    deadline: Instant,
) -> Result<Listed, caucus_router::Error> {
    let read = |at| list_with_cost(accessor, prefix, after, limit, at, deadline);
    let spans = [prefix.read_span()];
    Ok(point.read(accessor, &spans, deadline, read).await?.0)
}

/// Like [`list`], at a pinned revision.
pub(super) async fn list_pinned(
    accessor: &Accessor,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    pin: &HistoryPin,
    deadline: Instant,
) -> Result<Listed, caucus_router::Error> {
    let mut at = Listing::default();
    at.read_at(pin.clone());
    let listed = list_with_cost(accessor, prefix, after, limit, at, deadline);
    Ok(listed.await?.0)
}

/// Like [`list`], with the revision and the replicas of `at`. The function also returns the cost of the reads.
pub(super) async fn list_with_cost(
    accessor: &Accessor,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    at: Listing,
    deadline: Instant,
) -> Result<(Listed, ReadCost), caucus_router::Error> {
    let mut cost = ReadCost::default();
    let (start, end) = prefix.span();
    let mut listing = Listing {
        start: after.map_or(start, Path::after),
        end,
        // Two keys per value (the value and its metadata), plus one to detect further values.
        limit: (2 * limit + 1).min(PAGE_KEYS_MAX),
        ..at
    };
    let mut entries: Vec<ConfigEntry> = Vec::new();
    let mut bytes = 0;
    loop {
        let page = accessor.list(&listing, Revision(0), deadline).await?;
        cost.returned += page.items.iter().map(Message::encoded_len).sum::<usize>();
        cost.scanned += page.scanned_bytes;
        for (key, record) in page
            .items
            .into_iter()
            .filter_map(|i| Some((i.key, i.record?)))
        {
            bytes += record.value.len();
            push_record(&mut entries, prefix.namespace(), &key, record);
        }
        let (cut, next) = (entries.len() > limit, page.next);
        // Deleted paths still have metadata, so a page of keys may hold few values.
        match next {
            Some(next) if !cut && (bytes < LIST_BYTES_MAX || entries.len() < 2) => {
                (listing.start, listing.revision) = (next, Some(page.revision));
                (listing.pin).get_or_insert_with(|| accessor.pin(page.revision));
            }
            next => {
                if next.is_some() && !cut {
                    // The last value's metadata may be on the next page.
                    entries.pop();
                }
                entries.truncate(limit);
                let listed = Listed {
                    entries,
                    more: cut || next.is_some(),
                    revision: page.revision,
                };
                return Ok((listed, cost));
            }
        }
    }
}

/// Adds a record to `entries`. Keys arrive in order: each value, then its metadata.
fn push_record(entries: &mut Vec<ConfigEntry>, namespace: &str, key: &[u8], record: Record) {
    match Path::of_key(namespace, key) {
        Some((path, false)) => entries.push(ConfigEntry {
            path,
            record,
            meta: None,
        }),
        Some((path, true)) => {
            if let Some(last) = entries.last_mut().filter(|last| last.path == path) {
                last.meta = Meta::of_value(Some(&record));
            }
        }
        None => {}
    }
}

/// Merges layers at one revision. For each name, the value in the last layer that has it wins.
pub async fn effective(
    accessor: &Accessor,
    layers: &[Path],
    point: ReadPoint,
    deadline: Instant,
) -> Result<(BTreeMap<String, ConfigEntry>, Revision), Error> {
    let spans = Vec::from_iter(layers.iter().map(Path::read_span));
    let merge = |at| merge_layers(accessor, layers, at, deadline);
    point
        .read_snapshot(accessor, &spans, deadline, merge)
        .await?
}

/// Fails if an effective configuration exceeds its limits.
pub(super) fn check_effective_size(entries: usize, bytes: usize) -> Result<(), Error> {
    match entries > EFFECTIVE_MAX || bytes > EFFECTIVE_BYTES_MAX {
        true => Err(Error::TooLarge {
            entries: EFFECTIVE_MAX,
            bytes: EFFECTIVE_BYTES_MAX,
        }),
        false => Ok(()),
    }
}

/// The inner result fails if the configuration exceeds its limits.
async fn merge_layers(
    accessor: &Accessor,
    layers: &[Path],
    at: Listing,
    deadline: Instant,
) -> Result<Result<(BTreeMap<String, ConfigEntry>, Revision), Error>, caucus_router::Error> {
    let mut merged: BTreeMap<String, ConfigEntry> = BTreeMap::new();
    let mut bytes = 0;
    for layer in layers {
        let mut after: Option<Path> = None;
        loop {
            let (from, limit) = (after.as_ref(), EFFECTIVE_MAX);
            let listed = list_with_cost(accessor, layer, from, limit, at.clone(), deadline);
            let (listed, _) = listed.await?;
            after = listed.entries.last().map(|entry| entry.path.clone());
            for entry in listed.entries {
                bytes += entry.record.value.len();
                if let Some(covered) = merged.insert(entry.path.below(layer), entry) {
                    bytes -= covered.record.value.len();
                }
            }
            if let Err(error) = check_effective_size(merged.len(), bytes) {
                return Ok(Err(error));
            }
            if !listed.more {
                break;
            }
        }
    }
    Ok(Ok((merged, at.revision.unwrap_or(Revision(0)))))
}
