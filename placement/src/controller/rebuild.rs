//! Automatic rebuilds of corrupt replicas. The health model decides which are safe.

use crate::catalog::{Catalog, ChangeReplicas, Command, Rebuild};
use crate::metrics;
use crate::planner::PlannerLimits;
use crate::scheduler::{CopySlots, Health, REPAIR_SLOTS};

/// Returns the command that starts the next rebuild.
pub(super) fn next(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Option<Command> {
    if health.to_rebuild.is_empty() {
        return None;
    }
    let pending = catalog.pending();
    let (slots, placement) = (
        CopySlots::new(catalog, &pending, health, limits),
        catalog.placement(),
    );
    let mut commands = health.to_rebuild.iter().filter_map(|&(group, replica)| {
        let is_due = match pending.replicas.get(&group) {
            // A corrupt learner would block its group's change forever.
            Some(change) => change.joins == Some(replica),
            None => {
                let known = placement
                    .iter()
                    .chain(catalog.groups())
                    .find(|it| it.id == group)?;
                let to = Some(known.replica(replica)?.node);
                let change = ChangeReplicas {
                    group,
                    to,
                    from: to,
                };
                slots.change_hold(&change, REPAIR_SLOTS).is_none()
            }
        };
        is_due.then_some(Command::Rebuild(Rebuild {
            group,
            replica,
            is_automatic: true,
        }))
    });
    // The caller receives one command, so a rejected one would hide the other rebuilds.
    commands.find(|command| catalog.refusal(command).is_none())
}

/// Logs and counts an applied command, if it has started a rebuild.
pub(super) fn record(command: &Command) {
    if let Command::Rebuild(Rebuild { group, replica, .. }) = command {
        tracing::warn!(%group, %replica, "rebuilding a corrupt replica from the other replicas");
        metrics::count_rebuild();
    }
}
