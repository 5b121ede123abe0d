//! The leader of a group, as one replica knows it.

use std::sync::Arc;
use std::time::Duration;

use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::watch;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::time::{Instant, timeout_at};

use crate::log::Log;
use crate::metrics;
use crate::state::{CorruptionMonitor, Raft, shut_down};
use crate::types::TypeConfig;

/// The metrics of a follower change with every append. They are read at most this often while its vote stays the same.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One replica's view of its group's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The latest term seen.
    pub term: u64,
    /// Whether this replica leads in that term.
    pub here: bool,
    /// The node of the leader, if known.
    pub leader: Option<u32>,
}

/// A replica that has stepped aside is no leader, even if openraft has not noticed.
fn leadership(server: &RaftServerMetrics<TypeConfig>, abandoned_term: u64) -> Leadership {
    let (term, leads) = (
        server.vote.leader_id.term,
        server.state == ServerState::Leader,
    );
    let is_abandoned = leads && term <= abandoned_term;
    let leader = server.current_leader.filter(|_| !is_abandoned);
    let member = leader.and_then(|id| server.membership_config.get_node(&id));
    Leadership {
        term,
        here: leads && !is_abandoned,
        leader: member.map(|member| member.node),
    }
}

/// Spawns a task that translates openraft's metrics into a [`Leadership`]. The task ends with the replica, and stops
/// the replica if its state is corrupt.
pub(crate) fn follow_leadership(
    log: Arc<Log>,
    raft: Raft,
    damage: CorruptionMonitor,
    (meters, leaders): (Arc<metrics::GroupMeters>, Arc<AtomicU64>),
) -> watch::Receiver<Leadership> {
    let (group, replica) = (log.place.group, log.place.replica);
    let mut server = raft.server_metrics();
    let mut vote = raft.watch_vote_progress();
    let mut abandoned_term = log.stalls.abandoned_term.subscribe();
    let (sender, receiver) = watch::channel(Leadership::default());
    tokio::spawn(async move {
        let mut last_read = Instant::now();
        loop {
            let (now, known_vote) = {
                let server = server.borrow_watched();
                let now = leadership(&server, *abandoned_term.borrow_and_update());
                (now, Some(server.vote))
            };
            let has_changed = sender.send_if_modified(|old| {
                if now.leader.is_some() && (now.leader, now.term) != (old.leader, old.term) {
                    meters.leader_changes.increment(1);
                    leaders.fetch_add(1, Ordering::Relaxed);
                }
                std::mem::replace(old, now) != now
            });
            let due = std::mem::replace(&mut last_read, Instant::now()) + FOLLOWER_POLL_INTERVAL;
            let is_settled = !has_changed && !now.here && now.leader.is_some();
            let changed = async {
                if is_settled && due > last_read {
                    // The wait also ends when the replica stops.
                    let voted = vote.wait_until(|vote| *vote != known_vote);
                    _ = timeout_at(last_read + FOLLOWER_POLL_INTERVAL, voted).await;
                }
                server.changed().await
            };
            tokio::select! {
                changed = changed => if changed.is_err() {
                    break;
                },
                _ = abandoned_term.changed() => {}
                error = damage.found() => {
                    log.stop.note_storage(&error);
                    shut_down(&raft, group, replica).await;
                    break;
                }
            }
        }
        if let Some(reason) = log.stop.finish() {
            tracing::error!(group, replica, reason, "a replica has stopped");
        }
        // A stopped replica is not the leader, whatever its last metrics said.
        sender.send_modify(|last| {
            last.here = false;
            last.leader = None;
        });
    });
    receiver
}
