//! The report as text for an operator.

use indicatif::HumanBytes;

use crate::report::{GroupRecovery, RecoveryReport};

const HEADER: [&str; 7] = [
    "group",
    "data_dir",
    "vnodes",
    "keys",
    "last_revision",
    "discarded_changes",
    "may be missing",
];

pub(super) fn describe(report: &RecoveryReport, cluster: &str) -> String {
    let (revision, keys) = (report.revision, report.keys);
    let mut lines = table(report);
    lines.push(String::new());
    lines.push(format!(
        "The recovered state of cluster {cluster} is at revision {revision}, and has {keys} keys ({}).",
        HumanBytes(report.bytes)
    ));
    for lost in report.describe_missing() {
        lines.push(format!("LOST: {lost}."));
    }
    if !report.groups.iter().all(|group| is_whole(group, report)) {
        lines.push(format!(
            "Writes after revision {} may be missing, even if they were acknowledged.",
            report.complete_through
        ));
    }
    if let Some(group) = report.limited_by_group {
        lines.push(format!(
            "All changes after revision {revision} are discarded, because group {group} lacks its part of the next \
             cross-group transaction."
        ));
    }
    lines.push(match report.partial_transactions_after {
        Some(after) => {
            format!("Cross-group transactions after revision {after} may be HALF APPLIED.")
        }
        None if report.missing_groups.iter().any(|lost| lost.vnodes > 0) => {
            "Cross-group transactions lack their changes in the lost groups.".to_owned()
        }
        None => format!(
            "Cross-group transactions are applied fully or not at all; the recovery completed {}.",
            report.completed_transactions
        ),
    });
    lines.extend(report.warnings.iter().map(|why| format!("warning: {why}")));
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Whether the recovered state has every acknowledged write of a group.
fn is_whole(group: &GroupRecovery, report: &RecoveryReport) -> bool {
    let is_uncut = group.complete_through == report.revision && group.discarded_changes == 0;
    group.has_quorum && (group.group == 0 || is_uncut)
}

fn table(report: &RecoveryReport) -> Vec<String> {
    let row = |group: &GroupRecovery| {
        let number = |number: u64| match group.group {
            0 => "-".to_owned(),
            _ => number.to_string(),
        };
        let missing = match group.group {
            _ if is_whole(group, report) => "nothing: a quorum survives".to_owned(),
            0 => "recent changes of users, roles, quotas and rules".to_owned(),
            _ => format!("writes after revision {}", group.complete_through),
        };
        [
            group.group.to_string(),
            group.data_dir.clone(),
            number(group.vnodes.into()),
            number(group.keys),
            number(group.last_revision),
            number(group.discarded_changes),
            missing,
        ]
    };
    let rows = [HEADER.map(str::to_owned)].into_iter();
    let rows: Vec<[String; 7]> = rows.chain(report.groups.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let line = |row: &[String; 7]| {
        let cells = row.iter().enumerate();
        let cells = cells.map(|(column, cell)| format!("{cell:0$}  ", width(column)));
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}
