//! Real etcd members that a test can kill, restart and reset.

use std::ffi::OsString;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use caucus_tests::http::Client;
use caucus_tests::process::{self, ChildProcess, Finished};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{ports, programs, report_skip};
use tempfile::TempDir;

use super::store::EtcdApi;

const VARIABLE: &str = "CAUCUS_TEST_ETCD";

/// Returns the etcd binary. Reports a skip if none is selected or installed, or if `etcdctl` is missing.
pub(super) fn etcd_program() -> Option<PathBuf> {
    let selected = std::env::var_os(VARIABLE);
    let needed: &[&str] = match selected {
        Some(_) => &["etcdctl"],
        None => &["etcd", "etcdctl"],
    };
    if let Err(why) = programs::require(needed) {
        report_skip(&why);
        return None;
    }
    Some(selected.map_or_else(|| "etcd".into(), PathBuf::from))
}

/// Starts a cluster without TLS.
pub(super) fn plain_etcd(members: usize) -> Option<EtcdCluster> {
    Some(EtcdCluster::start(etcd_program()?, members, false))
}

/// Returns the program that restores a snapshot for the etcd under test. etcd 3.4 has no `etcdutl`.
pub(super) fn restore_program() -> String {
    let beside = |etcd: OsString| Path::new(&etcd).with_file_name("etcdutl");
    let found = std::env::var_os(VARIABLE).map(beside);
    let found = found.filter(|etcdutl| etcdutl.exists());
    found.map_or("etcdctl".to_owned(), |path| path.display().to_string())
}

/// An etcd cluster on loopback. Its members are numbered from 0.
pub(crate) struct EtcdCluster {
    program: PathBuf,
    members: Vec<Option<ChildProcess>>,
    port: u16,
    /// Whether clients need TLS and a client certificate.
    has_tls: bool,
    /// The number of replacements, from which a new cluster derives its ID.
    generation: u32,
    // Dropped after the processes.
    dir: TempDir,
}

impl EtcdCluster {
    pub(crate) fn start(program: PathBuf, members: usize, has_tls: bool) -> EtcdCluster {
        let mut etcd = EtcdCluster {
            program,
            members: (0..members).map(|_| None).collect(),
            port: ports::free_base(members as u32),
            has_tls,
            generation: 0,
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        };
        if has_tls {
            process::run(&["cert", "--dir", &etcd.path("")]).succeeds();
        }
        etcd.start_stopped();
        etcd
    }

    /// Starts the members that are not running, and waits until all serve reads.
    pub(crate) fn start_stopped(&mut self) {
        for member in 0..self.members.len() {
            if self.members[member].is_none() {
                self.members[member] = Some(self.spawn(member));
            }
        }
        for member in 0..self.members.len() {
            wait_until("etcd to serve", LIMIT, || {
                let process = self.members[member].as_mut().expect("it was started");
                assert!(process.ended().is_none(), "{}", process.stderr());
                TcpStream::connect(self.address(member)).is_ok() && {
                    let read = self.etcdctl(member, "get ready");
                    read.code == Some(0) || read.stderr.contains("user name is empty")
                }
            });
        }
    }

    fn spawn(&self, member: usize) -> ChildProcess {
        let peer = |member| format!("http://127.0.0.1:{}", self.client_port(member) + 1);
        let all = (0..self.members.len()).map(|member| format!("m{member}={}", peer(member)));
        let mut command = process::command_of(&self.program, &[], &[]);
        command.args([
            format!("--name=m{member}"),
            format!("--data-dir={}", self.data_dir(member)),
            format!("--listen-client-urls={}", self.url(member)),
            format!("--advertise-client-urls={}", self.url(member)),
            format!("--listen-peer-urls={}", peer(member)),
            format!("--initial-advertise-peer-urls={}", peer(member)),
            format!("--initial-cluster={}", Vec::from_iter(all).join(",")),
            format!("--initial-cluster-token=generation-{}", self.generation),
        ]);
        if self.has_tls {
            command.args([
                format!("--cert-file={}", self.path("node.crt")),
                format!("--key-file={}", self.path("node.key")),
                format!("--trusted-ca-file={}", self.path("ca.crt")),
                "--client-cert-auth".to_owned(),
            ]);
        }
        ChildProcess::start(command, self.dir.path(), &format!("m{member}"))
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member] = None;
    }

    pub(crate) fn kill_all(&mut self) {
        self.members.fill_with(|| None);
    }

    /// Kills all members and deletes their data. The next start creates a cluster with another ID.
    pub(super) fn destroy(&mut self) {
        self.kill_all();
        self.generation += 1;
        for member in 0..self.members.len() {
            std::fs::remove_dir_all(self.data_dir(member)).expect("the data directory exists");
        }
    }

    pub(crate) fn leader(&self) -> usize {
        wait_for("a leader of etcd", LIMIT, || {
            (0..self.members.len()).find(|member| self.api(*member).is_leader())
        })
    }

    /// Returns the path of a file beside the members' data, such as `ca.crt`.
    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn data_dir(&self, member: usize) -> String {
        self.path(&format!("m{member}"))
    }

    fn client_port(&self, member: usize) -> usize {
        usize::from(self.port) + 10 * member
    }

    pub(super) fn address(&self, member: usize) -> String {
        format!("127.0.0.1:{}", self.client_port(member))
    }

    fn url(&self, member: usize) -> String {
        let scheme = if self.has_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.address(member))
    }

    /// Returns the client URLs, separated by commas.
    pub(super) fn urls(&self) -> String {
        Vec::from_iter((0..self.members.len()).map(|member| self.url(member))).join(",")
    }

    pub(super) fn api(&self, member: usize) -> EtcdApi {
        EtcdApi::at(&self.address(member))
    }

    /// Returns the sum of a metric's series that have all of `labels`, on the first member.
    pub(super) fn count(&self, metric: &str, labels: &[(&str, &str)]) -> u64 {
        let page = Client::new(&self.address(0)).get("/metrics").text();
        let sum = caucus_metrics::text::sum(&page, metric, labels);
        sum.expect("etcd has the metric") as u64
    }

    pub(super) fn etcdctl(&self, member: usize, args: &str) -> Finished {
        let files = ["ca.crt", "client.crt", "client.key"].map(|name| self.path(name));
        let [ca, cert, key] = files;
        let tls = match self.has_tls {
            true => format!("--cacert {ca} --cert {cert} --key {key}"),
            false => String::new(),
        };
        etcdctl_at(&self.url(member), &format!("{tls} {args}"))
    }
}

/// Runs `etcdctl` against etcd or Caucus.
pub(super) fn etcdctl_at(url: &str, args: &str) -> Finished {
    let options = format!("--endpoints {url} --command-timeout 20s --dial-timeout 20s {args}");
    let args = Vec::from_iter(options.split_whitespace());
    process::finish(&mut process::command_of(Path::new("etcdctl"), &[], &args))
}
