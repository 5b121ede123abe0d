//! Leaving the cluster for a while, so that nobody outside notices.
//!
//! ```text
//!  told to leave ─▶ not ready ─▶ leads go to other nodes ─▶ clients' connections end ─▶ stop
//!                   └── answers ask clients to come back by another connection ──┘
//! ```
//!
//! Requests are served up to the end: by other nodes, once they lead.

use std::time::Duration;

use caucus_node::Node;
use caucus_router::Router;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Leads that nobody has taken by then are left to an election.
const LEADS_LIMIT: Duration = Duration::from_secs(3);
/// Clients that ask all the time hear in this time that they are to reconnect; balancers may take longer, and are told by
/// `/readyz`.
const NOTICE: Duration = Duration::from_millis(250);

/// The two ways to stop a node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop {
    /// While others go on.
    pub(crate) leave: CancellationToken,
    /// In good order, but at once.
    pub(crate) now: CancellationToken,
}

impl Stop {
    /// Makes no difference between the two, until the task is aborted.
    pub(super) fn stop_when_left(self) -> JoinHandle<()> {
        tokio::spawn(async move {
            self.leave.cancelled().await;
            self.now.cancel();
        })
    }

    /// Waits until the node is to leave, hands over what it leads, and lets its clients go; ends early with `closing`.
    pub(super) async fn leave_in_order(
        &self,
        node: &Node,
        router: &Router,
        closing: &CancellationToken,
    ) {
        let leaving = async {
            self.leave.cancelled().await;
            router.leave();
            let (kept, ()) =
                tokio::join!(node.give_up_leads(LEADS_LIMIT), tokio::time::sleep(NOTICE),);
            tracing::info!(kept, "the node has handed over its leads, and stops");
            closing.cancel();
        };
        closing.run_until_cancelled(leaving).await;
    }
}
