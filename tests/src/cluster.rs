//! A cluster of real processes, started by `caucus dev`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use caucus_power::random::Random;
use caucus_power::{Loss, Lost, Power};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::disk::Disks;
use crate::exits::dev_nodes;
use crate::http::Client;
use crate::ports;
use crate::process::{self, ChildProcess, command_of, is_alive, send};
use crate::wait::{wait_for, wait_until};

/// The startup timeout. It is generous because the host may have only two cores, both busy.
pub const START_LIMIT: Duration = Duration::from_secs(60);
const STOP_LIMIT: Duration = Duration::from_secs(30);
/// The maximum number of nodes that can join a cluster.
const JOINED_MAX: u32 = 3;

/// The maximum number of concurrent clusters in a test binary. Clusters are mostly idle, but more of them would delay
/// each other's elections.
const CLUSTERS_MAX: usize = 2;
static PERMITS: Mutex<Permits> = Mutex::new(Permits {
    holders: Vec::new(),
    waiters: Vec::new(),
    exclusive: None,
});
static PERMIT_RELEASED: Condvar = Condvar::new();

/// The threads that hold permits, with one entry per permit, and the threads that wait for one.
struct Permits {
    holders: Vec<ThreadId>,
    waiters: Vec<ThreadId>,
    /// The thread that holds the [`ExclusivePermit`].
    exclusive: Option<ThreadId>,
}

impl Permits {
    fn lock() -> MutexGuard<'static, Permits> {
        PERMITS.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Some tests need two clusters. If every holder waits for another permit, one exceeds the limit to end the deadlock.
    fn admit(&self, thread: ThreadId) -> bool {
        if let Some(owner) = self.exclusive {
            return owner == thread;
        }
        let is_deadlocked = self.holders.iter().all(|id| self.waiters.contains(id));
        self.holders.len() < CLUSTERS_MAX || (is_deadlocked && self.holders.contains(&thread))
    }
}

/// A permit to run a cluster.
#[derive(Debug)]
pub(crate) struct ClusterPermit(ThreadId);

impl ClusterPermit {
    /// Blocks until a permit is available.
    pub(crate) fn take() -> ClusterPermit {
        let thread = std::thread::current().id();
        let mut permits = Permits::lock();
        permits.waiters.push(thread);
        let permits = PERMIT_RELEASED.wait_while(permits, |permits| !permits.admit(thread));
        let mut permits = permits.unwrap_or_else(PoisonError::into_inner);
        permits.waiters.retain(|id| *id != thread);
        permits.holders.push(thread);
        ClusterPermit(thread)
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        let mut permits = Permits::lock();
        if let Some(index) = permits.holders.iter().position(|id| *id == self.0) {
            permits.holders.swap_remove(index);
        }
        PERMIT_RELEASED.notify_all();
    }
}

/// Keeps the other threads of a test binary from starting clusters, for a test that needs most of a core.
#[derive(Debug)]
pub struct ExclusivePermit(());

impl ExclusivePermit {
    /// Blocks until no cluster runs. The caller must not have a cluster yet.
    pub fn take() -> ExclusivePermit {
        let permits = PERMIT_RELEASED.wait_while(Permits::lock(), |permits| {
            permits.exclusive.is_some() || !permits.holders.is_empty()
        });
        let mut permits = permits.unwrap_or_else(PoisonError::into_inner);
        permits.exclusive = Some(std::thread::current().id());
        ExclusivePermit(())
    }
}

impl Drop for ExclusivePermit {
    fn drop(&mut self) {
        Permits::lock().exclusive = None;
        PERMIT_RELEASED.notify_all();
    }
}

/// The settings of a cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// The number of nodes.
    pub nodes: u32,
    /// Additional arguments for `caucus dev`.
    pub args: Vec<String>,
    /// Environment variables for `caucus dev` and the nodes that it starts.
    pub env: Vec<(String, String)>,
    /// Whether power loss can be simulated for the nodes.
    pub has_power: bool,
    /// Whether the nodes serve DNS. The cache's listing and watch would affect request counts and fail points.
    pub has_dns: bool,
    /// The armed fail points. With `None`, the nodes run the release binary.
    armed: Option<String>,
}

