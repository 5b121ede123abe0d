//! Nodes with the environment of the StatefulSet's pods, on loopback: lost volumes, changed addresses and both IP versions.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;

use caucus_tests::process::{ChildProcess, Finished, command, finish};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{ports, report_skip};
use serde_json::Value;
use tempfile::TempDir;

use super::hooks;
use super::manifests::{create_secret, pod_environment};

const PODS: [u16; 3] = [1, 2, 3];
const KEY: &str = "/kept/key";

pub(super) struct LoopbackPods {
    host: &'static str,
    running: [Option<ChildProcess>; 3],
    /// The client port of pod 1.
    base: u16,
    // Dropped after the processes.
    dir: TempDir,
}

impl LoopbackPods {
    /// Starts a new cluster and writes [`KEY`].
    fn create(host: &'static str) -> LoopbackPods {
        let mut pods = LoopbackPods {
            host,
            running: [None, None, None],
            base: ports::free_base(3),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        };
        create_secret(pods.dir.path());
        pods.start_all();
        pods.await_members(&[1, 2, 3]);
        pods.execute(1, &format!("kv put {KEY} kept")).succeeds();
        pods
    }

    /// Returns the address that stands for the pod's port 7400 + `offset`.
    pub(super) fn address(&self, pod: u16, offset: u16) -> String {
        format!("{}:{}", self.host, self.base + 10 * (pod - 1) + offset)
    }

    /// The equivalent of `kubectl exec`.
    fn execute(&self, pod: u16, line: &str) -> Finished {
        finish(&mut self.command(pod, line))
    }

    pub(super) fn volume(&self, pod: u16) -> PathBuf {
        self.dir.path().join(format!("data-caucus-{pod}"))
    }

    /// Replaces the manifest's addresses with loopback addresses.
    fn on_loopback(&self, pod: u16, mut value: String) -> String {
        let address = |pod, offset| self.address(pod, offset);
        for offset in 0..3 {
            value = value.replace(&format!("[::]:740{offset}"), &address(pod, offset));
        }
        for pod in PODS {
            let name = format!("caucus-{pod}.caucus-nodes");
            value = value.replace(&format!("{name}:7401"), &address(pod, 1));
            value = value.replace(&format!("{name}.default.svc:7400"), &address(pod, 0));
        }
        let is_local = !value.contains(".caucus-nodes")
            && !value.contains("[::]")
            && !value.contains("0.0.0.0");
        assert!(is_local, "{value} is not on loopback");
        value
    }

    /// Returns a command with the environment of the pod.
    pub(super) fn command(&self, pod: u16, line: &str) -> Command {
        let mut command = command(line);
        for (name, value) in pod_environment(pod.into(), self.dir.path()) {
            command.env(name, self.on_loopback(pod, value));
        }
        command.env("CAUCUS_NODE_DATA_DIR", self.volume(pod));
        command
    }

    fn spawn(&self, pod: u16, flags: &str) -> ChildProcess {
        let server = self.command(pod, &format!("server --set node.threads=1 {flags}"));
        ChildProcess::start_nodes(server, self.dir.path(), &format!("caucus-{pod}"))
    }

    pub(super) fn start(&mut self, pod: u16) {
        self.running[usize::from(pod) - 1] = Some(self.spawn(pod, ""));
    }

    pub(super) fn kill(&mut self, pod: u16) {
        self.running[usize::from(pod) - 1] = None;
    }

    fn start_all(&mut self) {
        PODS.into_iter().for_each(|pod| self.start(pod));
        self.await_ready();
    }

    pub(super) fn await_ready(&self) {
        for pod in PODS {
            let is_ready = || self.execute(pod, "ready").code == Some(0);
            wait_until("a pod to be ready", LIMIT, is_ready);
        }
    }

    /// Waits until the cluster consists of exactly these nodes, each with a replica of every group.
    fn await_members(&self, expected: &[u64]) {
        wait_for("the expected nodes to hold all replicas", LIMIT, || {
            let cluster: Value =
                serde_json::from_str(&self.execute(1, "cluster -o json").stdout).ok()?;
            let (nodes, groups) = (cluster["nodes"].as_array()?, cluster["groups"].as_array()?);
            let is_full =
                |node: &Value| node["replicas"] == groups.len() && node["in_placement"] == true;
            let numbers = nodes.iter().filter_map(|node| node["node"].as_u64());
            let is_settled = cluster["status"] == "healthy" && nodes.iter().all(is_full);
            (is_settled && numbers.eq(expected.iter().copied())).then_some(())
        });
    }

    fn lose_volume(&mut self, pod: u16) {
        self.kill(pod);
        std::fs::remove_dir_all(self.volume(pod)).expect("failed to remove the volume");
    }

    fn change_all_addresses(&mut self) {
        let base = ports::free_base(3);
        self.running = [None, None, None];
        self.base = base;
        self.start_all();
    }

    fn assert_serves(&self) {
        for pod in PODS {
            let found = self.execute(pod, &format!("kv get {KEY}")).succeeds();
            assert_eq!(found.trim(), "kept");
        }
    }
}

impl Drop for LoopbackPods {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for process in self.running.iter().flatten() {
                eprintln!("{}", process.stderr());
            }
        }
    }
}

#[test]
fn a_cluster_starts_after_all_addresses_have_changed() {
    let host = match TcpListener::bind("[::1]:0") {
        Ok(_) => "[::1]",
        Err(error) => {
            report_skip(&format!(
                "IPv6 is unavailable, so the test uses IPv4: {error}"
            ));
            "127.0.0.1"
        }
    };
    let mut pods = LoopbackPods::create(host);
    pods.change_all_addresses();
    pods.assert_serves();
    pods.await_members(&[1, 2, 3]);
    hooks::check_all(&mut pods);
}

/// `balance.dead_after_seconds` keeps its default of ten minutes, far above the test's deadlines.
#[test]
fn pods_that_lose_their_volumes_in_turn_replace_their_nodes() {
    let mut pods = LoopbackPods::create("127.0.0.1");
    pods.lose_volume(2);
    // Without the option, the node is rejected.
    let mut refused = pods.spawn(2, "--set cluster.rejoin_after_data_loss=false");
    assert_eq!(refused.wait(LIMIT), Some(2), "{}", refused.stderr());
    pods.start(2);
    pods.await_members(&[1, 3, 4]);

    pods.lose_volume(3);
    pods.start(3);
    pods.await_members(&[1, 4, 5]);

    // Neither of the other pods still has its original replica. This must not be mistaken for a new cluster.
    pods.lose_volume(1);
    pods.start(1);
    pods.await_members(&[4, 5, 6]);

    // The nodes keep their new ids and find each other, although `initial_placement` lists none of these ids.
    pods.change_all_addresses();
    pods.assert_serves();
    pods.await_members(&[4, 5, 6]);
    hooks::check_all(&mut pods);
}
