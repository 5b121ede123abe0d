//! Checks of the machine that a node runs on: its disk and its limits.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use caucus_cli::endpoints::TlsArgs;
use caucus_cli::fatal::Fatal;
use caucus_server::server::MachineSettings;
use rustix::fs::statvfs;
use rustix::process::{Resource, getrlimit};

use super::finding::{Finding, Severity};
use super::nodes::scrape;
use super::watchdog::room;

const DISK: &str = "disk here";
const SPACE: &str = "disk space here";
const FILES: &str = "open files here";
const PORT: &str = "client port here";

/// The number of fsyncs in the disk test, which also has a time limit.
const SYNCS: usize = 100;
const SYNCS_FOR: Duration = Duration::from_secs(1);
/// The approximate size that a small write adds to a group's log.
const SYNCED_BYTES: usize = 4096;
/// The fsync latency that causes a warning. Each client write waits for one or two fsyncs.
const SLOW: Duration = Duration::from_millis(50);
/// The critical fsync latency: votes may be persisted too late, which can leave a group without a leader.
const TOO_SLOW: Duration = Duration::from_secs(1);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);

/// The machine of a node.
pub(super) struct LocalMachine {
    config: MachineSettings,
}

impl LocalMachine {
    /// Returns an error if the data directory does not exist.
    pub(super) fn of(config: MachineSettings) -> Result<LocalMachine, Fatal> {
        let dir = &config.data_dir;
        match std::fs::metadata(dir) {
            Ok(found) if found.is_dir() => Ok(LocalMachine { config }),
            Ok(_) => Err(Fatal::setup(format!("{}: not a directory", dir.display()))),
            Err(error) => Err(Fatal::setup(format!("{}: {error}", dir.display()))),
        }
    }

    /// Returns the client URL of the local node.
    pub(super) fn endpoint(&self) -> String {
        let listens = self.config.client;
        let ip = match listens.ip() {
            // `[::]` also accepts IPv4, and a pod on an IPv4 network may lack `::1`.
            ip if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            ip => ip,
        };
        let scheme = if self.config.has_tls { "https" } else { "http" };
        format!("{scheme}://{}", SocketAddr::new(ip, listens.port()))
    }

    /// Checks the disk and the limits. `tls` is used to connect to the local node.
    pub(super) async fn examine(&self, tls: TlsArgs) -> Vec<Finding> {
        let dir = &self.config.data_dir;
        let disk = match sync_times(dir) {
            Ok(times) => speed(times),
            Err(error) => unmeasured(DISK, dir, &error),
        };
        vec![disk, self.space(), self.port(), self.files(tls).await]
    }

    /// Reports the exposure of the client port. Outside loopback, a node serves plaintext only if the operator has chosen it.
    fn port(&self) -> Finding {
        let listens = self.config.client;
        let finding_text = match (self.config.has_tls, listens.ip().is_loopback()) {
            (true, _) => "TLS is enabled".to_owned(),
            (false, true) => "reachable only from this machine".to_owned(),
            (false, false) => {
                format!(
                    "{listens} has no TLS, which needs security.open or security.plaintext_clients: the network can read all traffic"
                )
            }
        };
        Finding::ok(PORT, finding_text)
    }

    fn space(&self) -> Finding {
        let dir = &self.config.data_dir;
        let found = match statvfs(dir) {
            Ok(found) => found,
            Err(error) => return unmeasured(SPACE, dir, &error.into()),
        };
        let bytes = |blocks: u64| blocks as f64 * found.f_frsize as f64;
        let (free, all) = (bytes(found.f_bavail), bytes(found.f_blocks));
        // The reserve is capped in the same way as in the storage engine.
        let reserve = self.config.reserve_bytes as f64;
        match room(free - reserve.min(all / 4.0), 0.0) {
            Some((severity, why, remedy)) => Finding::problem(severity, SPACE, why, remedy),
            None => {
                let free = free / f64::from(1 << 30);
                Finding::ok(SPACE, format!("{free:.1} GiB are free"))
            }
        }
    }

