//! The node's in-memory recipe state, which is safe to lose.

use caucus_access::Frontend;

use super::config::PathLocks;
use super::queue::Queues;
use super::topics::TrimmingTopics;

/// State shared by the recipe requests of one node.
#[derive(Default)]
pub(crate) struct State {
    pub(super) queues: Queues,
    pub(super) turns: PathLocks,
    pub(super) trimming: TrimmingTopics,
}

impl State {
    /// The state that all handles of a node share.
    pub(crate) fn of(frontend: &Frontend) -> &State {
        frontend.extension()
    }
}
