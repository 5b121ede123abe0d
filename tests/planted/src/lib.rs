//! Fault injection for the product code. Planted bugs each break one protocol rule, to verify that the tests detect it.
//! Fail points make a node crash, stall or return an error, to test the product.
//!
//! ```text
//!   if planted::is(planted::VOTE_NOT_SYNCED) { ... }      in the code, at the rule that the bug breaks
//!   planted::plant(Some(planted::VOTE_NOT_SYNCED))        in the simulator, before a run
//!   CAUCUS_PLANTED=vote-not-synced caucus-planted ...     for real nodes: see `deploy/local/planted`
//!
//!   planted::at(planted::TXN_DECIDED)                     in the code, at the fail point
//!   CAUCUS_FAIL_POINTS=2/txn-decided=die@3 caucus-planted ...
//! ```
//!
//! Without the `planted` feature, the checks are constants and the binary contains none of this code, which
//! `tests/tests/faults/planted.rs` verifies. A process has at most one planted bug at a time, so that a failure can be
//! attributed to it.

mod bugs;
mod points;

pub use bugs::*;
pub use points::*;

/// Whether planted bugs and fail points are compiled in.
pub const COMPILED_IN: bool = cfg!(feature = "planted");
/// The environment variable that selects the planted bug of a process.
pub const VARIABLE: &str = "CAUCUS_PLANTED";
/// The environment variable that arms fail points, as a comma-separated list of `NODE/NAME`, `NODE/NAME=stall` or
/// `NODE/NAME=fail@20`. The number says how many hits are skipped before the fail point triggers.
pub const POINTS_VARIABLE: &str = "CAUCUS_FAIL_POINTS";

/// A bug that can be planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bug {
    number: u8,
    /// The name of the bug: the name of its constant in kebab case.
    pub name: &'static str,
    /// The invariants that the bug breaks, by their numbers in docs/use/guarantees.md.
    pub breaks: &'static [u8],
    /// The checkers that should detect the bug: modules of `caucus-history` (`replay`, `last`, `once`, `watched`,
    /// `locks`, `elle`), or simulator invariants (`hash`, `lease`, `lead`, `recovery`).
    pub seen_by: &'static [&'static str],
}

impl Bug {
    /// Returns the bug with the given name.
    pub fn named(name: &str) -> Option<Bug> {
        ALL.into_iter().find(|bug| bug.name == name)
    }
}

/// A fail point: a location in the code where a test can inject a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    /// The name of the fail point.
    pub name: &'static str,
    /// Whether the fail point can return an error, in addition to crashing and stalling.
    pub can_fail: bool,
}

/// Whether this bug is planted in this process.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is(_bug: Bug) -> bool {
    false
}

/// Whether any bug is planted in this process. Assertions use this to leave a planted bug for the checkers to find.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn any() -> bool {
    false
}

/// Marks a fail point at which a test can crash or stall the process.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn at(_point: Point) {}

/// Marks a fail point that can also inject an error. Returns whether the caller should fail.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn fails(_point: Point) -> bool {
    false
}

/// Returns `wrong` if the bug is planted, and `right` otherwise.
#[inline(always)]
pub fn unless<T>(bug: Bug, right: T, wrong: T) -> T {
    match is(bug) {
        true => wrong,
        false => right,
    }
}

#[cfg(feature = "planted")]
mod armed;

#[cfg(feature = "planted")]
pub use {armed::*, compiled_in::*};

#[cfg(feature = "planted")]
mod compiled_in {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::{ALL, Bug, VARIABLE};

    /// The number of the planted bug plus 1, or 0 for none.
    static PLANTED: LazyLock<AtomicU8> = LazyLock::new(|| {
        let bug = from_environment().unwrap_or_else(|why| panic!("{why}"));
        AtomicU8::new(slot(bug))
    });

    fn slot(bug: Option<Bug>) -> u8 {
        bug.map_or(0, |bug| bug.number + 1)
    }

    /// Whether this bug is planted in this process.
    pub fn is(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == slot(Some(bug))
    }

    /// Whether any bug is planted in this process. Assertions use this to leave a planted bug for the checkers to find.
    pub fn any() -> bool {
        PLANTED.load(Ordering::Relaxed) != slot(None)
    }

    /// Replaces the planted bug of this process, or clears it with `None`.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(slot(bug), Ordering::Relaxed);
    }

    /// Returns the bug that is planted in this process.
    pub fn planted() -> Option<Bug> {
        ALL.into_iter().find(|bug| is(*bug))
    }

    /// Returns the bug that the environment selects.
    ///
    /// # Errors
    ///
    /// Fails if no bug has that name.
    pub fn from_environment() -> Result<Option<Bug>, String> {
        let Ok(name) = std::env::var(VARIABLE) else {
            return Ok(None);
        };
        match Bug::named(&name) {
            Some(bug) => Ok(Some(bug)),
            None if name.is_empty() => Ok(None),
            None => Err(format!("{VARIABLE}: there is no bug `{name}`")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn bug_names_are_unique() {
        let names: BTreeSet<&str> = ALL.iter().map(|bug| bug.name).collect();
        assert_eq!(names.len(), ALL.len());
        for bug in ALL {
            assert_eq!(Bug::named(bug.name), Some(bug));
            assert!(bug.breaks.iter().all(|number| (1..=14).contains(number)));
            assert!(!bug.breaks.is_empty() && !bug.seen_by.is_empty());
        }
        assert_eq!(Bug::named("a good day"), None);
    }

    #[test]
    fn fail_point_names_are_unique() {
        let names: BTreeSet<&str> = POINTS.iter().map(|point| point.name).collect();
        assert_eq!(names.len(), POINTS.len());
    }

    #[test]
    #[cfg(not(feature = "planted"))]
    fn nothing_is_planted_without_the_feature() {
        const { assert!(!is(VOTE_NOT_SYNCED) && !fails(LOG_WRITING)) }
    }

    #[test]
    #[cfg(feature = "planted")]
    fn only_one_bug_is_planted_at_a_time() {
        plant(Some(VOTE_NOT_SYNCED));
        assert!(is(VOTE_NOT_SYNCED) && !is(APPEND_NOT_SYNCED));
        plant(Some(APPEND_NOT_SYNCED));
        assert_eq!(planted(), Some(APPEND_NOT_SYNCED));
        plant(None);
        assert_eq!(planted(), None);
    }
}
