//! The samples in a group's load report: its busy, large and split directories, and its copy ratios.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::{CopyRatios, DirectorySamples, GroupSamples, KeySample, VnodeLoad};
use caucus_metrics::BackgroundTask;
use caucus_raft::run_blocking;
use caucus_ring::{Vnode, VnodeRanges, VnodeSet};
use caucus_state::samples::{self, RequestSample, SampleKind};
use caucus_state::{Scope, copy_ratios};
use caucus_sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::replica::LocalReplica;
use crate::scans::Scans;

/// A whole directory is reported from this many requests per second, which is well below the threshold for a split.
const REQUESTS_MIN: f32 = 50.0;
/// A whole vnode is scanned from this size on disk, which is half of the threshold for a split.
const BYTES_MIN: u64 = 128 << 20;
/// A vnode is scanned again when its size has changed by a quarter, and by at least this much.
const RESCAN_BYTES_MIN: u64 = 8 << 20;
/// The copy ratios are measured from this size of a group.
const RATIOS_BYTES_MIN: u64 = 256 << 10;
/// They are measured again when the size has changed by a quarter, or after this time if it has changed at all.
const RATIOS_AGE_MAX: Duration = Duration::from_secs(60);

/// The size samples of a replica's large and split vnodes. A scan is repeated only after a change, and at most one runs.
pub(crate) struct SizeSamples {
    replica: Arc<LocalReplica>,
    budget: Arc<Scans>,
    scans: Mutex<SizeScans>,
}

#[derive(Default)]
struct SizeScans {
    done: BTreeMap<Vnode, SizeScan>,
    is_running: bool,
    ratios: Option<CopyRatios>,
    /// The group's size and the time when the last measurement of the ratios began.
    ratios_begun: Option<(u64, Instant)>,
}

struct SizeScan {
    /// The group's part of the vnode, and its estimated size, when the scan began.
    owned: VnodeRanges,
    bytes: u64,
    samples: Vec<(Bytes, u64)>,
}

impl SizeSamples {
    pub(super) fn new(replica: Arc<LocalReplica>, budget: Arc<Scans>) -> SizeSamples {
        SizeSamples {
            replica,
            budget,
            scans: Mutex::default(),
        }
    }

    pub(super) fn copy_ratios(&self) -> Option<CopyRatios> {
        self.lock().ratios
    }

    fn lock(&self) -> MutexGuard<'_, SizeScans> {
        self.scans.lock().expect("the mutex is not poisoned")
    }
}

/// Builds the samples of a group from the load of its vnodes and the requests that were sampled within `passed`.
pub(super) fn of_group(
    sampler: &Arc<SizeSamples>,
    scope: &Scope,
    vnodes: &[VnodeLoad],
    (requests, passed): (Vec<RequestSample>, Duration),
) -> Option<GroupSamples> {
    let routing = scope.routing.as_ref()?;
    let mut directories = BTreeMap::<Bytes, DirectorySamples>::new();
    let prefix_of = |key: &Bytes| key.slice_ref(routing.rules.routing_key(key).as_bytes());
    for RequestSample { kind, key, count } in requests {
        let directory = directories.entry(prefix_of(&key)).or_default();
        let (list, last) = match kind {
            SampleKind::Read => (&mut directory.reads, Bytes::new()),
            SampleKind::Write => (&mut directory.writes, Bytes::new()),
            SampleKind::Transaction(last) => (&mut directory.transactions, last),
        };
        let weight = count as f32 / passed.as_secs_f32();
        list.push(KeySample { key, last, weight });
    }
    let (sizes, bytes) = size_samples(sampler, scope, vnodes);
    for (key, bytes) in sizes {
        let (last, weight) = (Bytes::new(), bytes as f32);
        let directory = directories.entry(prefix_of(&key)).or_default();
        directory.sizes.push(KeySample { key, last, weight });
    }
    let reported = directories.into_iter().filter(|(prefix, samples)| {
        let requests = samples.reads.iter().chain(&samples.writes);
        requests.map(|sample| sample.weight).sum::<f32>() >= REQUESTS_MIN
            || !samples.sizes.is_empty()
            || scope.owned.is_partial(routing.vnode(prefix))
    });
    let reported = reported.map(|(prefix, samples)| DirectorySamples { prefix, ..samples });
    Some(GroupSamples {
        group: sampler.replica.group.id(),
        reads: vnodes.iter().map(|load| load.reads).sum(),
        writes: vnodes.iter().map(|load| load.writes).sum(),
        bytes,
        directories: reported.collect(),
    })
}

