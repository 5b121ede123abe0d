//! The findings of `caucus doctor`.

use std::fmt::Write as _;

use caucus_cli::views::{DoctorFinding, DoctorReport};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// No problem.
    Ok,
    /// All requests are served, but action is needed.
    Warning,
    /// Requests fail, or are about to.
    Critical,
}

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Severity::Ok => "ok",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    /// The name of the check.
    pub(super) what: String,
    pub(super) severity: Severity,
    /// The observation.
    pub(super) why: String,
    /// The suggested fix.
    pub(super) remedy: Option<String>,
}

impl Finding {
    /// Returns a finding without a problem.
    pub(super) fn ok(what: &str, why: impl Into<String>) -> Finding {
        Finding {
            what: what.to_owned(),
            severity: Severity::Ok,
            why: why.into(),
            remedy: None,
        }
    }

    pub(super) fn problem(
        severity: Severity,
        what: &str,
        why: impl Into<String>,
        remedy: &str,
    ) -> Finding {
        Finding {
            severity,
            remedy: Some(remedy.to_owned()),
            ..Finding::ok(what, why)
        }
    }

    pub(super) fn warning(what: &str, why: impl Into<String>, remedy: &str) -> Finding {
        Finding::problem(Severity::Warning, what, why, remedy)
    }

    pub(super) fn critical(what: &str, why: impl Into<String>, remedy: &str) -> Finding {
        Finding::problem(Severity::Critical, what, why, remedy)
    }
}

/// Returns the highest severity of the findings.
pub(super) fn worst(findings: &[Finding]) -> Severity {
    let all = findings.iter().map(|finding| finding.severity);
    all.max().unwrap_or(Severity::Ok)
}

/// Returns the findings for the JSON output and the terminal view.
pub(super) fn to_report(findings: &[Finding]) -> DoctorReport {
    let shown = |it: &Finding| DoctorFinding {
        remedy: it.remedy.clone(),
        severity: it.severity.name().to_owned(),
        what: it.what.clone(),
        why: it.why.clone(),
    };
    DoctorReport {
        findings: findings.iter().map(shown).collect(),
        status: worst(findings).name().to_owned(),
    }
}

/// Formats the findings as text: one line each, with the remedy below it.
pub(super) fn to_text(findings: &[Finding]) -> String {
    let width = findings.iter().map(|finding| finding.what.chars().count());
    let width = width.max().unwrap_or(0);
    let mut text = String::new();
    for finding in findings {
        let (severity, what) = (finding.severity.name(), &finding.what);
        let _ = writeln!(text, "{severity:8}  {what:width$}  {}", finding.why);
        if let Some(remedy) = &finding.remedy {
            let _ = writeln!(text, "{:8}  {:width$}  → {remedy}", "", "");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_severity_wins_and_remedies_follow_their_findings() {
        assert_eq!(worst(&[]), Severity::Ok);
        let findings = [
            Finding::warning("clocks", "node 2 is ahead", "set it"),
            Finding::ok("disks", "they are fast"),
        ];
        assert_eq!(worst(&findings), Severity::Warning);
        assert_eq!(
            to_text(&findings),
            "warning   clocks  node 2 is ahead\n\
             \x20                 → set it\n\
             ok        disks   they are fast\n"
        );
        let report = to_report(&findings);
        assert_eq!(report.status, "warning");
        assert_eq!(report.findings[1].remedy, None);
    }
}
