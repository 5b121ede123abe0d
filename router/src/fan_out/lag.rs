//! The group watches that are behind their groups.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use caucus_ring::GroupId;
use caucus_sync::Mutex;
use tokio::time::Instant;

/// The watches of a router that wait for history, or for a live feed that is behind or stalled. A slow consumer causes no lag.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WatchLag {
    /// Their number. A watch counts once for each group in which it is behind.
    pub behind: usize,
    /// The longest time for which one of them has been behind.
    pub oldest: Duration,
}

#[derive(Default)]
struct LagEntries {
    last_guard: u64,
    catching_up: BTreeMap<u64, (GroupId, Instant)>,
    /// The number of all group watches of each feed that is behind or stalled, and the start of its lag.
    feeds: BTreeMap<GroupId, (usize, Instant)>,
}

#[derive(Default)]
pub(crate) struct LagTable(Mutex<LagEntries>);

/// Counts a group watch as behind until it is dropped.
pub(crate) struct LagGuard<'a>(&'a LagTable, u64);

impl LagGuard<'_> {
    /// Stops the watch's lag clock during a wait, and does not count the watch until that wait ends.
    pub(crate) async fn pause_during<T>(&self, wait: impl Future<Output = T>) -> T {
        let entry = self.0.lock().catching_up.remove(&self.1);
        let paused_at = Instant::now();
        let output = wait.await;
        if let Some((group, since)) = entry {
            let entry = (group, since + paused_at.elapsed());
            self.0.lock().catching_up.insert(self.1, entry);
        }
        output
    }
}

impl Drop for LagGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().catching_up.remove(&self.1);
    }
}

impl LagTable {
    fn lock(&self) -> MutexGuard<'_, LagEntries> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    pub(crate) fn enter(&self, group: GroupId) -> LagGuard<'_> {
        let mut entries = self.lock();
        entries.last_guard += 1;
        let id = entries.last_guard;
        entries.catching_up.insert(id, (group, Instant::now()));
        LagGuard(self, id)
    }

    pub(crate) fn set_feed_lag(&self, group: GroupId, lag: Option<(usize, Instant)>) {
        match lag {
            Some(lag) => self.lock().feeds.insert(group, lag),
            None => self.lock().feeds.remove(&group),
        };
    }

    pub(crate) fn summary(&self) -> WatchLag {
        let (entries, now, mut lag) = (self.lock(), Instant::now(), WatchLag::default());
        let count = |group: &GroupId| usize::from(!entries.feeds.contains_key(group));
        let catching_up = entries.catching_up.values();
        let catching_up = catching_up.map(|(group, since)| (count(group), *since));
        for (count, since) in catching_up.chain(entries.feeds.values().copied()) {
            lag.behind += count;
            lag.oldest = lag.oldest.max(now - since);
        }
        lag
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_consumer_pauses_the_lag() {
        let table = LagTable::default();
        let guard = table.enter(GroupId(1));
        sleep(Duration::from_secs(7)).await;
        let wait = async {
            sleep(Duration::from_secs(20)).await;
            table.summary()
        };
        assert_eq!(guard.pause_during(wait).await, WatchLag::default());
        sleep(Duration::from_secs(2)).await;
        let lag = table.summary();
        assert_eq!((lag.behind, lag.oldest.as_secs()), (1, 9));
    }
}