/// Returns the known size samples, and the group's size if they are complete. Starts a scan if some are outdated; a report
/// never waits for it. The history of a scanned vnode does not count, because it would follow the ranges as other load.
fn size_samples(
    sampler: &Arc<SizeSamples>,
    scope: &Scope,
    vnodes: &[VnodeLoad],
) -> (Vec<(Bytes, u64)>, Option<u64>) {
    let (sampled, others): (Vec<&VnodeLoad>, Vec<_>) = vnodes
        .iter()
        .partition(|load| load.bytes >= BYTES_MIN || load.group != 0);
    let mut scans = sampler.lock();
    let mut known = std::mem::take(&mut scans.done);
    for load in &sampled {
        let vnode = Vnode(load.vnode as u16);
        let owned = scope.owned.within(&VnodeSet::single(vnode));
        let scan = known.remove(&vnode).filter(|scan| scan.owned == owned);
        let is_current = |scan: &SizeScan| {
            scan.bytes.abs_diff(load.bytes) < (scan.bytes / 4).max(RESCAN_BYTES_MIN)
        };
        if !scan.as_ref().is_some_and(is_current) && !std::mem::replace(&mut scans.is_running, true)
        {
            tokio::spawn(scan_sizes(sampler.clone(), vnode, owned, load.bytes));
        }
        scans.done.extend(scan.map(|scan| (vnode, scan)));
    }
    let samples = Vec::from_iter(scans.done.values().flat_map(|scan| scan.samples.clone()));
    let sizes = samples.iter().map(|(_, bytes)| *bytes);
    let total = sizes.chain(others.iter().map(|load| load.bytes)).sum();
    (
        samples,
        (scans.done.len() == sampled.len()).then_some(total),
    )
}

async fn scan_sizes(sampler: Arc<SizeSamples>, vnode: Vnode, owned: VnodeRanges, bytes: u64) {
    let _turn = sampler.budget.sampling.lock().await;
    let (view, keys) = (sampler.replica.published.view(), owned.clone());
    let scan = move || samples::sizes(view.engine.snapshot().as_ref(), view.storage, &keys);
    let scanned = run_blocking(sampler.replica.group.view().engine().as_ref(), scan).await;
    if let Ok(Err(error)) = &scanned {
        BackgroundTask::Usage.retries(error);
    }
    let mut scans = sampler.lock();
    scans.is_running = false;
    // The next report repeats a failed scan.
    if let Ok(Ok(samples)) = scanned {
        let scan = SizeScan {
            owned,
            bytes,
            samples,
        };
        scans.done.insert(vnode, scan);
    }
}

/// Starts a measurement of the copy ratios if they are outdated. A group whose size is constant needs none.
pub(super) fn refresh_ratios(
    sampler: &Arc<SizeSamples>,
    vnodes: &[VnodeLoad],
) -> Option<JoinHandle<()>> {
    let bytes: u64 = vnodes.iter().map(|load| load.bytes).sum();
    let mut scans = sampler.lock();
    if bytes < RATIOS_BYTES_MIN && scans.ratios.is_none() {
        return None;
    }
    let is_current = scans.ratios_begun.is_some_and(|(before, at)| {
        before == bytes || (before.abs_diff(bytes) < before / 4 && at.elapsed() < RATIOS_AGE_MAX)
    });
    if is_current {
        return None;
    }
    scans.ratios_begun = Some((bytes, Instant::now()));
    drop(scans);
    let measurement = measure_ratios(sampler.clone(), vnodes.to_vec());
    Some(tokio::spawn(measurement))
}

async fn measure_ratios(sampler: Arc<SizeSamples>, vnodes: Vec<VnodeLoad>) {
    let _turn = sampler.budget.sampling.lock().await;
    let replica = &sampler.replica;
    let (storage, group) = (replica.published.view().storage, replica.group.id());
    let measured =
        replica.blocking(move |engine| copy_ratios::measure(engine, storage, group, &vnodes));
    let measured = measured.await;
    // After a failure, the earlier ratios stay until the size changes.
    if let Ok(Err(error)) = &measured {
        BackgroundTask::Usage.retries(error);
    }
    if let Ok(Ok(ratios)) = measured {
        sampler.lock().ratios = Some(ratios);
    }
}
