//! Compares the keys of a follower with those of its source, at one revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::limits::{KEY_BYTES_MAX, PAGE_KEYS_MAX};
use caucus_api::range::successor;
use caucus_api::shard::{Item, Record};
use caucus_api::znode::clear_importer;
use caucus_ring::Revision;
use caucus_router::Listing;
use futures::StreamExt as _;

use crate::error::{FollowResult, refused};
use crate::follower::deadline;
use crate::{FollowError, Follower};

/// The size of the source's keys and values after which a part ends.
const PART_BYTES: usize = 32 << 20;
/// The maximum number of differences that a part lists.
const LISTED_MAX: usize = 100;

/// A key that differs between the two stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDifference {
    /// The key.
    pub key: Bytes,
    /// The first property that differs: `missing`, `extra`, `value`, `revision`, `version`, `lease` or `metadata`.
    pub what: &'static str,
}

/// The result of comparing a range of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VerifiedPart {
    /// The revision at which both stores were read.
    pub revision: u64,
    /// The number of the source's keys in the range.
    pub keys: u64,
    /// The number of keys that differ.
    pub different: u64,
    /// The first of those keys.
    pub differences: Vec<KeyDifference>,
    /// The start of the next part, or `None` after the last one.
    pub next: Option<Bytes>,
    /// The [`FollowStatus::warnings`](crate::FollowStatus::warnings).
    pub warnings: Vec<String>,
}

impl VerifiedPart {
    fn note(&mut self, key: Bytes, what: &'static str) {
        self.different += 1;
        if self.differences.len() < LISTED_MAX {
            self.differences.push(KeyDifference { key, what });
        }
    }
}

impl Follower {
    /// Compares a part of the keys, from `start`. The first part chooses the revision, and the others repeat it.
    pub async fn verify(
        &self,
        revision: Option<u64>,
        start: Bytes,
    ) -> Result<VerifiedPart, FollowError> {
        let state = self.current_state().await?;
        let source = self.source(&state)?;
        if !state.is_complete || state.phase().accepts_writes() {
            return refused("this cluster has no complete copy of a source");
        }
        let revision = match revision {
            Some(revision) => revision,
            None => self.frontier().await?,
        };
        let mut part = VerifiedPart {
            revision,
            warnings: self.warnings(&state),
            ..VerifiedPart::default()
        };
        let (mut pages, mut start, mut bytes) = (source.read(revision, start.clone()), start, 0);
        while let Some(page) = pages.next().await.transpose()? {
            let Some(end) = page.last().map(|last| successor(&last.key)) else {
                continue;
            };
            bytes += page.iter().map(prost::Message::encoded_len).sum::<usize>();
            self.compare(&mut part, (start, end.clone()), page).await?;
            start = end;
            if bytes >= PART_BYTES {
                part.next = Some(start);
                return Ok(part);
            }
        }
        self.compare(&mut part, (start, Bytes::new()), Vec::new())
            .await?;
        Ok(part)
    }

    /// Compares this cluster's keys in a range with the source's.
    async fn compare(
        &self,
        part: &mut VerifiedPart,
        range: (Bytes, Bytes),
        page: Vec<Item>,
    ) -> FollowResult {
        part.keys += page.len() as u64;
        let mut expected: BTreeMap<Bytes, Option<Record>> =
            page.into_iter().map(|it| (it.key, it.record)).collect();
        let revision = part.revision;
        let compare = |Item { key, mut record }: Item| {
            // A former primary has importers that its successor has not copied.
            record.iter_mut().for_each(clear_importer);
            let what = match expected.remove(&key) {
                Some(wanted) => {
                    difference(&record.unwrap_or_default(), &wanted.unwrap_or_default())
                }
                None => Some("extra"),
            };
            if let Some(what) = what {
                part.note(key, what);
            }
        };
        self.visit_keys(revision, range, false, compare).await?;
        expected
            .into_keys()
            .for_each(|key| part.note(key, "missing"));
        Ok(())
    }

    /// Passes this cluster's keys in a range to `visit`.
    pub(crate) async fn visit_keys(
        &self,
        revision: u64,
        (start, end): (Bytes, Bytes),
        keys_only: bool,
        mut visit: impl FnMut(Item),
    ) -> FollowResult {
        // No stored key is longer, so a shortened bound selects the same keys.
        let bound = |key: Bytes| key.slice(..key.len().min(KEY_BYTES_MAX + 1));
        let mut listing = Listing {
            start: bound(start),
            end: bound(end),
            limit: PAGE_KEYS_MAX,
            revision: Some(Revision(revision)),
            keys_only,
            below_floor: true,
            ..Listing::default()
        };
        while listing.end.is_empty() || listing.start < listing.end {
            let found = self.router.list(&listing, Revision(0), deadline()).await?;
            found.items.into_iter().for_each(&mut visit);
            match found.next {
                Some(next) => listing.start = next,
                None => break,
            }
        }
        Ok(())
    }
}

fn difference(found: &Record, wanted: &Record) -> Option<&'static str> {
    let revisions = |it: &Record| (it.create_revision, it.mod_revision);
    let properties = [
        (found.value != wanted.value, "value"),
        (revisions(found) != revisions(wanted), "revision"),
        (found.version != wanted.version, "version"),
        (found.lease != wanted.lease, "lease"),
        (found != wanted, "metadata"),
    ];
    properties
        .into_iter()
        .find_map(|(differs, what)| differs.then_some(what))
}
