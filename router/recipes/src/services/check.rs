//! Active health checks. One node at a time probes each instance.
//!
//! Every router follows the index of instances to check. If the index is not empty, the routers elect one checker, and
//! the next candidate takes over if it fails. Nothing is written while no instance has a check.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::Item;
use caucus_metrics::BackgroundTask;
use caucus_sync::Backoff;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval_at, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::index::{KIND, NAME, parse_index_key, reconcile_periodically};
use super::instance::CHECKER_LEASE_S;
use super::networks::{Network, connect};
use super::register::record_health;
use super::{Error, Health, Instance, InstanceCheck, Probe, Status, instance_key};
use crate::elections::{self, Candidacy};
use crate::metrics::SERVICES_CHECK_SECONDS;
use crate::{Mirror, RangeChanges, directory};

/// The minimum time between two probes of an instance, however often it registers.
const PROBE_GAP_MIN: Duration = Duration::from_secs(1);
/// The longest retry delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The read limit for the status line of a response.
const ANSWER_BYTES_MAX: usize = 1024;

/// Runs the health checks whenever this router is the elected checker, until `shutdown`. Checks connect only to the
/// `allowed` networks; an empty list allows all but link-local addresses.
pub async fn run(frontend: Frontend, allowed: Arc<[Network]>, shutdown: CancellationToken) {
    let frontend = frontend.as_system();
    let checks = async {
        loop {
            if let Err(error) = turn(&frontend, &allowed).await {
                BackgroundTask::HealthCheck.retries(error);
            }
            sleep(Backoff::jitter(RETRY_DELAY)).await;
        }
    };
    let work = futures::future::join(checks, reconcile_periodically(&frontend));
    _ = shutdown.run_until_cancelled(work).await;
}

async fn turn(frontend: &Frontend, allowed: &Arc<[Network]>) -> Result<(), elections::Error> {
    let deadline = || Instant::now() + frontend.options().timeout;
    // The primary checks the instances that a standby has copied.
    if frontend.check_primary().is_err() {
        return Ok(());
    }
    let mut index = Mirror::open(frontend, &directory(KIND, NAME), deadline()).await?;
    while index.keys().is_empty() {
        index.next().await?;
    }
    // A campaign can last for months. A successor must start from the current index, and not replay that history.
    drop(index);
    let candidacy = Candidacy {
        ttl_s: CHECKER_LEASE_S,
        wait: None,
        value: Bytes::new(),
        content_type: String::new(),
        lease: None,
    };
    let name = format!("{KIND}-{NAME}");
    let elected = elections::campaign(frontend, &name, &candidacy, None, deadline()).await?;
    let led = lead(frontend, allowed, elected.lease).await;
    let candidate = (&elected.key, elected.token);
    // If this fails, the lease expires.
    _ = elections::resign(frontend, &name, candidate, None, deadline()).await;
    Ok(led?)
}

/// The task that checks one instance.
struct RunningCheck {
    task: AbortOnDropHandle<()>,
    /// Signals a new registration, which resets the health and can change the interval and the TTL.
    registered: Arc<Notify>,
}

/// The checks by service and ID. A change of the index touches only its own check.
struct RunningChecks<S> {
    checks: BTreeMap<(String, String), RunningCheck>,
    spawn: S,
}

impl<S: Fn((String, String), Arc<Notify>) -> JoinHandle<()>> RunningChecks<S> {
    /// Starts, wakes or stops the check of an index entry. Every registration rewrites its entry.
    fn apply(&mut self, key: &[u8], exists: bool) {
        let Some(name) = parse_index_key(key) else {
            return;
        };
        if !exists {
            self.checks.remove(&name);
        } else if let Some(check) = self.checks.get(&name).filter(|it| !it.task.is_finished()) {
            check.registered.notify_one();
        } else {
            let registered = Arc::new(Notify::new());
            let task = AbortOnDropHandle::new((self.spawn)(name.clone(), registered.clone()));
            self.checks.insert(name, RunningCheck { task, registered });
        }
    }

    /// Restarts the checks that have found no instance, although the index still lists it.
    fn restart_finished(&mut self) {
        for (name, check) in &mut self.checks {
            if check.task.is_finished() {
                let task = (self.spawn)(name.clone(), check.registered.clone());
                check.task = AbortOnDropHandle::new(task);
            }
        }
    }
}