impl Options {
    /// Returns the default options for a cluster of `nodes` nodes.
    pub fn nodes(nodes: u32) -> Options {
        Options {
            nodes,
            args: Vec::new(),
            env: Vec::new(),
            has_power: false,
            has_dns: false,
            armed: None,
        }
    }

    /// Enables the DNS port of each node.
    pub fn dns(mut self) -> Options {
        self.has_dns = true;
        self
    }

    /// Enables power loss simulation.
    pub fn power(mut self) -> Options {
        self.has_power = true;
        self
    }

    /// Arms fail points (`caucus_planted::POINTS_VARIABLE`) at which the nodes crash, stall or fail. Does not apply to
    /// restarted nodes.
    pub fn armed(mut self, places: &str) -> Options {
        self.armed = Some(places.to_owned());
        self
    }

    /// Sets an environment variable for `caucus dev` and the nodes that it starts. Does not apply to restarted nodes.
    pub fn env(mut self, name: &str, value: &str) -> Options {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets a configuration field.
    pub fn set(mut self, assignment: &str) -> Options {
        self.args
            .extend(["--set".to_owned(), assignment.to_owned()]);
        self
    }
}

/// A cluster that is running, or is stopped and keeps its data.
#[derive(Debug)]
pub struct DevCluster {
    options: Options,
    port: u16,
    dev: Option<ChildProcess>,
    revived: Vec<Option<ChildProcess>>,
    /// The number of nodes that joined later. Their ids follow those of the `dev` nodes.
    joined: u32,
    data: PathBuf,
    /// The dedicated file systems that hold the data directories, if any.
    disks: Option<Disks>,
    /// Tracks the bytes that the nodes have synced, if power loss simulation is enabled.
    power: Option<Power>,
    /// Whether the cluster has ever been ready. From then on its addresses are persisted and cannot change.
    has_served: bool,
    // Dropped after the processes.
    dir: TempDir,
    _permit: ClusterPermit,
}

impl DevCluster {
    /// Starts a new cluster and waits until it is ready.
    pub fn start(options: Options) -> DevCluster {
        let mut cluster = DevCluster::prepare(options);
        cluster.up();
        cluster
    }

    /// Creates a cluster without starting it.
    pub fn prepare(options: Options) -> DevCluster {
        let turn = ClusterPermit::take();
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let data = dir.path().join("data");
        let power = options.has_power.then(|| {
            Power::watch(&data, &dir.path().join("power")).expect("the test directory is writable")
        });
        DevCluster {
            port: ports::free_base(options.nodes + JOINED_MAX),
            joined: 0,
            revived: (0..options.nodes).map(|_| None).collect(),
            data,
            dev: None,
            disks: None,
            power,
            has_served: false,
            options,
            dir,
            _permit: turn,
        }
    }

    /// Sets a configuration field of a cluster that has not been started.
    #[must_use]
    pub fn with(mut self, assignment: &str) -> DevCluster {
        let field = ["--set".to_owned(), assignment.to_owned()];
        self.options.args.extend(field);
        self
    }

    /// Mounts a dedicated file system for each of `nodes`. Returns an error if the host does not permit the mount.
    pub fn mount_disks(&mut self, nodes: &[u32], size: &str) -> Result<(), String> {
        let dirs: Vec<PathBuf> = nodes.iter().map(|node| self.node_dir(*node)).collect();
        self.disks = Some(Disks::mount(&dirs, size)?);
        Ok(())
    }

