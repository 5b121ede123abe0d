//! Disk-stall detection, and other stalls (shard/protocols/partial-failures.md).
//!
//! A *stall* is the time for which a replica has been waiting for something that a leader needs. Each replica samples its
//! longest stall with every heartbeat, and a follower reports the longest of its recent samples to the leader.
//! [`crate::step_aside`] acts on the samples.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_peer::Peers;
use caucus_planted as planted;
use caucus_sync::{Mutex, watch};
use openraft::Raft;
use openraft::storage::RaftStateMachine;
use tokio::time::Instant;

use crate::Options;
use crate::quorum_wait::QuorumWait;
use crate::types::TypeConfig;

/// A replica remembers a stall for one to two of these periods.
const MEMORY: Duration = Duration::from_secs(5);
/// The part of an outage of the oracle that does not count. It covers an election, or the switch to a relay.
const ORACLE_GRACE: Duration = Duration::from_secs(2);
/// The interval at which openraft's core must respond to a request.
const PING_INTERVAL: Duration = Duration::from_secs(4);
/// A core that hangs for this long without waiting for storage needs a new process.
const CORE_HANG_MAX: Duration = Duration::from_secs(60);

/// What a replica is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallCause {
    /// The node writes or syncs the log, or probes its disk.
    Disk,
    /// The replica applies a committed entry.
    Apply,
    /// openraft's core does not respond.
    Core,
    /// No other node can connect to this node.
    Port,
    /// The node cannot reach the placement leader.
    Oracle,
    /// A quorum responds late to this leader's heartbeats, or not at all.
    Quorum,
}

impl StallCause {
    /// Whether the cause lies in the node, and not in the network or in other nodes.
    pub fn is_local(self) -> bool {
        matches!(
            self,
            StallCause::Disk | StallCause::Apply | StallCause::Core
        )
    }

    /// The factor by which a leader's stall must exceed those of a quorum.
    pub(crate) fn margin(self) -> u32 {
        match self {
            // A follower that responds has an open port. If the closed port is the oracle's, it stalls the followers too.
            StallCause::Port => 1,
            StallCause::Disk
            | StallCause::Apply
            | StallCause::Core
            | StallCause::Oracle
            | StallCause::Quorum => 4,
        }
    }

    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            StallCause::Disk => "disk",
            StallCause::Apply => "apply",
            StallCause::Core => "core",
            StallCause::Port => "port",
            StallCause::Oracle => "oracle",
            StallCause::Quorum => "quorum",
        }
    }
}

/// A stall that was in progress when it was sampled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stall {
    /// Its duration until then.
    pub lasted: Duration,
    /// Its cause.
    pub cause: StallCause,
}

fn stall(cause: StallCause, since: Option<Instant>) -> Option<Stall> {
    let lasted = since?.elapsed();
    Some(Stall { lasted, cause })
}

/// The start of a wait that is in progress.
#[derive(Debug, Default)]
pub(crate) struct WaitClock(Mutex<Option<Instant>>);

impl WaitClock {
    /// Starts the wait unless it is in progress, or ends it.
    pub(crate) fn set(&self, is_waiting: bool) {
        let mut since = self.0.lock().expect("the mutex is not poisoned");
        *since = is_waiting.then(|| since.unwrap_or_else(Instant::now));
    }

    pub(crate) fn since(&self) -> Option<Instant> {
        *self.0.lock().expect("the mutex is not poisoned")
    }
}

/// The waits that affect all replicas of a node.
pub(crate) struct NodeWaits {
    pub(crate) disk: Arc<WaitClock>,
    /// The wait for a probe of the disk, which also runs on an idle node.
    pub(crate) disk_probe: Arc<WaitClock>,
    pub(crate) oracle: WaitClock,
    pub(crate) peers: Arc<Peers>,
}

impl NodeWaits {
    fn network_stall(&self, group: u32) -> Option<Stall> {
        let port = stall(StallCause::Port, self.peers.unreachable_since());
        // Group 0 is the placement group, whose leader is the oracle.
        let oracle = self.oracle.since().filter(|_| group != 0);
        let oracle = stall(StallCause::Oracle, oracle.map(|since| since + ORACLE_GRACE));
        port.max(oracle)
    }
}