    /// Checks the node's open file limit or, if the node is not running, the limit that a node started from here would
    /// have.
    async fn files(&self, tls: TlsArgs) -> Finding {
        let begun = tokio::time::Instant::now();
        let metrics = scrape(self.endpoint(), SCRAPE_TIMEOUT, tls, begun).await;
        let limit = match metrics.map(|metrics| metrics.span.now.value("process_max_fds")) {
            Ok(Some(limit)) => limit as u64,
            Ok(None) | Err(_) => getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        };
        let wanted = self.config.files_wanted;
        match limit < wanted {
            true => Finding::warning(
                FILES,
                format!(
                    "the limit is {limit}, so the node accepts fewer clients than configured: the connection limits need {wanted}"
                ),
                "raise the limit (LimitNOFILE= in systemd, or `ulimit -Hn`), or lower http.connections_max",
            ),
            false => Finding::ok(FILES, format!("the limit is {limit}")),
        }
    }
}

/// Measures fsync latencies, and returns them in ascending order.
fn sync_times(dir: &Path) -> io::Result<Vec<Duration>> {
    let mut file = nameless(dir)?;
    let begun = Instant::now();
    let mut times = Vec::with_capacity(SYNCS);
    while times.len() < SYNCS && begun.elapsed() < SYNCS_FOR {
        let before = Instant::now();
        file.write_all(&[0; SYNCED_BYTES])?;
        file.sync_data()?;
        times.push(before.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

/// Creates an unlinked file, which disappears when it is closed, however this process exits.
fn nameless(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!(".doctor-{}", std::process::id()));
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

fn speed(times: Vec<Duration>) -> Finding {
    let at = |place: usize| times.get(place).copied().unwrap_or_default();
    let (half, most) = (at(times.len() / 2), at(times.len().saturating_sub(1)));
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let why = format!(
        "half of {} syncs took {:.1} ms or more, the slowest {:.1} ms",
        times.len(),
        ms(half),
        ms(most)
    );
    let severity = match half {
        half if half >= TOO_SLOW => Severity::Critical,
        half if half >= SLOW => Severity::Warning,
        _ => return Finding::ok(DISK, why),
    };
    let remedy = "each write waits for one or two syncs: use a faster or a dedicated disk";
    Finding::problem(severity, DISK, why, remedy)
}

fn unmeasured(what: &str, dir: &Path, error: &io::Error) -> Finding {
    let why = format!("{}: {error}", dir.display());
    let remedy = match error.kind() {
        ErrorKind::PermissionDenied => {
            "run this command as the node's user, which has write permission on the directory"
        }
        _ => "check the disk and its mount options: a node cannot write there either",
    };
    Finding::warning(what, why, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_test_leaves_no_files() {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let times = sync_times(dir.path()).expect("failed to measure fsync latency");
        assert!(!times.is_empty() && times.is_sorted());
        assert_eq!(
            std::fs::read_dir(dir.path())
                .expect("failed to list the directory")
                .count(),
            0
        );
    }

    #[test]
    fn median_fsync_latency_determines_severity() {
        let times = |ms: [u64; 3]| speed(ms.map(Duration::from_millis).into());
        assert_eq!(times([1, 2, 900]).severity, Severity::Ok);
        assert_eq!(times([1, 70, 90]).severity, Severity::Warning);
        assert_eq!(times([1, 1100, 2000]).severity, Severity::Critical);
    }

    #[test]
    fn endpoint_follows_the_listen_address() {
        for (listens, probed) in [
            ("0.0.0.0:1", "http://127.0.0.1:1"),
            ("[::]:1", "http://127.0.0.1:1"),
            ("10.0.0.1:1", "http://10.0.0.1:1"),
        ] {
            let config = MachineSettings {
                secret: None,
                idempotency_rate: None,
                data_dir: "data".into(),
                client: listens.parse().expect("the address is valid"),
                has_tls: false,
                requires_credentials: false,
                reserve_bytes: 0,
                files_wanted: 0,
            };
            assert_eq!(LocalMachine { config }.endpoint(), probed);
        }
    }
}