    /// Starts all nodes on their existing data, if any, and waits until they are ready.
    pub fn up(&mut self) {
        assert!(self.dev.is_none(), "the cluster is already running");
        let mut attempts = 3;
        loop {
            attempts -= 1;
            let mut dev = self.spawn();
            let outcome = wait_for("the cluster to become ready", START_LIMIT, || {
                let ready = dev.stdout().contains("ready ");
                ready.then_some(Ok(())).or_else(|| dev.ended().map(Err))
            });
            match outcome {
                Ok(()) => {
                    if !self.has_served {
                        self.settle_layout();
                    }
                    self.has_served = true;
                    return self.dev = Some(dev);
                }
                // Another process bound one of the ports after the check.
                Err(_) if attempts > 0 && dev.stderr().contains("in use") && !self.has_served => {
                    drop(dev);
                    self.nodes().for_each(|node| clear(&self.node_dir(node)));
                    self.port = ports::free_base(self.options.nodes + JOINED_MAX);
                }
                Err(status) => panic!("caucus dev: {status}\n{}", dev.stderr()),
            }
        }
    }

    /// Marks the files that an operator would have created as durable: the node directories and their configuration
    /// files.
    fn settle_layout(&self) {
        let Some(power) = &self.power else { return };
        power.settle(&self.data).expect("the data directory exists");
        for node in self.nodes() {
            let config = self.node_dir(node).join("caucus.toml");
            power
                .settle(&config)
                .expect("the configuration file exists");
        }
    }

    /// Starts all nodes without waiting. Startup may fail.
    pub fn try_up(&mut self) -> &mut ChildProcess {
        assert!(self.dev.is_none(), "the cluster is already running");
        let dev = self.spawn();
        self.dev.insert(dev)
    }

    fn spawn(&self) -> ChildProcess {
        let (nodes, port) = (self.options.nodes.to_string(), self.port.to_string());
        let data = self.data.to_str().expect("the path is valid UTF-8");
        let args = [
            "dev",
            "--nodes",
            &nodes,
            "--port",
            &port,
            "--data-dir",
            data,
        ];
        let before = self.disks.as_ref().map(Disks::enter).unwrap_or_default();
        let mut command = command(self.options.armed.as_deref(), &before, &args);
        command.args(["--set", "log.filter=info,openraft=error"]);
        if !self.options.has_dns {
            command.args(["--set", "listen.dns="]);
        }
        command.args(&self.options.args);
        command.envs(self.options.env.iter().cloned());
        command.envs(self.power.iter().flat_map(Power::env));
        ChildProcess::start_nodes(command, self.dir.path(), "dev")
    }

    /// Returns the node ids.
    pub fn nodes(&self) -> std::ops::RangeInclusive<u32> {
        1..=self.options.nodes + self.joined
    }

    /// Starts a node that joins through seed nodes, waits until it is ready, and returns its id.
    pub fn join(&mut self) -> u32 {
        assert!(
            self.joined < JOINED_MAX,
            "no ports are reserved for more nodes"
        );
        self.joined += 1;
        self.revived.push(None);
        let node = *self.nodes().end();
        self.revive(node);
        node
    }

    /// Returns the arguments that start a node outside `caucus dev`.
    fn args_of(&self, node: u32) -> Vec<String> {
        let dir = self.node_dir(node);
        let dir = dir.to_str().expect("the path is valid UTF-8");
        if node <= self.options.nodes {
            return ["server", "--config", &format!("{dir}/caucus.toml")]
                .map(str::to_owned)
                .into();
        }
        // All `dev` nodes may have left the cluster since this node joined.
        let seeds: Vec<String> = (1..=self.options.nodes)
            .map(|seed| self.peer_address(seed))
            .collect();
        let mut args = ["join", "--seed", &seeds.join(",")]
            .map(str::to_owned)
            .to_vec();
        for field in [
            "cluster.name=dev".to_owned(),
            "node.threads=1".to_owned(),
            format!("node.data_dir={dir}"),
            format!("listen.client={}", self.address(node)),
            format!("listen.peer={}", self.peer_address(node)),
        ] {
            args.extend(["--set".to_owned(), field]);
        }
        args
    }

    /// Returns the client address of a node.
    pub fn address(&self, node: u32) -> String {
        self.address_of(node, 0)
    }

