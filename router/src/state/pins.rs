//! The revisions that this router's open reads and watches still need.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_ring::Revision;
use caucus_sync::Mutex;
use tokio::time::Instant;

/// A reader that ends sooner is not announced, because replicas remove history several seconds after its compaction.
pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// The age at which a pin lapses, so that a stalled client cannot keep history for ever.
const PIN_AGE_MAX: Duration = Duration::from_secs(4 * 3600);

/// Keeps the history from a revision on readable for one reader, until its last clone is dropped. Low disk space and a
/// physical compaction break a pin.
#[derive(Clone)]
pub struct HistoryPin(Arc<PinEntry>);

struct PinEntry {
    pins: Arc<ReaderPins>,
    id: u64,
    revision: Revision,
}

/// The pins of a router.
#[derive(Default)]
pub(crate) struct ReaderPins(Mutex<ReaderPinTable>);

#[derive(Default)]
struct ReaderPinTable {
    /// The revision and the start of each pin.
    pins: BTreeMap<u64, (u64, Instant)>,
    last_id: u64,
    has_announcer: bool,
}

/// The next step of the task that announces the pins.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Announcement {
    Pin(u64),
    Wait,
    Stop,
}

impl ReaderPins {
    /// Adds a pin, and returns whether the caller must start the announcing task.
    pub(crate) fn add(self: &Arc<Self>, revision: Revision) -> (HistoryPin, bool) {
        let (pins, now) = (self.clone(), Instant::now());
        let mut table = self.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.pins.insert(id, (revision.0, now));
        let is_first = !std::mem::replace(&mut table.has_announcer, true);
        let entry = PinEntry { pins, id, revision };
        (HistoryPin(Arc::new(entry)), is_first)
    }

    pub(crate) fn next_announcement(&self) -> Announcement {
        let (mut table, now) = (self.lock(), Instant::now());
        (table.pins).retain(|_, (_, begun)| now < *begun + PIN_AGE_MAX);
        let pins = || table.pins.values();
        let has_long_reader = pins().any(|(_, begun)| now >= *begun + ANNOUNCE_INTERVAL);
        // Young pins count too, because a reader may have passed its revision on to one.
        let lowest = pins().map(|(revision, _)| *revision).min();
        table.has_announcer = lowest.is_some();
        match lowest {
            Some(revision) if has_long_reader => Announcement::Pin(revision),
            Some(_) => Announcement::Wait,
            None => Announcement::Stop,
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReaderPinTable> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

impl HistoryPin {
    /// Returns the revision at which the pin began.
    pub fn revision(&self) -> Revision {
        self.0.revision
    }

    /// Gives up the history below a revision.
    pub(crate) fn advance(&self, revision: u64) {
        if let Some((pinned, _)) = self.0.pins.lock().pins.get_mut(&self.0.id) {
            *pinned = revision.max(*pinned);
        }
    }
}

impl Drop for PinEntry {
    fn drop(&mut self) {
        self.pins.lock().pins.remove(&self.id);
    }
}

/// Listings with pins at the same revision can share a page.
impl PartialEq for HistoryPin {
    fn eq(&self, other: &HistoryPin) -> bool {
        self.revision() == other.revision()
    }
}

impl Eq for HistoryPin {}

impl std::fmt::Debug for HistoryPin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("HistoryPin").field(&self.0.revision).finish()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_long_readers_are_announced_and_no_pin_lasts_for_ever() {
        let pins = Arc::new(ReaderPins::default());
        let (long, starts) = pins.add(Revision(7));
        assert!(starts);
        assert_eq!(pins.next_announcement(), Announcement::Wait);
        advance(ANNOUNCE_INTERVAL).await;
        let (young, starts) = pins.add(Revision(5));
        assert!(!starts);
        assert_eq!(pins.next_announcement(), Announcement::Pin(5));
        drop(young);
        long.advance(9);
        assert_eq!(pins.next_announcement(), Announcement::Pin(9));
        advance(PIN_AGE_MAX).await;
        assert_eq!(pins.next_announcement(), Announcement::Stop);
        assert!(pins.add(Revision(1)).1);
    }
}
