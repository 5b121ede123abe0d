//! The machine that a node runs on: its disk and its limits.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use caucus_cli::endpoints::{Ask, Cluster, SignIn, TlsArgs};
use caucus_cli::fatal::Fatal;
use hyper::Method;
use rustix::fs::statvfs;
use rustix::process::{Resource, getrlimit};

use super::finding::{Finding, Severity};
use super::samples::Samples;
use super::watchdog::room;
use crate::config::Config;
use crate::server::OTHER_FILES;

const DISK: &str = "disk here";
const SPACE: &str = "disk space here";
const FILES: &str = "open files here";
const PORT: &str = "client port here";

/// The disk is measured by so many syncs, for so long at most.
const SYNCS: usize = 100;
const SYNCS_FOR: Duration = Duration::from_secs(1);
/// About what a small write of a group puts into the log.
const SYNCED_BYTES: usize = 4096;
/// Each write of a client waits for one or two.
const SLOW: Duration = Duration::from_millis(50);
/// Votes may come too late then, and a group can be without a leader.
const TOO_SLOW: Duration = Duration::from_secs(1);
const ASK_S: u64 = 2;

/// The machine of a node.
pub(super) struct Machine {
    config: Config,
}

impl Machine {
    /// An error if nothing is there.
    pub(super) fn of(config: Config) -> Result<Machine, Fatal> {
        let dir = &config.node.data_dir;
        match std::fs::metadata(dir) {
            Ok(found) if found.is_dir() => Ok(Machine { config }),
            Ok(_) => Err(Fatal::setup(format!("{}: no directory", dir.display()))),
            Err(error) => Err(Fatal::setup(format!("{}: {error}", dir.display()))),
        }
    }

    /// Where its node listens for clients.
    pub(super) fn endpoint(&self) -> String {
        let listens = self.config.listen.client;
        let ip = match listens.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        let scheme = self.config.tls.scheme();
        format!("{scheme}://{}", SocketAddr::new(ip, listens.port()))
    }

    /// Its disk and its limits. `tls`: for asking its node.
    pub(super) async fn examine(&self, tls: TlsArgs) -> Vec<Finding> {
        let dir = &self.config.node.data_dir;
        let disk = match sync_times(dir) {
            Ok(times) => speed(times),
            Err(error) => unmeasured(DISK, dir, &error),
        };
        vec![disk, self.space(), self.port(), self.files(tls).await]
    }

    /// Not a fault by itself: a network may be closed to others.
    fn port(&self) -> Finding {
        let listens = self.config.listen.client;
        let said = match (self.config.tls.is_for_clients(), listens.ip().is_loopback()) {
            (true, _) => "it speaks TLS".to_owned(),
            (false, true) => "only this machine reaches it".to_owned(),
            (false, false) => {
                format!("{listens} is without TLS: whoever reaches it can read and write all keys")
            }
        };
        Finding::ok(PORT, said)
    }

    fn space(&self) -> Finding {
        let dir = &self.config.node.data_dir;
        let found = match statvfs(dir) {
            Ok(found) => found,
            Err(error) => return unmeasured(SPACE, dir, &error.into()),
        };
        let bytes = |blocks: u64| blocks as f64 * found.f_frsize as f64;
        let (free, all) = (bytes(found.f_bavail), bytes(found.f_blocks));
        // As the storage keeps it.
        let reserve = self.config.storage.free_space_reserve_bytes as f64;
        match room(free - reserve.min(all / 4.0), 0.0) {
            Some((severity, why, remedy)) => Finding {
                severity,
                ..Finding::warning(SPACE, why, remedy)
            },
            None => {
                let free = free / f64::from(1 << 30);
                Finding::ok(SPACE, format!("{free:.1} GiB are free"))
            }
        }
    }

    /// The node's own limit; if it doesn't run, the one that a node would have that is started from here.
    async fn files(&self, tls: TlsArgs) -> Finding {
        let limit = match self.limit(tls).await {
            Some(limit) => limit,
            None => getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        };
        let wanted = self.config.http.connections_max as u64 + OTHER_FILES;
        match limit < wanted {
            true => Finding::warning(
                FILES,
                format!("{limit} may be open, and http.connections_max may need {wanted}"),
                "raise the limit (LimitNOFILE= in systemd, or `ulimit -Hn`), or lower http.connections_max",
            ),
            false => Finding::ok(FILES, format!("{limit} may be open")),
        }
    }

    async fn limit(&self, tls: TlsArgs) -> Option<u64> {
        let node = Cluster {
            endpoints: vec![self.endpoint()],
            timeout: ASK_S,
            tls,
            // Everybody may read them.
            sign_in: SignIn::default(),
        };
        let ask = Ask::new(Method::GET, "/metrics".to_owned());
        let answer = node.connect().ok()?.send(&ask).await.ok()?;
        let samples = Samples::read(&String::from_utf8_lossy(&answer));
        samples.value("process_max_fds").map(|limit| limit as u64)
    }
}

/// How long syncs take, the fastest first.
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

/// A file that is gone when it is closed, however this process ends.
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
    let remedy =
        "a write takes one or two of them: use a faster disk, or one that nobody else writes to";
    Finding {
        severity,
        ..Finding::warning(DISK, why, remedy)
    }
}

fn unmeasured(what: &str, dir: &Path, error: &io::Error) -> Finding {
    let why = format!("{}: {error}", dir.display());
    let remedy = match error.kind() {
        ErrorKind::PermissionDenied => "run this as the user of the node, who may write there",
        _ => "see the disk and how it is mounted: a node can't write there either",
    };
    Finding::warning(what, why, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_leaves_nothing() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let times = sync_times(dir.path()).expect("it can be written");
        assert!(!times.is_empty() && times.is_sorted());
        assert_eq!(
            std::fs::read_dir(dir.path()).expect("it is there").count(),
            0
        );
    }

    #[test]
    fn the_middle_sync_decides() {
        let times = |ms: [u64; 3]| speed(ms.map(Duration::from_millis).into());
        assert_eq!(times([1, 2, 900]).severity, Severity::Ok);
        assert_eq!(times([1, 70, 90]).severity, Severity::Warning);
        assert_eq!(times([1, 1100, 2000]).severity, Severity::Critical);
    }

    #[test]
    fn a_node_is_asked_where_it_listens() {
        for (listens, asked) in [
            ("0.0.0.0:1", "http://127.0.0.1:1"),
            ("[::]:1", "http://[::1]:1"),
            ("10.0.0.1:1", "http://10.0.0.1:1"),
        ] {
            let mut config = Config::default();
            config.listen.client = listens.parse().expect("an address");
            assert_eq!(Machine { config }.endpoint(), asked);
        }
    }
}
