//! Follows the keys under a prefix with a snapshot and a watch.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::{Accessor, Watches};
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Item, Record};
use caucus_ring::Revision;
use caucus_router::watch::{End, Event, WatchSpec, WatchUpdate};
use caucus_router::{Error, Listing, Outcome, Reason};
use tokio::time::Instant;

/// Returns the range of the keys with a prefix.
pub(crate) fn prefix_range(prefix: &Bytes) -> (Bytes, Bytes) {
    (prefix.clone(), prefix_end(prefix).unwrap_or_default())
}

/// Opens a single watch on the changes to a key range after a revision.
pub(crate) async fn watch_after(
    accessor: &Accessor,
    range: (Bytes, Bytes),
    after: Revision,
    deadline: Instant,
) -> Result<Watches, Error> {
    let mut watches = accessor.watches();
    watches.open(0, &spec_after(range, after), deadline).await?;
    Ok(watches)
}

fn spec_after((start, end): (Bytes, Bytes), after: Revision) -> WatchSpec {
    WatchSpec {
        start,
        end: Some(end),
        from: Some(Revision(after.0 + 1)),
        ..WatchSpec::default()
    }
}

/// Visits all keys under `prefix` at the latest granted revision, and returns that revision.
pub(crate) async fn scan_prefix(
    accessor: &Accessor,
    prefix: &Bytes,
    deadline: Instant,
    visit: impl FnMut(Item),
) -> Result<Revision, Error> {
    let revision = accessor.granted(deadline).await?;
    scan_prefix_at(accessor, prefix, (revision, false), deadline, visit).await
}

/// Like [`scan_prefix`], at a revision that this node has chosen, or at a later one if the first page is compacted.
/// `prefers_local` directs the scan to the nearby replicas.
pub(crate) async fn scan_prefix_at(
    accessor: &Accessor,
    prefix: &Bytes,
    (revision, prefers_local): (Revision, bool),
    deadline: Instant,
    mut visit: impl FnMut(Item),
) -> Result<Revision, Error> {
    let (start, end) = prefix_range(prefix);
    let mut listing = Listing {
        start,
        end,
        limit: PAGE_KEYS_MAX,
        revision: Some(revision),
        pin: Some(accessor.pin(revision)),
        prefers_local,
        ..Listing::default()
    };
    let first = accessor.list_first(&mut listing, deadline).await?;
    first.items.into_iter().for_each(&mut visit);
    let Some(next) = first.next else {
        return Ok(first.revision);
    };
    listing.start = next;
    accessor.scan(listing, deadline, visit).await
}

/// The changes to a key range, in order, without gaps and grouped by revision.
pub(crate) struct RangeChanges {
    watches: Watches,
    /// The events that were received but not yet returned.
    ahead: VecDeque<Arc<Event>>,
    /// The revision up to which all events were received.
    through: u64,
}

impl RangeChanges {
    /// Starts after a revision. The stream fails at a change that a follower could not copy.
    pub(crate) async fn open(
        accessor: &Accessor,
        range: (Bytes, Bytes),
        after: Revision,
        deadline: Instant,
    ) -> Result<RangeChanges, Error> {
        RangeChanges::of_spec(accessor, &spec_after(range, after), after, deadline).await
    }

    /// Like [`open`](Self::open), for a single key.
    pub(crate) async fn of_key(
        accessor: &Accessor,
        key: &Bytes,
        after: Revision,
        deadline: Instant,
    ) -> Result<RangeChanges, Error> {
        let spec = WatchSpec {
            end: None,
            ..spec_after((key.clone(), Bytes::new()), after)
        };
        RangeChanges::of_spec(accessor, &spec, after, deadline).await
    }

    async fn of_spec(
        accessor: &Accessor,
        spec: &WatchSpec,
        after: Revision,
        deadline: Instant,
    ) -> Result<RangeChanges, Error> {
        let mut watches = accessor.watches();
        watches.end_at_gaps();
        watches.open(0, spec, deadline).await?;
        Ok(RangeChanges {
            watches,
            ahead: VecDeque::new(),
            through: after.0,
        })
    }

    /// Visits all keys under `prefix`. Returns the revision of that snapshot, and the changes after it.
    pub(crate) async fn after_scan(
        accessor: &Accessor,
        prefix: &Bytes,
        deadline: Instant,
        visit: impl FnMut(Item),
    ) -> Result<(Revision, RangeChanges), Error> {
        let revision = scan_prefix(accessor, prefix, deadline, visit).await?;
        let changes =
            RangeChanges::open(accessor, prefix_range(prefix), revision, deadline).await?;
        Ok((revision, changes))
    }

