//! Load reports for the groups that a node leads, and leadership transfers that balance leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::{
    Contention, CopyReport, HandOver, IdempotencyLimit, KeyLoad, Load, VnodeLoad,
};
use caucus_engine::keys;
use caucus_engine::{Space, SpaceState};
use caucus_raft::TRANSFER_TIMEOUT;
use caucus_ring::{GroupId, PendingChanges, Vnode};
use caucus_state::Scope;
use caucus_state::load::SAMPLE;
use futures::future::join_all;
use tokio::time::timeout;

use super::handle::ReplicaHandle;
use super::samples;
use super::shard::Shard;
use crate::metrics;
use crate::replica::LocalReplica;

/// The maximum number of hot keys per report.
const KEYS_MAX: usize = 16;
/// The maximum number of contended vnode sets per report.
const CONTENDED_SETS_MAX: usize = 256;
/// Below this size, a group also counts its unflushed records, because they may be all that it has.
const SMALL_GROUP_BYTES: u64 = 16 << 20;
/// The limit of that count. The sum stays below the 64 MiB from which sizes influence balancing and splits.
const UNFLUSHED_BYTES_MAX: u64 = 32 << 20;
/// A load report waits this long for new copy ratios, because it is also a heartbeat. Slower ones join the next report.
const RATIOS_WAIT_MAX: Duration = Duration::from_millis(200);

/// A group that this node leads, for reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LedGroup {
    /// The group.
    pub group: u32,
    /// The term.
    pub term: u64,
    /// The local replica that leads.
    pub replica: u64,
}

impl Shard {
    /// Returns the groups that this node leads.
    pub fn led(&self) -> Vec<LedGroup> {
        let replicas = self.replicas();
        let led = replicas.values().filter_map(|handle| {
            let leadership = handle.replica.group.leadership();
            leadership.here.then(|| LedGroup {
                group: handle.replica.group.id(),
                term: leadership.term,
                replica: handle.replica.group.replica(),
            })
        });
        led.collect()
    }

    /// Returns the number of idempotency records in this node's replica of a group.
    pub fn idempotency_records(&self, group: u32) -> usize {
        let replicas = self.replicas();
        replicas
            .get(&group)
            .map_or(0, |it| it.replica.published.view().idempotency.count)
    }

    /// Returns the explicit limit on idempotency records.
    pub fn idempotency_limit(&self) -> Option<IdempotencyLimit> {
        let keys_max = self.options().idempotency_keys_max? as u64;
        let threshold = (keys_max * IdempotencyLimit::NEARLY_FULL_PERCENT).div_ceil(100);
        let replicas = self.replicas();
        let nearly_full = replicas.values().map(|it| &it.replica).filter(|replica| {
            let idempotency = replica.published.view().idempotency;
            // A limit of 0 disables idempotency keys deliberately.
            keys_max > 0
                && replica.group.leadership().here
                && (idempotency.count - idempotency.copies) as u64 >= threshold
        });
        Some(IdempotencyLimit {
            keys_max,
            window_seconds: self.options().idempotency_window.as_secs(),
            nearly_full_groups: nearly_full.map(|it| it.group.id()).collect(),
        })
    }

    /// Returns the costliest lock conflicts since the last call.
    pub fn take_contention(&self) -> Vec<Contention> {
        let replicas = self.replicas();
        let mut all = Vec::from_iter(replicas.values().flat_map(|it| it.contention.take()));
        all.sort_by_key(|entry| std::cmp::Reverse(entry.wait_ms));
        all.truncate(CONTENDED_SETS_MAX);
        all
    }

    /// Returns the progress of the running copies that this node sends.
    pub fn copies(&self, pending: &PendingChanges) -> Vec<CopyReport> {
        let replicas = self.replicas();
        let local = |group: GroupId| replicas.get(&group.0).map(|it| it.replica.clone());
        let mut copies = Vec::new();
        for (number, known) in &pending.moves {
            let sent = local(known.from).map(|replica| *replica.move_progress());
            copies.extend(sent.filter(|it| it.change == *number));
        }
        for (group, change) in &pending.replicas {
            if let (Some(replica), Some(joins)) = (local(*group), change.joins) {
                let leadership = replica.group.leadership();
                let sent = replica.group.sent_snapshot_bytes(joins.0);
                copies.extend(sent.filter(|_| leadership.here).map(|bytes| CopyReport {
                    change: change.number,
                    sender: leadership.term,
                    bytes,
                    is_resumed: false,
                }));
            }
        }
        copies
    }

    /// Sets the gauges of the throttle, the queues and the leases from their current state.
    pub fn record_gauges(&self) {
        self.throttle().record_gauges();
        let replicas = self.replicas();
        let full = |used: fn(&ReplicaHandle) -> usize| {
            replicas.values().map(|s| used(s)).max().unwrap_or(0)
        };
        let leases = replicas.values().map(|handle| handle.lessor.counted());
        metrics::leases().set(leases.sum::<usize>() as f64);
        let (writes, reads) = metrics::queues();
        writes.set(full(|handle| handle.writes.queued()) as f64);
        reads.set(full(|handle| handle.reads.max_capacity() - handle.reads.capacity()) as f64);
    }

