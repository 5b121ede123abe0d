//! Samples the sizes of the live data, the history and other files. A scrape cannot measure them, because that may wait for the disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caucus_engine::keys::{kind_range, state_kind};
use caucus_engine::{Engine, Space, Stats};
use caucus_metrics::BackgroundTask;
use caucus_node::DiskUsage;
use caucus_raft::{Group, Host};
use caucus_ring::GroupId;
use caucus_state::live_value_bytes;
use caucus_sync::watch;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts a task that samples until the runtime stops, and also passes each sample to `on_sample`.
pub(in crate::node) fn sample_data_sizes(
    host: Arc<Host>,
    (engine, data_dir): (Arc<dyn Engine>, PathBuf),
    on_sample: impl Fn(DiskUsage) + Send + 'static,
) -> watch::Receiver<DiskUsage> {
    let (sender, samples) = watch::channel(DiskUsage::default());
    tokio::spawn(async move {
        loop {
            let (engine, groups, path) = (engine.clone(), host.groups(), data_dir.clone());
            match tokio::task::spawn_blocking(move || measure(&*engine, &groups, &path)).await {
                Ok(sample) => {
                    sender.send_replace(sample);
                    on_sample(sample);
                }
                Err(error) => BackgroundTask::Usage.retries(error),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    });
    samples
}

/// The engine estimates the sizes from the indexes of its tables.
fn measure(engine: &dyn Engine, groups: &[Group], data_dir: &Path) -> DiskUsage {
    let stats = engine.recent_stats();
    let is_data = |group: &&Group| group.id() != GroupId::PLACEMENT.0;
    let storages = || groups.iter().filter(is_data).map(|g| g.view().storage());
    let bytes = |kind: u8| -> u64 {
        let ranges = storages().map(|storage| kind_range(storage, kind));
        engine
            .sizes(Space::State, &ranges.collect::<Vec<_>>())
            .iter()
            .sum()
    };
    // Current and historical values share their files, so the state machines' own counts apportion them.
    let values = bytes(state_kind::VALUE) + stats.blob_bytes;
    let live = storages().filter_map(|storage| live_value_bytes(engine, storage).ok());
    let live_values = live.sum::<u64>().min(values);
    let records = bytes(state_kind::HISTORY) + bytes(state_kind::CHANGES);
    DiskUsage {
        live_bytes: bytes(state_kind::CURRENT) + live_values,
        history_bytes: records + values - live_values,
        other_bytes: other_bytes(data_dir, &stats).unwrap_or(0),
    }
}

/// Returns the used space of the file system without the store. A node with the memory engine may have no directory.
fn other_bytes(data_dir: &Path, stats: &Stats) -> Option<u64> {
    let disk = rustix::fs::statvfs(data_dir).ok()?;
    let used = disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize;
    Some(used.saturating_sub(stats.disk_bytes + stats.wal_bytes))
}
