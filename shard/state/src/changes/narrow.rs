//! Finds the revisions at which the watched keys changed, so that a query can skip the rest of the change index.
//!
//! Every change begins or ends a version of its key. The search collects these revisions from CURRENT and HISTORY. The
//! events still come from the index, so their content and order do not depend on the search.
//!
//! Neither the cost of the search nor that of the index scan is known in advance. The scan therefore runs ahead, and
//! each step of the search waits until the scan has skipped changes of the same cost. A page costs a small multiple of
//! the cheaper method, even if the search is abandoned on every page.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use caucus_api::interests::Interests;
use caucus_api::scan_cost;
use caucus_api::shard::Span;
use caucus_engine::{Direction, Error, Space, keys};
use caucus_ring::{Vnode, VnodeRanges, route_range};

use super::query::{BYTES_PER_COST, ChangeScan, HistoryPage, HistoryQuery};
use crate::record::corrupt;
use crate::values;

/// The cost of starting a search, in skipped changes.
const START_COST: usize = 16;
/// The cost of a lookup or a seek.
const SEEK_COST: usize = 4;
/// The cost of reading a version.
const STEP_COST: usize = 2;
/// Added to the size of each revision that is found, so that the size of a page also limits their number.
const REVISION_BYTES: usize = 32;

impl HistoryQuery<'_> {
    /// Reads a page from the whole index or through the versions of the watched keys, whichever is cheaper. Every
    /// wanted key must be in `interests` and in `local`, the owned vnodes that have data in the reader's snapshot.
    pub fn read_watched<T>(
        &self,
        interests: &Interests<T>,
        local: &VnodeRanges,
    ) -> Result<HistoryPage, Error> {
        self.read_paced(interests, local, 1)
    }

    /// Multiplies the costs of the search by `pace`. At 0, the search always finishes first.
    pub(crate) fn read_paced<T>(
        &self,
        interests: &Interests<T>,
        local: &VnodeRanges,
        pace: usize,
    ) -> Result<HistoryPage, Error> {
        let mut search = RevisionSearch {
            query: self,
            index: ChangeScan::open(self)?,
            pace,
            revisions: BTreeMap::new(),
            bytes: 0,
            through: self.between.end,
        };
        match search.run(interests, local) {
            Ok(()) => search
                .index
                .finish_with(search.revisions.into_keys(), search.through),
            Err(SearchStop::PageComplete) => Ok(search.index.page),
            Err(SearchStop::Engine(error)) => Err(error),
        }
    }
}

/// The reason that a search was abandoned.
enum SearchStop {
    PageComplete,
    Engine(Error),
}

impl From<Error> for SearchStop {
    fn from(error: Error) -> SearchStop {
        SearchStop::Engine(error)
    }
}

struct RevisionSearch<'a> {
    query: &'a HistoryQuery<'a>,
    index: ChangeScan<'a>,
    pace: usize,
    /// The lowest revisions found, each with the estimated size of its events.
    revisions: BTreeMap<u64, usize>,
    /// The sum of these sizes.
    bytes: usize,
    /// The last revision of interest. It decreases once the revisions fill a page.
    through: u64,
}

