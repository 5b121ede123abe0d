//! Announces the history pins of this router's readers to all nodes (placement/protocols/history-holds.md).
//!
//! One message covers all readers of the router and all replicas of a node, so a pin survives leader changes. A lost
//! message only leaves a reader to fail as compacted.

use caucus_api::RequestBody;
use caucus_api::shard::PinHistory;
use caucus_ring::{GroupId, Revision};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::Router;
use crate::router::WeakRouter;
use crate::state::{ANNOUNCE_INTERVAL, Announcement, HistoryPin};

impl Router {
    /// Pins the history from a revision on. A [`Listing`](crate::Listing) with the pin can read below the floor, so the
    /// revision must be one that this node has chosen, or one at which the reader has already succeeded.
    pub fn pin(&self, revision: Revision) -> HistoryPin {
        let (pin, is_first) = self.shared.pins.add(revision);
        if is_first {
            tokio::spawn(announce(self.downgrade()));
        }
        pin
    }

    /// Sends the lowest pin to all nodes, without waiting for them.
    fn send_pin(&self, revision: u64) {
        let Some(table) = self.table() else {
            return;
        };
        let body = RequestBody::PinHistory(PinHistory {
            router: self.session_number(),
            revision,
        });
        let (router, deadline) = (self.clone(), Instant::now() + ANNOUNCE_INTERVAL);
        tokio::spawn(async move {
            let nodes = table.map().nodes().iter().map(|it| (GroupId(0), it.id));
            join_all(nodes.map(|node| router.send_to_replica(&table, node, &body, deadline))).await;
        });
    }
}

/// Runs while the router has pins.
async fn announce(router: WeakRouter) {
    loop {
        sleep(ANNOUNCE_INTERVAL).await;
        let Some(router) = router.upgrade() else {
            return;
        };
        match router.shared.pins.next_announcement() {
            Announcement::Pin(revision) => router.send_pin(revision),
            Announcement::Wait => {}
            Announcement::Stop => return,
        }
    }
}
