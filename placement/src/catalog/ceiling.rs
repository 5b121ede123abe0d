//! The oracle's ceiling: an upper bound on every revision ever granted.

use caucus_ring::Revision;

use super::CommandOutput;
use super::change::{Change, HandlerResult};

/// Raises the ceiling. This also works before the cluster is initialized.
pub(super) fn raise(ceiling: &mut Revision, to: Revision) -> HandlerResult {
    let change = if to > *ceiling {
        *ceiling = to;
        Change::Ceiling
    } else {
        // A late proposal from a deposed leader. Lowering the ceiling would grant revisions twice.
        Change::Nothing
    };
    Ok((CommandOutput::Done, change))
}
