//! Metrics of follower mode.

use metrics::gauge;

use crate::{FollowState, Phase};

caucus_metrics::table! {
    /// 1 for the cluster's phase in follower mode, and 0 for the others
    PHASE = describe_gauge "caucus_follow_phases" in Count by "phase";
    /// 1 while the follower has a problem, which `caucus follow status` names
    PROBLEM = describe_gauge "caucus_follow_problems" in Count;
    /// Age of the newest state that a forced promotion would keep; reported by the placement leader
    pub(crate) LAG = describe_gauge "caucus_follow_lag_seconds" in Seconds;
    /// Keys copied and changes applied from the source
    pub(crate) CHANGES = describe_counter "caucus_follow_changes_total" in Count;
    /// Idempotency records that planned promotions have copied from the primary
    pub(crate) COPIED_REQUESTS = describe_counter "caucus_follow_idempotency_records_total" in Count;
}

pub(crate) fn show(state: &FollowState) {
    for phase in Phase::ALL {
        gauge!(PHASE, "phase" => phase.name()).set(u8::from(phase == state.phase()));
    }
    gauge!(PROBLEM).set(u8::from(!state.problem.is_empty()));
}
