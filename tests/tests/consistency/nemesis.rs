//! The nemesis: it schedules faults and records evidence that they took effect.

use std::time::Duration;

use crate::LIMIT;
use crate::scene::RunContext;
use caucus_history::history::Type;
use caucus_tests::random::Random;
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::strace::Strace;
use caucus_tests::wait::{Stopwatch, wait_until};
use serde_json::json;

/// The number of responses to wait for between two faults, while the cluster is healthy.
const RESPONSES_HEALTHY: usize = 150;
/// The number of responses to wait for while a node is down.
pub(super) const RESPONSES_DEGRADED: usize = 100;
/// The number of responses to wait for while some groups may be unreachable and block their clients.
pub(super) const RESPONSES_PARTIAL: usize = 10;

/// A fault that the nemesis can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NemesisFault {
    /// One node is killed with SIGKILL and restarted.
    Kill,
    /// All nodes are killed at the same time and restarted.
    KillAll,
    /// One node is paused and resumed.
    Pause,
    /// The node that leads the most groups is paused for longer than the lease TTL.
    PauseLong,
    /// Two nodes are partitioned from each other.
    CutPair,
    /// One node is partitioned from all others.
    CutNode,
    /// A node's outgoing traffic is blocked.
    BlockOutbound,
    /// A node's incoming traffic is blocked.
    BlockInbound,
    /// All peer traffic is delayed.
    Delay,
    /// Connections are reset repeatedly.
    Resets,
    /// A node's fsyncs are slow.
    SlowSync,
    /// A node's fsyncs fail once, and the node must stop.
    FailSync,
    /// A node's disk is full.
    FullDisk,
    /// A node's wall clock is an hour ahead or behind.
    ClockOff,
    /// A node's clocks run too fast or too slowly.
    ClockRate,
    /// A node restarts without its data and must be rejected.
    Wipe,
}

impl NemesisFault {
    /// All faults.
    pub(super) const ALL: [NemesisFault; 16] = [
        NemesisFault::Kill,
        NemesisFault::KillAll,
        NemesisFault::Pause,
        NemesisFault::PauseLong,
        NemesisFault::CutPair,
        NemesisFault::CutNode,
        NemesisFault::BlockOutbound,
        NemesisFault::BlockInbound,
        NemesisFault::Delay,
        NemesisFault::Resets,
        NemesisFault::SlowSync,
        NemesisFault::FailSync,
        NemesisFault::FullDisk,
        NemesisFault::ClockOff,
        NemesisFault::ClockRate,
        NemesisFault::Wipe,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            NemesisFault::Kill => "kill",
            NemesisFault::KillAll => "kill-all",
            NemesisFault::Pause => "pause",
            NemesisFault::PauseLong => "pause-long",
            NemesisFault::CutPair => "cut-pair",
            NemesisFault::CutNode => "cut-node",
            NemesisFault::BlockOutbound => "dumb",
            NemesisFault::BlockInbound => "deaf",
            NemesisFault::Delay => "delay",
            NemesisFault::Resets => "resets",
            NemesisFault::SlowSync => "slow-sync",
            NemesisFault::FailSync => "fail-sync",
            NemesisFault::FullDisk => "full-disk",
            NemesisFault::ClockOff => "clock-off",
            NemesisFault::ClockRate => "clock-rate",
            NemesisFault::Wipe => "wipe",
        }
    }

    /// Checks that this host supports the fault. The error names the missing prerequisite.
    pub(super) fn is_possible(self, servers: &Servers) -> Result<(), &'static str> {
        match self {
            NemesisFault::SlowSync | NemesisFault::FailSync if !Strace::can_attach() => {
                Err("strace is not installed or not permitted to trace processes")
            }
            NemesisFault::ClockOff | NemesisFault::ClockRate
                if caucus_tests::servers::libfaketime().is_none() =>
            {
                Err("libfaketime is not installed")
            }
            NemesisFault::FullDisk if !servers.have_disks() => Err("cannot mount small disks"),
            _ => Ok(()),
        }
    }
}

