//! Cases: each is a model in one configuration, with the expected result of its search.

use std::time::Duration;

use crate::checker::{Bounds, SearchOutcome, TransitionSystem, check};

/// A type-erased model in one configuration.
trait CheckableModel {
    fn check(&self, bounds: Bounds) -> SearchOutcome;
}

impl<M: TransitionSystem> CheckableModel for M {
    fn check(&self, bounds: Bounds) -> SearchOutcome {
        check(self, bounds)
    }
}

/// The expected result of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expected {
    /// No violation exists.
    Holds,
    /// No violation exists, but the state space is too large even for the full tier.
    HoldsSlow,
    /// The search finds a violation whose message contains this text.
    Fails(&'static str),
}

/// A named model configuration and its expected result.
pub(crate) struct ModelCase {
    pub(crate) name: &'static str,
    expected: Expected,
    model: Box<dyn CheckableModel>,
}

impl ModelCase {
    pub(crate) fn new(
        name: &'static str,
        expected: Expected,
        model: impl TransitionSystem + 'static,
    ) -> ModelCase {
        let model = Box::new(model);
        ModelCase {
            name,
            expected,
            model,
        }
    }

    #[cfg(test)]
    pub(crate) fn is_slow(&self) -> bool {
        matches!(self.expected, Expected::HoldsSlow)
    }

    /// Runs the search and prints a summary line. Also prints the counterexample if it is unexpected or `trace` is set.
    /// Returns whether the result is the expected one. Only a search that is not exhaustive may end at a bound.
    pub(crate) fn run(&self, bounds: Bounds, is_exhaustive: bool, trace: bool) -> bool {
        let outcome = self.model.check(bounds);
        let wanted = match self.expected {
            Expected::Fails(part) => Some(part),
            Expected::Holds | Expected::HoldsSlow => None,
        };
        let mut violations = outcome.violations.iter();
        let is_wanted = |what: &str| wanted.is_some_and(|part| what.contains(part));
        let shown = violations.clone().find(|(what, _)| is_wanted(what));
        let shown = shown.or_else(|| violations.next());
        let (verdict, right) = match shown {
            Some((what, _)) => (format!("fails: {what}"), is_wanted(what)),
            None if outcome.complete => ("holds".to_owned(), wanted.is_none()),
            None => {
                let may_stop = !is_exhaustive || matches!(self.expected, Expected::HoldsSlow);
                ("none found, bound hit".to_owned(), may_stop)
            }
        };
        println!(
            "{} | {} | {verdict} | {} states | {} transitions | depth {} | {} ends | {:.1} s",
            if right { "ok" } else { "!!" },
            self.name,
            outcome.states,
            outcome.transitions,
            outcome.depth,
            outcome.terminals,
            outcome.time.as_secs_f64()
        );
        if let Some((_, steps)) = shown.filter(|_| trace || !right) {
            for (number, step) in steps.iter().enumerate() {
                println!("      {:>2}. {step}", number + 1);
            }
        }
        right
    }
}

/// Returns the search bounds: the environment variables `MAX_STATES` and `MAX_SECS`, or defaults that suit a small
/// machine.
pub(crate) fn bounds() -> Bounds {
    /// The default time limit. It is short for interactive runs. Tests rely on the state limit instead, because
    /// machines are sometimes slow.
    const SECONDS_MAX: u64 = if cfg!(test) { 7200 } else { 280 };

    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    Bounds {
        states: number("MAX_STATES").unwrap_or(60_000_000),
        time: Duration::from_secs(number("MAX_SECS").unwrap_or(SECONDS_MAX)),
        threads: std::thread::available_parallelism().map_or(2, |n| n.get().min(8)),
    }
}

/// Declares cases, one per line: `name: expected, model, field = value...`.
macro_rules! cases {
    ($($name:literal: $expected:expr, $model:expr $(, $field:ident = $value:expr)*;)*) => {
        vec![$({
            #[allow(unused_mut, reason = "not every case changes a field")]
            let mut model = $model;
            $(model.$field = $value;)*
            $crate::case::ModelCase::new($name, $expected, model)
        }),*]
    };
}
pub(crate) use cases;
