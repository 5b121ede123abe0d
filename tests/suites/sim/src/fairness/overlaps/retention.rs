//! Automatic retention overtakes a slow listing, a lagging watch and a throttled move. Nothing breaks a pin, so none of
//! them may fail or restart. Two current watches stay open across that move and a change of the routing rules.
//!
//! The steps run one after another, because one pin would keep the history for the others, and because a move can break
//! the pins in its destination.

use std::cell::Cell;

use bytes::Bytes;
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use caucus_router::watch::{WatchSpec, WatchUpdate};
use caucus_router::{Error, Listing, Reason};
use tokio::time::timeout_at;

use super::{OverlapResult, OverlapRun, POLL_BOUND, UNWATCHED, map_of, prefix_watch, stores};
use crate::scene::{deadline, put};
use crate::world::SimWorld;

/// At this rate, the copy of [`MOVED_VALUES`] outlasts the compaction and the removal.
pub(super) const MOVE_BYTES_PER_SECOND: u64 = 32 << 10;
const VALUE_BYTES: usize = 32 << 10;
const MOVED_VALUES: usize = 40;
/// These values exceed the credits and the backlog of a watch, so the watch must read the last ones from the history.
const WATCHED_VALUES: usize = 56;
/// The time within which the collector compacts up to the floor, in ms.
const COMPACTION_BOUND: u64 = 3000;
/// The time within which the pin of the previous step lapses and the replicas remove unpinned history, in ms. With
/// [`COMPACTION_BOUND`], it must stay below the 30 s after which a stalled watch ends.
const REMOVAL_BOUND: u64 = 14_000;
/// The time within which the throttled move must be complete, in ms.
pub(super) const MOVE_BOUND: u64 = 120_000;
/// The directory that the throttled move copies.
const MOVED: &str = "/moved/values/";

impl OverlapRun {
    pub(super) fn overtake_pinned_work(&mut self) -> OverlapResult {
        self.overtake_listing()?;
        self.overtake_watch()?;
        self.reroute_current_watches()?;
        self.world.faults.insert("retention-past-pins", 1);
        self.world.wait(POLL_BOUND, |_| false);
        Ok(())
    }

    /// The pages after the compaction must return the overwritten records of all groups.
    fn overtake_listing(&mut self) -> OverlapResult {
        let prefix = "/listed/";
        let revision = self.write(self.in_all_groups(prefix)?)?;
        let (router, span) = (self.router()?, below(&Bytes::from(prefix)));
        let (mut listing, first) = self.call(async move {
            let mut listing = Listing {
                start: span.start,
                end: span.end,
                limit: 1,
                ..Listing::default()
            };
            listing.read_at(router.pin(Revision(revision)));
            let page = router.list(&listing, Revision(0), deadline()).await;
            page.map(|page| (listing, page))
        })?;
        self.write(self.in_all_groups(prefix)?)?;
        self.advance_retention()?;
        let router = self.router()?;
        let rest = self.call(async move {
            let (mut items, mut next) = (first.items, first.next);
            while let Some(start) = next {
                listing.start = start;
                let page = router.list(&listing, Revision(0), deadline()).await?;
                items.extend(page.items);
                next = page.next;
            }
            Ok::<_, Error>(items)
        });
        let items = rest.map_err(|why| format!("a pinned listing failed: {why}"))?;
        let records = items.iter().filter_map(|item| item.record.as_ref());
        let listed = Vec::from_iter(records.map(|record| record.mod_revision));
        match listed == vec![revision; self.map()?.groups().len()] {
            true => Ok(()),
            false => Err(format!("a listing at {revision} returned {listed:?}")),
        }
    }

    /// A consumer that reads nothing until after the compaction must receive every event.
    fn overtake_watch(&mut self) -> OverlapResult {
        let (router, prefix) = (self.router()?, "/lagging/values/");
        let mut watches = self.call(async move {
            let mut watches = router.watches();
            let opened = watches.open(1, &prefix_watch(prefix), deadline()).await;
            opened.map(|_| watches)
        })?;
        self.world.wait(POLL_BOUND, |_| false);
        let written = self.write_values(prefix, WATCHED_VALUES)?;
        self.advance_retention()?;
        let received = self.call(async move {
            let mut received = Vec::new();
            while received.len() < WATCHED_VALUES {
                let Ok(message) = timeout_at(deadline(), watches.next()).await else {
                    break;
                };
                match message.update {
                    WatchUpdate::Events { events, .. } => {
                        received.extend(events.iter().map(|event| event.revision));
                    }
                    WatchUpdate::Ended(end) => return Err(end),
                }
            }
            Ok(received)
        });
        match received.as_ref() == Ok(&written) {
            true => Ok(()),
            false => Err(format!("a lagging watch received {received:?}")),
        }
    }

