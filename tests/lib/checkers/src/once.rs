//! The idempotency checker: a request with an idempotency key is applied at most once, however often it is sent.

use std::collections::HashMap;

use crate::Violation;
use crate::history::{History, HistoryStep, Outcome};

const NAME: &str = "once";

/// Checks that no write in a history was applied twice.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut named: HashMap<&str, (u64, u64)> = HashMap::new();
    let operations = history.operations();
    for operation in operations
        .iter()
        .filter(|o| o.outcome == Outcome::Ok && o.writes())
    {
        let Some(name) = &operation.idem else {
            continue;
        };
        let (at, first) = *named
            .entry(name)
            .or_insert((operation.rev, operation.index));
        if at != operation.rev {
            let why = format!(
                "request {name} was applied at revision {at} (line {first}) and again at revision {}",
                operation.rev
            );
            found.push(Violation::new(NAME, operation.index, why));
        }
    }
    // Each value is written once, so all reads of it must report the same modification revision.
    let mut seen: HashMap<(&str, String), (u64, u64)> = HashMap::new();
    for operation in operations.iter().filter(|o| o.outcome == Outcome::Ok) {
        for (step, at) in operation.steps.iter().zip(&operation.mods) {
            let HistoryStep::Read(key, value) = step else {
                continue;
            };
            if *at == 0 || value.is_null() || value.is_array() {
                continue;
            }
            let entry = seen.entry((key, value.to_string()));
            let (before, first) = *entry.or_insert((*at, operation.index));
            if before != *at {
                let why = format!(
                    "value {value} of {key} has revision {at}, but revision {before} in line {first}"
                );
                found.push(Violation::new(NAME, operation.index, why));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::{HistoryBuilder, ok, unknown};

    #[test]
    fn duplicate_execution_is_detected() {
        let write = r#"[["w","a",1]]"#;
        let good = HistoryBuilder::new()
            .then(unknown(write).idem("x"))
            .then(ok(5, write).idem("x"))
            .then(ok(5, write).idem("x"))
            .then(ok(6, r#"[["r","a",1]]"#).mods(&[5]));
        assert_eq!(check(&good.history()), []);
        let twice = HistoryBuilder::new()
            .then(ok(5, write).idem("x"))
            .then(ok(6, write).idem("x"));
        assert_eq!(check(&twice.history()).len(), 1);
        // The first attempt got no response, but a read observed its effect.
        let again = HistoryBuilder::new()
            .then(unknown(write).idem("x"))
            .then(ok(4, r#"[["r","a",1]]"#).mods(&[3]))
            .then(ok(5, r#"[["w","a",2]]"#))
            .then(ok(6, r#"[["r","a",1]]"#).mods(&[6]));
        assert_eq!(check(&again.history()).len(), 1);
    }
}
