//! The fault implementations. Each one starts the fault, lets the workload continue, and ends the fault. The return
//! value measures the fault's effect. A fault without an effect proves nothing and fails the run.

use std::time::Duration;

use caucus_tests::servers::NodeClock;
use caucus_tests::strace::{Strace, Sync};
use caucus_tests::wait::{Stopwatch, pause, wait_for, wait_until};
use rustix::process::Signal;

use crate::LIMIT;
use crate::nemesis::{Nemesis, RESPONSES_DEGRADED, RESPONSES_PARTIAL};

/// The duration of a partition, which exceeds the duration of an election.
const CUT: Duration = Duration::from_secs(3);
const DELAYS: Duration = Duration::from_secs(4);
const DELAY: Duration = Duration::from_millis(60);
const SLOW_SYNC: Duration = Duration::from_millis(250);
/// The duration of a clock fault. A clock that runs 10% fast or slow drifts by half a second in this time.
const OTHER_CLOCK: Duration = Duration::from_secs(5);
/// The minimum offset at which a clock counts as skewed.
const OFF_MS_MIN: u64 = 200;

type WireDirections = Vec<(u32, u32)>;

impl Nemesis<'_> {
    pub(super) fn kill(&mut self, node: u32) -> u64 {
        self.servers.kill(node);
        self.await_responses("progress with a node down", RESPONSES_DEGRADED);
        self.servers.revive(node, NodeClock::Right);
        1
    }

    pub(super) fn kill_all(&mut self) -> u64 {
        self.servers.kill_all();
        let nodes = self.servers.nodes();
        nodes
            .clone()
            .for_each(|node| self.servers.spawn(node, NodeClock::Right));
        nodes.for_each(|node| self.servers.await_ready(node));
        self.await_responses("progress after the restart", 1);
        1
    }

    pub(super) fn pause(&mut self, node: u32, time: Duration) -> u64 {
        self.servers.signal(node, Signal::STOP);
        let stat = format!("/proc/{}/stat", self.servers.pid(node));
        wait_until("the node to be paused", LIMIT, || {
            let stat = std::fs::read_to_string(&stat).unwrap_or_default();
            stat.rsplit_once(") ")
                .is_some_and(|(_, rest)| rest.starts_with('T'))
        });
        self.await_responses_for("progress with a node paused", RESPONSES_DEGRADED, time);
        self.servers.signal(node, Signal::CONT);
        1
    }

    fn others(&self, node: u32) -> Vec<u32> {
        self.servers
            .nodes()
            .filter(|other| *other != node)
            .collect()
    }

    pub(super) fn from(&self, node: u32) -> WireDirections {
        self.others(node)
            .into_iter()
            .map(|other| (node, other))
            .collect()
    }

    pub(super) fn to(&self, node: u32) -> WireDirections {
        self.others(node)
            .into_iter()
            .map(|other| (other, node))
            .collect()
    }

    pub(super) fn cut_pair(&mut self, node: u32) -> u64 {
        let others = self.others(node);
        let other = others[self.random.below(others.len() as u64) as usize];
        self.cut(&[(node, other), (other, node)])
    }

    pub(super) fn cut_node(&mut self, node: u32) -> u64 {
        self.cut(&[self.from(node), self.to(node)].concat())
    }

    /// Cuts the given directions. Held messages arrive late or never.
    pub(super) fn cut(&mut self, ways: &[(u32, u32)]) -> u64 {
        let (held, passed) = self.count(ways);
        self.servers.wires().cut(ways);
        self.await_responses_for("progress during a partition", RESPONSES_PARTIAL, CUT);
        let (held_after, passed_after) = self.count(ways);
        // Allow for the data that was in flight at the time of the cut.
        let slack = 2 * ways.len() as u64;
        assert!(passed_after <= passed + slack, "data passed a cut wire");
        if self.random.below(2) == 0 {
            self.servers.wires().reset(ways);
        }
        self.servers.wires().heal();
        held_after - held
    }

    fn count(&self, ways: &[(u32, u32)]) -> (u64, u64) {
        let wires = self.servers.wires();
        (wires.held(ways), wires.passed(ways))
    }

    fn all(&self) -> WireDirections {
        self.servers
            .nodes()
            .flat_map(|node| self.from(node))
            .collect()
    }

    pub(super) fn delay(&mut self) -> u64 {
        let all = self.all();
        let before = self.servers.wires().passed(&all);
        self.servers.wires().delay(&all, DELAY);
        self.await_responses_for("progress on a slow network", RESPONSES_DEGRADED, DELAYS);
        let passed = self.servers.wires().passed(&all) - before;
        self.servers.wires().heal();
        passed
    }

    pub(super) fn resets(&mut self) -> u64 {
        let all = self.all();
        let begun = Stopwatch::start();
        let mut broken = 0;
        while begun.elapsed() < CUT {
            broken += self.servers.wires().reset(&all);
            self.await_responses("progress between connection resets", 1);
            (0..20).for_each(|_| pause());
        }
        self.await_responses("progress after connection resets", RESPONSES_DEGRADED);
        broken
    }

    pub(super) fn slow_sync(&mut self, node: u32) -> u64 {
        let pid = self.servers.pid(node);
        let strace = Strace::syncs(pid, Sync::Slow(SLOW_SYNC), self.servers.dir());
        self.await_responses_for("progress with a slow disk", RESPONSES_DEGRADED, CUT);
        strace.hits()
    }

    /// After a failed fsync the contents of the disk are unknown, although the next fsync may succeed. All replicas of
    /// the node must stop, or the node must exit.
    pub(super) fn fail_sync(&mut self, node: u32) -> u64 {
        let pid = self.servers.pid(node);
        let strace = Strace::syncs(pid, Sync::FailsOnce, self.servers.dir());
        wait_until("the node to stop after a failed fsync", LIMIT, || {
            let stopped = self.servers.stopped_replicas(node);
            self.servers.ended(node).is_some() || stopped.is_some_and(|stopped| stopped > 0)
        });
        let hits = strace.hits();
        drop(strace);
        self.await_responses("progress with a node stopped", RESPONSES_DEGRADED);
        // The node exits on its own, so that its supervisor restarts it.
        assert_eq!(self.servers.await_end(node), Some(1), "node {node}");
        self.servers.revive(node, NodeClock::Right);
        hits
    }

    /// The node may stop if its disk has no free block, but it must not return wrong results.
    pub(super) fn full_disk(&mut self, node: u32) -> u64 {
        self.servers.fill(node);
        wait_until("the node to detect its full disk", LIMIT, || {
            self.servers.ended(node).is_some() || self.is_full(node)
        });
        self.await_responses_for("progress with a full disk", RESPONSES_PARTIAL, CUT);
        self.servers.free_disk(node);
        // Stopped replicas restart automatically. If an fsync failed, the node exits and needs a supervisor.
        wait_until("the node to recover or exit", LIMIT, || {
            let has_recovered =
                !self.is_full(node) && self.servers.stopped_replicas(node) == Some(0);
            has_recovered || self.servers.ended(node).is_some()
        });
        if self.servers.ended(node).is_some() {
            self.servers.await_end(node);
            self.servers.revive(node, NodeClock::Right);
        }
        1
    }

    fn is_full(&self, node: u32) -> bool {
        let status = self.servers.status(node);
        let errors = status.map(|status| status["errors"].to_string());
        errors.is_some_and(|errors| errors.contains("NOSPACE"))
    }

    pub(super) fn skew_clock(&mut self, node: u32, clock: NodeClock) -> u64 {
        self.servers.stop(node);
        self.servers.revive(node, clock);
        self.await_responses_for(
            "progress with a skewed clock",
            RESPONSES_DEGRADED,
            OTHER_CLOCK,
        );
        let off = self.servers.clock_off_ms(node);
        self.servers.stop(node);
        self.servers.revive(node, NodeClock::Right);
        off.saturating_sub(OFF_MS_MIN)
    }

    /// Restarts a node with an empty data directory, and restores its data afterwards.
    pub(super) fn wipe(&mut self, node: u32) -> u64 {
        self.servers.kill(node);
        self.servers.lose_data(node);
        self.servers.spawn(node, NodeClock::Right);
        let ended = wait_for("the wiped node to be rejected", LIMIT, || {
            self.servers.ended(node)
        });
        let output = self.servers.log_output(node);
        assert_eq!(ended.code(), Some(2), "{output}");
        let last = output.lines().last().unwrap_or_default();
        assert!(last.contains("the cluster refuses this node"), "{last}");
        self.servers.await_end(node);
        self.await_responses("progress with a node down", RESPONSES_DEGRADED);
        self.servers.restore_data(node);
        self.servers.revive(node, NodeClock::Right);
        1
    }
}