/// The stalls of one replica.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    samples: Mutex<StallSamples>,
    core: Arc<WaitClock>,
    /// Whether the last sample has reached the limit.
    pub(crate) is_stalled: watch::Sender<bool>,
    /// Like `is_stalled`, but a quorum's late responses count only if it confirms no leadership either.
    pub(crate) is_unresponsive: watch::Sender<bool>,
    /// A leader's wait for a confirmation by its stalled quorum.
    pub(crate) confirmation: WaitClock,
    /// The last term in which this replica has stepped aside, or which it knows to have ended.
    pub(crate) abandoned_term: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct StallSamples {
    /// The applied index while it is behind the commit index, and the time at which it was first sampled.
    applying: Option<(u64, Instant)>,
    /// The longest samples of the current period and of the one before.
    longest: [Duration; 2],
    period_start: Option<Instant>,
    /// The last sample that reached the limit, and its time.
    last: Option<(Stall, Instant)>,
    pinged_at: Option<Instant>,
    quorum: QuorumWait,
    /// Whether no quorum has accepted a heartbeat within the limit.
    lacks_quorum: bool,
    /// Whether the node is shutting down.
    is_stopping: bool,
    /// The time for which only the core has been waited for. It counts samples, because a paused process has not hung.
    core_hang: Duration,
}

impl Stalls {
    fn lock(&self) -> MutexGuard<'_, StallSamples> {
        self.samples.lock().expect("the mutex is not poisoned")
    }

    /// Ends the replica's leadership of all terms up to this one. Returns whether that is news.
    pub(crate) fn abandon(&self, term: u64) -> bool {
        let raise = |last: &mut u64| std::mem::replace(last, term.max(*last)) < term;
        // Every append calls this, and the read lock is cheaper.
        let is_new = *self.abandoned_term.borrow() < term;
        is_new && self.abandoned_term.send_if_modified(raise)
    }

    /// Counts the replica as unresponsive from its next sample. If all nodes stop at once, no client port accepts keepalives.
    pub(crate) fn set_stopping(&self) {
        self.lock().is_stopping = true;
    }

    /// Returns the longest recent stall.
    pub(crate) fn recent(&self) -> Duration {
        let [current, earlier] = self.lock().longest;
        current.max(earlier)
    }

    /// Returns the last stall that reached the limit, if that was at most `age_max` ago.
    pub(crate) fn within(&self, age_max: Duration) -> Option<Stall> {
        let (stall, at) = self.lock().last?;
        (at.elapsed() <= age_max).then_some(stall)
    }

    pub(crate) fn lacks_quorum(&self) -> bool {
        self.lock().lacks_quorum
    }

    /// Whether openraft's core has hung for so long that only a new process can help.
    pub(crate) fn is_core_lost(&self) -> bool {
        self.lock().core_hang >= CORE_HANG_MAX
    }

    /// Records the longest of the replica's own stalls and those of its node. Returns it if it has reached the limit.
    pub(crate) fn sample(
        &self,
        [quorum, apply, core]: [Option<Stall>; 3],
        (node, group): (&NodeWaits, u32),
        options: &Options,
    ) -> Option<Stall> {
        let limit = options.contact_timeout();
        let interval = Duration::from_millis(options.heartbeat_interval_ms);
        let probe = stall(StallCause::Disk, node.disk_probe.since());
        let disk = stall(StallCause::Disk, node.disk.since()).max(probe);
        let storage = disk.max(apply);
        let core = core.filter(|_| storage.is_none_or(|it| it.lasted < limit));
        let hang = core.map_or(Duration::ZERO, |_| self.lock().core_hang + interval);
        self.lock().core_hang = hang;
        let own = storage.max(core).max(node.network_stall(group));
        self.review_responsiveness(own, limit);
        let longest = own.max(quorum);
        let lasted = longest.map_or(Duration::ZERO, |stall| stall.lasted);
        self.lock().record(lasted);
        let is_stalled = lasted >= limit;
        let change = |was: &mut bool| std::mem::replace(was, is_stalled) != is_stalled;
        self.is_stalled.send_if_modified(change);
        let stall = longest.filter(|_| is_stalled)?;
        self.lock().last = Some((stall, Instant::now()));
        Some(stall)
    }

    /// Whether a leader must probe its quorum, which responds but has stalled it. A probe delays the confirmations of
    /// all groups on the node, so a heartbeat that a quorum has accepted within the probe's timeout replaces it.
    pub(crate) fn needs_confirmation(&self, quorum: Option<Stall>, options: &Options) -> bool {
        let is_stalled = quorum.is_some_and(|it| it.lasted >= options.contact_timeout());
        let is_recent = self.lock().quorum.silence < options.lease()
            && !planted::is(planted::SLOW_QUORUM_SUSPENDS_EXPIRY);
        let is_in_doubt = is_stalled && !is_recent;
        self.confirmation.set(is_in_doubt);
        is_in_doubt && !self.lacks_quorum()
    }

    /// `own` is the longest stall whose cause is not the quorum.
    fn review_responsiveness(&self, own: Option<Stall>, limit: Duration) {
        let longest = own.max(stall(StallCause::Quorum, self.confirmation.since()));
        let is_stopping = self.lock().is_stopping;
        let is_unresponsive =
            is_stopping || self.lacks_quorum() || longest.is_some_and(|it| it.lasted >= limit);
        let change = |was: &mut bool| std::mem::replace(was, is_unresponsive) != is_unresponsive;
        self.is_unresponsive.send_if_modified(change);
    }

    /// Returns the wait for the core's response to a ping, and sends the next ping when it is due.
    pub(crate) fn of_core(
        &self,
        raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    ) -> Option<Stall> {
        let (waiting, mut samples) = (self.core.since(), self.lock());
        let pinged_at = samples.pinged_at.get_or_insert_with(Instant::now);
        if waiting.is_none() && pinged_at.elapsed() >= PING_INTERVAL {
            *pinged_at = Instant::now();
            self.core.set(true);
            let (raft, core) = (raft.clone(), self.core.clone());
            tokio::spawn(async move {
                // A core that has stopped is reported as such.
                let _ = raft.with_raft_state(|_| ()).await;
                core.set(false);
            });
        }
        stall(StallCause::Core, waiting)
    }

    /// Returns the result of [`QuorumWait::sample`]. `voters` is `None` unless the replica leads.
    pub(crate) fn of_quorum(
        &self,
        voters: Option<(u64, &[BTreeSet<u64>])>,
        knows_leader: bool,
        accepted: impl Fn(u64) -> Option<Range<Instant>>,
        options: &Options,
    ) -> Option<Stall> {
        let mut samples = self.lock();
        let Some(voters) = voters else {
            samples.quorum.end(knows_leader);
            samples.lacks_quorum = false;
            return None;
        };
        let lasted = samples.quorum.sample(voters, accepted, options);
        samples.lacks_quorum = samples.quorum.silence >= options.contact_timeout();
        let cause = StallCause::Quorum;
        Some(Stall { lasted, cause })
    }

    /// Returns the time for which the applied index has stayed behind the commit index without advancing.
    pub(crate) fn of_apply(&self, applied: u64, is_behind: bool) -> Option<Stall> {
        let mut samples = self.lock();
        let earlier = samples.applying.filter(|(index, _)| *index == applied);
        samples.applying = is_behind.then(|| earlier.unwrap_or((applied, Instant::now())));
        stall(StallCause::Apply, samples.applying.map(|(_, since)| since))
    }
}

