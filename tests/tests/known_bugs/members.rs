//! Debian's etcd: three members on loopback that can be killed, paused and restarted.

use caucus_tests::http::Client;
use caucus_tests::wait::{LIMIT, wait_for};
use caucus_tests::wires::Wires;
use caucus_tests::{ports, process::ChildProcess, programs, report_skip};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use tempfile::TempDir;

use crate::gateway::EtcdGatewayClient;

const ETCD: &str = "etcd";
pub(super) const COUNT: usize = 3;

/// Returns a member's client port. Its peer port is the next one.
fn port(base: u16, member: usize) -> u16 {
    base + 10 * u16::try_from(member).expect("the member index fits in a u16")
}

/// Returns a member's node id in the proxied network.
pub(super) fn number(member: usize) -> u32 {
    u32::try_from(member).expect("the member index fits in a u32") + 1
}

/// A running etcd cluster.
pub(super) struct Members {
    processes: Vec<Option<ChildProcess>>,
    base: u16,
    options: Vec<String>,
    /// The number of process starts, which gives each start its own output files.
    starts: usize,
    /// The member ids that etcd assigned.
    ids: Vec<Value>,
    /// The proxies in front of the peer ports. etcd's connections do not identify the sender, so all traffic to a
    /// member's port uses the wire from 0 to its node id, which is its index plus one. Its responses use the reverse
    /// wire.
    pub(super) wires: Wires,
    dir: TempDir,
}

impl Members {
    /// Starts the members and waits until all are ready. Reports a skip and returns `None` if etcd is not installed.
    pub(super) fn start(options: &[&str]) -> Option<Members> {
        if let Err(why) = programs::require(&[ETCD]) {
            report_skip(&why);
            return None;
        }
        let base = ports::free_base(COUNT as u32);
        let inside: Vec<SocketAddr> = (0..COUNT)
            .map(|member| (Ipv4Addr::LOCALHOST, port(base, member) + 1).into())
            .collect();
        let mut members = Members {
            processes: (0..COUNT).map(|_| None).collect(),
            wires: Wires::new(&inside),
            base,
            options: options.iter().map(|option| (*option).to_owned()).collect(),
            starts: 0,
            ids: Vec::new(),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        };
        for member in 0..COUNT {
            members.spawn(member);
        }
        let ids = (0..COUNT).map(|member| members.serves(member));
        members.ids = ids.collect();
        Some(members)
    }

    /// Returns the client address of a member.
    pub(super) fn address(&self, member: usize) -> String {
        format!("127.0.0.1:{}", port(self.base, member))
    }

    /// Returns the client addresses of all members.
    pub(super) fn addresses(&self) -> Vec<String> {
        (0..COUNT).map(|member| self.address(member)).collect()
    }

    fn spawn(&mut self, member: usize) {
        let peer = |member| format!("http://{}", self.wires.proxy_address(number(member)));
        let inside = format!("http://127.0.0.1:{}", port(self.base, member) + 1);
        let all: Vec<String> = (0..COUNT)
            .map(|member| format!("n{member}={}", peer(member)))
            .collect();
        let client = format!("http://{}", self.address(member));
        let name = format!("n{member}");
        // The member is killed when the thread that started it exits for any reason.
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", ETCD, "--name", &name, "--data-dir"])
            .arg(self.dir.path().join(&name))
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &inside])
            .args(["--initial-advertise-peer-urls", &peer(member)])
            .args(["--initial-cluster", &all.join(",")])
            // Skipping fsync is safe: the host stays up, so a killed process loses no written data.
            .arg("--unsafe-no-fsync")
            .args(&self.options)
            .stdin(Stdio::null());
        self.starts += 1;
        let output = format!("{name}-{}", self.starts);
        self.processes[member] = Some(ChildProcess::start(command, self.dir.path(), &output));
    }

    /// Waits until a member is ready and returns its member id.
    fn serves(&self, member: usize) -> Value {
        let mut gateway = EtcdGatewayClient::new(&self.address(member));
        let mut response = wait_for("an etcd member to become ready", LIMIT, || {
            gateway.call("kv/range", &json!({"key": "YQ=="})).ok()
        });
        response["header"]["member_id"].take()
    }

    /// Kills a member with SIGKILL.
    pub(super) fn kill(&mut self, member: usize) {
        self.processes[member] = None;
    }

    /// Restarts a killed member and waits until it is ready.
    pub(super) fn revive(&mut self, member: usize) {
        self.spawn(member);
        _ = self.serves(member);
    }

    /// Pauses a member with SIGSTOP.
    pub(super) fn pause(&self, member: usize) {
        self.signal(member, Signal::STOP);
    }

    /// Resumes a paused member.
    pub(super) fn proceed(&self, member: usize) {
        self.signal(member, Signal::CONT);
    }

    fn signal(&self, member: usize, signal: Signal) {
        let process = self.processes[member].as_ref();
        process.expect("the member is running").signal(signal);
    }

    /// Whether a member is sending a snapshot to another.
    pub(super) fn sends_snapshot(&self, member: usize) -> bool {
        let mut client = Client::new(&self.address(member));
        let metrics = client.request("GET", "/metrics", &[], b"");
        let metrics = metrics
            .expect("failed to fetch the member's metrics")
            .text();
        let name = "etcd_network_snapshot_send_inflights_total";
        caucus_metrics::text::sum(&metrics, name, &[]).is_some_and(|sending| sending > 0.0)
    }

    /// Returns the leader as reported by a member.
    pub(super) fn leader(&self, member: usize) -> Option<usize> {
        let mut gateway = EtcdGatewayClient::new(&self.address(member));
        let status = gateway.call("maintenance/status", &json!({})).ok()?;
        self.ids.iter().position(|id| status["leader"] == *id)
    }
}
