//! Client histories and the consistency checkers that verify them.
//!
//! ```text
//!  clients ─▶ Recorder ─▶ history.jsonl ─▶ History ─┬─▶ replay   the revision order explains every response
//!                                                   ├─▶ watched  watches deliver exactly the committed changes
//!                                                   ├─▶ last     acknowledged writes are in the final state, and
//!                                                   │            each listing matches the state at its revision
//!                                                   ├─▶ present  plain reads are the current state at their revision
//!                                                   ├─▶ units    so is each part of a listing across groups
//!                                                   ├─▶ znodes   so are ZooKeeper responses, and watches fire in order
//!                                                   ├─▶ logs     revisions increase within each group's log
//!                                                   ├─▶ once     a request is applied at most once
//!                                                   ├─▶ locks    fencing tokens increase and are enforced
//!                                                   ├─▶ refusals a refused attempt never holds, and leaves nothing
//!                                                   ├─▶ leases   leases last for their TTL and never reappear
//!                                                   ├─▶ lessees  attached keys do too, and vanish atomically
//!                                                   ├─▶ bank     the total balance is constant
//!                                                   ├─▶ sets     listings contain every added key
//!                                                   ├─▶ counters no increment is lost or applied twice
//!                                                   ├─▶ causal   no effect is visible without its cause
//!                                                   ├─▶ windows  linearizability, ignoring revisions (WGL)
//!                                                   ├─▶ elle     transactions, with a third-party checker (adya)
//!                                                   └─▶ coverage faults were injected and clients made progress
//! ```
//!
//! ```
//! use caucus_history::{Recorder, check, history::Type};
//!
//! let recorder = Recorder::new();
//! recorder.record_event(Type::Info, "test", "header", serde_json::json!({"nemesis": ["kill"]}));
//! let found = check(&recorder.history()).violations;
//! assert_eq!(found[0].why, "kill never happened");
//! ```
//!
//! As in Jepsen, only the clients record a history, with one JSON line per event, so third-party tools can read it too.
//! This crate uses no product code, because a checker that shared the code would share its bugs.
//!
//! The tests of each module verify that its checker rejects the anomalies that it targets.

pub mod bank;
pub mod causal;
pub mod counters;
pub mod coverage;
pub mod elle;
pub mod expiry;
pub mod history;
pub mod last;
pub mod leases;
pub mod lessees;
pub mod locks;
pub mod logs;
pub mod once;
mod order;
pub mod present;
pub mod record;
pub mod refusals;
pub mod replay;
pub mod sets;
pub mod units;
mod unseen;
pub mod watched;
pub mod windows;
pub mod znodes;

#[cfg(test)]
mod synthetic;

pub use history::{History, Operation, Outcome};
pub use record::Recorder;

/// An anomaly in a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found the anomaly.
    pub checker: &'static str,
    /// The index of the offending line.
    pub index: u64,
    /// A description of the anomaly.
    pub why: String,
}

impl Violation {
    pub(crate) fn new(checker: &'static str, index: u64, why: impl Into<String>) -> Violation {
        Violation {
            checker,
            index,
            why: why.into(),
        }
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: line {}: {}", self.checker, self.index, self.why)
    }
}

/// The combined result of all checkers for a history.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The anomalies found. Empty if the history is valid.
    pub violations: Vec<Violation>,
    /// The number of responses verified against the revision order.
    pub responses: usize,
    /// The number of indeterminate writes that were observed to take effect.
    pub placed: usize,
}

/// Runs all checkers on a history.
pub fn check(history: &History) -> CheckReport {
    let replayed = replay::check(history);
    let mut found = replayed.violations;
    found.extend(watched::check(history, &replayed.order));
    found.extend(last::check(history, &replayed.order));
    found.extend(present::check(history, &replayed.order));
    found.extend(units::check(history, &replayed.order));
    found.extend(znodes::check(history));
    found.extend(logs::check(history));
    found.extend(once::check(history));
    found.extend(leases::check(history));
    found.extend(lessees::check(history));
    found.extend(locks::check(history));
    found.extend(refusals::check(history));
    found.extend(bank::check(history));
    found.extend(sets::check(history));
    found.extend(counters::check(history));
    found.extend(causal::check(history));
    found.extend(windows::check(history));
    found.extend(elle::check(history));
    found.extend(coverage::check(history));
    CheckReport {
        violations: found,
        responses: replayed.checked,
        placed: replayed.placed,
    }
}