impl StallSamples {
    fn record(&mut self, lasted: Duration) {
        let start = self.period_start.get_or_insert_with(Instant::now);
        if start.elapsed() >= MEMORY {
            *start = Instant::now();
            self.longest = [Duration::ZERO, self.longest[0]];
        }
        self.longest[0] = self.longest[0].max(lasted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stopping_replica_is_unresponsive() {
        let stalls = Stalls::default();
        stalls.set_stopping();
        stalls.review_responsiveness(None, Duration::from_secs(1));
        assert!(*stalls.is_unresponsive.borrow());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_quorum_makes_its_leader_unresponsive_only_without_confirmations() {
        let (stalls, options) = (Stalls::default(), Options::default());
        let (lasted, cause) = (options.contact_timeout(), StallCause::Quorum);
        stalls.lock().quorum.silence = options.lease();
        assert!(!stalls.needs_confirmation(None, &options));
        for confirms in [true, true, false, false, true] {
            assert!(stalls.needs_confirmation(Some(Stall { lasted, cause }), &options));
            tokio::time::advance(lasted).await;
            stalls.confirmation.set(!confirms);
            stalls.review_responsiveness(None, lasted);
            assert_eq!(*stalls.is_unresponsive.borrow(), !confirms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_recent_heartbeat_replaces_the_probe_of_a_slow_quorum() {
        let (stalls, options) = (Stalls::default(), Options::default());
        let (lasted, cause) = (options.contact_timeout(), StallCause::Quorum);
        stalls.confirmation.set(true);
        stalls.lock().quorum.silence = options.lease() / 2;
        assert!(!stalls.needs_confirmation(Some(Stall { lasted, cause }), &options));
        tokio::time::advance(lasted).await;
        stalls.review_responsiveness(None, lasted);
        assert!(!*stalls.is_unresponsive.borrow());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_is_remembered_for_at_least_one_period() {
        let (stalls, long) = (Stalls::default(), Duration::from_secs(3));
        let mut remembered = Vec::new();
        for sample in [Duration::ZERO, long]
            .into_iter()
            .chain([Duration::ZERO; 3])
        {
            stalls.lock().record(sample);
            remembered.push(stalls.recent() == long);
            tokio::time::advance(MEMORY / 2).await;
        }
        assert_eq!(remembered, [false, true, true, true, false]);
    }
}
