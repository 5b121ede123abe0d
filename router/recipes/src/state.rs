//! A node's memory for recipes, which it may lose.

use caucus_access::Frontend;

use super::config::Turns;
use super::queue::Queues;
use super::topics::LettingGo;

/// Work that requests of one node share.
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
