//! Test hooks in the product code. Planted bugs each break one protocol rule, to verify that the tests detect it. Fail
//! points make a node crash, stall or return an error. Marks count the uses of rare paths. [`NameProfile`] generates
//! awkward names for tests.
//!
//! ```text
//!   if planted::is(planted::VOTE_NOT_SYNCED) { ... }      in the code, at the rule that the bug breaks
//!   planted::plant(Some(planted::VOTE_NOT_SYNCED))        in the simulator, before a run
//!   CAUCUS_PLANTED=vote-not-synced caucus-planted ...     for real nodes
//!
//!   planted::at(planted::TXN_DECIDED)                     in the code, at the fail point
//!   CAUCUS_FAIL_POINTS=2/txn-decided=die@3 caucus-planted ...
//! ```
//!
//! Without the `planted` feature, the hooks are constants, and a binary contains none of this code. With it, the hooks
//! stay inactive until the program calls [`plant`] or [`enable_from_environment`]. `caucus` calls neither, so it shares its
//! compiled libraries with `caucus-planted` and the simulator. A process has at most one planted bug at a time, so that a
//! failure can be attributed to it.

mod armed;
mod bugs;
mod marks;
mod names;
mod points;
mod selection;

pub use armed::{at, fails, node_started};
pub use bugs::*;
#[doc(hidden)]
pub use caucus_sync::invariant;
pub use marks::Mark;
pub use names::NameProfile;
pub use points::*;
pub use selection::{
    Bug, any, are_applies_held, enable_from_environment, hold_applies, is, plant, unless,
};

/// Whether the hooks are compiled in.
pub const COMPILED_IN: bool = cfg!(feature = "planted");
/// The environment variable that selects the planted bug of a process.
pub const VARIABLE: &str = "CAUCUS_PLANTED";
/// The environment variable that arms fail points, as a comma-separated list of `NODE/NAME`, `NODE/NAME=stall` or
/// `NODE/NAME=fail@20`. The number says how many hits are skipped before the fail point triggers.
pub const POINTS_VARIABLE: &str = "CAUCUS_FAIL_POINTS";

/// Asserts an invariant that is too expensive for release artifacts. Cargo's debug assertions would also enable the
/// standard library's checks, which slow down both the build and the nodes.
#[macro_export]
macro_rules! check_invariant {
    ($($arguments:tt)*) => {
        if $crate::COMPILED_IN || cfg!(debug_assertions) {
            $crate::invariant!($($arguments)*);
        }
    };
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn bug_names_are_unique() {
        let names: BTreeSet<&str> = ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), ALL.len());
        for bug in ALL {
            assert_eq!(Bug::named(bug.name()), Some(bug));
            assert!(bug.breaks().iter().all(|number| (1..=14).contains(number)));
            assert!(!bug.breaks().is_empty() && !bug.seen_by().is_empty());
        }
        assert_eq!(Bug::named("a good day"), None);
    }

    #[test]
    fn fail_point_names_are_unique() {
        let names: BTreeSet<&str> = POINTS.iter().map(|point| point.name()).collect();
        assert_eq!(names.len(), POINTS.len());
    }

    #[test]
    #[cfg(not(feature = "planted"))]
    fn nothing_is_planted_without_the_feature() {
        plant(Some(VOTE_NOT_SYNCED));
        assert!(!is(VOTE_NOT_SYNCED) && !any() && !fails(LOG_WRITING));
    }

    #[test]
    #[cfg(feature = "planted")]
    fn only_one_bug_is_planted_at_a_time() {
        plant(Some(VOTE_NOT_SYNCED));
        assert!(is(VOTE_NOT_SYNCED) && !is(APPEND_NOT_SYNCED));
        plant(Some(APPEND_NOT_SYNCED));
        assert!(is(APPEND_NOT_SYNCED) && !is(VOTE_NOT_SYNCED));
        plant(None);
        assert!(!any());
    }
}