    /// Watches with and without a start revision must receive every event across a move and a new rule, although the
    /// floor has passed their start.
    fn reroute_current_watches(&mut self) -> OverlapResult {
        let start = Revision(self.write(self.in_all_groups(UNWATCHED)?)?);
        let from_now = prefix_watch("/moved/");
        let from_start = WatchSpec {
            from: Some(start),
            strict: true,
            ..from_now.clone()
        };
        let watches = [
            ("without", self.spawn_watch(from_now)?),
            ("with", self.spawn_watch(from_start)?),
        ];
        self.world.wait(POLL_BOUND, |_| false);
        let mut written = self.overtake_move()?;
        written.extend(self.write_values(MOVED, 1)?);
        self.compact_by_retention()?;
        let prefix = "/moved/rerouted/";
        let old = self.start_rule(prefix)?;
        self.until_map("a rule", |map| map.rules().version() > old)?;
        written.extend(self.write_values(prefix, 2)?);
        self.world.wait(POLL_BOUND, |_| false);
        let expected = Vec::from_iter(written.into_iter().map(Ok));
        for (kind, watch) in watches {
            let received = Vec::from_iter(watch.try_iter());
            if received != expected {
                return Err(format!(
                    "a watch {kind} a start revision received {received:?} instead of {expected:?}"
                ));
            }
        }
        Ok(())
    }

    /// The destination must never discard its copy, although the changes during the first pass are compacted. Returns
    /// the revisions of the writes to [`MOVED`].
    fn overtake_move(&mut self) -> OverlapResult<Vec<u64>> {
        let mut written = self.write_values(MOVED, MOVED_VALUES)?;
        let key = value_key(MOVED, 0);
        let (vnode, to) = (self.map()?.vnode(&key).0, self.start_move(&key)?);
        self.world.wait(POLL_BOUND, |_| false);
        written.extend(self.write_values(MOVED, 1)?);
        self.advance_retention()?;
        if self.map()?.locate(&key).1 == to {
            return Err("a throttled move ended before the removal of its history".to_owned());
        }
        let has_moved = |world: &SimWorld| {
            let mut maps = world.hosts.iter().map(map_of);
            maps.all(|map| {
                map.is_some_and(|map| map.locate(&key).1 == to && map.pending().moves.is_empty())
            })
        };
        // The number of the destination's replicas that store an unchanged key falls only if the copy restarts.
        let unchanged = value_key(MOVED, 1);
        let (copies, has_restarted) = (Cell::new(0), Cell::new(false));
        let has_ended = self.world.wait(MOVE_BOUND, |world| {
            let serving = world.hosts.iter().filter_map(|it| it.alive());
            let count = serving
                .flat_map(|it| it.replicas.groups())
                .filter(|it| it.id() == to.0 && stores(it, vnode, &unchanged))
                .count();
            has_restarted.set(has_restarted.get() || count < copies.replace(count));
            has_restarted.get() || has_moved(world)
        });
        match (has_ended, has_restarted.get()) {
            (_, true) => Err("a throttled move restarted its copy".to_owned()),
            (false, _) => Err("a throttled move is incomplete".to_owned()),
            (true, false) => Ok(written),
        }
    }

    /// Compacts all earlier writes, and waits until the replicas would have removed unpinned history.
    fn advance_retention(&mut self) -> OverlapResult {
        self.compact_by_retention()?;
        self.world.wait(REMOVAL_BOUND, |_| false);
        Ok(())
    }

    /// Raises the floor above all earlier writes, and waits until the collector has compacted them.
    fn compact_by_retention(&mut self) -> OverlapResult {
        let floor = Revision(self.write(self.in_all_groups(UNWATCHED)?)?);
        let router = self.router()?;
        self.call(async move { router.raise_floor(floor, false, deadline()).await })?;
        self.world.wait(COMPACTION_BOUND, |_| false);
        let router = self.router()?;
        self.call(async move {
            let previous = Revision(floor.0 - 1);
            match router.check_retained(previous, deadline()).await {
                Err(error) if matches!(error.reason, Reason::Compacted { .. }) => Ok(()),
                other => Err(format!("the collector has not compacted: {other:?}")),
            }
        })
    }

    /// Writes random values, which compress poorly, and returns the revision of each.
    pub(super) fn write_values(&mut self, prefix: &str, count: usize) -> OverlapResult<Vec<u64>> {
        let mut revisions = Vec::new();
        for number in 0..count {
            let value = String::from_iter((0..VALUE_BYTES).map(|_| self.random.alphanumeric()));
            let txn = TxnBuilder::new().put(&value_key(prefix, number), put(value));
            revisions.push(self.write(txn)?);
        }
        Ok(revisions)
    }
}

fn value_key(prefix: &str, number: usize) -> Bytes {
    Bytes::from(format!("{prefix}{number:02}"))
}
