//! The nemesis: it schedules faults and records evidence that they took effect.

use std::time::Duration;

use crate::LIMIT;
use crate::scene::Scene;
use caucus_history::history::Type;
use caucus_tests::random::Random;
use caucus_tests::servers::{Clock, Servers};
use caucus_tests::strace::Strace;
use caucus_tests::wait::{Stopwatch, wait_until};
use serde_json::json;

/// The number of responses to wait for between two faults, while the cluster is healthy.
const WHOLE: usize = 150;
/// The number of responses to wait for while a node is down.
pub(super) const WITHOUT: usize = 100;
/// The number of responses to wait for while some groups may be unreachable and block their clients.
pub(super) const BESIDE: usize = 10;

/// A fault that the nemesis can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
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
    Dumb,
    /// A node's incoming traffic is blocked.
    Deaf,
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

impl Fault {
    /// All faults.
    pub(super) const ALL: [Fault; 16] = [
        Fault::Kill,
        Fault::KillAll,
        Fault::Pause,
        Fault::PauseLong,
        Fault::CutPair,
        Fault::CutNode,
        Fault::Dumb,
        Fault::Deaf,
        Fault::Delay,
        Fault::Resets,
        Fault::SlowSync,
        Fault::FailSync,
        Fault::FullDisk,
        Fault::ClockOff,
        Fault::ClockRate,
        Fault::Wipe,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kill",
            Fault::KillAll => "kill-all",
            Fault::Pause => "pause",
            Fault::PauseLong => "pause-long",
            Fault::CutPair => "cut-pair",
            Fault::CutNode => "cut-node",
            Fault::Dumb => "dumb",
            Fault::Deaf => "deaf",
            Fault::Delay => "delay",
            Fault::Resets => "resets",
            Fault::SlowSync => "slow-sync",
            Fault::FailSync => "fail-sync",
            Fault::FullDisk => "full-disk",
            Fault::ClockOff => "clock-off",
            Fault::ClockRate => "clock-rate",
            Fault::Wipe => "wipe",
        }
    }

    /// Checks that this host supports the fault. The error names the missing prerequisite.
    pub(super) fn is_possible(self, servers: &Servers) -> Result<(), &'static str> {
        match self {
            Fault::SlowSync | Fault::FailSync if !Strace::is_here() => {
                Err("strace is not installed")
            }
            Fault::ClockOff | Fault::ClockRate
                if caucus_tests::servers::libfaketime().is_none() =>
            {
                Err("libfaketime is not installed")
            }
            Fault::FullDisk if !servers.have_disks() => Err("cannot mount small disks"),
            _ => Ok(()),
        }
    }
}

/// The task that injects faults.
pub(super) struct Nemesis<'r> {
    pub(super) servers: &'r mut Servers,
    pub(super) scene: &'r Scene,
    pub(super) random: Random,
}

impl Nemesis<'_> {
    /// Injects each fault once, then random ones until `time` has elapsed. Returns the injected faults.
    pub(super) fn play(&mut self, faults: &[Fault], time: Duration) -> Vec<Fault> {
        let begun = Stopwatch::start();
        let mut done = Vec::new();
        let mut ahead = faults.to_vec();
        while !ahead.is_empty() || begun.elapsed() < time {
            let fault = match ahead.len() {
                0 => faults[self.random.below(faults.len() as u64) as usize],
                len => ahead.swap_remove(self.random.below(len as u64) as usize),
            };
            self.go_on("progress before a fault", WHOLE);
            self.strike(fault);
            done.push(fault);
        }
        self.go_on("progress after the last fault", WHOLE);
        done
    }

    /// Waits for `more` additional successful transactions.
    pub(super) fn go_on(&self, what: &str, more: usize) {
        let answered = || self.scene.recorder.count("txn", Type::Ok);
        let goal = answered() + more;
        wait_until(what, LIMIT, || answered() >= goal);
    }

    /// Like `go_on`, but also waits for at least `time`, because some faults take time to have an effect.
    pub(super) fn go_on_for(&self, what: &str, more: usize, time: Duration) {
        let begun = Stopwatch::start();
        self.go_on(what, more);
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

    pub(super) fn strike(&mut self, fault: Fault) {
        let node = match fault {
            Fault::PauseLong => self.servers.busiest(),
            _ => self.victim(),
        };
        self.say(fault, json!({"step": "begin", "node": node}));
        let effect = match fault {
            Fault::Kill => self.kill(node),
            Fault::KillAll => self.kill_all(),
            Fault::Pause => self.pause(node, Duration::ZERO),
            Fault::PauseLong => self.pause(node, crate::leases::TTL_MAX + Duration::from_secs(2)),
            Fault::CutPair => self.cut_pair(node),
            Fault::CutNode => self.cut_node(node),
            Fault::Dumb => self.cut(&self.from(node)),
            Fault::Deaf => self.cut(&self.to(node)),
            Fault::Delay => self.delay(),
            Fault::Resets => self.resets(),
            Fault::SlowSync => self.slow_sync(node),
            Fault::FailSync => self.fail_sync(node),
            Fault::FullDisk => self.full_disk(node),
            Fault::ClockOff => {
                let off = ["+3600s", "-3600s"][self.random.below(2) as usize];
                self.another_clock(node, Clock::Off(off))
            }
            Fault::ClockRate => {
                let rate = ["x1.1", "x0.9"][self.random.below(2) as usize];
                self.another_clock(node, Clock::Rate(rate))
            }
            Fault::Wipe => self.wipe(node),
        };
        self.say(
            fault,
            json!({"step": "end", "node": node, "effect": effect}),
        );
    }

    fn say(&self, fault: Fault, value: serde_json::Value) {
        self.scene
            .recorder
            .say(Type::Info, "nemesis", fault.name(), value);
    }
}
