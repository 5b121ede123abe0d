//! The interface through which data groups report to the placement group.

use caucus_api::placement::RulesReport;
use caucus_api::placement::move_report::Step;
use caucus_api::placement::move_status::State;
use futures::future::BoxFuture;

/// Reports the progress of groups to the placement group.
pub trait PlacementReporter: Send + Sync + 'static {
    /// Reports that `group` has applied its first command. Returns `false` if the report was not delivered.
    fn activate(&self, group: u32) -> BoxFuture<'static, bool>;

    /// Returns whether the placement group still wants a membership change; `false` also if it does not respond.
    fn wants_change(&self, group: u32, number: u64) -> BoxFuture<'static, bool>;

    /// Reports that a membership change is complete. The caller repeats the report as long as the map shows the change.
    fn end_change(&self, group: u32, number: u64) -> BoxFuture<'static, ()>;

    /// Reports that an emptied group is no longer needed, according to the map of `epoch`. Returns `false` if the group
    /// is not removed yet.
    fn retire(&self, group: u32, epoch: u64) -> BoxFuture<'static, bool>;

    /// Reports a step of a vnode move and returns the move's state. `None` means no response; the step may have been
    /// applied.
    fn step_move(&self, number: u64, step: Step) -> BoxFuture<'static, Option<State>>;

    /// Reports a group's progress with pending routing rules. Returns `false` if the report must be retried.
    fn report_rules(&self, report: RulesReport) -> BoxFuture<'static, bool>;
}
