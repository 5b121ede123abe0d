//! Histories under partial failures. Each fault lasts until the status names it and the traffic has written again.

use std::time::Duration;

use caucus_tests::process::run_at;
use caucus_tests::report_skip;
use caucus_tests::servers::Servers;
use caucus_tests::strace::{Strace, Sync};
use caucus_tests::wait::{LIMIT, wait_until};

use super::faults::await_events;
use super::{Recorder, assert_accepted, program};

/// The recorder's first endpoint. No fault closes its port or stalls its disk.
const OBSERVER: u32 = 1;
const EVENTS: usize = 40;

#[derive(Debug, Clone, Copy)]
enum PartialFault {
    CutLink,
    OneWayCut,
    ClosedPort,
    /// Each sync takes this many seconds.
    Disk(u64),
}

/// Node 3 leads all data groups, and either it or node 2 runs the oracle.
const CASES: [(PartialFault, u32, &str); 8] = [
    (PartialFault::CutLink, 2, "only through another node"),
    (PartialFault::OneWayCut, 2, "only through another node"),
    (PartialFault::ClosedPort, 2, "node 3"),
    (PartialFault::ClosedPort, 3, "node 3"),
    (PartialFault::Disk(3), 2, "node 3 has waited"),
    (PartialFault::Disk(3), 3, "node 3 has waited"),
    (PartialFault::Disk(1800), 2, "node 3 has waited"),
    (PartialFault::Disk(1800), 3, "node 3 has waited"),
];

#[test]
fn etcd_validators_accept_histories_under_partial_failures() {
    let program = match program() {
        Ok(program) => program,
        Err(why) => return report_skip(why),
    };
    if !Strace::can_attach() {
        return report_skip("strace is not installed or not permitted to trace processes");
    }
    for traffic in ["etcd", "kubernetes"] {
        let servers = Servers::start(3, "[balance]\nauto = false");
        let name = format!("partial-{traffic}");
        let recorder = Recorder::start(program, &name, traffic, &servers.endpoints());
        for (fault, oracle, problem) in CASES {
            eprintln!("{traffic}: {fault:?} with the oracle on node {oracle}");
            servers.lead(oracle, 3);
            let strace = inject(&servers, fault);
            await_status(&servers, problem);
            await_events(&recorder, EVENTS);
            drop(strace);
            servers.wires().heal();
            await_status(&servers, "healthy");
        }
        let report = recorder.stop();
        drop(servers);
        eprint!("{traffic}: {}", assert_accepted(program, &report));
    }
}

fn inject(servers: &Servers, fault: PartialFault) -> Option<Strace> {
    match fault {
        PartialFault::CutLink => servers.wires().cut(&[(2, 3), (3, 2)]),
        PartialFault::OneWayCut => servers.wires().cut(&[(2, 3)]),
        PartialFault::ClosedPort => servers.wires().refuse(3),
        PartialFault::Disk(seconds) => {
            let delay = Sync::Slow(Duration::from_secs(seconds));
            return Some(Strace::syncs(servers.pid(3), delay, servers.dir()));
        }
    }
    None
}

fn await_status(servers: &Servers, text: &str) {
    let endpoint = format!("http://{}", servers.address(OBSERVER));
    wait_until(&format!("a status with `{text}`"), LIMIT, || {
        run_at(&endpoint, "cluster status").stdout.contains(text)
    });
}
