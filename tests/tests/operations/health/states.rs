//! One cluster goes through every failure state. In each, all health surfaces agree with the outcome of real writes.

use std::fs;
use std::time::Duration;

use caucus_tests::corruption::{corrupt_value, incompressible};
use caucus_tests::servers::{NodeClock, Servers};
use caucus_tests::wait::{LIMIT, Stopwatch, pause};
use caucus_tests::{kv, programs, report_skip};
use rustix::process::Signal;
use serde_json::json;

use crate::health::surfaces::{Expected, Surfaces};

/// Surfaces are read through this node, which no fault stops.
const OBSERVER: u32 = 1;
/// Generous for a loaded machine, and below the 30 s after which the balancer suspects a node.
const DETECTION_LIMIT: Duration = Duration::from_secs(20);

const RESERVE_BYTES: u64 = 32 << 20;

const DEGRADED: &str = "CaucusClusterDegraded";
const UNAVAILABLE: &str = "CaucusClusterUnavailable";

struct State {
    name: &'static str,
    enter: fn(&mut Servers),
    expected: Expected,
    /// Ends the fault. With `None`, the fault lasts until the end of the test.
    leave: Option<fn(&mut Servers)>,
}

const HEALTHY: Expected = Expected {
    status: "healthy",
    problem: None,
    isro: "rw",
    alerts: &[],
};

const fn degraded(
    kind: &'static str,
    words: &'static [&'static str],
    alerts: &'static [&'static str],
) -> Expected {
    Expected {
        status: "degraded",
        problem: Some((kind, words)),
        isro: "rw",
        alerts,
    }
}

const SILENT: Expected = degraded("node_silent", &["node 3", "start it"], &[DEGRADED]);
const UNREACHABLE: Expected = degraded(
    "node_unreachable",
    &["node 3", "resolve and reach"],
    &[DEGRADED],
);

const NODE_FAULTS: [State; 5] = [
    State {
        name: "a stopped node",
        enter: |servers| servers.stop(3),
        expected: SILENT,
        leave: Some(|servers| servers.revive(3, NodeClock::Right)),
    },
    State {
        name: "a frozen node",
        enter: |servers| servers.signal(3, Signal::STOP),
        expected: SILENT,
        leave: Some(|servers| servers.signal(3, Signal::CONT)),
    },
    State {
        name: "a node that reports but cannot be reached",
        enter: |servers| {
            servers.lead(OBSERVER, OBSERVER);
            servers.wires().refuse(3);
        },
        expected: UNREACHABLE,
        leave: Some(|servers| servers.wires().heal()),
    },
    State {
        name: "a leader that cannot be reached, and steps aside",
        enter: |servers| {
            servers.lead(OBSERVER, 3);
            servers.wires().refuse(3);
        },
        expected: UNREACHABLE,
        leave: Some(|servers| servers.wires().heal()),
    },
    State {
        name: "only the placement leader survives",
        enter: |servers| {
            servers.lead(OBSERVER, OBSERVER);
            [2, 3].into_iter().for_each(|node| servers.kill(node));
        },
        expected: Expected {
            status: "unavailable",
            problem: Some((
                "no_quorum",
                &[
                    "the placement group has",
                    "start a majority of nodes 1, 2, 3",
                ],
            )),
            isro: "null",
            alerts: &[UNAVAILABLE],
        },
        leave: Some(|servers| {
            [2, 3]
                .into_iter()
                .for_each(|n| servers.revive(n, NodeClock::Right))
        }),
    },
];

const STORAGE_FAULTS: [State; 4] = [
    State {
        name: "one full disk",
        enter: |servers| fill_reserve(servers, 3),
        expected: degraded(
            "disk_full",
            &["node 3", "remove other files"],
            &[DEGRADED, "CaucusDiskFull"],
        ),
        leave: Some(|servers| servers.free_disk(3)),
    },
    State {
        name: "all disks full",
        enter: |servers| servers.nodes().for_each(|node| fill_reserve(servers, node)),
        expected: Expected {
            status: "unavailable",
            problem: Some(("disk_full", &["writes to group", "remove other files"])),
            isro: "ro",
            alerts: &[UNAVAILABLE, "CaucusDiskFull"],
        },
        leave: Some(|servers| servers.nodes().for_each(|node| servers.free_disk(node))),
    },
    State {
        name: "failing backups",
        enter: break_backups,
        expected: degraded(
            "backup_failing",
            &["backups fail", "backup.to"],
            &[DEGRADED, "CaucusBackupFails"],
        ),
        leave: None,
    },
    State {
        name: "a corrupt table",
        enter: corrupt_table,
        expected: degraded(
            "corruption",
            &["node 3", ".sst", "caucus rejoin", "caucus node replace 3"],
            &[DEGRADED, "CaucusBackupFails", "CaucusStoreCorrupt"],
        ),
        leave: None,
    },
];

