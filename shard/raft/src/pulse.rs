//! The timer that drives the heartbeats and elections of all replicas of a node.
//!
//! - The node triggers the heartbeats of all its leaders together, so that those for one peer are sent in one write and
//!   received in one read.
//! - openraft's election timer is off while a follower has recent contact with its leader, because openraft notices that
//!   contact only after its disk operations. It is a fallback, since `campaign` usually acts first.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::campaign::{self, Turns};
use crate::stall::NodeWaits;
use crate::state::Raft;
use crate::{Group, Options};

/// Drives heartbeats and elections until `shutdown`. `each_group` visits the running replicas by reference, because
/// cloning them on every tick would add a tenth to their idle cost.
pub(crate) async fn beat(
    options: Options,
    waits: Arc<NodeWaits>,
    each_group: impl Fn(&mut dyn FnMut(&Group)),
    shutdown: CancellationToken,
) {
    ::metrics::gauge!(crate::metrics::ELECTION_TIMEOUT).set(options.lease().as_secs_f64());
    let heartbeat_every = Duration::from_millis(options.heartbeat_interval_ms);
    let quiet = Duration::from_millis(options.election_timeout_ms_min / 2);
    let period = quiet.min(heartbeat_every) / 4;
    let turns = Turns {
        lease: options.lease(),
        pause: Duration::from_millis(options.election_timeout_ms_min),
        turn: 4 * period,
        stall_limit: options.contact_timeout(),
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
        // Use the scheduled time, not the current one. Otherwise a slightly late tick would delay the next heartbeats
        // by a whole period.
        let beats = due >= heartbeats_at;
        each_group(&mut |group| {
            if beats {
                group.review_stalls(&waits, &options);
            }
            let leads = group.leadership().here;
            let silence = group.last_contact.silence();
            let may_campaign =
                !leads && !group.is_campaigning_disabled() && !group.log.stop.has_stopped();
            let is_silent = may_campaign && silence.is_none_or(|silence| silence >= quiet);
            // A leader campaigns only after a transfer that has failed.
            set_election_timer(group.raft(), leads || is_silent);
            if leads && beats {
                leaders.push(group.raft().clone());
                group.review_space();
            } else if is_silent && turns.is_due(group.raft(), &group.log, &group.last_contact) {
                candidates.push(group.raft().clone());
            }
        });
        let start_election = |raft: Raft| async move { campaign::start_election(&raft).await };
        trigger_all(period, candidates.into_iter().map(start_election)).await;
        if !beats {
            continue;
        }
        heartbeats_at = due + heartbeat_every;
        let beat = |raft: Raft| async move { raft.trigger().heartbeat().await };
        trigger_all(period, leaders.into_iter().map(beat)).await;
    }
}

/// Switches openraft's election timer, which wakes its core.
fn set_election_timer(raft: &Raft, is_on: bool) {
    if raft.runtime_config().is_elect_enabled() != is_on {
        raft.runtime_config().elect(is_on);
    }
}

/// Awaits all triggers for at most `limit`, so that a replica with a full queue does not delay the others. An error
/// means that a replica has stopped, which is reported elsewhere.
async fn trigger_all<F: Future>(limit: Duration, probes: impl Iterator<Item = F>) {
    let _ = tokio::time::timeout(limit, futures::future::join_all(probes)).await;
}
