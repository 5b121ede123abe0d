//! Runs a real etcd for comparison tests, if Debian's etcd-server package is installed.

use std::io::Write;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tonic::transport::{Channel, Endpoint};

use crate::etcdserverpb::RangeRequest;
use crate::etcdserverpb::kv_client::KvClient;

const ETCD: &str = "etcd";
const START: Duration = Duration::from_secs(30);
const ATTEMPTS: usize = 5;

/// An etcd process that is killed on drop.
pub struct Etcd {
    process: Child,
    address: String,
    _directory: TempDir,
}

impl Etcd {
    /// Starts etcd and waits until it serves requests. Returns `None` if etcd is not installed.
    pub async fn start() -> Option<Self> {
        if Command::new(ETCD).arg("--version").output().is_err() {
            // Strict mode looks for this line, and the test harness would hide the output of `eprintln!`.
            let _ = writeln!(std::io::stderr(), "SKIPPED: {ETCD} is not installed");
            return None;
        }
        for _ in 0..ATTEMPTS {
            let mut etcd = Self::spawn();
            if etcd.is_up().await {
                return Some(etcd);
            }
        }
        panic!("failed to start etcd");
    }

    fn spawn() -> Self {
        // Hold both ports until both are known, so that they differ. If another process takes one before etcd does,
        // etcd exits and the next attempt uses new ports.
        let client = TcpListener::bind("127.0.0.1:0").expect("a port");
        let peer = TcpListener::bind("127.0.0.1:0").expect("a port");
        let client = client
            .local_addr()
            .expect("the listener has an address")
            .to_string();
        let peer = peer
            .local_addr()
            .expect("the listener has an address")
            .to_string();
        let directory = TempDir::new().expect("a directory");
        let process = Command::new(ETCD)
            .args(["--name", "one", "--data-dir"])
            .arg(directory.path().join("data"))
            .args(["--listen-client-urls", &format!("http://{client}")])
            .args(["--advertise-client-urls", &format!("http://{client}")])
            .args(["--listen-peer-urls", &format!("http://{peer}")])
            .args(["--initial-advertise-peer-urls", &format!("http://{peer}")])
            .args(["--initial-cluster", &format!("one=http://{peer}")])
            .arg("--unsafe-no-fsync")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("etcd");
        Self {
            process,
            address: client,
            _directory: directory,
        }
    }

    async fn is_up(&mut self) -> bool {
        let mut client = KvClient::new(self.channel());
        let deadline = Instant::now() + START;
        while Instant::now() < deadline {
            if self.process.try_wait().expect("a status").is_some() {
                return false;
            }
            let request = RangeRequest {
                key: "k".into(),
                ..RangeRequest::default()
            };
            if client.range(request).await.is_ok() {
                return true;
            }
            // There is no readiness notification, so poll.
            sleep(Duration::from_millis(20)).await;
        }
        false
    }

    /// Returns the client address, `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a channel that connects lazily.
    pub fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address));
        endpoint.expect("the address is a valid URI").connect_lazy()
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
