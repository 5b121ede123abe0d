//! Reads of the latest state from any replica of a group. A node without a replica spreads its reads over those of others.

use std::time::Duration;

use caucus_api::shard::{ReadMode, Reply};
use caucus_api::{ReplyBody, RequestBody};
use caucus_ring::{FormatLevel, GroupId, Revision};
use tokio::time::{Instant, timeout_at};

use crate::attempt::locate_position;
use crate::route::RoutingTable;
use crate::{Router, trace};

/// The timeout for a replica on another node.
const REMOTE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time for which the leader serves all reads after a replica has not responded, in milliseconds.
const LEADER_ONLY_MS: u64 = 10_000;

impl Router {
    /// Makes one attempt on a replica. Returns `None` if the caller must send the read to the leader, which
    /// satisfies every mode and reports any error.
    pub(crate) async fn read_locally(
        &self,
        (table, group): (&RoutingTable, GroupId),
        body: &RequestBody,
        mode: ReadMode,
        at_least: Revision,
        deadline: Instant,
    ) -> Option<Reply> {
        if mode == ReadMode::Leader || !table.map().pending().supports(FormatLevel::Zxids) {
            return None;
        }
        let (route, now) = (table.group(group)?, Instant::now());
        let (node, handle) = table.reader(route, self.age_ms(now))?;
        let deadline = deadline.min(match table.is_local(node) {
            true => now + self.shared.options.attempt_timeout,
            false => now + REMOTE_TIMEOUT,
        });
        let mut request = self.request(table, group, body, at_least.0, now, deadline);
        request.set_read_mode(mode);
        if mode == ReadMode::Sequential {
            // The revisions that other clients of this router have seen do not matter.
            request.at_least = at_least.0;
        }
        let _open = self.count_as_open(1);
        let pending = handle.submit(request).ok()?;
        let Ok(Ok(mut reply)) = timeout_at(deadline, pending).await else {
            route.read_from_leader_until(self.age_ms(now) + LEADER_ONLY_MS);
            return None;
        };
        if let Some(ReplyBody::Error(_)) = reply.body {
            return None;
        }
        trace::record((group, node), now, Ok(&reply));
        self.observe_revision(reply.revision);
        locate_position(&mut reply, table, group);
        Some(reply)
    }
}
