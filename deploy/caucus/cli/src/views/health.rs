//! Views of health checks, diagnostics and group recovery.

use caucus_http_types::cluster::{Cluster, GroupRecovery, RecoveredGroup, SafeToStop};
use serde::{Deserialize, Serialize};

use super::cluster::group_name;
use super::view::{CommandView, Renderer};
use crate::cluster::recover::{recovery_notes, set_aside_notes};
use crate::cluster::verify::VerifiedGroup;
use crate::terminal::CellFormat::{Name, Status};
use crate::terminal::{Column, Tone, cell, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("doctor", |v| v.show(doctor)),
    ("node safe-to-stop", |v| v.show(safe_to_stop)),
    ("group verify", |v| {
        v.show(|v, rows: &Vec<VerifiedGroup>| v.screen.table(rows, VERIFIED))
    }),
    ("group recover", |v| v.show(recover)),
];

const VERIFIED: &[Column<VerifiedGroup>] = &[
    ("Group", |it| cell(group_name(it.group)), Name),
    ("Result", |it| cell(&it.result), Status),
    ("Log index", |it| cell(it.index), Name),
    ("Detail", |it| cell(&it.detail), Name),
];

const RECOVERED: &[Column<RecoveredGroup>] = &[
    ("Group", |it| cell(group_name(it.group)), Name),
    ("From node", |it| cell(it.node), Name),
    ("Possible loss", |it| cell(loss(it)), Name),
];

/// The output of `caucus doctor`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DoctorReport {
    /// The results of the checks.
    pub findings: Vec<DoctorFinding>,
    /// The highest severity.
    pub status: String,
}

/// The result of one check of `caucus doctor`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DoctorFinding {
    /// The suggested fix.
    pub remedy: Option<String>,
    /// `ok`, `warning` or `critical`.
    pub severity: String,
    /// The name of the check.
    pub what: String,
    /// The observation.
    pub why: String,
}

pub(super) fn status(v: &mut CommandView<'_>, cluster: &Cluster) {
    let status = cluster.status.as_str();
    let sentence = format!("The cluster is {status}.");
    v.screen.paragraph(Tone::of_status(status), &sentence);
    if let Some(tolerates) = &cluster.tolerates {
        let nodes = units::counted(tolerates.nodes, "node");
        v.hint_text(match tolerates.zones.map(|it| units::counted(it, "zone")) {
            None => format!("It tolerates the failure of {nodes}."),
            Some(zones) => format!("It tolerates the failure of {nodes} or {zones}."),
        });
    }
    if let Some(lag) = &cluster.watch_lag {
        let (count, ms) = (lag.behind, lag.oldest_ms);
        v.hint_text(format!("Lagging watches: {count}, the oldest for {ms} ms."));
    }
    if let Some(follow) = &cluster.follow {
        v.screen
            .paragraph(Tone::Warning, &super::follow::summary(follow));
    }
    let problems = cluster.problems.iter().map(|it| (&it.problem, &it.advice));
    let warnings = cluster.warnings.iter().map(|it| (&it.problem, &it.advice));
    for (problem, advice) in problems.chain(warnings) {
        v.screen.gap();
        bullet(v, problem);
        remedy(v, 2, advice);
    }
}

pub(super) fn bullet(v: &mut CommandView<'_>, text: &str) {
    v.screen.span(Tone::Faint, "• ");
    v.say_text(text);
}

pub(super) fn remedy(v: &mut CommandView<'_>, indent: usize, text: &str) {
    v.screen.span(Tone::Faint, &format!("{:indent$}→ ", ""));
    v.say_text(text);
}

fn safe_to_stop(v: &mut CommandView<'_>, verdict: &SafeToStop) {
    match verdict.safe {
        true => v.say_as(Tone::Good, "Node {$node} is safe to stop."),
        false => v.say_as(Tone::Bad, "Node {$node} is not safe to stop."),
    }
    if verdict.safe && v.has("reserve") {
        v.hint("No other node passes the check until this one has restarted, or for {$reserve} s.");
    }
    for reason in &verdict.reasons {
        bullet(v, reason);
    }
}

fn doctor(v: &mut CommandView<'_>, report: &DoctorReport) {
    let findings = || report.findings.iter();
    let first = findings()
        .map(|it| it.severity.len() + 2)
        .max()
        .unwrap_or(0);
    let second = findings().map(|it| it.what.len() + 2).max().unwrap_or(0);
    for finding in findings() {
        let (severity, what) = (&finding.severity, &finding.what);
        v.screen
            .span(Tone::of_status(severity), &format!("{severity:first$}"));
        v.screen.span(Tone::Title, &format!("{what:second$}"));
        v.say_text(&finding.why);
        if let Some(text) = &finding.remedy {
            remedy(v, first + second, text);
        }
    }
    let summary = match findings().filter(|it| it.severity != "ok").count() as u64 {
        0 => "All checks passed.".to_owned(),
        count => format!("The checks found {}.", units::counted(count, "problem")),
    };
    v.screen.gap();
    v.screen.line(Tone::of_status(&report.status), &summary);
}

fn recover(v: &mut CommandView<'_>, report: &GroupRecovery) {
    match report.recovered {
        true => v.say_as(Tone::Good, "The recovery is complete."),
        false => v.say_as(Tone::Title, "Recovery plan"),
    }
    let nodes = plain(&cell(&report.lost_nodes));
    if report.lost_nodes.is_empty() {
        v.say("No node is lost.");
    } else if report.recovered {
        v.say_text(format!("These lost nodes are now fenced: {nodes}."));
    } else {
        let warning = format!("These lost nodes will be fenced permanently: {nodes}.");
        v.screen.paragraph(Tone::Bad, &warning);
    }
    v.screen.gap();
    v.screen.table(&report.groups, RECOVERED);
    v.screen.gap();
    for note in set_aside_notes(report) {
        v.screen.paragraph(Tone::Warning, note.trim_start());
    }
    for note in recovery_notes(report) {
        v.say_text(note.trim_start());
    }
}

fn loss(group: &RecoveredGroup) -> String {
    match group.complete_revision {
        Some(revision) => format!("writes after revision {revision}"),
        None => "node and user changes that no running node has seen".to_owned(),
    }
}