/// Leaves half of the reserve free, as a disk that fills gradually does.
fn fill_reserve(servers: &Servers, node: u32) {
    let disk = rustix::fs::statvfs(servers.disk(node)).expect("the disk is mounted");
    let ballast = disk.f_bavail * disk.f_frsize - RESERVE_BYTES / 2;
    fs::write(
        servers.disk(node).join("ballast"),
        vec![1; ballast as usize],
    )
    .expect("failed to write the ballast file");
}

/// Restarts the cluster with a backup destination under a regular file.
fn break_backups(servers: &mut Servers) {
    servers.kill_all();
    for node in servers.nodes() {
        let config = servers.dir().join(format!("node-{node}.toml"));
        let text = fs::read_to_string(&config).expect("a configuration");
        let destination = config.join("backups");
        fs::write(&config, format!("{text}[backup]\nto = {destination:?}\n")).expect("a file");
        servers.spawn(node, NodeClock::Right);
    }
    servers.nodes().for_each(|node| servers.await_ready(node));
}

/// Corrupts a block on node 3 that no request reads.
fn corrupt_table(servers: &mut Servers) {
    let mut client = servers.client(3);
    for number in 0..20 {
        kv::put(
            &mut client,
            &format!("/cold/a/{number:02}"),
            &json!(incompressible(number)),
        );
    }
    // A restart proves that the node has applied the writes, and the stop after it flushes them.
    servers.stop(3);
    servers.revive(3, NodeClock::Right);
    servers.stop(3);
    corrupt_value(&servers.disk(3).join("data"), &incompressible(10));
    servers.spawn(3, NodeClock::Right);
}

/// Like `wait_until`, but the panic shows the last difference.
fn await_ok(what: &str, limit: Duration, mut check: impl FnMut() -> Result<(), String>) {
    let begun = Stopwatch::start();
    while let Err(difference) = check() {
        assert!(begun.elapsed() < limit, "{what}: {difference}");
        pause();
    }
}

fn go_through(states: &[State], needs_disks: bool) {
    if let Err(why) = programs::require(&["promtool"]) {
        return report_skip(&why);
    }
    // Without automatic repair, a corrupt store lasts until every surface has shown it.
    let settings = format!(
        "[balance]\nauto_rebuild = false\n[storage]\nfree_space_reserve_bytes = {RESERVE_BYTES}"
    );
    let mut servers = Servers::start(3, &settings);
    if needs_disks && !servers.have_disks() {
        return report_skip("cannot mount file systems on this machine");
    }
    let node = OBSERVER;
    await_ok("healthy", LIMIT, || {
        Surfaces {
            servers: &servers,
            node,
        }
        .check(&HEALTHY)
    });
    for state in states {
        (state.enter)(&mut servers);
        let surfaces = Surfaces {
            servers: &servers,
            node,
        };
        let entered = Stopwatch::start();
        await_ok(state.name, DETECTION_LIMIT, || {
            surfaces.api(&state.expected)
        });
        eprintln!("{}: reported after {:?}", state.name, entered.elapsed());
        await_ok(state.name, LIMIT, || surfaces.check(&state.expected));
        if let Some(leave) = state.leave {
            leave(&mut servers);
            let recovery = format!("recovery from {}", state.name);
            await_ok(&recovery, LIMIT, || {
                Surfaces {
                    servers: &servers,
                    node,
                }
                .api(&HEALTHY)
            });
        }
    }
}

#[test]
fn all_surfaces_agree_with_writes_when_nodes_fail() {
    go_through(&NODE_FAULTS, false);
}

#[test]
fn all_surfaces_agree_with_writes_when_storage_fails() {
    go_through(&STORAGE_FAULTS, true);
}
