//! Load reports for the groups that a node leads, and leadership transfers that balance leaders.

use std::collections::HashMap;
use std::time::Duration;

use caucus_api::placement::{HandOver, KeyLoad, Load, VnodeLoad};
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Engine, Space, SpaceState};
use caucus_raft::run_blocking;
use caucus_ring::{Vnode, VnodeSet};
use caucus_state::load::{SAMPLE, VnodeRequests};

use super::handle::ReplicaHandle;
use super::shard::Shard;
use crate::metrics;

/// The maximum number of hot keys per report.
const KEYS_MAX: usize = 16;
/// The timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// Updates the queue length gauges.
    pub fn gauge(&self) {
        let replicas = self.replicas();
        let full = |used: fn(&ReplicaHandle) -> usize| {
            replicas.values().map(|s| used(s)).max().unwrap_or(0)
        };
        let (writes, reads) = metrics::queues();
        writes.set(full(|handle| handle.writes.max_capacity() - handle.writes.capacity()) as f64);
        reads.set(full(|handle| handle.reads.max_capacity() - handle.reads.capacity()) as f64);
    }

    /// Returns the request rates and vnode sizes of the groups that this node leads. `passed` is the time since the
    /// last call.
    pub async fn load(&self, passed: Duration) -> Load {
        let mut load = Load::default();
        for handle in self.replicas().values() {
            let (replica, published) = (&handle.replica, &handle.replica.published);
            // Reset the counters on followers too, so that a new leader starts from zero.
            let (counted, keys) = published.load().take();
            if !replica.group.leadership().here {
                continue;
            }
            let scope = published.scope().clone();
            let rate = |count: u32| (f64::from(count) / passed.as_secs_f64()) as f32;
            let vnodes = published.occupied().intersection(&scope.owned);
            let (engine, storage) = (
                replica.group.view().engine().clone(),
                replica.group.view().storage(),
            );
            let (reader, held) = (engine.clone(), vnodes.clone());
            let sizes = run_blocking(engine.as_ref(), move || sizes(&*reader, storage, &held));
            let sizes = sizes.await.unwrap_or_default();
            let mut vnode_load: HashMap<Vnode, VnodeLoad> = HashMap::new();
            for (vnode, bytes) in vnodes.iter().zip(sizes) {
                let values = published.value_bytes().get(&vnode).copied();
                vnode_load.entry(vnode).or_default().bytes = bytes + values.unwrap_or(0);
            }
            for VnodeRequests {
                vnode,
                reads,
                writes,
            } in counted
            {
                let vnode_load = vnode_load.entry(vnode).or_default();
                (vnode_load.reads, vnode_load.writes) = (rate(reads), rate(writes));
            }
            load.vnodes
                .extend(vnode_load.into_iter().map(|(vnode, vnode_load)| VnodeLoad {
                    vnode: vnode.0.into(),
                    ..vnode_load
                }));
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
        if let Some(heir) = heir.filter(|heir| heir.space == SpaceState::Ok) {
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

/// Returns the bytes of each vnode's current and history records, excluding separately stored values.
fn sizes(engine: &dyn Engine, storage: keys::StorageId, vnodes: &VnodeSet) -> Vec<u64> {
    let kinds = [state_kind::CURRENT, state_kind::HISTORY];
    let ranges = vnodes
        .iter()
        .flat_map(|vnode| kinds.map(|kind| keys::vnode_range(storage, kind, vnode.0)));
    let sizes = engine.sizes(Space::State, &ranges.collect::<Vec<_>>());
    sizes
        .chunks(kinds.len())
        .map(|both| both.iter().sum())
        .collect()
}
