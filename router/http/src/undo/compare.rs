//! Finds the keys that differ between two revisions, one bounded page at a time.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::{Item, Record};
use caucus_ring::Revision;
use caucus_router::{Listing, Page, Reason};
use tokio::time::Instant;

use crate::problem::{Code, Problem, invalid};

/// A key that was written between the two revisions, with its record at each.
#[derive(Debug, Default)]
pub(super) struct ChangedKey {
    pub(super) key: Bytes,
    pub(super) target: Option<Record>,
    pub(super) base: Option<Record>,
}

/// The start of a page.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UndoCursor {
    start: Bytes,
    /// Whether the base revision had more keys in the previous page. The denser revision is listed first and bounds the
    /// other listing, which would otherwise scan the rest of the prefix for every page.
    is_base_denser: bool,
}

impl UndoCursor {
    /// Decodes a cursor. `None` denotes the first page.
    pub(super) fn decode(text: Option<&str>, prefix: &Bytes) -> Result<UndoCursor, Problem> {
        let bytes = match text {
            Some(text) => URL_SAFE_NO_PAD.decode(text).unwrap_or_default(),
            None => [&[0], &prefix[..]].concat(),
        };
        match bytes.split_first() {
            Some((flag @ (0 | 1), start)) if start.starts_with(prefix) => Ok(UndoCursor {
                start: Bytes::copy_from_slice(start),
                is_base_denser: *flag == 1,
            }),
            Some(_) | None => Err(Problem::new(
                Code::InvalidCursor,
                "the cursor must come from a previous page of the same undo",
            )),
        }
    }

    pub(super) fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode([&[u8::from(self.is_base_denser)], &self.start[..]].concat())
    }
}

/// The comparison of a key range at two revisions.
pub(super) struct Comparison {
    /// The exclusive end of the range; empty if it is unbounded.
    pub(super) end: Bytes,
    /// The revision to return to.
    pub(super) target: Revision,
    /// The revision of the preview.
    pub(super) base: Revision,
    pub(super) limit: usize,
}

impl Comparison {
    /// Returns the differences of one page in key order, and the start of the next page.
    pub(super) async fn page(
        &self,
        frontend: &Frontend,
        cursor: UndoCursor,
        deadline: Instant,
    ) -> Result<(Vec<ChangedKey>, Option<UndoCursor>), Problem> {
        if self.target > self.base {
            frontend.check_granted(self.target, deadline).await?;
            return Err(invalid(
                "the revision to return to is above the revision of the preview",
            ));
        }
        let restored = frontend.restored_at(deadline).await?;
        if self.target.0 < restored {
            let why = format!("a full restore has compacted the history below revision {restored}");
            return Err(Problem::new(Code::Compacted, why));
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
            .list(frontend, &start, &self.end, dense, deadline)
            .await?;
        let end = first.next.as_ref().unwrap_or(&self.end);
        let second = self.list(frontend, &start, end, sparse, deadline).await?;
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
        frontend: &Frontend,
        start: &Bytes,
        end: &Bytes,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Page, Problem> {
        let listing = Listing {
            start: start.clone(),
            end: end.clone(),
            limit: self.limit,
            revision: Some(revision),
            below_floor: frontend.may_undo_below_floor(),
            ..Listing::default()
        };
        let page = frontend.list(&listing, Revision(0), deadline).await;
        page.map_err(|error| match error.reason {
            Reason::Compacted { revision } => {
                let target = self.target.0;
                let why = format!(
                    "the history below revision {revision} is compacted; restore the keys from a backup with \
                     `caucus restore DESTINATION --to-revision {target} --prefix PREFIX --to-prefix NEW_PREFIX`"
                );
                Problem::new(Code::Compacted, why)
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_valid_only_for_its_prefix() {
        let cursor = UndoCursor {
            start: Bytes::from_static(b"/a/\xff"),
            is_base_denser: true,
        };
        let text = cursor.encode();
        assert_eq!(UndoCursor::decode(Some(&text), &"/a/".into()), Ok(cursor));
        for text in [&text, "", "!", "Ai9iLw"] {
            let error = UndoCursor::decode(Some(text), &"/b/".into()).unwrap_err();
            assert_eq!(error.code(), Code::InvalidCursor);
        }
    }
}