/// The task that injects faults.
pub(super) struct Nemesis<'r> {
    pub(super) servers: &'r mut Servers,
    pub(super) scene: &'r RunContext,
    pub(super) random: Random,
}

impl Nemesis<'_> {
    /// Injects each fault once, then random ones until `time` has elapsed. Returns the injected faults.
    pub(super) fn play(&mut self, faults: &[NemesisFault], time: Duration) -> Vec<NemesisFault> {
        let begun = Stopwatch::start();
        let mut done = Vec::new();
        let mut ahead = faults.to_vec();
        while !ahead.is_empty() || begun.elapsed() < time {
            let fault = match ahead.len() {
                0 => faults[self.random.below(faults.len() as u64) as usize],
                len => ahead.swap_remove(self.random.below(len as u64) as usize),
            };
            self.await_responses("progress before a fault", RESPONSES_HEALTHY);
            self.inject(fault);
            done.push(fault);
        }
        self.await_responses("progress after the last fault", RESPONSES_HEALTHY);
        done
    }

    /// Waits for `more` additional successful transactions.
    pub(super) fn await_responses(&self, what: &str, more: usize) {
        let answered = || self.scene.recorder.count("txn", Type::Ok);
        let goal = answered() + more;
        wait_until(what, LIMIT, || answered() >= goal);
    }

    /// Like `await_responses`, but also waits for at least `time`, because some faults take time to have an effect.
    pub(super) fn await_responses_for(&self, what: &str, more: usize, time: Duration) {
        let begun = Stopwatch::start();
        self.await_responses(what, more);
        wait_until(what, LIMIT, || begun.elapsed() >= time);
    }

    /// Picks a random node, the node that leads the most groups, or the placement leader.
    pub(super) fn victim(&mut self) -> u32 {
        match self.random.below(3) {
            0 => {
                let mut nodes = self.servers.nodes();
                let at = self.random.below(nodes.clone().count() as u64);
                nodes.nth(at as usize).expect("the cluster has nodes")
            }
            1 => self.servers.busiest(),
            _ => self.servers.oracle(),
        }
    }

    pub(super) fn inject(&mut self, fault: NemesisFault) {
        let node = match fault {
            NemesisFault::PauseLong => self.servers.busiest(),
            _ => self.victim(),
        };
        self.record_event(fault, json!({"step": "begin", "node": node}));
        let effect = match fault {
            NemesisFault::Kill => self.kill(node),
            NemesisFault::KillAll => self.kill_all(),
            NemesisFault::Pause => self.pause(node, Duration::ZERO),
            NemesisFault::PauseLong => {
                self.pause(node, crate::leases::TTL_MAX + Duration::from_secs(2))
            }
            NemesisFault::CutPair => self.cut_pair(node),
            NemesisFault::CutNode => self.cut_node(node),
            NemesisFault::BlockOutbound => self.cut(&self.from(node)),
            NemesisFault::BlockInbound => self.cut(&self.to(node)),
            NemesisFault::Delay => self.delay(),
            NemesisFault::Resets => self.resets(),
            NemesisFault::SlowSync => self.slow_sync(node),
            NemesisFault::FailSync => self.fail_sync(node),
            NemesisFault::FullDisk => self.full_disk(node),
            NemesisFault::ClockOff => {
                let off = ["+3600s", "-3600s"][self.random.below(2) as usize];
                self.skew_clock(node, NodeClock::Off(off))
            }
            NemesisFault::ClockRate => {
                let rate = ["x1.1", "x0.9"][self.random.below(2) as usize];
                self.skew_clock(node, NodeClock::Rate(rate))
            }
            NemesisFault::Wipe => self.wipe(node),
        };
        self.record_event(
            fault,
            json!({"step": "end", "node": node, "effect": effect}),
        );
    }

    fn record_event(&self, fault: NemesisFault, value: serde_json::Value) {
        self.scene
            .recorder
            .record_event(Type::Info, "nemesis", fault.name(), value);
    }
}
