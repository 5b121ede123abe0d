//! Handles operators' routing rule changes, and the progress reports of groups on them.

use caucus_api::placement::{OperationResult, Response, RulesReport, SetRoute};
use caucus_ring::{GroupId, Revision, RuleEntry, wire};

use super::{OperatorRejection, to_response, word};
use crate::catalog::{Command, CommandOutput, Refusal, RulesStep, SetRules};
use crate::requests::{invalid, unavailable};
use crate::service::Placement;

/// The maximum number of attempts when the rules are being changed concurrently.
const ATTEMPTS_MAX: usize = 20;

impl Placement {
    /// Sets or removes the rule for a prefix. Returns the version that the rules will have once the change is in force.
    pub(super) async fn set_route(&self, request: &SetRoute) -> Response {
        let rule = wire::RuleEntry {
            prefix: request.prefix.to_vec(),
            kind: request.kind,
            segments: request.segments,
        };
        let rule: Option<RuleEntry> = match request.kind {
            0 => None,
            _ => match rule.try_into() {
                Ok(rule) => Some(rule),
                Err(_) => return invalid("unknown routing rule kind".to_owned()),
            },
        };
        for _ in 0..ATTEMPTS_MAX {
            let catalog = self.view.catalog();
            let Some(rules) = catalog.rules() else {
                return unavailable("the cluster is not initialized yet");
            };
            let current = rules.version();
            if let Some(wanted) = request.version.filter(|wanted| *wanted != current) {
                return self.refused(other_version(current, wanted));
            }
            let others = rules.entries().iter();
            let others = others.filter(|entry| entry.prefix != *request.prefix);
            let set = Command::SetRules(SetRules {
                expected_version: current,
                entries: others.cloned().chain(rule.clone()).collect(),
            });
            match self.try_propose(&set).await {
                Err(response) => return response,
                Ok(Ok(CommandOutput::RulesSet { version })) => {
                    return to_response(OperationResult {
                        level: catalog.pending().level,
                        change: version,
                        ..OperationResult::default()
                    });
                }
                Ok(Ok(_)) => return unavailable("the catalog returned an unexpected result type"),
                // A concurrent change won, so retry.
                Ok(Err(Refusal::RulesVersion { .. })) => {}
                Ok(Err(refusal)) => return self.refused((word(&refusal), refusal.to_string())),
            }
        }
        let why = "too many concurrent routing rule changes: try again";
        self.refused(("in_progress", why.to_owned()))
    }

    /// Handles a group's progress report on a pending rule change.
    pub(crate) async fn handle_rules_report(&self, report: RulesReport) -> Response {
        let step = match report.found.is_empty() {
            true => RulesStep::Done {
                is_closed: report.is_closed,
                group: GroupId(report.group),
                highest: Revision(report.highest),
            },
            false => RulesStep::Found(report.found.to_vec()),
        };
        self.noted(&Command::StepRules(report.version, step)).await
    }
}

fn other_version(current: u64, wanted: u64) -> OperatorRejection {
    let why = format!("the routing rules are at version {current}, not {wanted}");
    ("other_version", why)
}
