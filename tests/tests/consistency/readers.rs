//! The read workload: plain and serializable reads and listings.

use crate::scene::RunContext;

/// Runs all clients of the workload until the run is over.
pub(super) fn play(_scene: &RunContext) {}