    /// Returns the peer address of a node.
    pub fn peer_address(&self, node: u32) -> String {
        self.address_of(node, 1)
    }

    fn address_of(&self, node: u32, service: u16) -> String {
        let index = u16::try_from(node - 1).expect("the node index fits in a u16");
        format!("127.0.0.1:{}", self.port + 10 * index + service)
    }

    /// Returns the URLs of all nodes, separated by commas.
    pub fn endpoints(&self) -> String {
        let urls = self
            .nodes()
            .map(|node| format!("http://{}", self.address(node)));
        urls.collect::<Vec<_>>().join(",")
    }

    /// Returns a client that connects only to `node`.
    pub fn client(&self, node: u32) -> Client {
        Client::new(&self.address(node))
    }

    /// Returns the test's temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns a node's data directory.
    pub fn node_dir(&self, node: u32) -> PathBuf {
        let dir = self.data.join(format!("node-{node}"));
        match &self.disks {
            Some(disks) => disks.seen(&dir),
            None => dir,
        }
    }

    /// Returns the `caucus dev` process.
    pub fn dev(&mut self) -> &mut ChildProcess {
        self.dev.as_mut().expect("the cluster is running")
    }

    /// Returns the PID of a node.
    pub fn pid(&self, node: u32) -> u32 {
        if let Some(process) = &self.revived[node as usize - 1] {
            return process.pid();
        }
        let output = self.dev.as_ref().expect("the cluster is running").stderr();
        let pid = dev_nodes(&output).find_map(|(id, pid)| (id == node).then_some(pid));
        pid.expect("caucus dev prints the PID of each node")
    }

    /// Declares that the current process of a node may [exit](crate::exits) for a reason that contains `reason`.
    pub fn allow_exit(&mut self, node: u32, reason: &'static str) {
        let pid = self.pid(node);
        match &mut self.revived[node as usize - 1] {
            Some(process) => process.allow_exit(reason),
            None => self.dev().allow_exit_of(pid, reason),
        }
    }

    /// Whether a node's process is running.
    pub fn is_up(&self, node: u32) -> bool {
        is_alive(self.pid(node))
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: u32) {
        let pid = self.pid(node);
        send(pid, Signal::KILL);
        wait_until("the killed node to exit", STOP_LIMIT, || !is_alive(pid));
        drop(self.revived[node as usize - 1].take());
    }

    /// Restarts a killed node and waits until it is ready. The node runs outside `caucus dev`, which does not restart
    /// nodes.
    pub fn revive(&mut self, node: u32) {
        self.try_revive(node);
        self.await_ready(node);
    }

    /// Restarts a killed node without waiting. Startup may fail.
    pub fn try_revive(&mut self, node: u32) -> &mut ChildProcess {
        self.revive_armed(node, None)
    }

    /// Restarts a node with the given fail points armed, without waiting. [`DevCluster::log_output`] returns the node's fail
    /// point messages.
    pub fn revive_armed(&mut self, node: u32, places: Option<&str>) -> &mut ChildProcess {
        let args = self.args_of(node);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let name = format!("node-{node}");
        let mut command = command(places, &[], &args);
        command.envs(self.power.iter().flat_map(Power::env));
        // Drop the previous process first, because it writes to the same files.
        self.revived[node as usize - 1] = None;
        let process = ChildProcess::start_nodes(command, self.dir(), &name);
        self.revived[node as usize - 1].insert(process)
    }

    /// Returns a node's standard error since its last start.
    pub fn log_output(&self, node: u32) -> String {
        match (&self.revived[node as usize - 1], &self.dev) {
            (Some(process), _) => process.stderr(),
            (None, Some(dev)) => {
                let begin = format!("[node {node}] ");
                let output = dev.stderr();
                let lines = output.lines().filter_map(|line| line.strip_prefix(&begin));
                lines.flat_map(|line| [line, "\n"]).collect()
            }
            (None, None) => String::new(),
        }
    }

