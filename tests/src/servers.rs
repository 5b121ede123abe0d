//! Individually started nodes with fault injection, as if on separate machines. Their network is [`Wires`], their disks
//! are small, and each node has its own clock.

use std::io::Write;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::{ClusterPermit, START_LIMIT};
use crate::disk::Disks;
use crate::http::Client;
use crate::ports;
use crate::process::{ChildProcess, caucus, command_of, is_alive, planted, run_at};
use crate::wait::{LIMIT, wait_for, wait_until};
use crate::wires::{Wires, peer_ip};

const STOP_LIMIT: Duration = Duration::from_secs(30);
const DISK: &str = "160m";
/// The path of libfaketime on Debian.
const LIBFAKETIME: &str = "/usr/lib/*/faketime/libfaketime.so.1";
const BLOCK_BYTES: usize = 64 << 10;

/// The behaviour of a node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeClock {
    /// The clock is accurate.
    Right,
    /// The wall clock has this offset. The monotonic clock is unaffected.
    Off(&'static str),
    /// All clocks run at this rate.
    Rate(&'static str),
}

/// A cluster whose nodes are individually started processes.
#[derive(Debug)]
pub struct Servers {
    /// The ids of the current members. Other nodes have left or have not joined yet.
    members: RangeInclusive<u32>,
    /// The number of initial members.
    founders: u32,
    running: Vec<Option<ChildProcess>>,
    /// The number of times that each node has been started.
    starts: Vec<u32>,
    base: u16,
    wires: Wires,
    /// The dedicated disks, or `None` if the host does not permit mounting them.
    disks: Option<Disks>,
    /// The seed of the random pauses, if they are enabled.
    pause_seed: Option<u64>,
    // Dropped after the processes.
    dir: TempDir,
    _permit: ClusterPermit,
}

impl Servers {
    /// Starts `count` nodes with additional configuration and waits until they are ready.
    pub fn start(count: u32, settings: &str) -> Servers {
        Servers::start_with_room(count, 0, settings)
    }

    /// Like `start`, but reserves resources for `room` nodes that join later.
    pub fn start_with_room(count: u32, room: u32, settings: &str) -> Servers {
        Servers::launch(count, room, settings, None)
    }

    /// Starts nodes whose threads pause at random (`tests/lib/hooks/README.md`). The cluster has three groups and no
    /// automatic rebalancing. The nodes bypass the [`Wires`], which saves CPU time.
    pub fn start_pausing(count: u32, seed: u64) -> Servers {
        Servers::launch(count, 0, "[balance]\nauto = false\n", Some(seed))
    }

    /// Returns the number of random pauses since a node's last start.
    pub fn pauses(&self, node: u32) -> usize {
        self.process(node).stdout().matches("pause of ").count()
    }

    fn advertised_address(&self, node: u32) -> SocketAddr {
        match self.pause_seed {
            Some(_) => self.peer_address(node),
            None => self.wires.proxy_address(node),
        }
    }

    fn launch(count: u32, room: u32, settings: &str, pause_seed: Option<u64>) -> Servers {
        let turn = ClusterPermit::take();
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let all = 1..=count + room;
        let base = ports::free_base(count + room);
        let peers: Vec<SocketAddr> = all.clone().map(|node| inside(base, node)).collect();
        let mut servers = Servers {
            members: 1..=count,
            founders: count,
            running: all.clone().map(|_| None).collect(),
            starts: vec![0; (count + room) as usize],
            base,
            wires: Wires::new(&peers),
            disks: None,
            pause_seed,
            dir,
            _permit: turn,
        };
        let mounts: Vec<PathBuf> = all.clone().map(|node| servers.mount(node)).collect();
        servers.disks = Disks::mount(&mounts, DISK).ok();
        for node in all {
            let config = servers.config(node, settings);
            std::fs::write(servers.config_file(node), config)
                .expect("failed to write the configuration file");
        }
        servers
            .nodes()
            .for_each(|node| servers.spawn(node, NodeClock::Right));
        servers.nodes().for_each(|node| servers.await_ready(node));
        servers
    }

    fn config(&self, node: u32, settings: &str) -> String {
        let founders = (1..=self.founders).map(|node| (node, self.advertised_address(node)));
        let (id, others) = match node <= self.founders {
            true => {
                let member =
                    |(id, proxy_address)| format!("{{ id = {id}, peer = \"{proxy_address}\" }}");
                let members: Vec<String> = founders.map(member).collect();
                (
                    node,
                    format!("initial_placement = [{}]", members.join(", ")),
                )
            }
            // This matches the configuration of `caucus join`.
            false => {
                let seeds: Vec<String> = founders
                    .map(|(_, proxy_address)| format!("\"{proxy_address}\""))
                    .collect();
                (0, format!("seeds = [{}]", seeds.join(", ")))
            }
        };
        format!(
            "{settings}\n[node]\nid = {id}\nroles = [\"router\", \"shard\", \"placement\"]\nthreads = 1\n\
             data_dir = {:?}\n\
             [listen]\nclient = \"{}\"\nzookeeper = \"127.0.0.1:{}\"\npeer = \"{}\"\nadvertise_peer = \"{}\"\n\
             [cluster]\nname = \"proof\"\n{others}\n",
            self.mount(node).join("data"),
            self.address(node),
            self.base + 10 * u16::try_from(node - 1).expect("the node index fits in a u16") + 2,
            inside(self.base, node),
            self.advertised_address(node),
        )
    }

    /// Returns the ids of the current members.
    pub fn nodes(&self) -> RangeInclusive<u32> {
        self.members.clone()
    }

    /// Starts a node that joins through the initial members, waits until it is ready, and returns its id.
    pub fn join(&mut self) -> u32 {
        let node = self.members.end() + 1;
        self.revive(node, NodeClock::Right);
        self.members = *self.members.start()..=node;
        node
    }

    /// Kills the member with the lowest id, which the cluster must have removed already.
    pub fn kill_first_member(&mut self) {
        let node = *self.members.start();
        if let Some(process) = &mut self.running[node as usize - 1] {
            process.allow_exit(crate::exits::REMOVED);
        }
        self.kill(node);
        self.members = node + 1..=*self.members.end();
    }

    /// Returns the `http://` URLs of all members in the format of `--endpoints`.
    pub fn endpoints(&self) -> String {
        let urls = self
            .nodes()
            .map(|node| format!("http://{}", self.address(node)));
        urls.collect::<Vec<_>>().join(",")
    }

    /// Returns the client address of a node.
    pub fn address(&self, node: u32) -> String {
        let index = u16::try_from(node - 1).expect("the node index fits in a u16");
        format!("127.0.0.1:{}", self.base + 10 * index)
    }

    /// Returns the address on which a node listens for peers, bypassing the proxy.
    pub fn peer_address(&self, node: u32) -> SocketAddr {
        inside(self.base, node)
    }

    /// Returns a client that connects only to `node`.
    pub fn client(&self, node: u32) -> Client {
        Client::new(&self.address(node))
    }

    /// Returns the network between the nodes.
    pub fn wires(&self) -> &Wires {
        &self.wires
    }

    /// Returns the test's temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Whether each node has a dedicated disk that can be filled.
    pub fn have_disks(&self) -> bool {
        self.disks.is_some()
    }

    fn config_file(&self, node: u32) -> PathBuf {
        self.dir.path().join(format!("node-{node}.toml"))
    }

    fn mount(&self, node: u32) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    /// Returns the path through which the test can access a node's disk. The data directory is `data`.
    pub fn disk(&self, node: u32) -> PathBuf {
        let mount = self.mount(node);
        self.disks
            .as_ref()
            .map_or(mount.clone(), |d| d.seen(&mount))
    }

    fn process(&self, node: u32) -> &ChildProcess {
        let process = self.running[node as usize - 1].as_ref();
        process.unwrap_or_else(|| panic!("node {node} is not running"))
    }

    /// Returns the PID of a running node.
    pub fn pid(&self, node: u32) -> u32 {
        self.process(node).pid()
    }

    /// Returns the path of a node's log since its last start.
    pub fn log(&self, node: u32) -> PathBuf {
        let starts = self.starts[node as usize - 1];
        self.dir.path().join(format!("node-{node}-{starts}.err"))
    }

    /// Returns a node's log output since its last start.
    pub fn log_output(&self, node: u32) -> String {
        std::fs::read_to_string(self.log(node)).unwrap_or_default()
    }

    /// Starts a node without waiting.
    pub fn spawn(&mut self, node: u32, clock: NodeClock) {
        let before = self.disks.as_ref().map(Disks::enter).unwrap_or_default();
        let config = self.config_file(node);
        let config = config.to_str().expect("the path is valid UTF-8").to_owned();
        let binary = self.pause_seed.map_or_else(caucus, |_| planted());
        let mut command = command_of(&binary, &before, &["server", "--config", &config]);
        if let Some(seed) = self.pause_seed {
            let seed = seed ^ (u64::from(node) << 48);
            command.env("CAUCUS_PAUSES", seed.to_string());
            command.env(caucus_planted::POINTS_VARIABLE, "");
            command.args(["--set", "node.threads=8", "--set", "cluster.groups=3"]);
            command.args(["--set", &format!("cluster.initial_nodes={}", self.founders)]);
            command.args(["--set", &format!("cluster.replication={}", self.founders)]);
        }
        command.envs(environment(clock));
        let starts = &mut self.starts[node as usize - 1];
        *starts += 1;
        let name = format!("node-{node}-{starts}");
        let process = ChildProcess::start_nodes(command, self.dir.path(), &name);
        self.running[node as usize - 1] = Some(process);
    }

    /// Waits until a node reports that it is ready. On timeout, panics with the node's last response.
    pub fn await_ready(&mut self, node: u32) {
        let mut client = self.client(node);
        client.set_response_timeout(Duration::from_secs(5));
        let mut output = String::new();
        for _ in 0..2 {
            let begun = crate::wait::Stopwatch::start();
            while begun.elapsed() < START_LIMIT {
                match client.request("GET", "/readyz", &[], b"") {
                    Ok(response) if response.status == 200 => return,
                    Ok(response) => output = response.text(),
                    Err(error) => output = error.to_string(),
                }
                if let Some(status) = self.ended(node) {
                    panic!("node {node} exited, {status}: {}", self.log_output(node));
                }
                crate::wait::pause();
            }
        }
        panic!(
            "node {node} is not ready: {output}\n{}",
            self.log_output(node)
        );
    }

    /// Starts a stopped node and waits until it is ready.
    pub fn revive(&mut self, node: u32, clock: NodeClock) {
        self.spawn(node, clock);
        self.await_ready(node);
    }

    /// Sets the zone of a node, which takes effect at its next start.
    pub fn set_zone(&self, node: u32, zone: &str) {
        let file = self.config_file(node);
        let config = std::fs::read_to_string(&file).expect("failed to read the configuration file");
        let config = config.replace("[node]\n", &format!("[node]\nzone = \"{zone}\"\n"));
        std::fs::write(file, config).expect("failed to write the configuration file");
    }

    /// Returns the exit status of a node that has exited on its own.
    pub fn ended(&mut self, node: u32) -> Option<std::process::ExitStatus> {
        self.running[node as usize - 1].as_mut()?.ended()
    }

    /// Waits for a node to exit. Returns the exit code, or `None` if a signal terminated the node.
    pub fn await_end(&mut self, node: u32) -> Option<i32> {
        let mut process = self.running[node as usize - 1]
            .take()
            .expect("the node is running");
        process.wait(STOP_LIMIT)
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: u32) {
        let pid = self.pid(node);
        self.process(node).signal(Signal::KILL);
        wait_until("the killed node to exit", STOP_LIMIT, || !is_alive(pid));
        drop(self.running[node as usize - 1].take());
    }

    /// Kills all nodes with SIGKILL, as close to simultaneously as possible.
    pub fn kill_all(&mut self) {
        self.nodes()
            .for_each(|node| self.signal(node, Signal::KILL));
        self.nodes().for_each(|node| self.kill(node));
    }

    /// Shuts down a node gracefully.
    pub fn stop(&mut self, node: u32) {
        self.signal(node, Signal::TERM);
        assert_eq!(self.await_end(node), Some(0), "{}", self.log_output(node));
    }

    /// Sends a signal to a node.
    pub fn signal(&self, node: u32, signal: Signal) {
        self.process(node).signal(signal);
    }

    /// Moves the entire data directory of a stopped node aside.
    pub fn lose_data(&self, node: u32) {
        let (data, aside) = (self.disk(node).join("data"), self.disk(node).join("aside"));
        std::fs::rename(data, aside).expect("failed to move the data directory aside");
    }

    /// Replaces a node's data directory with the one that [`Servers::lose_data`] moved aside.
    pub fn restore_data(&self, node: u32) {
        let (data, aside) = (self.disk(node).join("data"), self.disk(node).join("aside"));
        std::fs::remove_dir_all(&data).expect("failed to remove the data directory");
        std::fs::rename(aside, data).expect("failed to restore the data directory");
    }

    /// Fills a node's disk completely with a ballast file.
    pub fn fill(&self, node: u32) {
        let file = std::fs::File::create(self.disk(node).join("ballast"));
        let mut file = file.expect("failed to create the ballast file");
        while file.write_all(&[1; BLOCK_BYTES]).is_ok() {}
    }

    /// Removes the ballast file.
    pub fn free_disk(&self, node: u32) {
        std::fs::remove_file(self.disk(node).join("ballast")).expect("the ballast file exists");
    }

    /// Returns the leader of each group, excluding the placement group, as reported by node `request`.
    pub fn leaders(&self, request: u32) -> Vec<u32> {
        let found = self.client(request).request("GET", "/v1/cluster", &[], b"");
        let cluster = found.map_or(Value::Null, |response| response.json());
        let groups = cluster["groups"].as_array().into_iter().flatten();
        let leaders = groups.filter_map(|group| group["leader"].as_u64());
        leaders
            .filter_map(|node| u32::try_from(node).ok())
            .collect()
    }

    /// Makes one node the leader of the placement group, and one the leader of all data groups. Requests go to node 1.
    pub fn lead(&self, oracle: u32, leader: u32) {
        let groups = crate::json::count(&self.client(1).get("/v1/groups").json());
        for group in 0..=groups {
            let node = if group == 0 { oracle } else { leader };
            let command = format!("group transfer-leader {group} --to {node}");
            wait_until(&command, LIMIT, || {
                run_at(&self.endpoints(), &command).code == Some(0)
            });
        }
    }

    /// Returns the node that leads the most groups.
    pub fn busiest(&self) -> u32 {
        let leaders = wait_for("leaders", START_LIMIT, || {
            let found = self.nodes().map(|node| self.leaders(node));
            found.into_iter().find(|leaders| !leaders.is_empty())
        });
        let count = |node: &u32| leaders.iter().filter(|leader| *leader == node).count();
        self.nodes()
            .max_by_key(count)
            .expect("the cluster has nodes")
    }

    /// Returns the leader of the placement group.
    pub fn oracle(&self) -> u32 {
        wait_for("a leader of the placement group", START_LIMIT, || {
            let leader = self.nodes().find_map(|node| {
                let status = self.status(node)?;
                status["leader"].as_str()?.parse::<u32>().ok()
            });
            leader.filter(|leader| *leader > 0)
        })
    }

    /// Returns the absolute offset of a node's wall clock, measured from the timestamp of a message published through
    /// that node.
    pub fn clock_off_ms(&self, node: u32) -> u64 {
        let mut client = self.client(node);
        let (between, offset) = wait_for("a message", START_LIMIT, || {
            let before = wall_ms();
            let target = "/v1/topics/clock/message?key=k";
            let sent = client.request("POST", target, &[("content-type", "text/plain")], b"x");
            let sent = sent.ok().filter(|response| response.status < 300)?;
            Some((before..=wall_ms(), sent.json()["first"].as_u64()?))
        });
        let output = wait_for("the message's timestamp", START_LIMIT, || {
            let target = format!("/v1/topics/clock/messages?limit=1&from={offset}");
            let read = client.request("GET", &target, &[], b"").ok()?;
            read.json()["messages"][0]["time_ms"].as_u64()
        });
        let (begin, end) = between.into_inner();
        begin.saturating_sub(output).max(output.saturating_sub(end))
    }

    /// Returns the number of replicas that have stopped on their own, as reported by the node's metrics.
    pub fn stopped_replicas(&self, node: u32) -> Option<u64> {
        let mut client = self.client(node);
        client.set_response_timeout(Duration::from_secs(5));
        let metrics = client.request("GET", "/metrics", &[], b"").ok()?.text();
        let stopped = caucus_metrics::text::sum(&metrics, "caucus_raft_stopped_replicas", &[])?;
        Some(stopped as u64)
    }

    /// Returns a node's response to etcd's `Status` call.
    pub fn status(&self, node: u32) -> Option<Value> {
        let mut client = self.client(node);
        client.set_response_timeout(Duration::from_secs(5));
        let response = client.request("POST", "/v3/maintenance/status", &[], b"{}");
        response
            .ok()
            .filter(|response| response.status == 200)
            .map(|response| response.json())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            if self.pause_seed.is_some() {
                self.dir.disable_cleanup(true);
                eprintln!("the logs and the pauses are in {}", self.dir().display());
            }
            for node in self.nodes() {
                let output = self.log_output(node);
                let tail: Vec<&str> = output.lines().rev().take(30).collect();
                for line in tail.into_iter().rev() {
                    eprintln!("node {node}: {line}");
                }
            }
        }
    }
}

