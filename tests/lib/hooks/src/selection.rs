//! Selects the planted bug of a process.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use crate::bugs::DESCRIPTIONS;
use crate::{ALL, COMPILED_IN, POINTS_VARIABLE, VARIABLE, armed};

/// The value of [`PLANTED`] without a bug.
const NONE: u8 = u8::MAX;
/// The number of the planted bug.
static PLANTED: AtomicU8 = AtomicU8::new(NONE);
static ARE_APPLIES_HELD: AtomicBool = AtomicBool::new(false);

/// A bug that can be planted. It is only a number, so that a program that cannot select a bug contains no names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bug(pub(crate) u8);

impl Bug {
    /// Returns the bug with the given name.
    pub fn named(name: &str) -> Option<Bug> {
        ALL.into_iter().find(|bug| bug.name() == name)
    }

    /// Returns the name of the bug's constant in kebab case.
    pub fn name(self) -> &'static str {
        DESCRIPTIONS[usize::from(self.0)].0
    }

    /// Returns the invariants that the bug breaks, by their numbers in docs/use/guarantees.md.
    pub fn breaks(self) -> &'static [u8] {
        DESCRIPTIONS[usize::from(self.0)].1
    }

    /// Returns the checkers that should detect the bug: modules of `caucus-history` (`replay`, `last`, `once`,
    /// `watched`, `locks`, `elle`), or simulator invariants (`hash`, `lease`, `lead`, `liveness`, `recovery`, `follow`).
    pub fn seen_by(self) -> &'static [&'static str] {
        DESCRIPTIONS[usize::from(self.0)].2
    }
}

/// Whether this bug is planted in this process.
#[inline(always)]
pub fn is(bug: Bug) -> bool {
    COMPILED_IN && PLANTED.load(Ordering::Relaxed) == bug.0
}

/// Whether any bug is planted in this process. Assertions use this to leave a planted bug for the checkers to find.
#[inline(always)]
pub fn any() -> bool {
    COMPILED_IN && PLANTED.load(Ordering::Relaxed) != NONE
}

/// Returns `wrong` if the bug is planted, and `right` otherwise.
#[inline(always)]
pub fn unless<T>(bug: Bug, right: T, wrong: T) -> T {
    match is(bug) {
        true => wrong,
        false => right,
    }
}

/// Replaces the planted bug of this process, or clears it with `None`.
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(NONE, |bug| bug.0), Ordering::Relaxed);
}

/// Makes all replicas stop or continue applying their logs. The simulator sets this before the turn of each host.
pub fn hold_applies(are_held: bool) {
    ARE_APPLIES_HELD.store(are_held, Ordering::Relaxed);
}

/// Whether replicas must not apply their logs.
#[inline(always)]
pub fn are_applies_held() -> bool {
    COMPILED_IN && ARE_APPLIES_HELD.load(Ordering::Relaxed)
}

/// Plants the bug that the environment selects, and lets a node arm the fail points that it lists.
///
/// # Errors
///
/// Fails if no bug has that name, or if the environment has neither variable.
pub fn enable_from_environment() -> Result<(), String> {
    let name = std::env::var(VARIABLE).unwrap_or_default();
    let bug = Bug::named(&name);
    if bug.is_none() && !name.is_empty() {
        return Err(format!("{VARIABLE}: there is no bug `{name}`"));
    }
    if bug.is_none() && std::env::var_os(POINTS_VARIABLE).is_none() {
        return Err(format!(
            "this is a test binary: set {VARIABLE} or {POINTS_VARIABLE} to select a fault"
        ));
    }
    plant(bug);
    armed::enable();
    Ok(())
}