    /// Waits until a node reports that it is ready. On timeout, panics with the node's last response.
    pub fn await_ready(&self, node: u32) {
        let mut client = self.client(node);
        let begun = Instant::now();
        wait_until("the node to become ready", 2 * START_LIMIT, || {
            let response = client.request("GET", "/readyz", &[], b"");
            let is_ready = response
                .as_ref()
                .is_ok_and(|response| response.status == 200);
            if !is_ready && begun.elapsed() > START_LIMIT {
                let message =
                    response.map_or_else(|error| error.to_string(), |response| response.text());
                let log = self.revived[node as usize - 1]
                    .as_ref()
                    .map(ChildProcess::stderr);
                panic!(
                    "node {node} is not ready: {message}\n{}",
                    log.unwrap_or_default()
                );
            }
            is_ready
        });
    }

    /// Kills all nodes with SIGKILL, as close to simultaneously as possible.
    pub fn kill_all(&mut self) {
        let pids: Vec<u32> = self.nodes().map(|node| self.pid(node)).collect();
        for pid in &pids {
            send(*pid, Signal::KILL);
        }
        self.revived.iter_mut().for_each(|process| *process = None);
        for pid in pids {
            wait_until("the killed node to exit", STOP_LIMIT, || !is_alive(pid));
        }
        // `dev` exits when no node is left.
        let mut dev = self.dev.take().expect("the cluster is running");
        assert_eq!(dev.wait(STOP_LIMIT), Some(1), "{}", dev.stderr());
    }

    /// Simulates simultaneous power loss on all nodes. The nodes stay down.
    pub fn lose_power(&mut self, loss: Loss, random: &mut Random) -> Lost {
        self.kill_all();
        self.cut(&self.data, loss, random)
    }

    /// Simulates power loss on one node. The node stays down.
    pub fn lose_power_of(&mut self, node: u32, loss: Loss, random: &mut Random) -> Lost {
        self.kill(node);
        self.cut(&self.node_dir(node), loss, random)
    }

    fn cut(&self, dir: &Path, loss: Loss, random: &mut Random) -> Lost {
        self.power()
            .cut(dir, loss, random)
            .expect("failed to simulate power loss on the stopped node's files")
    }

    /// Returns the tracker of the bytes that the nodes have synced.
    pub fn power(&self) -> &Power {
        self.power
            .as_ref()
            .expect("power loss simulation is enabled")
    }

    /// Shuts down the cluster gracefully.
    pub fn down(&mut self) {
        for process in self.revived.iter_mut().filter_map(Option::take) {
            let mut process = process;
            process.signal(Signal::TERM);
            assert_eq!(process.wait(STOP_LIMIT), Some(0), "{}", process.stderr());
        }
        let mut dev = self.dev.take().expect("the cluster is running");
        dev.signal(Signal::TERM);
        assert_eq!(dev.wait(STOP_LIMIT), Some(0), "{}", dev.stderr());
    }
}

/// Returns a command for the release binary or, if fail points are armed, for the planted binary.
fn command(armed: Option<&str>, before: &[String], args: &[&str]) -> Command {
    let Some(places) = armed else {
        return command_of(&process::caucus(), before, args);
    };
    let mut command = command_of(&process::planted(), before, args);
    command.env(caucus_planted::POINTS_VARIABLE, places);
    command
}

/// Empties a directory without removing it, because it may be a mount point.
fn clear(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let removed = match path.is_dir() {
            true => std::fs::remove_dir_all(&path),
            false => std::fs::remove_file(&path),
        };
        removed.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for file in ["dev.err", "node-1.err", "node-2.err", "node-3.err"] {
                let text = std::fs::read_to_string(self.dir.path().join(file)).unwrap_or_default();
                let tail: Vec<&str> = text.lines().rev().take(40).collect();
                for line in tail.into_iter().rev() {
                    eprintln!("{file}: {line}");
                }
            }
        }
        // Killing `dev` also terminates its nodes, which have set a parent-death signal.
    }
}
