//! Paged listings whose total cost is linear in the size of the range.
//!
//! Every page of etcd's `Range` reports the number of remaining keys. The keys at a revision never change, so the
//! replica caches how many follow each page that it served. A page that starts within a cached page counts only the
//! overlap.
//!
//! ```text
//!   cached page       start ├───────────────┤ end     beyond ──▶
//!   next request                     start ├─┤ overlap + beyond = count
//! ```
//!
//! The replica also caches the first key of each vnode, so that a page over many vnodes reads only those that it
//! reaches.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_api::shard::{List, Listed};
use caucus_engine::keys::successor;
use caucus_sync::Mutex;

use super::budget::Interrupted;
use crate::range_scan::FirstKeys;

/// The maximum number of cached pages per replica. A listing needs only its latest page.
const PAGES_MAX: usize = 128;
/// The maximum number of multi-vnode listings whose first keys a replica caches.
const LISTINGS_MAX: usize = 16;

/// The recent pages of one replica.
#[derive(Debug)]
pub struct Pages<S> {
    counts: Recent<S, Count>,
    first_keys: Recent<S, FirstKeys>,
}

/// Cached results, oldest first.
type Recent<S, T> = Mutex<VecDeque<(PageKey<S>, T)>>;

/// The request that produced a cached result.
#[derive(Debug)]
struct PageKey<S> {
    /// The replica's vnodes and rules at the time.
    scope: Arc<S>,
    storage: u32,
    revision: u64,
    vnodes: Bytes,
    range_end: Bytes,
    start: Bytes,
}

#[derive(Debug, Clone)]
struct Count {
    /// The successor of the page's last key.
    end: Bytes,
    /// The number of keys from `end` to the end of the range.
    beyond: u64,
}

/// The state that a listing reads: the replica's vnodes and its storage id.
type State<'a, S> = (&'a Arc<S>, u32);

impl<S> PageKey<S> {
    fn new((scope, storage): State<'_, S>, list: &List) -> PageKey<S> {
        PageKey {
            scope: scope.clone(),
            storage,
            revision: list.revision,
            // Copy, because these are slices of a much larger frame.
            vnodes: Bytes::copy_from_slice(&list.vnodes),
            range_end: Bytes::copy_from_slice(&list.end),
            start: Bytes::copy_from_slice(&list.start),
        }
    }

    /// Whether a request reads the same keys, from this page's start or a later one.
    fn precedes(&self, (scope, storage): State<'_, S>, list: &List) -> bool {
        (self.revision, self.storage) == (list.revision, storage)
            && Arc::ptr_eq(&self.scope, scope)
            && (&self.range_end, &self.vnodes) == (&list.end, &list.vnodes)
            && self.start <= list.start
    }
}

impl<S> Default for Pages<S> {
    fn default() -> Self {
        Pages {
            counts: Mutex::default(),
            first_keys: Mutex::default(),
        }
    }
}

impl<S> Pages<S> {
    /// Serves a listing. `scan` executes one on the given state.
    pub fn list(
        &self,
        state: State<'_, S>,
        list: &List,
        mut scan: impl FnMut(&List, &mut FirstKeys) -> Result<Listed, Interrupted>,
    ) -> Result<Listed, Interrupted> {
        if list.revision == 0 || list.count_only {
            return scan(list, &mut FirstKeys::new());
        }
        let mut known = self.take_first_keys(state, list);
        let listed = self.list_with_count(state, list, |list| scan(list, &mut known))?;
        if listed.more && known.len() > 1 {
            let found = (PageKey::new(state, list), known);
            remember(&self.first_keys, found, LISTINGS_MAX);
        }
        Ok(listed)
    }

    fn list_with_count(
        &self,
        state: State<'_, S>,
        list: &List,
        mut scan: impl FnMut(&List) -> Result<Listed, Interrupted>,
    ) -> Result<Listed, Interrupted> {
        if list.hash || list.filter.is_some() || !list.delimiter.is_empty() {
            return scan(list);
        }
        let mut listed;
        match self.find_count(state, list) {
            Some(Count { end, beyond }) => {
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
            let count = Count {
                end: successor(&last.key),
                beyond: listed.count - listed.items.len() as u64,
            };
            remember(&self.counts, (PageKey::new(state, list), count), PAGES_MAX);
        }
        Ok(listed)
    }

    /// Returns the cached count of the page that contains the listing's start and has the smallest overlap.
    fn find_count(&self, state: State<'_, S>, list: &List) -> Option<Count> {
        let counts = lock(&self.counts);
        let matching = counts
            .iter()
            .filter(|(page, count)| page.precedes(state, list) && list.start <= count.end);
        let (_, best) = matching.min_by_key(|(_, count)| &count.end)?;
        Some(best.clone())
    }

    /// Removes and returns the first keys of the nearest earlier page.
    fn take_first_keys(&self, state: State<'_, S>, list: &List) -> FirstKeys {
        let mut recent = lock(&self.first_keys);
        let pages = recent.iter().map(|(page, _)| page).enumerate();
        let matching = pages.filter(|(_, page)| page.precedes(state, list));
        let nearest = matching.max_by_key(|(_, page)| &page.start);
        let nearest = nearest.map(|(index, _)| index);
        let found = nearest.and_then(|index| recent.remove(index));
        found.map(|(_, known)| known).unwrap_or_default()
    }
}

fn remember<S, T>(recent: &Recent<S, T>, found: (PageKey<S>, T), max: usize) {
    let mut recent = lock(recent);
    if recent.len() == max {
        recent.pop_front();
    }
    recent.push_back(found);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

#[cfg(test)]
#[path = "paging_tests.rs"]
mod tests;
