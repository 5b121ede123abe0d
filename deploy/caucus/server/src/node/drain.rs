//! Graceful shutdown: draining a node so that clients see no disruption.
//!
//! ```text
//!  stop requested ─▶ not ready ─▶ leaderships are transferred ─▶ client connections close ─▶ stop
//!                     └── responses tell clients to reconnect ───┘
//! ```
//!
//! Requests are served until the end, by the new leaders once the leaderships have moved.

use std::time::Duration;

use caucus_node::RunningNode;
use caucus_router::Router;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The timeout of the leadership transfers. Groups that remain hold an election.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which busy clients receive the request to reconnect. Load balancers may take longer, and learn of the
/// shutdown from `/readyz`.
const NOTICE: Duration = Duration::from_millis(250);

/// The two ways to stop a node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop {
    /// Drains the node first, while other nodes keep running.
    pub(crate) leave: CancellationToken,
    /// Shuts down cleanly, without draining.
    pub(crate) now: CancellationToken,
}

impl Stop {
    /// Whether the node is stopping in either way.
    pub(crate) fn is_requested(&self) -> bool {
        self.leave.is_cancelled() || self.now.is_cancelled()
    }

    /// Treats a drain request as an immediate stop until the returned task is aborted.
    pub(super) fn stop_when_left(self) -> JoinHandle<()> {
        tokio::spawn(async move {
            self.leave.cancelled().await;
            self.now.cancel();
        })
    }

    /// Waits for a drain request, transfers the leaderships and closes client connections. Returns early if `closing`
    /// is cancelled.
    pub(super) async fn drain_when_requested(
        &self,
        node: &RunningNode,
        router: &Router,
        closing: &CancellationToken,
    ) {
        let leaving = async {
            self.leave.cancelled().await;
            router.leave();
            let (kept, ()) = tokio::join!(
                node.transfer_all_leaderships(TRANSFER_TIMEOUT),
                tokio::time::sleep(NOTICE),
            );
            tracing::info!(kept, "leadership transfers finished; stopping the node");
            closing.cancel();
        };
        closing.run_until_cancelled(leaving).await;
    }
}
