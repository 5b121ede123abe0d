//! Samples the sizes of the live data and of the history. A scrape cannot measure them, because that may wait for the disk.

use std::sync::Arc;
use std::time::Duration;

use caucus_engine::keys::{kind_range, state_kind};
use caucus_engine::{Engine, Space};
use caucus_metrics::BackgroundTask;
use caucus_raft::{Group, Host};
use caucus_ring::GroupId;
use caucus_state::live_value_bytes;
use caucus_sync::watch;

const INTERVAL: Duration = Duration::from_secs(1);

/// The estimated sizes in the data files.
#[derive(Clone, Copy, Default)]
pub(in crate::node) struct DataSizeSample {
    pub(super) live_bytes: u64,
    pub(super) history_bytes: u64,
}

/// Starts a task that samples until the runtime stops.
pub(in crate::node) fn sample_data_sizes(
    host: Arc<Host>,
    engine: Arc<dyn Engine>,
) -> watch::Receiver<DataSizeSample> {
    let (sender, samples) = watch::channel(DataSizeSample::default());
    tokio::spawn(async move {
        loop {
            let (engine, groups) = (engine.clone(), host.groups());
            match tokio::task::spawn_blocking(move || measure(&*engine, &groups)).await {
                Ok(sample) => _ = sender.send_replace(sample),
                Err(error) => BackgroundTask::Usage.retries(error),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    });
    samples
}

/// The engine estimates the sizes from the indexes of its tables.
fn measure(engine: &dyn Engine, groups: &[Group]) -> DataSizeSample {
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
    let values = bytes(state_kind::VALUE) + engine.recent_stats().blob_bytes;
    let live = storages().filter_map(|storage| live_value_bytes(engine, storage).ok());
    let live_values = live.sum::<u64>().min(values);
    let records = bytes(state_kind::HISTORY) + bytes(state_kind::CHANGES);
    DataSizeSample {
        live_bytes: bytes(state_kind::CURRENT) + live_values,
        history_bytes: records + values - live_values,
    }
}