    /// Returns the request rates and vnode sizes of the groups that this node leads. `passed` is the time since the
    /// last call.
    pub async fn load(&self, passed: Duration) -> Load {
        let mut load = Load::default();
        let (mut samplers, mut measurements) = (Vec::new(), Vec::new());
        for handle in self.replicas().values() {
            let (replica, published) = (&handle.replica, &handle.replica.published);
            // Reset the counters on followers too, so that a new leader starts from zero.
            let (counted, keys) = published.load().take();
            let requests = published.load().take_samples();
            if !replica.group.leadership().here {
                continue;
            }
            let scope = published.view().scope.clone();
            let rate = |count: u32| (f64::from(count) / passed.as_secs_f64()) as f32;
            let mut vnodes = sizes(replica, &scope).await;
            for requests in counted {
                let known = vnodes.entry(requests.vnode).or_default();
                (known.reads, known.writes) = (rate(requests.reads), rate(requests.writes));
            }
            let vnodes = vnodes.into_iter().map(|(vnode, known)| VnodeLoad {
                vnode: vnode.0.into(),
                group: if scope.owned.is_partial(vnode) {
                    replica.group.id()
                } else {
                    0
                },
                ..known
            });
            // A vnode that has just left would replace the report of its new owner.
            let is_owned =
                |known: &VnodeLoad| scope.owned.vnodes().contains(Vnode(known.vnode as u16));
            let vnodes: Vec<VnodeLoad> = vnodes.filter(is_owned).collect();
            load.samples.extend(samples::of_group(
                &handle.size_samples,
                &scope,
                &vnodes,
                (requests, passed),
            ));
            measurements.extend(samples::refresh_ratios(&handle.size_samples, &vnodes));
            samplers.push(handle.size_samples.clone());
            load.vnodes.extend(vnodes);
            let Some(routing) = &scope.routing else {
                continue;
            };
            load.keys
                .extend(keys.into_iter().map(|(key, seen)| KeyLoad {
                    vnode: routing.vnode(&key).0.into(),
                    key,
                    requests: rate(seen.saturating_mul(SAMPLE)),
                }));
        }
        load.vnodes
            .sort_unstable_by_key(|vnode_load| vnode_load.vnode);
        load.keys.sort_unstable_by(|one, other| {
            let by_requests = other.requests.total_cmp(&one.requests);
            by_requests.then_with(|| one.key.cmp(&other.key))
        });
        load.keys.truncate(KEYS_MAX);
        _ = timeout(RATIOS_WAIT_MAX, join_all(measurements)).await;
        load.copy_ratios = samplers.iter().filter_map(|it| it.copy_ratios()).collect();
        load
    }

    /// Makes a short, best-effort attempt to transfer leadership. The placement group sees the result in later reports.
    pub async fn start_transfer(&self, wanted: HandOver) {
        let replicas = self.replicas();
        let Some(handle) = replicas.get(&wanted.group) else {
            return;
        };
        let group = &handle.replica.group;
        let transfer_targets = group.transfer_targets();
        let heir = transfer_targets.iter().find(|heir| heir.node == wanted.to);
        // A node that is short of disk space would transfer the leadership away again.
        if let Some(heir) = heir.filter(|heir| heir.is_responsive && heir.space == SpaceState::Ok) {
            let handed = group.transfer_lead(heir.replica, TRANSFER_TIMEOUT).await;
            tracing::info!(
                group = wanted.group,
                to = wanted.to,
                ?handed,
                "transferring leadership to balance leaders"
            );
        }
    }
}

/// Returns the bytes of the records, history and separately stored values in each occupied vnode that a group owns.
async fn sizes(replica: &LocalReplica, scope: &Scope) -> BTreeMap<Vnode, VnodeLoad> {
    let view = replica.published.view();
    let (owned, storage) = (scope.owned.within(&view.occupied), view.storage);
    drop(view);
    let ranges = owned.iter().flat_map(|(vnode, start, end)| {
        [keys::current_between, keys::history_between].map(|of| of(storage, vnode.0, start, end))
    });
    let ranges: Vec<_> = ranges.collect();
    let value_bytes: u64 = replica.published.value_bytes().values().sum();
    let sizes = replica.blocking(move |engine| {
        let mut sizes = engine.sizes(Space::State, &ranges);
        if value_bytes + sizes.iter().sum::<u64>() < SMALL_GROUP_BYTES {
            let unflushed = engine.unflushed_sizes(Space::State, &ranges, UNFLUSHED_BYTES_MAX);
            std::iter::zip(&mut sizes, unflushed).for_each(|(size, more)| *size += more);
        }
        sizes
    });
    let sizes = sizes.await.unwrap_or_default();
    let mut vnodes = BTreeMap::<Vnode, VnodeLoad>::new();
    for ((vnode, ..), both) in owned.iter().zip(sizes.chunks(2)) {
        vnodes.entry(vnode).or_default().bytes += both.iter().sum::<u64>();
    }
    let values = replica.published.value_bytes();
    for (vnode, known) in &mut vnodes {
        known.bytes += values.get(vnode).copied().unwrap_or(0);
    }
    vnodes
}
