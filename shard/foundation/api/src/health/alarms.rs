//! The alarms that an operator has raised.

use caucus_accounts::{Alarm, AlarmKind};

use super::{HealthProblem, Kind, Status, View};

impl<'a> View<'a> {
    /// Adds the active alarms to the view.
    #[must_use]
    pub fn with_alarms(mut self, alarms: &'a [Alarm]) -> View<'a> {
        self.alarms = alarms;
        self
    }

    /// Reports the most restrictive alarm.
    pub(super) fn alarm(&self) -> Option<HealthProblem> {
        let kind = self.alarms.iter().map(Alarm::kind).max()?;
        let effect = match kind {
            AlarmKind::NoSpace => "writes fail, except for deletions",
            AlarmKind::Corrupt => "all writes fail",
        };
        Some(HealthProblem {
            status: Status::Unavailable,
            kind: Kind::Alarm,
            problem: format!("a client has raised the alarm {}: {effect}", kind.name()),
            advice: "resolve its cause, then run `etcdctl alarm disarm`".to_owned(),
        })
    }
}
