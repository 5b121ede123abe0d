//! Automatic rebuilds of corrupt replicas. The health model decides which are safe.

use crate::catalog::{Catalog, ChangeReplicas, Command, Rebuild};
use crate::metrics;
use crate::planner::PlannerLimits;
use crate::scheduler::{CopySlots, Health, WaitReason};

/// Returns the commands that start the due rebuilds, each with the concurrency limit that it would exceed.
pub(super) fn due(
    catalog: &Catalog,
    health: &Health,
    limits: PlannerLimits,
) -> Vec<(Command, Option<WaitReason>)> {
    if health.to_rebuild.is_empty() {
        return Vec::new();
    }
    let (pending, placement) = (catalog.pending(), catalog.placement());
    let slots = CopySlots::new(catalog, &pending, health, limits);
    let commands = health.to_rebuild.iter().filter_map(|&(group, replica)| {
        let wait_reason = match pending.replicas.get(&group) {
            // A corrupt learner would block its group's change forever.
            Some(change) if change.joins == Some(replica) => None,
            Some(_) => return None,
            None => {
                let mut groups = placement.iter().chain(catalog.groups());
                let to = Some(groups.find(|it| it.id == group)?.replica(replica)?.node);
                let from = to;
                slots.repair_hold(&ChangeReplicas { group, to, from })
            }
        };
        let rebuild = Rebuild {
            group,
            replica,
            is_automatic: true,
        };
        Some((Command::Rebuild(rebuild), wait_reason))
    });
    // The status itself reports a replica that cannot be rebuilt.
    Vec::from_iter(commands.filter(|(command, _)| catalog.refusal(command).is_none()))
}

/// Logs and counts an applied command, if it has started a rebuild.
pub(super) fn record(command: &Command) {
    if let Command::Rebuild(Rebuild { group, replica, .. }) = command {
        tracing::warn!(%group, %replica, "rebuilding a corrupt replica from the other replicas");
        metrics::count_rebuild();
    }
}
