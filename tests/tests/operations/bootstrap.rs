//! Nodes as they run in production: one manually started process each, found by address.

use caucus_tests::http::Client;
use caucus_tests::process::{ChildProcess, Finished, command, run};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{kv, ports};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::PathBuf;
use tempfile::TempDir;

/// Simulated machines, all on this host, each with its own ports.
struct Machines {
    // Dropped before the directory.
    running: Vec<Option<ChildProcess>>,
    base: u16,
    dir: TempDir,
}

impl Machines {
    fn new(count: u32) -> Machines {
        Machines {
            running: (0..count).map(|_| None).collect(),
            base: ports::free_base(count),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        }
    }

    fn client_address(&self, machine: usize) -> String {
        let index = u16::try_from(machine).expect("the machine index fits in a u16");
        format!("127.0.0.1:{}", self.base + 10 * index)
    }

    fn peer_address(&self, machine: usize) -> String {
        let index = u16::try_from(machine).expect("the machine index fits in a u16");
        format!("127.0.0.1:{}", self.base + 10 * index + 1)
    }

    fn data_dir(&self, machine: usize) -> PathBuf {
        self.dir.path().join(format!("data-{machine}"))
    }

    fn client(&self, machine: usize) -> Client {
        Client::new(&self.client_address(machine))
    }

    /// Returns the arguments that set a machine's data directory and listen addresses.
    fn place(&self, machine: usize) -> Vec<String> {
        let data = self.data_dir(machine);
        let data = data.to_str().expect("the path is valid UTF-8").to_owned();
        [
            "--data-dir",
            &data,
            "--listen-client",
            &self.client_address(machine),
            "--listen-peer",
            &self.peer_address(machine),
        ]
        .map(str::to_owned)
        .to_vec()
    }

    fn start(&mut self, machine: usize, args: &[&str]) {
        let place = self.place(machine);
        let mut command = command(args);
        command.args(place);
        let name = format!("machine-{machine}");
        let process = ChildProcess::start_nodes(command, self.dir.path(), &name);
        self.running[machine] = Some(process);
    }

    /// Starts a node that joins the cluster through a seed node.
    fn join(&mut self, machine: usize, seed: usize) {
        let seed = self.peer_address(seed);
        self.start(machine, &["join", "--seed", &seed]);
    }

    /// Bootstraps a cluster that waits for `nodes` nodes.
    fn found(&mut self, machine: usize, nodes: u32) {
        let placement = format!(
            "cluster.initial_placement=[{{ id = 1, peer = \"{}\" }}]",
            self.peer_address(machine)
        );
        let replication = format!("cluster.replication={}", nodes.min(3));
        let nodes = format!("cluster.initial_nodes={nodes}");
        let args = ["server", "--set", "node.id=1", "--set", &placement];
        let more = ["--set", &nodes, "--set", &replication];
        self.start(machine, &[&args[..], &more[..]].concat());
    }

    fn await_ready(&mut self, machine: usize) {
        let mut client = self.client(machine);
        let process = self.running[machine]
            .as_mut()
            .expect("the node was started");
        wait_until("the node to become ready", LIMIT, || {
            if let Some(status) = process.ended() {
                panic!("machine {machine}: {status}\n{}", process.stderr());
            }
            let response = client.request("GET", "/readyz", &[], b"");
            response.is_ok_and(|answer| answer.status == 200)
        });
    }

    fn stop(&mut self, machine: usize) {
        let mut process = self.running[machine].take().expect("the node was started");
        process.signal(Signal::TERM);
        assert_eq!(process.wait(LIMIT), Some(0), "{}", process.stderr());
    }

    /// Runs a node that is expected to exit on its own.
    fn refused(&self, machine: usize, args: &[&str]) -> Finished {
        let place = self.place(machine);
        let place: Vec<&str> = place.iter().map(String::as_str).collect();
        run(&[args, &place].concat())
    }

    fn cluster(&self, machine: usize) -> Value {
        let response = self.client(machine).request("GET", "/v1/cluster", &[], b"");
        response.expect("the node responds").json()
    }
}

fn numbers(cluster: &Value, list: &str, field: &str) -> Vec<u64> {
    let items = cluster[list].as_array().expect("a list").iter();
    items
        .map(|item| item[field].as_u64().unwrap_or(0))
        .collect()
}

