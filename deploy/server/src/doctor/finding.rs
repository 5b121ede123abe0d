//! What the doctor says.

use std::fmt::Write as _;

use serde::Serialize;
use serde_json::{Value, json};

/// How bad it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// As it should be.
    Ok,
    /// All is served, but something is to be done.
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

/// Something that was looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// What was looked at.
    pub(super) what: String,
    pub(super) severity: Severity,
    /// What was seen.
    pub(super) why: String,
    /// What to do about it.
    pub(super) remedy: Option<String>,
}

impl Finding {
    /// All is well.
    pub(super) fn ok(what: &str, why: impl Into<String>) -> Finding {
        Finding {
            what: what.to_owned(),
            severity: Severity::Ok,
            why: why.into(),
            remedy: None,
        }
    }

    /// Something is to be done.
    pub(super) fn warning(what: &str, why: impl Into<String>, remedy: &str) -> Finding {
        Finding {
            severity: Severity::Warning,
            remedy: Some(remedy.to_owned()),
            ..Finding::ok(what, why)
        }
    }

    /// Something is to be done now.
    pub(super) fn critical(what: &str, why: impl Into<String>, remedy: &str) -> Finding {
        Finding {
            severity: Severity::Critical,
            ..Finding::warning(what, why, remedy)
        }
    }
}

/// The worst of all.
pub(super) fn worst(findings: &[Finding]) -> Severity {
    let all = findings.iter().map(|finding| finding.severity);
    all.max().unwrap_or(Severity::Ok)
}

/// For programs.
pub(super) fn answer(findings: &[Finding]) -> Value {
    json!({ "status": worst(findings), "findings": findings })
}

/// For eyes: a line for each, with what to do about it below.
pub(super) fn told(findings: &[Finding]) -> String {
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
    fn the_worst_decides_and_remedies_stand_below() {
        assert_eq!(worst(&[]), Severity::Ok);
        let findings = [
            Finding::warning("clocks", "node 2 is ahead", "set it"),
            Finding::ok("disks", "they are fast"),
        ];
        assert_eq!(worst(&findings), Severity::Warning);
        assert_eq!(
            told(&findings),
            "warning   clocks  node 2 is ahead\n\
             \x20                 → set it\n\
             ok        disks   they are fast\n"
        );
        let answer = answer(&findings);
        assert_eq!(answer["status"], "warning");
        assert_eq!(answer["findings"][1]["remedy"], Value::Null);
    }
}
