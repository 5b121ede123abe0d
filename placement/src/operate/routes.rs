//! Handles operators' routing rule changes, and the progress reports of groups on them.

use caucus_api::PlacementResponseBody;
use caucus_api::placement::{Activated, OperationResult, RulesReport, SetRoute};
use caucus_ring::{GroupId, Revision, RuleEntry, wire};

use super::{OperatorResult, Rejected};
use crate::catalog::{Command, CommandOutput, Refusal, RulesStep, SetRules};
use crate::responses::{Handled, invalid, unavailable, unexpected_output};
use crate::service::Placement;

/// The maximum number of attempts when the rules are being changed concurrently.
const ATTEMPTS_MAX: usize = 20;

impl Placement {
    /// Sets or removes the rule for a prefix. Returns the version that the rules will have once the change is in force.
    pub(super) async fn set_route(&self, request: &SetRoute) -> OperatorResult {
        let rule = wire::RuleEntry {
            prefix: request.prefix.to_vec(),
            kind: request.kind,
            segments: request.segments,
        };
        let rule = (request.kind != 0).then(|| RuleEntry::try_from(rule));
        let rule = rule
            .transpose()
            .map_err(|_| invalid("unknown routing rule kind"))?;
        for _ in 0..ATTEMPTS_MAX {
            let catalog = self.view.catalog();
            let rules = catalog.rules();
            let rules = rules.ok_or_else(|| unavailable("the cluster is not initialized yet"))?;
            let current = rules.version();
            if let Some(wanted) = request.version.filter(|wanted| *wanted != current) {
                let why = format!("the routing rules are at version {current}, not {wanted}");
                return Err(Rejected("other_version", why));
            }
            let others = rules.entries().iter();
            let others = others.filter(|entry| entry.prefix != *request.prefix);
            let set = Command::SetRules(SetRules {
                expected_version: current,
                entries: others.cloned().chain(rule.clone()).collect(),
            });
            match self.try_propose(&set).await? {
                Ok(CommandOutput::RulesSet { version }) => {
                    return Ok(OperationResult {
                        level: catalog.pending().level,
                        change: version,
                        ..OperationResult::default()
                    });
                }
                Ok(_) => return Err(unexpected_output().into()),
                // A concurrent change won, so retry.
                Err(Refusal::RulesVersion { .. }) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        let why = "too many concurrent routing rule changes: try again";
        Err(Rejected("in_progress", why.to_owned()))
    }

    /// Handles a group's progress report on a pending rule change.
    pub(crate) async fn handle_rules_report(&self, report: RulesReport) -> Handled {
        let step = match report.found.is_empty() {
            true => RulesStep::Done {
                is_closed: report.is_closed,
                group: GroupId(report.group),
                highest: Revision(report.highest),
            },
            false => RulesStep::Found(report.found.to_vec()),
        };
        let command = Command::StepRules(report.version, step);
        self.propose_for_group(&command).await?;
        Ok(PlacementResponseBody::Activated(Activated {}))
    }
}