/// Runs the checks until the index is empty or the lease is lost.
async fn lead(
    frontend: &Frontend,
    allowed: &Arc<[Network]>,
    lease: u64,
) -> Result<(), caucus_router::Error> {
    let every = Duration::from_secs(CHECKER_LEASE_S) / 3;
    let mut turns = interval_at(Instant::now() + every, every);
    let deadline = Instant::now() + frontend.options().timeout;
    let (prefix, mut keys) = (directory(KIND, NAME), Vec::<Bytes>::new());
    let visit = |item: Item| keys.push(item.key);
    let (_, mut index) = RangeChanges::after_scan(frontend, &prefix, deadline, visit).await?;
    let mut running = RunningChecks {
        checks: BTreeMap::new(),
        spawn: |name: (String, String), registered: Arc<Notify>| {
            let check = check_periodically(frontend.clone(), allowed.clone(), name, registered);
            tokio::spawn(check)
        },
    };
    for key in keys {
        running.apply(&key, true);
    }
    loop {
        if running.checks.is_empty() {
            return Ok(());
        }
        tokio::select! {
            changed = index.next() => {
                let (_, events) = changed?;
                for event in events {
                    running.apply(&event.key, event.record.is_some());
                }
            }
            _ = turns.tick() => {
                running.restart_finished();
                let deadline = Instant::now() + every;
                match frontend.keep_alive(lease, deadline).await {
                    Ok(_) => {}
                    Err(caucus_router::LeaseError::Store(error)) => return Err(error),
                    Err(_) => return Ok(()),
                }
            }
        }
    }
}

/// Checks an instance periodically until it is removed or no longer has a check.
async fn check_periodically(
    frontend: Frontend,
    allowed: Arc<[Network]>,
    name: (String, String),
    registered: Arc<Notify>,
) {
    let (service, id) = &name;
    loop {
        let deadline = Instant::now() + frontend.options().timeout;
        let key = instance_key(service, id);
        // A restore would take the recorded health for the write of another client, and fail.
        if frontend.is_restoring(&key) {
            sleep(Backoff::jitter(RETRY_DELAY)).await;
            continue;
        }
        let found = frontend.get(key, false, caucus_ring::Revision(0), deadline);
        let found = found
            .await
            .inspect_err(|error| BackgroundTask::HealthCheck.retries(error));
        let Ok(found) = found else {
            sleep(Backoff::jitter(RETRY_DELAY)).await;
            continue;
        };
        let instance = found.record.as_ref().and_then(Instance::read);
        let Some((instance, check)) = instance.and_then(|i| i.check.clone().map(|c| (i, c))) else {
            return;
        };
        let begun = Instant::now();
        let health = probe(&allowed, &instance, &check).await;
        metrics::histogram!(SERVICES_CHECK_SECONDS, "result" => health.status.name())
            .record(begun.elapsed().as_secs_f64());
        let deadline = Instant::now() + frontend.options().timeout;
        let probed = found.record.as_ref();
        match record_health(&frontend, service, id, &health, probed, deadline).await {
            Ok(_) => {}
            // The instance was removed or replaced during the probe.
            Err(Error::NotFound) => continue,
            Err(error) => BackgroundTask::HealthCheck.retries(error),
        }
        sleep(PROBE_GAP_MIN).await;
        let rest = Duration::from_secs(check.interval).saturating_sub(PROBE_GAP_MIN);
        tokio::select! {
            biased;
            () = registered.notified() => {}
            () = sleep(rest) => {}
        }
    }
}

/// Probes an instance and returns its health as seen from this node.
async fn probe(allowed: &[Network], instance: &Instance, check: &InstanceCheck) -> Health {
    let limit = Duration::from_secs(check.timeout);
    let requested = timeout(limit, async {
        match &check.probe {
            Probe::Tcp(port) => {
                let connected = connect(allowed, host(&instance.address), *port).await;
                connected.map(|_| (Status::Passing, "connected".to_owned()))
            }
            Probe::Http(path) => get(allowed, &instance.address, instance.port, path).await,
        }
    });
    let (status, note) = match requested.await {
        Ok(Ok(found)) => found,
        Ok(Err(error)) => (Status::Critical, error.to_string()),
        Err(_) => (Status::Critical, format!("no answer within {limit:?}")),
    };
    Health { status, note }
}

