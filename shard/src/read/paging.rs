//! Counts for paged listings, at a total cost that is linear in the range.
//!
//! Every page of etcd's `Range` reports the number of remaining keys. The keys at a revision never change, so the replica
//! remembers how many lie beyond each page that it served. A page that starts within a remembered one counts only the overlap.
//!
//! ```text
//!   remembered page   start ├───────────────┤ end     beyond ──▶
//!   next request                     start ├─┤ overlap + beyond = count
//! ```

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{List, Listed};

use super::budget::Interrupted;

/// The pages that a replica remembers. A listing needs only its latest one.
const PAGES_MAX: usize = 128;

/// The recent pages of one replica.
#[derive(Debug)]
pub(crate) struct Pages<S>(Mutex<VecDeque<Page<S>>>);

#[derive(Debug)]
struct Page<S> {
    /// The replica's vnodes at the time. A scan that overlapped a change of them may have missed keys.
    scope: Arc<S>,
    storage: u32,
    revision: u64,
    vnodes: Bytes,
    range_end: Bytes,
    start: Bytes,
    /// The successor of the page's last key.
    end: Bytes,
    /// The number of keys from `end` to `range_end`.
    beyond: u64,
}

impl<S> Default for Pages<S> {
    fn default() -> Self {
        Pages(Mutex::default())
    }
}

impl<S> Pages<S> {
    /// Serves a listing. `scan` executes one on the state that `scope` and `storage` identify.
    pub(crate) fn list(
        &self,
        (scope, storage): (&Arc<S>, u32),
        list: &List,
        mut scan: impl FnMut(&List) -> Result<Listed, Interrupted>,
    ) -> Result<Listed, Interrupted> {
        let is_plain = !list.count_only && !list.hash && list.filter.is_none();
        if list.revision == 0 || !is_plain || !list.delimiter.is_empty() {
            return scan(list);
        }
        let mut listed;
        match self.find((scope, storage), list) {
            Some((end, beyond)) => {
                let overlap = scan(&List {
                    end,
                    count_only: true,
                    ..list.clone()
                })?;
                listed = scan(&List {
                    count: false,
                    ..list.clone()
                })?;
                listed.count = overlap.count + beyond;
            }
            None if list.count => listed = scan(list)?,
            None => return scan(list),
        }
        if let Some(last) = listed.items.last().filter(|_| listed.more) {
            self.remember(Page {
                scope: scope.clone(),
                storage,
                revision: list.revision,
                // Copies: these are slices of a much larger frame.
                vnodes: Bytes::copy_from_slice(&list.vnodes),
                range_end: Bytes::copy_from_slice(&list.end),
                start: Bytes::copy_from_slice(&list.start),
                end: [&last.key[..], &[0]].concat().into(),
                beyond: listed.count - listed.items.len() as u64,
            });
        }
        Ok(listed)
    }

    /// The end of a page that the listing starts in, and the keys beyond it. The page with the smallest overlap is best.
    fn find(&self, (scope, storage): (&Arc<S>, u32), list: &List) -> Option<(Bytes, u64)> {
        let pages = self.lock();
        let matching = pages.iter().filter(|page| {
            (page.revision, page.storage) == (list.revision, storage)
                && Arc::ptr_eq(&page.scope, scope)
                && (&page.range_end, &page.vnodes) == (&list.end, &list.vnodes)
                && (&page.start..=&page.end).contains(&&list.start)
        });
        let best = matching.min_by_key(|page| &page.end)?;
        Some((best.end.clone(), best.beyond))
    }

    fn remember(&self, page: Page<S>) {
        let mut pages = self.lock();
        if pages.len() == PAGES_MAX {
            pages.pop_front();
        }
        pages.push_back(page);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Page<S>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
#[path = "paging_tests.rs"]
mod tests;
