//! Reads current values and past versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::shard::{RangeRead, Record, Span};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::{HistoryPin, Listing};
use prost::Message;
use tokio::time::Instant;

use super::path::Path;
use super::stored::{Meta, VersionPolicy};
use super::{Error, KIND};
use crate::key_in;
use crate::sharing::ReadCost;

/// The maximum number of values in an effective configuration.
const EFFECTIVE_MAX: usize = PAGE_KEYS_MAX;
/// The maximum size of an effective configuration.
const EFFECTIVE_BYTES_MAX: usize = 16 << 20;
/// The size at which a page ends early.
const LIST_BYTES_MAX: usize = 4 << 20;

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

/// Reads a value.
pub async fn get(
    frontend: &Frontend,
    path: &Path,
    deadline: Instant,
) -> Result<(ConfigEntry, Revision), Error> {
    let steps = TxnBuilder::new().read(&path.value()).read(&path.newest());
    let mut done = frontend.execute(steps, None, deadline).await?;
    let record = done.record(0);
    let entry = ConfigEntry {
        path: path.clone(),
        record: record.ok_or_else(|| Error::NotFound(path.to_string()))?,
        meta: Meta::of_value(done.record(1).as_ref()),
    };
    Ok((entry, done.store))
}

/// Reads a version.
pub async fn version(
    frontend: &Frontend,
    path: &Path,
    version: u64,
    deadline: Instant,
) -> Result<(ConfigVersion, Revision), Error> {
    let steps = TxnBuilder::new()
        .read(&path.version("h/", version))
        .read(&path.version("m/", version))
        .read(&path.newest());
    let mut done = frontend.execute(steps, None, deadline).await?;
    let record = done.record(0);
    let meta = Meta::of_version(done.record(1).as_ref(), record.as_ref())?;
    let newest = Meta::read(done.record(2).as_ref())?;
    let found = ConfigVersion {
        meta: meta.ok_or_else(|| missing(path, version, newest.as_ref()))?,
        record,
    };
    Ok((found, done.store))
}

/// Returns the versions below `before` (0 for all), newest first, and whether there are more.
pub async fn history(
    frontend: &Frontend,
    path: &Path,
    before: u64,
    limit: usize,
    deadline: Instant,
) -> Result<(Vec<Meta>, bool, Revision), Error> {
    let steps = TxnBuilder::new().read(&path.newest());
    let mut done = frontend.execute(steps, None, deadline).await?;
    let newest = Meta::read(done.record(0).as_ref())?;
    let newest = newest.ok_or_else(|| Error::NotFound(path.to_string()))?;
    // Retained versions are contiguous, so the start of the page can be computed.
    let end = match before {
        0 => newest.version.saturating_add(1),
        before => before.min(newest.version.saturating_add(1)),
    };
    let start = newest.oldest.max(end.saturating_sub(limit as u64)).min(end);
    let steps = TxnBuilder::new().range(RangeRead {
        span: Some(Span {
            end: path.version("m/", end),
            ..below(&path.version("m/", start))
        }),
        ..RangeRead::default()
    });
    let mut done = frontend.execute(steps, None, deadline).await?;
    let items = done.ranged(0).items.into_iter().rev();
    let versions = items.filter_map(|item| Meta::read(item.record.as_ref()).transpose());
    let more = start > newest.oldest;
    Ok((versions.collect::<Result<_, _>>()?, more, done.store))
}

/// Returns the retention policy of a namespace.
pub async fn policy(
    frontend: &Frontend,
    namespace: &str,
    deadline: Instant,
) -> Result<VersionPolicy, Error> {
    let key = policy_key(namespace);
    let found = frontend.get(key, false, Revision(0), deadline).await?;
    Ok(VersionPolicy::read(found.record.as_ref())?)
}

/// Lists the values under a prefix in ascending order, starting after `after`, or the single value of a path. A page
/// has up to `limit` values, and fewer if they are large.
pub async fn list(
    frontend: &Frontend,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    revision: Option<Revision>,
    deadline: Instant,
) -> Result<Listed, caucus_router::Error> {
    let listed = list_with_cost(frontend, prefix, after, limit, (revision, None), deadline);
    Ok(listed.await?.0)
}

/// Like [`list`], at a pinned revision.
pub(super) async fn list_pinned(
    frontend: &Frontend,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    pin: &HistoryPin,
    deadline: Instant,
) -> Result<Listed, caucus_router::Error> {
    let at = (Some(pin.revision()), Some(pin.clone()));
    let listed = list_with_cost(frontend, prefix, after, limit, at, deadline);
    Ok(listed.await?.0)
}

/// Like [`list`], and also returns the cost of the reads.
pub(super) async fn list_with_cost(
    frontend: &Frontend,
    prefix: &Path,
    after: Option<&Path>,
    limit: usize,
    (revision, pin): (Option<Revision>, Option<HistoryPin>),
    deadline: Instant,
) -> Result<(Listed, ReadCost), caucus_router::Error> {
    let mut cost = ReadCost::default();
    let (start, end) = prefix.span();
    let mut listing = Listing {
        start: after.map_or(start, Path::after),
        end,
        // Two keys per value (the value and its metadata), plus one to detect further values.
        limit: (2 * limit + 1).min(PAGE_KEYS_MAX),
        revision,
        pin,
        ..Listing::default()
    };
    let mut entries: Vec<ConfigEntry> = Vec::new();
    let mut bytes = 0;
    loop {
        let page = frontend.list(&listing, Revision(0), deadline).await?;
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
                (listing.pin).get_or_insert_with(|| frontend.pin(page.revision));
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
    frontend: &Frontend,
    layers: &[Path],
    deadline: Instant,
) -> Result<(BTreeMap<String, ConfigEntry>, Revision), Error> {
    let pin = frontend.pin_latest(deadline).await?;
    let merge = move |pin: HistoryPin| merge_layers(frontend, layers, pin, deadline);
    let merged = frontend.read_pinned(pin, deadline, merge).await?;
    merged.ok_or(Error::TooLarge {
        entries: EFFECTIVE_MAX,
        bytes: EFFECTIVE_BYTES_MAX,
    })
}

/// Returns `None` if the result exceeds its limits.
async fn merge_layers(
    frontend: &Frontend,
    layers: &[Path],
    pin: HistoryPin,
    deadline: Instant,
) -> Result<Option<(BTreeMap<String, ConfigEntry>, Revision)>, caucus_router::Error> {
    let revision = pin.revision();
    let mut merged: BTreeMap<String, ConfigEntry> = BTreeMap::new();
    let mut bytes = 0;
    for layer in layers {
        let mut after: Option<Path> = None;
        loop {
            let listed = list_pinned(
                frontend,
                layer,
                after.as_ref(),
                EFFECTIVE_MAX,
                &pin,
                deadline,
            );
            let listed = listed.await?;
            after = listed.entries.last().map(|entry| entry.path.clone());
            for entry in listed.entries {
                bytes += entry.record.value.len();
                if let Some(covered) = merged.insert(entry.path.below(layer), entry) {
                    bytes -= covered.record.value.len();
                }
            }
            if merged.len() > EFFECTIVE_MAX || bytes > EFFECTIVE_BYTES_MAX {
                return Ok(None);
            }
            if !listed.more {
                break;
            }
        }
    }
    Ok(Some((merged, revision)))
}
