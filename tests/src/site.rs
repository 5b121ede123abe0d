//! A production-like cluster: individually started nodes with configuration files, TLS on both ports, and users.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::cluster::ClusterPermit;
use crate::ports;
use crate::process::{self, ChildProcess, Finished, Words};
use crate::wait::{LIMIT, wait_until};

/// The number of nodes for which ports are reserved.
const NODES_MAX: u32 = 8;
/// The password of the root user.
pub const ROOT_PASSWORD: &str = "secret";

/// The machines of a cluster. Each node has a configuration file and a data directory in one temporary directory.
#[derive(Debug)]
pub struct Site {
    /// The number of initial nodes.
    pub nodes: u32,
    /// The first port. A change takes effect in [`Site::configure`].
    pub base_port: u16,
    /// Settings with dotted keys, such as `history.keep_seconds = 60`. A change takes effect in [`Site::configure`].
    pub settings: String,
    has_client_ca: bool,
    running: BTreeMap<u32, ChildProcess>,
    // Dropped after the processes.
    dir: TempDir,
    _permit: ClusterPermit,
}

impl Site {
    /// Starts a cluster, creates the root user and enables authentication.
    pub fn start(nodes: u32, settings: &str) -> Site {
        Site::start_without_users(nodes, settings).with_authentication()
    }

    /// Like [`Site::start`], but clients need a certificate from `ca.crt` in the temporary directory. All commands present
    /// `client.crt`, which names the root user.
    pub fn start_with_client_ca(nodes: u32, settings: &str) -> Site {
        let mut site = Site::new(nodes, settings);
        process::run(&["cert", "--dir", &site.path(""), "--client", "root"]).succeeds();
        site.settings = format!("tls.client_ca = {:?}\n{settings}", site.path("ca.crt"));
        site.has_client_ca = true;
        site.start_all();
        site.with_authentication()
    }

    fn with_authentication(self) -> Site {
        let create = format!("user set root --roles root --new-password {ROOT_PASSWORD}");
        self.run_anonymously(&create).succeeds();
        self.run_anonymously("auth enable").succeeds();
        self
    }

    /// Starts a cluster with TLS and no authentication.
    pub fn start_without_users(nodes: u32, settings: &str) -> Site {
        let mut site = Site::new(nodes, settings);
        site.start_all();
        site
    }

    fn new(nodes: u32, settings: &str) -> Site {
        let site = Site {
            _permit: ClusterPermit::take(),
            nodes,
            base_port: ports::free_base(NODES_MAX),
            settings: settings.to_owned(),
            has_client_ca: false,
            running: BTreeMap::new(),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        };
        let certificates = site.path("certs");
        process::run(&["cert", "--dir", &certificates]).succeeds();
        site
    }

    /// Writes the configuration of the initial nodes, starts them, and waits until all are ready.
    pub fn start_all(&mut self) {
        for node in 1..=self.nodes {
            self.configure(node);
            self.spawn(node);
        }
        (1..=self.nodes).for_each(|node| self.await_ready(node));
    }

    /// Writes a node's configuration file. A node beyond the initial ones joins through seeds.
    pub fn configure(&self, node: u32) {
        let list = |item: &dyn Fn(u32) -> String| {
            (1..=self.nodes).map(item).collect::<Vec<_>>().join(", ")
        };
        let membership = if node <= self.nodes {
            let member = |id| format!("{{ id = {id}, peer = {:?} }}", self.peer_address(id));
            let (members, count) = (list(&member), self.nodes);
            format!(
                "node.id = {node}\ncluster.initial_placement = [{members}]\ncluster.initial_nodes = {count}"
            )
        } else {
            let seeds = list(&|id| format!("{:?}", self.peer_address(id)));
            format!("cluster.seeds = [{seeds}]")
        };
        let (cert, key) = (self.path("certs/node.crt"), self.path("certs/node.key"));
        let text = format!(
            "{membership}\nnode.threads = 1\nnode.data_dir = {:?}\nlisten.client = {:?}\nlisten.peer = {:?}\n\
             tls.cert = {cert:?}\ntls.key = {key:?}\ntls.peers = \"only\"\ntls.peer_cert = {cert:?}\n\
             tls.peer_key = {key:?}\ntls.peer_ca = {:?}\n{}\n",
            self.data_dir(node),
            self.address(node),
            self.peer_address(node),
            self.ca(),
            self.settings,
        );
        std::fs::write(self.config_file(node), text).expect("failed to write the configuration");
    }

