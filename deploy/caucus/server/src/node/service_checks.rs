//! The health checks of service instances, connected to the node's groups and peers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::CheckImpairment;
use caucus_frontend::Accessor;
use caucus_frontend::recipes::services::check::{self, CheckHost, ProbeExecutor};
use caucus_node::{ProbeChannel, Serving};
use caucus_ring::{GroupId, NodeId};
use caucus_shard::Shard;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::config::{NodeRole, ValidatedConfig};

struct CheckingNode {
    channel: ProbeChannel,
    shard: Option<Shard>,
}

impl CheckHost for CheckingNode {
    fn node(&self) -> NodeId {
        self.channel.node()
    }

    fn led_groups(&self) -> Vec<GroupId> {
        let led = self.shard.iter().flat_map(Shard::led);
        led.map(|led| GroupId(led.group)).collect()
    }

    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.channel.call(node, request, timeout))
    }

    fn report(&self, impairment: CheckImpairment) {
        self.channel.report(impairment);
    }
}

/// Runs the checks that this node owns until shutdown. A router also serves the probes of all owners.
pub(super) async fn run(
    config: &ValidatedConfig,
    roles: &Serving,
    channel: ProbeChannel,
    shutdown: &CancellationToken,
) {
    if config.has(NodeRole::Router) {
        let executor = Arc::new(ProbeExecutor::new(
            &config.services.check_networks,
            config.listen.client.ip(),
        ));
        channel.serve(move |request| {
            let executor = executor.clone();
            Box::pin(async move { executor.serve(request).await })
        });
    }
    let accessor = Accessor::new(roles.router.clone(), roles.auth_cache.clone(), None);
    let shard = roles.shard.clone();
    let host = Arc::new(CheckingNode { channel, shard });
    if let Err(error) = tokio::spawn(check::run(accessor, host, shutdown.clone())).await {
        tracing::warn!(%error, "a background task did not exit cleanly");
    }
}
