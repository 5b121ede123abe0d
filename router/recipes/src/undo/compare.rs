//! Finds the keys that differ between two revisions, one bounded page at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::{Item, Record};
use caucus_ring::Revision;
use caucus_router::{Listing, Page, Reason};
use tokio::time::Instant;

use super::Error;

/// A key that was written between the two revisions, with its record at each.
#[derive(Debug, Default)]
pub(super) struct ChangedKey {
    pub(super) key: Bytes,
    pub(super) target: Option<Record>,
    pub(super) base: Option<Record>,
}

/// The start of a page.
#[derive(Debug, PartialEq, Eq)]
pub struct UndoCursor {
    /// The first key.
    pub start: Bytes,
    /// Whether the base revision had more keys in the previous page. The denser revision is listed first and bounds the
    /// other listing, which would otherwise scan the rest of the prefix for every page.
    pub is_base_denser: bool,
}

/// The comparison of a key range at two revisions.
pub(super) struct UndoComparison {
    /// The exclusive end of the range; empty if it is unbounded.
    pub(super) end: Bytes,
    /// The revision to return to.
    pub(super) target: Revision,
    /// The revision of the preview.
    pub(super) base: Revision,
    pub(super) limit: usize,
}

impl UndoComparison {
    /// Returns the differences of one page in key order, and the start of the next page.
    pub(super) async fn page(
        &self,
        accessor: &Accessor,
        cursor: UndoCursor,
        deadline: Instant,
    ) -> Result<(Vec<ChangedKey>, Option<UndoCursor>), Error> {
        if self.target > self.base {
            accessor.check_granted(self.target, deadline).await?;
            return Err(Error::TargetAboveBase);
        }
        let restored = accessor.restored_at(deadline).await?;
        if self.target.0 < restored {
            return Err(Error::Restored(restored));
        }
        let UndoCursor {
            start,
            is_base_denser,
        } = cursor;
        let (dense, sparse) = match is_base_denser {
            true => (self.base, self.target),
            false => (self.target, self.base),
        };
        let mut first = self
            .list(accessor, &start, &self.end, dense, deadline)
            .await?;
        let end = first.next.as_ref().unwrap_or(&self.end);
        let second = self.list(accessor, &start, end, sparse, deadline).await?;
        let next = match second.next {
            Some(start) => {
                first.items.retain(|item| item.key < start);
                Some(UndoCursor {
                    start,
                    is_base_denser: !is_base_denser,
                })
            }
            None => first.next.map(|start| UndoCursor {
                start,
                is_base_denser,
            }),
        };
        let differences = match is_base_denser {
            true => differences(second.items, first.items),
            false => differences(first.items, second.items),
        };
        Ok((differences, next))
    }

    async fn list(
        &self,
        accessor: &Accessor,
        start: &Bytes,
        end: &Bytes,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Page, Error> {
        let listing = Listing {
            start: start.clone(),
            end: end.clone(),
            limit: self.limit,
            revision: Some(revision),
            below_floor: accessor.may_undo_below_floor(),
            ..Listing::default()
        };
        let page = accessor.list(&listing, Revision(0), deadline).await;
        page.map_err(|error| match error.reason {
            Reason::Compacted { revision } => Error::Compacted {
                revision,
                target: self.target.0,
            },
            _ => error.into(),
        })
    }
}

fn differences(target: Vec<Item>, base: Vec<Item>) -> Vec<ChangedKey> {
    let mut records: BTreeMap<Bytes, (Option<Record>, Option<Record>)> = BTreeMap::new();
    for item in target {
        records.entry(item.key).or_default().0 = item.record;
    }
    for item in base {
        records.entry(item.key).or_default().1 = item.record;
    }
    let revision = |record: &Option<Record>| record.as_ref().map(|record| record.mod_revision);
    let written = records
        .into_iter()
        .filter(|(_, (target, base))| revision(target) != revision(base));
    written
        .map(|(key, (target, base))| ChangedKey { key, target, base })
        .collect()
}