impl RevisionSearch<'_> {
    fn run<T>(&mut self, interests: &Interests<T>, local: &VnodeRanges) -> Result<(), SearchStop> {
        // The known costs come first, so a search that cannot win reads nothing.
        self.spend(START_COST + SEEK_COST * interests.len())?;
        let routing = self.query.routing;
        let mut parts: Vec<(Vnode, Span)> = Vec::new();
        for (span, _) in interests.iter() {
            if !span.range {
                parts.push((routing.vnode(&span.start), span));
                continue;
            }
            let vnodes = route_range(&routing.rules, &routing.ring, &span.start, &span.end);
            for (vnode, start, end) in local.within(&vnodes).iter() {
                if let Some(part) = clip(&span, start, end) {
                    self.spend(2 * SEEK_COST)?;
                    parts.push((vnode, part));
                }
            }
        }
        // Reads in the engine's order share its blocks.
        parts.sort_unstable_by(|(one, a), (other, b)| {
            (one, &a.start, &a.end, a.range).cmp(&(other, &b.start, &b.end, b.range))
        });
        parts.iter().try_for_each(|(vnode, span)| match span.range {
            true => self.search_range(*vnode, &span.start, &span.end),
            false => self.search_key(*vnode, &span.start),
        })
    }

    fn spend(&mut self, cost: usize) -> Result<(), SearchStop> {
        match self.index.advance(cost * self.pace)? {
            true => Err(SearchStop::PageComplete),
            false => Ok(()),
        }
    }

    /// Returns the revision up to which the index scan has found all events.
    fn after(&self) -> u64 {
        self.index.page.position
    }

    fn search_key(&mut self, vnode: Vnode, key: &[u8]) -> Result<(), SearchStop> {
        let at = keys::current(self.query.storage, vnode.0, key);
        if let Some(stored) = self.query.reader.get(Space::State, &at)?
            && self.add_version(&at, &stored)? <= self.after()
        {
            return Ok(());
        }
        self.spend(SEEK_COST)?;
        self.search_history(vnode, key, &keys::successor(key))
    }

    fn search_range(&mut self, vnode: Vnode, from: &[u8], to: &[u8]) -> Result<(), SearchStop> {
        let (reader, storage) = (self.query.reader, self.query.storage);
        let Range { start, end } = keys::current_between(storage, vnode.0, from, to);
        let mut scan = reader.scan(Space::State, &start, &end, Direction::Forward)?;
        while let Some((at, stored)) = scan.next()? {
            self.add_version(&at, &stored)?;
        }
        self.search_history(vnode, from, to)
    }

    fn search_history(&mut self, vnode: Vnode, from: &[u8], to: &[u8]) -> Result<(), SearchStop> {
        let (reader, storage) = (self.query.reader, self.query.storage);
        let above =
            |key: &[u8], at: u64| keys::history(storage, vnode.0, key, at.saturating_add(1));
        let start = above(from, self.after());
        // Each part has its own scan, because a step beyond its end could traverse many tombstones.
        let end = keys::history_between(storage, vnode.0, from, to).end;
        let mut scan = reader.scan(Space::State, &start, &end, Direction::Forward)?;
        self.index.page.scanned_bytes += scan_cost::of_record(0);
        let mut previous_key = None;
        while let Some((at, stored)) = scan.next()? {
            let parsed = keys::parse_history(storage, &at);
            let (_, key, until) = parsed.ok_or_else(|| corrupt("the key of a history record"))?;
            self.add_version(&at, &stored)?;
            self.add_revision(until, 0);
            // A seek costs several steps, so it pays off only for a key with several versions.
            if previous_key.as_ref() == Some(&key) && !self.is_pending(until) {
                self.spend(SEEK_COST)?;
                scan.seek(&match until > self.through {
                    true => keys::history_range(storage, vnode.0, &key).end,
                    false => above(&key, self.after()),
                });
            }
            previous_key = Some(key);
        }
        Ok(())
    }

    /// Adds and returns the revision that wrote a stored record.
    fn add_version(&mut self, at: &[u8], stored: &[u8]) -> Result<u64, SearchStop> {
        let bytes = at.len() + stored.len();
        self.index.page.scanned_bytes += scan_cost::of_record(bytes);
        self.spend(STEP_COST + bytes / BYTES_PER_COST)?;
        let summary = values::summary(stored)?;
        self.add_revision(
            summary.mod_revision,
            at.len() + summary.value_bytes as usize,
        );
        Ok(summary.mod_revision)
    }

    fn is_pending(&self, revision: u64) -> bool {
        self.after() < revision && revision <= self.through
    }

    fn add_revision(&mut self, revision: u64, bytes: usize) {
        if !self.is_pending(revision) {
            return;
        }
        *self.revisions.entry(revision).or_default() += REVISION_BYTES + bytes;
        self.bytes += REVISION_BYTES + bytes;
        while let Some(last) = self.revisions.last_entry()
            && self.bytes - *last.get() > self.query.bytes_max
        {
            self.through = *last.key() - 1;
            self.bytes -= last.remove();
        }
    }
}

/// Returns the part of a range that lies in `[start, end)`, if any. An empty end means unbounded.
fn clip(span: &Span, start: &[u8], end: &[u8]) -> Option<Span> {
    let mut part = span.clone();
    if start > &part.start[..] {
        part.start = Bytes::copy_from_slice(start);
    }
    if !end.is_empty() && (part.end.is_empty() || end < &part.end[..]) {
        part.end = Bytes::copy_from_slice(end);
    }
    (part.end.is_empty() || part.start < part.end).then_some(part)
}
