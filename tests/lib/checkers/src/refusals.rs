//! The checker for the refusals and timeouts of recipes. A refused attempt was never a holder, is gone when its response
//! arrives, and was blocked by attempts that may have been holders.
//!
//! An attempt is a pair of `attempt` lines whose process is its name: `{"queue": "q", "permits": 1}`. It ends in `ok` if
//! it holds, in `fail` if it was refused, and in `info` otherwise. A barrier has no `permits`. An `ok` line `release`
//! of the same process marks an acknowledged release. A listing is a pair of `queue` lines, and its `ok` line has the
//! names of the attempts: `{"holders": ["a"], "waiters": ["b"]}`.

use std::collections::{BTreeMap, HashMap};

use crate::Violation;
use crate::history::{History, Line, Process, Type};

const NAME: &str = "refusals";

struct Attempt<'h> {
    begin: &'h Line,
    refusal: Option<&'h Line>,
    /// The time of the acknowledged release, or `u64::MAX`.
    released: u64,
}

type Attempts<'h> = BTreeMap<&'h str, Attempt<'h>>;

/// Checks all refused attempts in a history.
pub fn check(history: &History) -> Vec<Violation> {
    let attempts = attempts(history);
    let mut found = Vec::new();
    check_listings(history, &attempts, &mut found);
    check_causes(&attempts, &mut found);
    found
}

fn attempts(history: &History) -> Attempts<'_> {
    let mut attempts = Attempts::new();
    for line in &history.lines {
        let Process::Other(name) = &line.process else {
            continue;
        };
        match (&line.f[..], line.kind, attempts.get_mut(&name[..])) {
            ("attempt", Type::Invoke, _) => {
                let attempt = Attempt {
                    begin: line,
                    refusal: None,
                    released: u64::MAX,
                };
                attempts.insert(name, attempt);
            }
            ("attempt", Type::Fail, Some(attempt)) => attempt.refusal = Some(line),
            ("release", Type::Ok, Some(attempt)) => attempt.released = line.time,
            _ => {}
        }
    }
    attempts
}

fn check_listings(history: &History, attempts: &Attempts<'_>, found: &mut Vec<Violation>) {
    let mut open: HashMap<&Process, &Line> = HashMap::new();
    for line in history.of("queue") {
        if line.kind == Type::Invoke {
            open.insert(&line.process, line);
            continue;
        }
        let begin = open.remove(&line.process).unwrap_or(line);
        let mut violation = |why: String| found.push(Violation::new(NAME, line.index, why));
        for role in ["holders", "waiters"] {
            for name in line.value[role].as_array().into_iter().flatten() {
                let Some(attempt) = name.as_str().and_then(|name| attempts.get(name)) else {
                    violation(format!("{name} is listed, but made no attempt"));
                    continue;
                };
                let Some(refusal) = attempt.refusal else {
                    continue;
                };
                let at = refusal.index;
                if role == "holders" {
                    violation(format!("{name} is a holder, but is refused in line {at}"));
                } else if at < begin.index {
                    violation(format!("{name} is listed after its refusal in line {at}"));
                }
            }
        }
    }
}

/// Checks that enough attempts to use all permits overlap each refused one. Refused attempts do not count.
fn check_causes(attempts: &Attempts<'_>, found: &mut Vec<Violation>) {
    let accepted = attempts.values().filter(|it| it.refusal.is_none());
    let accepted: Vec<&Attempt<'_>> = accepted.collect();
    for (name, Attempt { begin, refusal, .. }) in attempts {
        let (Some(refusal), Some(permits)) = (refusal, begin.value["permits"].as_u64()) else {
            continue;
        };
        let holders = accepted.iter().filter(|other| {
            other.released >= begin.time
                && other.begin.time <= refusal.time
                && other.begin.value["queue"] == begin.value["queue"]
        });
        let holders = holders.count() as u64;
        if holders < permits {
            let why =
                format!("{name} is refused with at most {holders} of {permits} permits in use");
            found.push(Violation::new(NAME, refusal.index, why));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::synthetic::HistoryBuilder;

    /// Returns the violations in a list of steps. `a<` begins the attempt `a`, `a+` grants it, `a-` refuses it, `a?`
    /// leaves its outcome unknown, and `a>` releases it. `[` begins a listing, and `a|b]` ends it with the holder `a`
    /// and the waiter `b`.
    fn violations(permits: u64, steps: &str) -> Vec<String> {
        let queue = json!({"queue": "q", "permits": permits});
        let made = steps.split(' ').fold(HistoryBuilder::new(), |made, step| {
            let (name, what) = step.split_at(step.len() - 1);
            let (kind, by, f, value) = match what {
                "<" => (Type::Invoke, name, "attempt", queue.clone()),
                "+" => (Type::Ok, name, "attempt", queue.clone()),
                "-" => (Type::Fail, name, "attempt", queue.clone()),
                "?" => (Type::Info, name, "attempt", queue.clone()),
                ">" => (Type::Ok, name, "release", queue.clone()),
                "[" => (Type::Invoke, "lister", "queue", json!({})),
                _ => {
                    let (holders, waiters) = name.split_once('|').expect("two roles");
                    let names = |names: &str| Vec::from_iter(names.chars().map(String::from));
                    let listed = json!({"holders": names(holders), "waiters": names(waiters)});
                    (Type::Ok, "lister", "queue", listed)
                }
            };
            made.record_event(kind, by, f, &value.to_string())
        });
        let found = check(&made.history());
        found.into_iter().map(|violation| violation.why).collect()
    }

    #[test]
    fn justified_refusals_pass() {
        for (permits, steps) in [
            (1, "a< a+ b< b- [ a|] a>"),
            (1, "a< a+ b< [ b- a|b]"),
            (1, "a< a+ b< a> b-"),
            (1, "a< a? b< b- [ a|]"),
            (1, "b< a< b- a+"),
            (2, "a< a+ b< b+ c< c-"),
        ] {
            assert_eq!(violations(permits, steps), [""; 0], "{steps}");
        }
    }

    #[test]
    fn leftovers_and_unjustified_refusals_are_detected() {
        for (permits, steps, expected) in [
            (1, "a< a+ b< b- [ a|b]", "listed after its refusal"),
            (1, "a< a+ b< a> [ b|] b-", "is a holder"),
            (1, "a< a+ [ a|x]", "made no attempt"),
            (1, "a< a+ a> b< b-", "at most 0 of 1"),
            (1, "b< b- a< a+", "at most 0 of 1"),
            (1, "a< a+ b< a> c< c- b-", "c is refused"),
            (2, "a< a+ b< b-", "at most 1 of 2"),
        ] {
            let found = violations(permits, steps);
            let is_found = found.len() == 1 && found[0].contains(expected);
            assert!(is_found, "{steps}: {found:?}");
        }
    }
}