fn inside(base: u16, node: u32) -> SocketAddr {
    let index = u16::try_from(node - 1).expect("the node index fits in a u16");
    SocketAddr::new(peer_ip(node), base + 10 * index + 1)
}

fn wall_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.expect("after 1970").as_millis() as u64
}

/// Returns the path of libfaketime, if it is installed.
pub fn libfaketime() -> Option<PathBuf> {
    let (before, after) = LIBFAKETIME
        .split_once('*')
        .expect("the pattern contains a wildcard");
    let dirs = std::fs::read_dir(before).ok()?.flatten();
    let files = dirs.map(|dir| dir.path().join(after.trim_start_matches('/')));
    files.into_iter().find(|file| file.exists())
}

fn environment(clock: NodeClock) -> Vec<(&'static str, String)> {
    let library = || {
        let library = libfaketime().expect("libfaketime is installed");
        library
            .to_str()
            .expect("the path is valid UTF-8")
            .to_owned()
    };
    match clock {
        NodeClock::Right => Vec::new(),
        NodeClock::Off(by) => vec![
            ("LD_PRELOAD", library()),
            ("FAKETIME", by.to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ],
        NodeClock::Rate(rate) => vec![
            ("LD_PRELOAD", library()),
            ("FAKETIME", format!("+0 {rate}")),
        ],
    }
}
