//! Reads the events of a watch from the change index, one page at a time.

use std::ops::Range;

use bytes::Bytes;
use caucus_api::scan_cost;
use caucus_api::shard::Event;
use caucus_engine::{Direction, Error, Reader, Scan, Space, keys};
use caucus_planted as planted;
use prost::Message;

use super::{ChangedKey, changed, first_revision, record_start};
use crate::scope::Routing;
use crate::values::StoredRecord;
use crate::versions::{self, ReadAt};

/// The cost of loading an event. The unit of all costs is one skipped change.
const EVENT_COST: usize = 10;
/// The bytes of a long key or record that cost one more unit.
pub(super) const BYTES_PER_COST: usize = 256;

/// A query for historical changes.
pub struct HistoryQuery<'a> {
    /// The engine or snapshot to read.
    pub reader: &'a dyn Reader,
    /// The replica's storage ID.
    pub storage: keys::StorageId,
    /// The mapping from keys to vnodes.
    pub routing: &'a Routing,
    /// Returns `None` for a key to skip, and otherwise whether to include the previous record.
    pub wants: &'a (dyn Fn(&[u8]) -> Option<bool> + Sync),
    /// The revisions to read, excluding the start and including the end. All must be applied.
    pub between: Range<u64>,
    /// The scan stops after this many bytes of events.
    pub bytes_max: usize,
    /// The scan stops after the work of skipping this many changes. An event counts as ten.
    pub looked_max: usize,
}

/// The result of a query.
#[derive(Debug, Default)]
pub struct HistoryPage {
    /// The events, in revision order.
    pub events: Vec<Event>,
    /// The revision up to which the events are complete.
    pub position: u64,
    /// The cost of all records that the query has read.
    pub scanned_bytes: u64,
}

impl HistoryQuery<'_> {
    /// Scans the index. Returns events in revision order, and the revision up to which they are complete.
    pub fn read(&self) -> Result<(Vec<Event>, u64), Error> {
        let mut scan = ChangeScan::open(self)?;
        scan.advance(usize::MAX)?;
        Ok((scan.page.events, scan.page.position))
    }

    fn event(
        &self,
        revision: u64,
        change: ChangedKey,
        with_previous: bool,
    ) -> Result<Event, Error> {
        // Copy, because the slice would pin the whole index record.
        let key = Bytes::copy_from_slice(&change.key);
        let (vnode, at) = (self.routing.vnode(&key), ReadAt::Revision(revision));
        let record = versions::get(self.reader, self.storage, vnode, &key, at)?;
        let previous = match with_previous {
            true => {
                let past = keys::history(self.storage, vnode.0, &key, revision);
                self.reader.get(Space::State, &past)?
            }
            false => None,
        };
        let whole = |stored| {
            let record =
                StoredRecord::decode(vnode, stored)?.load(self.reader, self.storage, &key)?;
            Ok::<Bytes, Error>(record.encode_to_vec().into())
        };
        let previous = previous.map(whole).transpose()?;
        Ok(Event {
            revision,
            key,
            record: record.map_or_else(Bytes::new, |record| record.encode_to_vec().into()),
            previous: previous.unwrap_or_default(),
            event_order: change.event_order,
        })
    }
}

/// A scan of the index that can pause between two records.
pub(super) struct ChangeScan<'a> {
    query: &'a HistoryQuery<'a>,
    bounds: Range<Bytes>,
    records: Box<dyn Scan + Send + 'a>,
    pub(super) page: HistoryPage,
    /// Whether the page is full or has reached the end of the interval.
    is_complete: bool,
    event_bytes: usize,
    cost: usize,
    /// The cost of the skipped changes.
    skipped: usize,
    /// The value of `skipped` at which the scan pauses.
    pause_at: usize,
}

impl<'a> ChangeScan<'a> {
    pub(super) fn open(query: &'a HistoryQuery<'a>) -> Result<ChangeScan<'a>, Error> {
        let (reader, storage, after) = (query.reader, query.storage, query.between.start);
        let first = record_start(reader, storage, after.saturating_add(1))?;
        let start = keys::changes(storage, first);
        let end = keys::changes(storage, query.between.end.saturating_add(1));
        Ok(ChangeScan {
            query,
            records: reader.scan(Space::State, &start, &end, Direction::Forward)?,
            bounds: start..end,
            page: HistoryPage {
                position: after,
                ..HistoryPage::default()
            },
            is_complete: false,
            event_bytes: 0,
            cost: 0,
            skipped: 0,
            pause_at: 0,
        })
    }

    /// Continues until further changes of this cost have been skipped. Returns whether the page is complete.
    pub(super) fn advance(&mut self, cost: usize) -> Result<bool, Error> {
        self.pause_at = self.pause_at.saturating_add(cost);
        while !self.is_complete && self.skipped < self.pause_at {
            match self.records.next()? {
                Some(record) => self.add_record(record, self.query.between.start)?,
                None => (self.page.position, self.is_complete) = (self.query.between.end, true),
            }
        }
        Ok(self.is_complete)
    }

    /// Completes the page from the records of some ascending revisions, which must include the revisions of all
    /// remaining events up to `through`.
    pub(super) fn finish_with(
        mut self,
        revisions: impl Iterator<Item = u64>,
        through: u64,
    ) -> Result<HistoryPage, Error> {
        let (query, Range { start, end }) = (self.query, &self.bounds);
        let mut records = query
            .reader
            .scan(Space::State, start, end, Direction::Reverse)?;
        // Without a new allowance, a search that ends just below the limit would be wasted.
        self.cost = 0;
        for revision in revisions {
            if revision <= self.page.position {
                continue;
            }
            records.seek(&keys::changes(query.storage, revision));
            if let Some(record) = records.next()? {
                self.add_record(record, self.page.position)?;
            }
            if self.is_complete {
                return Ok(self.page);
            }
        }
        self.page.position = self.page.position.max(through);
        Ok(self.page)
    }

    /// Adds the events of a record after a revision, until the page is full.
    fn add_record(&mut self, (at, stored): (Bytes, Bytes), after: u64) -> Result<(), Error> {
        let query = self.query;
        let first = first_revision(query.storage, &at)?;
        self.page.scanned_bytes += scan_cost::of_record(stored.len());
        for change in changed(stored)?.changes {
            let revision = first.saturating_add(change.offset);
            if revision <= after || revision > query.between.end {
                continue;
            }
            if revision > self.page.position {
                if self.event_bytes >= query.bytes_max || self.cost >= query.looked_max {
                    self.is_complete = true;
                    break;
                }
                self.page.position = revision;
            }
            let Some(with_previous) = (query.wants)(&change.key) else {
                let cost = 1 + change.key.len() / BYTES_PER_COST;
                self.cost += cost;
                self.skipped += cost;
                continue;
            };
            let event = query.event(revision, change, with_previous)?;
            if event.record.is_empty() && planted::is(planted::DELETES_NOT_REPLAYED) {
                continue;
            }
            let bytes = event.key.len() + event.record.len() + event.previous.len();
            self.cost += EVENT_COST;
            self.event_bytes += bytes;
            self.page.scanned_bytes += scan_cost::of_record(bytes);
            self.page.events.push(event);
        }
        Ok(())
    }
}
