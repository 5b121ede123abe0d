//! The znode workload: sessions pipeline requests and set watches.

use crate::scene::RunContext;

/// Runs all sessions of the workload until the run is over.
pub(super) fn play(_scene: &RunContext) {}