#[test]
fn three_statically_configured_servers_form_a_cluster() {
    let mut machines = Machines::new(3);
    let members: Vec<String> = (0..3)
        .map(|m| {
            format!(
                "{{ id = {}, peer = {:?} }}",
                m + 1,
                machines.peer_address(m)
            )
        })
        .collect();
    let file = machines.dir.path().join("shared.toml");
    let text = format!(
        "[cluster]\nname = \"shop\"\ngroups = 4\ninitial_placement = [{}]\n",
        members.join(", ")
    );
    std::fs::write(&file, text).expect("the test directory is writable");
    let file = file.to_str().expect("the path is valid UTF-8").to_owned();
    for round in 0..2 {
        // The node that bootstraps the cluster does not start first.
        for machine in [2, 1, 0] {
            let id = format!("node.id={}", machine + 1);
            machines.start(machine, &["server", "--config", &file, "--set", &id]);
            if (round, machine) == (0, 2) {
                serves_probes_while_waiting(&mut machines.client(machine));
            }
        }
        (0..3).for_each(|machine| machines.await_ready(machine));
        if round == 0 {
            kv::put(&mut machines.client(0), "/kept", &json!("by all"));
        }
        for machine in 0..3 {
            let found = kv::get(&mut machines.client(machine), "/kept");
            assert_eq!(
                found.expect("the acknowledged write exists")["value"],
                "by all"
            );
            let cluster = machines.cluster(machine);
            assert_eq!(numbers(&cluster, "nodes", "node"), [1, 2, 3]);
            assert_eq!(numbers(&cluster, "groups", "group").len(), 4);
        }
        (0..3).for_each(|machine| machines.stop(machine));
    }
}

/// A node that is waiting for its peers responds to liveness probes.
fn serves_probes_while_waiting(client: &mut Client) {
    let mut status = |target| {
        let response = client.request("GET", target, &[], b"");
        response.map_or(0, |answer| answer.status)
    };
    wait_until("the node to pass the liveness probe", LIMIT, || {
        status("/livez") == 200
    });
    for (target, expected) in [
        ("/healthz", 200),
        ("/metrics", 200),
        ("/readyz", 503),
        ("/health", 503),
        ("/v1/cluster", 503),
    ] {
        assert_eq!(status(target), expected, "{target}");
    }
}

#[test]
fn node_without_router_role_rejects_requests_and_serves_probes() {
    let mut machines = Machines::new(2);
    machines.found(0, 1);
    let seeds = format!("cluster.seeds={}", machines.peer_address(0));
    let args = ["server", "--set", &seeds, "--set", "node.roles=shard"];
    machines.start(1, &args);
    (0..2).for_each(|machine| machines.await_ready(machine));
    let mut client = machines.client(1);
    let mut send_request = |method, target, headers: &[(&str, &str)]| {
        let response = client.request(method, target, headers, b"x");
        response.expect("the node responds to every request")
    };
    for (target, word) in [
        ("/healthz", "ok"),
        ("/livez", "ok"),
        ("/readyz", "true"),
        ("/health", "\"true\""),
        ("/metrics", "caucus_engine_disk_bytes"),
    ] {
        let response = send_request("GET", target, &[]);
        assert_eq!(response.status, 200, "{target}");
        assert!(
            response.text().contains(word),
            "{target}: {}",
            response.text()
        );
    }
    for (method, target) in [
        ("PUT", "/v1/kv/a"),
        ("GET", "/v1/cluster"),
        ("POST", "/healthz"),
    ] {
        let response = send_request(method, target, &[("content-type", "text/plain")]);
        assert_eq!(response.status, 503, "{method} {target}");
        let problem = response.json();
        assert_eq!(problem["code"], "unavailable");
        let detail = problem["detail"].as_str().expect("a text");
        assert!(detail.contains("`router`"), "{detail}");
    }
    let call = [("content-type", "application/grpc")];
    let response = send_request("POST", "/etcdserverpb.KV/Range", &call);
    assert_eq!(response.header("grpc-status"), Some("14"));
    (0..2).for_each(|machine| machines.stop(machine));
}

