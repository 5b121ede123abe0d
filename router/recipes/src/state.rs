//! The node's in-memory recipe state, which is safe to lose.

use caucus_access::Frontend;

use super::config::Turns;
use super::queue::Queues;
use super::topics::LettingGo;

/// State shared by the recipe requests of one node.
#[derive(Default)]
pub(crate) struct State {
    pub(super) queues: Queues,
    pub(super) turns: Turns,
    pub(super) letting_go: LettingGo,
}

impl State {
    /// The state that all handles of a node share.
    pub(crate) fn of(router: &Frontend) -> &State {
        router.extension()
    }
}