/// Strips the brackets that an IPv6 address has in URLs.
pub fn host(address: &str) -> &str {
    let inside = address.strip_prefix('[');
    let inside = inside.and_then(|inside| inside.strip_suffix(']'));
    inside.unwrap_or(address)
}

fn is_ipv6(host: &str) -> bool {
    let address = host.split('%').next();
    address.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
}

/// Whether an address can be checked: it must be a bare host name or IP address.
pub fn is_checkable(address: &str) -> bool {
    let letters = |letter: u8| letter.is_ascii_alphanumeric() || b"-_.".contains(&letter);
    is_ipv6(host(address)) || (!address.is_empty() && address.bytes().all(letters))
}

/// Sends an HTTP `GET` and evaluates only the status line.
async fn get(
    allowed: &[Network],
    address: &str,
    port: u16,
    path: &str,
) -> std::io::Result<(Status, String)> {
    let host = host(address);
    let mut stream = connect(allowed, host, port).await?;
    let host = match is_ipv6(host) {
        true => format!("[{host}]"),
        false => host.to_owned(),
    };
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}:{port}\r\nUser-Agent: caucus\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    while !answer.contains(&b'\n') && answer.len() < ANSWER_BYTES_MAX {
        if stream.read_buf(&mut answer).await? == 0 {
            break;
        }
    }
    let code = status_code(&answer);
    let status = match code {
        Some(200..=299) => Status::Passing,
        Some(429) => Status::Warning,
        Some(_) | None => Status::Critical,
    };
    let note = match code {
        Some(code) => format!("HTTP {code}"),
        None => "no HTTP answer".to_owned(),
    };
    Ok((status, note))
}

/// The status code of a response, if its first line is a valid HTTP/1 status line. The headers are ignored.
fn status_code(answer: &[u8]) -> Option<u16> {
    let line = answer.split_inclusive(|byte| *byte == b'\n').next()?;
    let mut response = httparse::Response::new(&mut []);
    response.parse(line).ok()?;
    response.code
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::index::index_key;

    #[tokio::test]
    async fn a_change_of_the_index_touches_only_its_own_check() {
        let started = std::cell::Cell::new(0_u32);
        let mut running = RunningChecks {
            checks: BTreeMap::new(),
            spawn: |_: (String, String), _: Arc<Notify>| {
                started.set(started.get() + 1);
                tokio::spawn(async {})
            },
        };
        for id in ["a", "b", "c", "a"] {
            running.apply(&index_key("web", id), true);
        }
        assert_eq!(started.get(), 3);
        while running.checks.values().any(|it| !it.task.is_finished()) {
            tokio::task::yield_now().await;
        }
        running.apply(&index_key("web", "a"), true);
        running.apply(&index_key("web", "b"), false);
        assert_eq!(started.get(), 4);
        running.restart_finished();
        assert_eq!((started.get(), running.checks.len()), (5, 2));
    }

    #[test]
    fn lease_authorization_recognizes_index_keys() {
        assert!(caucus_access::is_index_key(&index_key("web", "1")));
        assert!(!caucus_access::is_index_key(&instance_key("web", "1")));
    }

    #[test]
    fn status_code_comes_from_the_first_line() {
        for (answer, expected) in [
            ("HTTP/1.1 200 OK\r\nnot a header\r\n\r\n", Some(200)),
            ("HTTP/1.1 429 \r\n", Some(429)),
            ("HTTP/1.0 503\n", Some(503)),
            ("HTTP/1.1 204", Some(204)),
            ("HTTP/1.1 2000 OK\r\n", None),
            ("SSH-2.0-OpenSSH\r\n", None),
            ("", None),
        ] {
            assert_eq!(status_code(answer.as_bytes()), expected, "{answer:?}");
        }
    }

    #[test]
    fn only_bare_hosts_and_ip_addresses_can_be_checked() {
        for address in [
            "web-1.example_net",
            "10.0.0.7",
            "::1",
            "[::1]",
            "fe80::1%eth0",
        ] {
            assert!(is_checkable(address), "{address}");
        }
        for address in [
            "",
            "http://10.0.0.7",
            "10.0.0.7:80",
            "[::1]:80",
            " 10.0.0.7",
            "web/health",
            "[web]",
        ] {
            assert!(!is_checkable(address), "{address}");
        }
    }
}