#[test]
fn nodes_join_through_a_seed() {
    let mut machines = Machines::new(5);
    machines.found(0, 3);
    machines.join(1, 0);
    machines.join(2, 0);
    (0..3).for_each(|machine| machines.await_ready(machine));
    kv::put(&mut machines.client(1), "/kept", &json!("by all"));

    // A node that joins later is assigned an id and serves requests, although it has no replica yet. Its seed is itself
    // a joined node.
    machines.join(3, 1);
    machines.await_ready(3);
    let found = kv::get(&mut machines.client(3), "/kept");
    assert_eq!(
        found.expect("the acknowledged write exists")["value"],
        "by all"
    );
    kv::put(&mut machines.client(3), "/late", &json!("too"));

    // A node keeps its id after a restart, even if the start order changes.
    for machine in [3, 1] {
        machines.stop(machine);
    }
    for machine in [3, 1] {
        machines.join(machine, 0);
    }
    for machine in [3, 1] {
        machines.await_ready(machine);
        let cluster = machines.cluster(machine);
        assert_eq!(numbers(&cluster, "nodes", "node"), [1, 2, 3, 4]);
        let found = kv::get(&mut machines.client(machine), "/late");
        assert_eq!(
            found.expect("the acknowledged write exists")["value"],
            "too"
        );
    }
}

#[test]
fn node_refuses_to_join_a_different_cluster() {
    let mut machines = Machines::new(3);
    for (founder, joiner) in [(0, 2), (1, 2)] {
        machines.found(founder, 1);
        machines.await_ready(founder);
        if founder == 0 {
            machines.join(joiner, founder);
            machines.await_ready(joiner);
            machines.stop(joiner);
            machines.stop(founder);
        }
    }
    // A different cluster with the same name.
    let seed = machines.peer_address(1);
    let refused = machines.refused(2, &["join", "--seed", &seed]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    let last = refused.stderr.lines().last().expect("stderr is not empty");
    assert!(
        last.starts_with("error: ") && last.contains("cluster"),
        "{last}"
    );
    assert_eq!(numbers(&machines.cluster(1), "nodes", "node"), [1]);

    // A different cluster name.
    let other = ["join", "--seed", &seed, "--set", "cluster.name=other"];
    std::fs::remove_dir_all(machines.data_dir(2)).expect("failed to remove the data directory");
    let refused = machines.refused(2, &other);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    let last = refused.stderr.lines().last().expect("stderr is not empty");
    assert!(
        last.contains("`other`") && last.contains("`caucus`") && last.contains("cluster.name="),
        "{last}"
    );
}

#[test]
fn foreign_data_directory_stops_only_its_own_node() {
    let mut machines = Machines::new(3);
    let placement = |machines: &Machines| {
        let member = |m| {
            format!(
                "{{ id = {}, peer = {:?} }}",
                m + 1,
                machines.peer_address(m)
            )
        };
        let members: Vec<String> = (0..3).map(member).collect();
        format!("cluster.initial_placement=[{}]", members.join(", "))
    };
    let placement = placement(&machines);
    let start = |machines: &mut Machines, machine: usize| {
        let id = format!("node.id={}", machine + 1);
        machines.start(machine, &["server", "--set", &id, "--set", &placement]);
    };
    let set_aside = |machines: &Machines, machine: usize, name: &str| {
        let kept = machines.dir.path().join(name);
        std::fs::rename(machines.data_dir(machine), kept)
            .expect("failed to move the data directory aside");
    };
    for cluster in ["first", "second"] {
        (0..3).for_each(|machine| start(&mut machines, machine));
        (0..3).for_each(|machine| machines.await_ready(machine));
        kv::put(&mut machines.client(0), "/whose", &json!(cluster));
        (0..3).for_each(|machine| machines.stop(machine));
        (0..3).for_each(|machine| set_aside(&machines, machine, &format!("{cluster}-{machine}")));
    }
    for (machine, cluster) in [(0, "first"), (1, "second"), (2, "first")] {
        let kept = machines.dir.path().join(format!("{cluster}-{machine}"));
        std::fs::rename(kept, machines.data_dir(machine))
            .expect("failed to restore the data directory");
    }
    (0..3).for_each(|machine| start(&mut machines, machine));
    for machine in [0, 2] {
        // Groups with a replica on the foreign node still become ready, possibly after an election.
        machines.await_ready(machine);
        let found = kv::get(&mut machines.client(machine), "/whose");
        assert_eq!(
            found.expect("the acknowledged write exists")["value"],
            "first"
        );
    }
    let stranger = machines.running[1].as_mut().expect("the node was started");
    let code = wait_for("the foreign node to exit", LIMIT, || stranger.ended()).code();
    assert_eq!(code, Some(2), "{}", stranger.stderr());
    let output = stranger.stderr();
    let last = output.lines().last().expect("stderr is not empty");
    assert!(
        last.starts_with("error: ") && last.contains("cluster"),
        "{last}"
    );
}
