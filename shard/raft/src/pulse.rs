//! The times at which openraft's own clocks run: only where they have something to decide.
//!
//! openraft ticks twenty times a second in every replica, to notice a silent leader and to send
//! heartbeats. With many groups a node that nobody uses is busy with that alone. So:
//!
//! - A follower that has heard its leader lately doesn't tick: no election can be due. Once the
//!   leader has been silent for half of the shortest election timeout it ticks, though `campaign` is mostly
//!   before it.
//! - A leader doesn't tick. The node asks all leaders for their heartbeats in one go, so that those
//!   for one peer leave in one write and arrive in one read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::campaign::{self, Elections, Turns};
use crate::types::Raft;
use crate::{Group, Options};

/// The last sign of life of a replica's leader.
#[derive(Debug)]
pub(crate) struct Heard {
    born: Instant,
    /// Milliseconds from `born`, plus one; zero: never.
    at: AtomicU64,
    elections: Mutex<Elections>,
}

impl Heard {
    pub(crate) fn never() -> Heard {
        Heard {
            born: Instant::now(),
            at: AtomicU64::new(0),
            elections: Mutex::default(),
        }
    }

    /// An append or a heartbeat of the leader has just come. What is done with it may have to wait for the disk.
    pub(crate) fn now(&self) {
        let at = self.born.elapsed().as_millis() as u64 + 1;
        self.at.store(at, Ordering::Relaxed);
    }

    /// The time since the replica was started.
    pub(crate) fn age(&self) -> Duration {
        self.born.elapsed()
    }

    pub(crate) fn elections(&self) -> MutexGuard<'_, Elections> {
        self.elections.lock().expect("no panic under this lock")
    }

    /// The time since the leader's last sign of life; `None`: none was ever heard.
    pub(crate) fn silence(&self) -> Option<Duration> {
        let at = self.at.load(Ordering::Relaxed).checked_sub(1)?;
        Some(
            self.born
                .elapsed()
                .saturating_sub(Duration::from_millis(at)),
        )
    }
}

/// Beats until `shutdown`; `each_group` shows the running replicas, one after the other. They are only looked at: to copy
/// them all at each turn is a tenth of what idle ones cost.
pub(crate) async fn beat(
    options: Options,
    each_group: impl Fn(&mut dyn FnMut(&Group)),
    shutdown: CancellationToken,
) {
    let heartbeat_every = Duration::from_millis(options.heartbeat_interval_ms);
    let quiet = Duration::from_millis(options.election_timeout_ms_min / 2);
    let period = quiet.min(heartbeat_every) / 4;
    let turns = Turns {
        lease: options.lease(),
        pause: Duration::from_millis(options.election_timeout_ms_min),
        turn: 4 * period,
    };
    let mut heartbeats_at = Instant::now();
    let mut tick = tokio::time::interval_at(heartbeats_at, period);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let due = tokio::select! {
            () = shutdown.cancelled() => return,
            due = tick.tick() => due,
        };
        let (mut leaders, mut candidates) = (Vec::new(), Vec::new());
        // Not by the clock: after a turn that ran a moment late the next heartbeats would wait for one more, and followers
        // would begin to tick.
        let beats = due >= heartbeats_at;
        each_group(&mut |group| {
            let leads = group.leadership().here;
            let silence = group.heard.silence();
            let stands = !leads && !group.stands_aside() && !group.log.stop.has_stopped();
            let ticks = stands && silence.is_none_or(|silence| silence >= quiet);
            group.raft().runtime_config().tick(ticks);
            if leads && beats {
                leaders.push(group.raft().clone());
                group.review_space();
            } else if ticks && turns.is_due(group) {
                candidates.push(group.raft().clone());
            }
        });
        let stand = |raft: Raft| async move { campaign::stand(&raft).await };
        ask_all(period, candidates.into_iter().map(stand)).await;
        if !beats {
            continue;
        }
        heartbeats_at = due + heartbeat_every;
        let beat = |raft: Raft| async move { raft.trigger().heartbeat().await };
        ask_all(period, leaders.into_iter().map(beat)).await;
    }
}

/// Waits until all have been asked, within `limit`: one whose queue is full is not to hold up the others. An error is
/// that of a replica that has stopped, which its users hear elsewhere.
async fn ask_all<F: Future>(limit: Duration, asked: impl Iterator<Item = F>) {
    let _ = tokio::time::timeout(limit, futures::future::join_all(asked)).await;
}
