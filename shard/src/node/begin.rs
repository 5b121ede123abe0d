//! Bootstraps a group: initializes its membership, proposes its first command and reports it as active.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::CommandBody;
use caucus_api::shard::Bootstrap;
use caucus_metrics::BackgroundTask;
use caucus_ring::{ClusterMap, GroupId, wire};
use prost::Message;

use crate::PlacementReporter;
use crate::replica::LocalReplica;

/// The delay before retrying a replica start or a report.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long the other replicas wait for the first replica to initialize a new group before they do so themselves.
const FIRST_REPLICA_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds the first command of a group from the map.
pub(crate) fn bootstrap(map: &ClusterMap, group: GroupId) -> Bootstrap {
    let owned: caucus_ring::VnodeSet = map
        .ring()
        .iter()
        .filter(|vnode| map.owner(*vnode) == group)
        .collect();
    Bootstrap {
        cluster_id: Bytes::copy_from_slice(&map.cluster_id().0),
        group: group.0,
        vnodes: map.ring().vnodes(),
        owned: owned.to_packed().into(),
        rules_version: map.rules().version(),
        rules: wire::Rules::from(map.rules()).encode_to_vec().into(),
    }
}

pub(crate) fn members(group: &caucus_ring::Group) -> BTreeMap<u64, u32> {
    let replicas = group.replicas.iter();
    replicas
        .map(|replica| (replica.id.0, replica.node.0))
        .collect()
}

/// Bootstraps a group. A replica initializes the membership, and the leader proposes the first command and reports once
/// it is applied. Any replica may repeat any step: all use the same members and so produce the same first entry.
pub(crate) async fn begin(
    activations: Arc<dyn PlacementReporter>,
    replica: Arc<LocalReplica>,
    bootstrap: Bootstrap,
    members: BTreeMap<u64, u32>,
) {
    let group = &replica.group;
    // A group's replica ids are assigned in order of preference, so the smallest goes first.
    let first = members.keys().next() == Some(&group.replica());
    let mut leadership = group.watch_leadership();
    if !first {
        // The first replica may have failed permanently.
        let begun = leadership.wait_for(|now| now.term > 0);
        _ = tokio::time::timeout(FIRST_REPLICA_TIMEOUT, begun).await;
    }
    if leadership.borrow().term == 0
        && let Err(error) = group.initialize(members).await
    {
        tracing::error!(group = group.id(), %error, "failed to initialize a group");
        return;
    }
    let command = CommandBody::Bootstrap(bootstrap);
    loop {
        let now = *leadership.borrow_and_update();
        if now.here {
            let begun = replica.published.view().scope.routing.is_some()
                || replica
                    .propose(now.term, command.clone())
                    .await
                    .inspect_err(|failure| BackgroundTask::Membership.retries(failure))
                    .is_ok();
            if begun && activations.activate(group.id()).await {
                return;
            }
        }
        // Retry after a leader change or a timeout: the report may have been lost.
        match tokio::time::timeout(RETRY_AFTER, leadership.changed()).await {
            Ok(Ok(())) | Err(_) => {}
            Ok(Err(_)) => return,
        }
    }
}
