//! The result that a command handler returns to `Catalog::apply`.

use super::{CommandOutput, Refusal};

/// The result of a command handler. Handlers validate before they modify, so a rejected command leaves no trace.
pub(super) type HandlerResult = Result<(CommandOutput, Change), Refusal>;

/// The part of the state that a command changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The command was a no-op.
    Nothing,
    /// State that is visible in the cluster map.
    Map,
    /// Catalog state that needs no new epoch, because no follower of the map depends on it.
    Hidden,
    /// The ceiling, which is not part of the map.
    Ceiling,
    /// Users or roles, which are not part of the map.
    Accounts,
    /// Both the cluster map and the accounts.
    MapAndAccounts,
}

impl Change {
    /// Returns `Map` if the map changed, and `Nothing` otherwise.
    pub(super) fn of_map(has_changed: bool) -> Change {
        match has_changed {
            true => Change::Map,
            false => Change::Nothing,
        }
    }
}

/// Rejects a number outside `min..=max`.
pub(super) fn bounds(what: &'static str, got: u64, min: u64, max: u64) -> Result<(), Refusal> {
    match (min..=max).contains(&got) {
        true => Ok(()),
        false => Err(Refusal::OutOfBounds {
            what,
            got,
            min,
            max,
        }),
    }
}
