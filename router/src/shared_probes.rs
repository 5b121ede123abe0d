//! The probes in flight to the replicas of one group. Slow requests share them, so that their number does not grow with the load.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::shard::ReadMode;
use caucus_ring::NodeId;
use caucus_sync::Mutex;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use tokio::time::Instant;

/// Resolves to whether the replica has served the probe.
type ProbeFuture = BoxFuture<'static, bool>;

/// The latest probe of each replica and read mode. A probe is cancelled when its last waiter leaves.
#[derive(Default)]
pub(crate) struct SharedProbes(Mutex<BTreeMap<(NodeId, ReadMode), OpenProbe>>);

struct OpenProbe {
    sent_at: Instant,
    result: WeakShared<ProbeFuture>,
}

impl SharedProbes {
    /// Returns the open probe if it is younger than `age_max`, and otherwise a new one from `start`.
    pub(crate) fn join(
        &self,
        target: (NodeId, ReadMode),
        age_max: Duration,
        start: impl FnOnce() -> ProbeFuture,
    ) -> Shared<ProbeFuture> {
        let mut probes = self.0.lock().expect("the mutex is not poisoned");
        let recent = probes.get(&target);
        let recent = recent.filter(|open| open.sent_at.elapsed() < age_max);
        if let Some(probe) = recent.and_then(|open| open.result.upgrade()) {
            return probe;
        }
        let (probe, sent_at) = (start().shared(), Instant::now());
        if let Some(result) = probe.downgrade() {
            probes.insert(target, OpenProbe { sent_at, result });
        }
        probe
    }
}
