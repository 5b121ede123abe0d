//! Derives the plan of a follower's run from the ordinary plan of its seed.

use crate::faults::SimFaultKind;
use crate::plan::SimPlan;

/// The shortest step, in ms. It limits the CPU time of a run.
const STEP_MIN: u64 = 4;
/// The longest fault and the longest interval between two faults, in ms, so that a short run has several.
const FAULT_MAX: u64 = 5000;

/// Whether a fault applies to a follower. The others need its own revisions, or the ordinary workloads.
pub(crate) fn applies(kind: SimFaultKind) -> bool {
    use SimFaultKind::*;
    match kind {
        Kill | PowerLoss | Blackout | Pause | CutOneWay | CutPair | Isolate | Storm | Reset
        | SlowDisk | FullDisk | FailedSync | WallJump | TransferLeadership | RouterKill | Wipe
        | Rot | LostVotes | YoungLeader | Deposed | NoMajority | DelayedStepDown
        | OracleMinority | MoveReplica | HungDisk | ClosedPort | StuckApply | FailedWrite => true,
        Compact | MoveVnodes | Split | SetRule | BackUp | Hold | SlowLinks | StaleOracle
        | DuplicateSteps | Contention | OfflineRecover | RecoverGroup | SwapAddresses | Crowd
        | Cancellation => false,
    }
}

pub(super) fn adapt(mut plan: SimPlan) -> SimPlan {
    plan.kinds.retain(|kind| applies(*kind));
    (plan.fronts, plan.has_quiet) = (2, false);
    plan.fault_max = plan.fault_max.min(FAULT_MAX);
    plan.gap_max = plan.gap_max.min(FAULT_MAX);
    let factor = STEP_MIN.div_ceil(plan.step);
    plan.step *= factor;
    plan.link_conditions.delay_min *= factor;
    plan.link_conditions.delay_max *= factor;
    plan.with(SimFaultKind::Kill)
}