    /// Returns the next revision and its events. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<(Revision, Vec<Arc<Event>>), Error> {
        loop {
            if let Some(changes) = self.step().await? {
                return Ok(changes);
            }
        }
    }

    /// Returns the revision up to which all events were returned.
    pub(crate) fn position(&self) -> Revision {
        Revision(
            self.ahead
                .front()
                .map_or(self.through, |it| it.revision - 1),
        )
    }

    /// Makes the position advance to a granted revision, even without an event.
    pub(crate) fn reach(&mut self, revision: Revision) {
        if revision.0 > self.through {
            self.watches.reach(0, revision);
        }
    }

    /// Like [`next`](Self::next), but returns `None` after a progress notification.
    pub(crate) async fn step(&mut self) -> Result<Option<(Revision, Vec<Arc<Event>>)>, Error> {
        self.receive().await?;
        Ok(self.take())
    }

    /// Returns the revision of the next events, if they have been received.
    pub(crate) fn pending(&self) -> Option<Revision> {
        self.ahead.front().map(|event| Revision(event.revision))
    }

    /// Waits for events or a progress notification, unless events are pending. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<(), Error> {
        if self.ahead.is_empty() {
            match self.watches.next().await.update {
                WatchUpdate::Events { events, through } => {
                    self.ahead.extend(events);
                    self.through = self.through.max(through);
                }
                WatchUpdate::Ended(end) => return Err(ended(end)),
            }
        }
        Ok(())
    }

    /// Returns the pending events of one revision.
    pub(crate) fn take(&mut self) -> Option<(Revision, Vec<Arc<Event>>)> {
        let Revision(revision) = self.pending()?;
        let of_it = |event: &Arc<Event>| event.revision == revision;
        let mut events = Vec::new();
        while self.ahead.front().is_some_and(of_it) {
            events.extend(self.ahead.pop_front());
        }
        Some((Revision(revision), events))
    }
}

/// An in-memory copy of a prefix, loaded at one revision and then updated by a watch.
pub(crate) struct Mirror {
    changes: RangeChanges,
    keys: BTreeMap<Bytes, Record>,
    revision: Revision,
}

impl Mirror {
    /// Loads all keys under `prefix` at the latest granted revision.
    pub(crate) async fn open(
        accessor: &Accessor,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<Mirror, Error> {
        let mut keys = BTreeMap::new();
        let insert = |item: Item| keys.extend(mirrored(item));
        let (revision, changes) =
            RangeChanges::after_scan(accessor, prefix, deadline, insert).await?;
        Ok(Mirror {
            changes,
            keys,
            revision,
        })
    }

    /// Returns the keys as of [`revision`](Self::revision).
    pub(crate) fn keys(&self) -> &BTreeMap<Bytes, Record> {
        &self.keys
    }

    /// Returns the revision up to which changes have been applied.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Applies the changes of the next revision. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<(), Error> {
        let (revision, events) = self.changes.next().await?;
        for event in events {
            match &event.record {
                Some(record) => self.keys.insert(event.key.clone(), record.clone()),
                None => self.keys.remove(&event.key),
            };
        }
        self.revision = revision;
        Ok(())
    }
}

/// Copies a listed key and its value, because the slices would pin their page for the lifetime of the mirror.
pub(crate) fn mirrored(item: Item) -> Option<(Bytes, Record)> {
    let mut record = item.record?;
    record.value = Bytes::copy_from_slice(&record.value);
    Some((Bytes::copy_from_slice(&item.key), record))
}

pub(crate) fn ended(end: End) -> Error {
    Error {
        reason: match end {
            End::Compacted { revision } => Reason::Compacted { revision },
            End::Lagging { .. } => Reason::Busy("the reader is too slow".to_owned()),
            End::Stalled => Reason::Unavailable("a group makes no progress".to_owned()),
            End::Denied(denial) => Reason::Denied(denial),
            End::Refused(why) => Reason::Invalid(why),
        },
        outcome: Outcome::Read,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirrored_key_does_not_pin_its_page() {
        let page = Bytes::from(b"key value".to_vec());
        let record = Record {
            value: page.slice(4..),
            ..Record::default()
        };
        let item = Item {
            key: page.slice(..3),
            record: Some(record),
        };
        let (key, record) = mirrored(item).unwrap();
        assert!(page.is_unique() && key == "key" && record.value == "value");
    }
}
