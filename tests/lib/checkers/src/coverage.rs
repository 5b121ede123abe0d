//! The coverage checker. A fault that was never injected, or that overlapped no client operations, proves nothing, so
//! such a run fails.
//!
//! The header declares the expectations: `{"nemesis": ["kill"], "least": {"all": 1000, "during": 50, "after": 20}}`. A
//! fault is delimited by two lines of the process `nemesis`, whose `f` is the fault's name and whose value has the
//! `step` `begin` or `end`. If the header has `"effects": true`, the `end` line must report a nonzero `effect`, which
//! measures the fault's impact.

use crate::Violation;
use crate::history::{History, Outcome, Process};

const NAME: &str = "coverage";

/// Checks that a history meets the coverage declared in its header. A history without a header always passes.
pub fn check(history: &History) -> Vec<Violation> {
    let Some(header) = history.of("header").next() else {
        return Vec::new();
    };
    let mut found = Vec::new();
    let mut violation = |why: String| found.push(Violation::new(NAME, header.index, why));
    let faults = faults(history);
    for wanted in header.value["nemesis"].as_array().into_iter().flatten() {
        let wanted = wanted.as_str().unwrap_or_default();
        if !faults.iter().any(|(name, ..)| name == wanted) {
            violation(format!("{wanted} never happened"));
        }
    }
    if header.value["effects"] == true {
        for (name, begun, ..) in faults.iter().filter(|fault| fault.3 == 0) {
            violation(format!(
                "the fault {name} that started at {begun} had no effect"
            ));
        }
    }
    let operations = history.operations();
    let times: Vec<(u64, u64)> = operations
        .iter()
        .filter(|operation| operation.outcome == Outcome::Ok && !operation.stale)
        .map(|operation| (operation.begun, operation.ended))
        .collect();
    let least = |name: &str| header.value["least"][name].as_u64().unwrap_or(0);
    let mut at_least = |what: &str, count: usize, least: u64| {
        if (count as u64) < least {
            violation(format!(
                "{count} responses {what}, expected at least {least}"
            ));
        }
    };
    at_least("in total", times.len(), least("all"));
    for (name, begun, ended, _) in &faults {
        let during = times
            .iter()
            .filter(|(begin, end)| begin >= begun && end <= ended);
        at_least(&format!("during {name}"), during.count(), least("during"));
    }
    let last = faults
        .iter()
        .map(|(_, _, ended, _)| *ended)
        .max()
        .unwrap_or(0);
    let after = times.iter().filter(|(begin, _)| *begin > last);
    at_least("after the last fault", after.count(), least("after"));
    let placed = operations.iter().filter(|o| o.at.is_some());
    at_least("with a log position", placed.count(), least("placed"));
    found
}

/// A fault's name, start time, end time and measured effect.
type FaultInterval = (String, u64, u64, u64);

fn faults(history: &History) -> Vec<FaultInterval> {
    let nemesis = Process::Other("nemesis".to_owned());
    let mut faults: Vec<FaultInterval> = Vec::new();
    for line in history.lines.iter().filter(|line| line.process == nemesis) {
        match line.value["step"].as_str() {
            Some("begin") => faults.push((line.f.clone(), line.time, u64::MAX, 0)),
            Some("end") => {
                let open = |fault: &&mut FaultInterval| fault.0 == line.f && fault.2 == u64::MAX;
                if let Some(fault) = faults.iter_mut().rev().find(open) {
                    fault.2 = line.time;
                    fault.3 = line.value["effect"].as_u64().unwrap_or(0);
                }
            }
            _ => {}
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Type;
    use crate::synthetic::{HistoryBuilder, ok};

    fn run(header: &str, during: usize, after: usize) -> usize {
        let mut made = HistoryBuilder::new()
            .record_event(Type::Info, "harness", "header", header)
            .then(ok(1, r#"[["r","a",null]]"#))
            .record_event(Type::Info, "nemesis", "kill", r#"{"step":"begin"}"#);
        for _ in 0..during {
            made = made.then(ok(1, r#"[["r","a",null]]"#));
        }
        made = made.record_event(Type::Info, "nemesis", "kill", r#"{"step":"end"}"#);
        for _ in 0..after {
            made = made.then(ok(1, r#"[["r","a",null]]"#));
        }
        check(&made.history()).len()
    }

    #[test]
    fn responses_must_report_log_positions() {
        let responses = |pieces| {
            let header = r#"{"least":{"placed":1}}"#;
            let made = HistoryBuilder::new().record_event(Type::Info, "harness", "header", header);
            check(&made.concurrent(pieces).history()).len()
        };
        let write = || ok(1, r#"[["w","a",1]]"#);
        assert_eq!(responses(vec![write().at([1, 1, 1, 1])]), 0);
        assert_eq!(responses(vec![write()]), 1);
    }

    #[test]
    fn run_requires_its_faults_and_enough_operations() {
        let header = r#"{"nemesis":["kill"],"least":{"all":5,"during":2,"after":2}}"#;
        assert_eq!(run(header, 2, 2), 0);
        assert_eq!(run(header, 1, 3), 1, "too few operations during the fault");
        assert_eq!(run(header, 3, 1), 1, "too few operations after the fault");
        assert_eq!(run(header, 2, 1), 2, "also too few operations in total");
        let other = r#"{"nemesis":["kill","pause"]}"#;
        assert_eq!(run(other, 2, 2), 1, "a fault that was never injected");
    }

    #[test]
    fn fault_must_have_an_effect() {
        let felt = |header: &str, end: &str| {
            let made = HistoryBuilder::new()
                .record_event(Type::Info, "harness", "header", header)
                .record_event(Type::Info, "nemesis", "cut", r#"{"step":"begin"}"#)
                .record_event(Type::Info, "nemesis", "cut", end);
            check(&made.history()).len()
        };
        let header = r#"{"nemesis":["cut"],"effects":true}"#;
        assert_eq!(felt(header, r#"{"step":"end","effect":3}"#), 0);
        assert_eq!(felt(header, r#"{"step":"end","effect":0}"#), 1);
        assert_eq!(felt(header, r#"{"step":"end"}"#), 1);
        assert_eq!(
            felt(header, r#"{"step":"middle"}"#),
            1,
            "the fault has no end line"
        );
        assert_eq!(felt(r#"{"nemesis":["cut"]}"#, r#"{"step":"end"}"#), 0);
    }
}
