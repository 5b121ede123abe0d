//! The scheduler, which decides on all changes that depend on the health of nodes. [`repairs`] bypass its admission.
//!
//! ```text
//!   catalog, health ──▶ propose ──▶ proposals ──▶ admit ──▶ decisions ──▶ controller, `rebalance explain`
//! ```
//!
//! A *policy* proposes changes without regard to pauses, limits or other policies. [`admit`] applies those constraints, and
//! `policy` has the table that says which of them apply to each policy. All functions are pure.

mod admission;
mod fitness;
mod forecast;
mod health;
mod overruns;
mod policy;
mod proposals;
mod repair;
mod shrink;
mod slots;
mod space;
mod timers;
mod wait_reason;
mod zones;

pub(crate) use admission::{Constraints, Decision, admit};
pub(crate) use fitness::NodeImpairment;
pub(crate) use forecast::forecast_until;
#[cfg(test)]
pub(crate) use forecast::{Forecast, forecast};
pub(crate) use health::{Health, RangeMoveBytes};
pub(crate) use overruns::CopyOverruns;
pub(crate) use policy::{Action, Policy, Proposal};
pub(crate) use repair::{abort_disputed_move, repair, repairs};
pub(crate) use shrink::shrink;
pub(crate) use slots::CopySlots;
#[cfg(test)]
pub(crate) use slots::REPAIR_SLOTS;
pub(crate) use space::DiskReserves;
pub(crate) use timers::Timers;
pub(crate) use wait_reason::WaitReason;

use crate::catalog::Catalog;
use crate::planner::PlannerLimits;

/// Returns the decisions on the proposals of all policies, highest priority first.
pub(crate) fn schedule(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Vec<Decision> {
    let constraints = Constraints::new(catalog, health, limits);
    let proposals = proposals::propose(catalog, health, &constraints.slots);
    admission::admit_unless(proposals, &constraints, |command| catalog.refusal(command))
}

#[cfg(test)]
mod concurrency_tests;
#[cfg(test)]
mod convergence_tests;
#[cfg(test)]
mod forecast_tests;
#[cfg(test)]
mod plan_tests;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
pub(crate) mod tests;
