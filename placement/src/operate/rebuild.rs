//! An operator's request to rebuild a replica in place.

use caucus_api::placement::RebuildReplica;
use caucus_ring::{GroupId, NodeId, ReplicaId};

use super::{OperatorResult, Rejected};
use crate::catalog::{Command, Rebuild};
use crate::service::Placement;

impl Placement {
    /// Builds the command, if the other voters form a healthy quorum.
    pub(super) fn rebuild_replica(
        &self,
        request: &RebuildReplica,
        term: u64,
    ) -> OperatorResult<Command> {
        let (id, node) = (GroupId(request.group), NodeId(request.node));
        let (catalog, map) = (self.view.catalog(), self.view.map());
        let group = map.as_ref().and_then(|map| map.group(id));
        let group =
            group.ok_or_else(|| Rejected("group_not_found", format!("there is no group {id}")))?;
        let command = |replica| {
            Ok(Command::Rebuild(Rebuild {
                group: id,
                replica,
                is_automatic: false,
            }))
        };
        let refuse = |detail: String| Err(Rejected("bad_target", detail));
        let Some(current) = group.replica_on(node) else {
            return refuse(format!("group {id} has no replica on node {node}"));
        };
        let named = Some(ReplicaId(request.replica)).filter(|named| named.0 != 0);
        if let Some(named) = named.filter(|named| *named != current.id) {
            // A retry names a replica that has been replaced since, and has no effect.
            return match named < current.id && group.replica(named).is_none() {
                true => command(named),
                false => refuse(format!(
                    "replica {named} of group {id} is not on node {node}"
                )),
            };
        }
        let change = catalog.pending().replicas.get(&id).copied();
        if change.is_some_and(|change| change.leaves == Some(current.id)) {
            // The catalog returns the running rebuild, or rejects the command.
            return command(current.id);
        }
        let about = self.reports.about(node).unwrap_or_default();
        if !current.role.votes() && !about.corrupt_replicas.contains(&current.id.0) {
            let detail =
                format!("the replica of group {id} on node {node} is new and is catching up");
            return Err(Rejected("in_progress", detail));
        }
        if self.reports.health(term, &catalog).silent.contains(&node) {
            return refuse(format!(
                "node {node} is not sending heartbeats: check that it is running"
            ));
        }
        if !about.corruption.is_empty() {
            return refuse(format!(
                "the store of node {node} is corrupt, and all its replicas share it: see `caucus cluster status`"
            ));
        }
        match &self.reports.reasons_not_to_rebuild(term, id, node)[..] {
            [] => command(current.id),
            reasons => refuse(format!("without node {node}, {}", reasons.join("; "))),
        }
    }
}
