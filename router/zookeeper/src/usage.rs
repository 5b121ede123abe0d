//! Counts the znodes of a subtree, for `getAllChildrenNumber`, quota statistics and the four-letter commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::Item;
use caucus_api::znode;
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_router::{Error, Listing};
use caucus_sync::watch;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// The size of a tree is reused if its scan took at least this long.
const SLOW_SCAN: Duration = Duration::from_millis(200);
/// The size of a smaller tree is never reused. Its scan is cheap, and slow only while it waits, as for an election.
const REUSED_ZNODES_MIN: u64 = 1000;
/// A reused size is valid for this multiple of the duration of its scan, which limits the load that monitors cause.
const REUSE_FACTOR: u32 = 20;
/// The longest time for which a size is reused.
const REUSE_MAX: Duration = Duration::from_secs(60);
/// The timeout of a scan of the whole tree.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a command waits for a scan if an earlier size is known, and if none is. Both are well below the timeout
/// of a connection's first message.
const REFRESH_WAIT: Duration = Duration::from_secs(2);
const FIRST_WAIT: Duration = Duration::from_secs(7);
/// The maximum total size of the paths of ephemeral znodes that are kept for `dump`.
const EPHEMERAL_PATHS_BYTES_MAX: usize = 16 << 20;

/// The size of the descendants of a znode. The root's descendants include the root.
#[derive(Debug, Default)]
pub(super) struct SubtreeSize {
    pub(super) znodes: u64,
    pub(super) ephemerals: u64,
    pub(super) path_bytes: u64,
    pub(super) data_bytes: u64,
    /// The paths of ephemeral znodes by session, up to [`EPHEMERAL_PATHS_BYTES_MAX`].
    pub(super) owned: BTreeMap<u64, Vec<Bytes>>,
}

/// The last measurement of the whole tree.
#[derive(Clone, Default)]
pub(super) struct SizeCache {
    /// The size, and the time until which it is reused.
    last: watch::Sender<Option<(Arc<SubtreeSize>, Instant)>>,
    /// Held during a scan.
    scanning: Arc<Mutex<()>>,
}

impl SizeCache {
    /// Returns the size of a tree, or `None` if the scan fails. A scan that outlasts the caller's wait continues in the
    /// background, and the caller gets the previous size if there is one.
    pub(super) async fn get(&self, accessor: Accessor, root: Bytes) -> Option<Arc<SubtreeSize>> {
        let previous = self.last.borrow().clone().map(|(size, _)| size);
        let wait = match previous {
            Some(_) => REFRESH_WAIT,
            None => FIRST_WAIT,
        };
        let current = timeout(wait, self.clone().refresh(accessor, root)).await;
        current.unwrap_or(previous)
    }

    async fn refresh(self, accessor: Accessor, root: Bytes) -> Option<Arc<SubtreeSize>> {
        let guard = self.scanning.clone().lock_owned().await;
        let (begun, last) = (Instant::now(), self.last.borrow().clone());
        if let Some((size, _)) = last.filter(|(_, until)| begun < *until) {
            return Some(size);
        }
        let scan = tokio::spawn(async move {
            let size = measure(&accessor, &root, "/", None, begun + SCAN_TIMEOUT).await;
            let size = size.inspect_err(|error| BackgroundTask::Usage.retries(error));
            let (size, took) = (Arc::new(size.ok()?), begun.elapsed());
            let reuse = reuse_time(size.znodes, took);
            let entry = (size.clone(), Instant::now() + reuse);
            self.last.send_replace(Some(entry));
            drop(guard);
            Some(size)
        });
        scan.await.ok()?
    }
}

fn reuse_time(znodes: u64, scan: Duration) -> Duration {
    if znodes < REUSED_ZNODES_MIN || scan < SLOW_SCAN {
        return Duration::ZERO;
    }
    REUSE_MAX.min(scan * REUSE_FACTOR)
}

fn descendants(root: &Bytes, path: &str, revision: Option<Revision>) -> Listing {
    let start = znode::directory(root, path.as_bytes());
    Listing {
        end: prefix_end(&start).unwrap_or_default(),
        start,
        limit: PAGE_KEYS_MAX,
        keys_only: true,
        revision,
        ..Listing::default()
    }
}

/// Returns the number of a znode's descendants.
pub(super) async fn count_below(
    accessor: &Accessor,
    root: &Bytes,
    path: &str,
    at: Revision,
    deadline: Instant,
) -> Result<u64, Error> {
    let (mut count, top) = (0, znode::key(root, b"/"));
    let visit = |item: Item| {
        let is_znode = item.record.as_ref().is_some_and(|it| it.znode.is_some());
        count += u64::from(is_znode && item.key != top);
    };
    let listing = descendants(root, path, Some(at));
    accessor.scan(listing, deadline, visit).await?;
    Ok(count)
}

/// Measures the descendants of a znode without transferring their data.
async fn measure(
    accessor: &Accessor,
    root: &Bytes,
    path: &str,
    at: Option<Revision>,
    deadline: Instant,
) -> Result<SubtreeSize, Error> {
    let (mut size, mut key_bytes, mut owned_bytes) = (SubtreeSize::default(), 0, 0);
    let visit = |item: Item| {
        key_bytes += item.key.len() as u64;
        let record = item.record.as_ref().filter(|it| it.znode.is_some());
        let Some((record, path)) = record.zip(znode::path(root, &item.key)) else {
            return;
        };
        size.znodes += 1;
        size.path_bytes += path.len() as u64;
        if record.lease != 0 {
            size.ephemerals += 1;
            owned_bytes += path.len();
            if owned_bytes <= EPHEMERAL_PATHS_BYTES_MAX {
                size.owned.entry(record.lease).or_default().push(path);
            }
        }
    };
    let listing = descendants(root, path, at);
    let revision = accessor.scan(listing, deadline, visit).await?;
    let totals = Listing {
        count_only: true,
        ..descendants(root, path, Some(revision))
    };
    // The total covers keys and values, and only znodes have values.
    let totals = accessor.list(&totals, Revision(0), deadline).await?;
    size.data_bytes = totals.bytes.saturating_sub(key_bytes);
    Ok(size)
}

/// If `path` is the statistics znode of a quota, returns the path that the quota applies to.
pub(super) fn quota_subject(path: &str) -> Option<&str> {
    let subject = path.strip_prefix("/zookeeper/quota")?;
    let subject = subject.strip_suffix("/zookeeper_stats")?;
    subject.starts_with('/').then_some(subject)
}

/// Returns the data of a quota's statistics znode: the number of znodes at and below `path`, and the size of their data.
pub(super) async fn quota_stats(
    accessor: &Accessor,
    root: &Bytes,
    path: &str,
    at: Revision,
    deadline: Instant,
) -> Result<String, Error> {
    let key = znode::key(root, path.as_bytes());
    let own = accessor
        .get_at(key, false, Some(at), Revision(0), deadline)
        .await?;
    let below = measure(accessor, root, path, Some(at), deadline).await?;
    let count = below.znodes + u64::from(own.record.is_some());
    let bytes = below.data_bytes + own.record.map_or(0, |record| record.value.len() as u64);
    Ok(format!("count={count},bytes={bytes}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_scan_of_a_large_tree_is_reused() {
        let seconds = |znodes, ms| reuse_time(znodes, Duration::from_millis(ms)).as_secs();
        assert_eq!([seconds(7, 900), seconds(5000, 100)], [0, 0]);
        assert_eq!([seconds(5000, 900), seconds(5000, 9000)], [18, 60]);
    }
}
