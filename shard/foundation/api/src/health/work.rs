//! Accepted work that makes no progress. The placement leader finds it, because the map lacks plans and the scheduler's holds.

use super::{HealthProblem, HealthWarning, Kind, Status, View};
use crate::placement::{BlockedWork, Reported};

impl<'a> View<'a> {
    /// Adds the blocked work to the view.
    #[must_use]
    pub fn with_blocked_work(mut self, blocked: &'a [BlockedWork]) -> Self {
        self.blocked = blocked;
        self
    }

    /// Adds the placement leader's own findings to the view: blocked work, suspect nodes and overridden holds.
    #[must_use]
    pub fn with_findings(mut self, reported: &'a Reported) -> Self {
        self.suspects = &reported.suspects;
        self.with_blocked_work(&reported.blocked)
            .with_overridden_holds(reported.are_holds_overridden)
    }

    pub(super) fn blocked_work(&self) -> impl Iterator<Item = HealthProblem> {
        let blocked = self.blocked.iter().filter(|work| !work.is_paused);
        blocked.map(|work| HealthProblem {
            status: Status::Degraded,
            kind: Kind::WorkBlocked,
            problem: format!("{} is blocked: {}", work.what, work.why),
            advice: work.remedy.clone(),
        })
    }

    /// A pause leaves the cluster healthy, because maintenance scripts pause rebalancing and then wait for that status.
    pub(super) fn paused_work(&self) -> impl Iterator<Item = HealthWarning> {
        let paused = self.blocked.iter().filter(|work| work.is_paused);
        paused.map(|work| HealthWarning {
            kind: "work_paused",
            problem: format!("{} is waiting: {}", work.what, work.why),
            advice: work.remedy.clone(),
        })
    }
}
