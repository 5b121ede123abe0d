//! The inputs of a node's activity.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_activity::traffic::ProcessUsage;
use caucus_activity::{ActivitySources, MissingReason};
use caucus_api::placement::{KeyLoad, NodeReport};
use caucus_node::ActivityChannel;
use caucus_peer::CallError;
use caucus_ring::{ClusterMap, NodeId};
use caucus_router::Router;
use caucus_sync::watch;
use futures::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::config::number_after;

pub(super) struct ProcessSources {
    pub(super) router: Router,
    pub(super) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    pub(super) channel: ActivityChannel,
}

impl ActivitySources for ProcessSources {
    fn map(&self) -> Option<Arc<ClusterMap>> {
        self.maps.borrow().clone()
    }

    fn node_reports(&self, timeout: Duration) -> BoxFuture<'_, Vec<NodeReport>> {
        Box::pin(async move {
            let reported = self.router.placement_report(Instant::now() + timeout).await;
            reported.unwrap_or_default().nodes
        })
    }

    fn hot_keys(&self) -> Vec<KeyLoad> {
        self.channel.hot_keys()
    }

    fn process_usage(&self) -> ProcessUsage {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        ProcessUsage {
            cpu_ms: cpu.tv_sec as u64 * 1000 + cpu.tv_nsec as u64 / 1_000_000,
            memory_bytes: number_after(&status, "VmRSS:").map(|kib| kib * 1024),
        }
    }

    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, MissingReason>> {
        Box::pin(async move {
            match self.channel.call(node, request, timeout).await {
                Ok(response) if response.is_empty() => Err(MissingReason::Busy),
                Ok(response) => Ok(response),
                Err(CallError::Timeout { .. }) => Err(MissingReason::Timeout),
                Err(
                    CallError::Unreachable { .. }
                    | CallError::Broken { .. }
                    | CallError::Malformed { .. },
                ) => Err(MissingReason::Unreachable),
            }
        })
    }
}