    /// Starts a node from its configuration file, without waiting.
    pub fn spawn(&mut self, node: u32) {
        let config = self.config_file(node);
        self.spawn_with(node, &["server", "--config", &config]);
    }

    /// Like [`Site::spawn`], with the given command line.
    pub fn spawn_with(&mut self, node: u32, args: &[&str]) {
        let command = process::command(args);
        let process = ChildProcess::start_nodes(command, self.dir(), &format!("node-{node}"));
        self.running.insert(node, process);
    }

    /// Waits until a node is ready. Panics with the node's log if the node exits.
    pub fn await_ready(&mut self, node: u32) {
        wait_until(&format!("node {node} to be ready"), 2 * LIMIT, || {
            let status = self.process(node).ended();
            assert_eq!(status, None, "node {node}: {}", self.log_output(node));
            let mut ready = process::command("ready");
            self.connect(&mut ready)
                .env("CAUCUS_ENDPOINTS", self.url(node));
            process::finish(&mut ready).code == Some(0)
        });
    }

    /// Returns the process of a started node.
    pub fn process(&mut self, node: u32) -> &mut ChildProcess {
        let process = self.running.get_mut(&node);
        process.unwrap_or_else(|| panic!("node {node} is not running"))
    }

    /// Kills a node with SIGKILL, if it is running.
    pub fn kill(&mut self, node: u32) {
        self.running.remove(&node);
    }

    /// Shuts down a node gracefully.
    pub fn stop(&mut self, node: u32) {
        self.process(node).signal(Signal::TERM);
        let code = self.process(node).wait(LIMIT);
        assert_eq!(code, Some(0), "{}", self.log_output(node));
        self.running.remove(&node);
    }

    /// Kills a node and deletes its data directory.
    pub fn destroy(&mut self, node: u32) {
        self.kill(node);
        std::fs::remove_dir_all(self.data_dir(node)).expect("failed to delete the data directory");
    }

    /// Returns a node's log output since its last start.
    pub fn log_output(&self, node: u32) -> String {
        std::fs::read_to_string(self.path(&format!("node-{node}.err"))).unwrap_or_default()
    }

    /// Returns the temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the path of a file in the temporary directory.
    pub fn path(&self, name: &str) -> String {
        self.dir().join(name).display().to_string()
    }

    /// Returns the path of a node's configuration file.
    pub fn config_file(&self, node: u32) -> String {
        self.path(&format!("node-{node}.toml"))
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, node: u32) -> PathBuf {
        self.dir().join(format!("node-{node}"))
    }

    /// Returns the path of the CA certificate.
    pub fn ca(&self) -> String {
        self.path("certs/ca.crt")
    }

    /// Returns a node's client address.
    pub fn address(&self, node: u32) -> String {
        format!("127.0.0.1:{}", self.client_port(node))
    }

    /// Returns a node's peer address.
    pub fn peer_address(&self, node: u32) -> String {
        format!("127.0.0.1:{}", self.client_port(node) + 1)
    }

    fn client_port(&self, node: u32) -> u32 {
        assert!(node <= NODES_MAX, "no ports are reserved for node {node}");
        u32::from(self.base_port) + 10 * (node - 1)
    }

    /// Returns a node's `https://` URL.
    pub fn url(&self, node: u32) -> String {
        format!("https://{}", self.address(node))
    }

    /// Sets the variables that point a command to the running nodes, without credentials.
    pub fn connect<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let urls: Vec<String> = self.running.keys().map(|node| self.url(*node)).collect();
        if !urls.is_empty() {
            command.env("CAUCUS_ENDPOINTS", urls.join(","));
        }
        if self.has_client_ca {
            command.env("CAUCUS_CERT", self.path("client.crt"));
            command.env("CAUCUS_KEY", self.path("client.key"));
        }
        command.env("CAUCUS_CACERT", self.ca()).env("no_proxy", "*")
    }

    /// Like [`Site::connect`], with the credentials of the root user.
    pub fn connect_as_root<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        self.connect(command)
            .env("CAUCUS_USER", "root")
            .env("CAUCUS_PASSWORD", ROOT_PASSWORD)
    }

    /// Runs `caucus` against the running nodes, as the root user.
    pub fn run(&self, args: &(impl Words + ?Sized)) -> Finished {
        process::finish(self.connect_as_root(&mut process::command(args)))
    }

    /// Runs `caucus` against the running nodes, without credentials.
    pub fn run_anonymously(&self, args: &(impl Words + ?Sized)) -> Finished {
        process::finish(self.connect(&mut process::command(args)))
    }
}
