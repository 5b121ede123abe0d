//! The systemd integration: service notifications and the unit file.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use caucus_tests::process::{ChildProcess, command, finish, regular};
use caucus_tests::wait::{LIMIT, Stopwatch, wait_until};
use caucus_tests::{ports, programs, report_skip};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{config, deployed, is_ready, plain, text};

/// A node and the socket on which systemd would receive its notifications.
struct Notifying {
    port: u16,
    node: ChildProcess,
    notifications: UnixDatagram,
    dir: TempDir,
}

impl Notifying {
    fn start(founders: u16) -> Notifying {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let port = ports::free_base(founders.into());
        let file = dir.path().join("caucus.toml");
        let config = config(&dir.path().join("data"), port, founders);
        std::fs::write(&file, config).expect("failed to write the configuration file");
        let socket = dir.path().join("notify");
        let notifications = UnixDatagram::bind(&socket).expect("a socket");
        notifications
            .set_read_timeout(Some(LIMIT))
            .expect("a limit");
        let mut server = command(&["server", "--config", plain(&file)]);
        server.env("NOTIFY_SOCKET", &socket);
        server.env("WATCHDOG_USEC", "100000");
        let node = ChildProcess::start_nodes(server, dir.path(), "node");
        Notifying {
            port,
            node,
            notifications,
            dir,
        }
    }

    fn next(&self) -> String {
        let mut message = [0; 256];
        let length = self
            .notifications
            .recv(&mut message)
            .expect("timed out waiting for a notification");
        String::from_utf8_lossy(&message[..length])
            .trim()
            .to_owned()
    }

    /// Returns the next notification that is not a watchdog keepalive.
    fn next_state_change(&self) -> String {
        loop {
            match self.next() {
                sign if sign == "WATCHDOG=1" => {}
                next_state_change => return next_state_change,
            }
        }
    }

    fn stop(mut self) {
        self.node.signal(Signal::TERM);
        assert_eq!(self.next_state_change(), "STOPPING=1");
        assert_eq!(self.node.wait(LIMIT), Some(0), "{}", self.node.stderr());
    }
}

#[test]
fn node_notifies_systemd_of_readiness_liveness_and_shutdown() {
    let node = Notifying::start(1);
    assert_eq!(node.next_state_change(), "READY=1");
    assert!(is_ready(node.port));
    assert_eq!(node.next(), "WATCHDOG=1");
    node.stop();
}

#[test]
fn node_without_peers_is_live_but_not_ready() {
    let node = Notifying::start(3);
    for _ in 0..10 {
        assert_eq!(node.next(), "WATCHDOG=1");
    }
    assert!(!is_ready(node.port));
    node.stop();
}

#[test]
fn a_stopping_node_waits_until_systemd_has_room_for_its_notification() {
    let node = Notifying::start(3);
    // The first heartbeat follows the installation of the signal handlers.
    assert_eq!(node.next(), "WATCHDOG=1");
    let filler = UnixDatagram::unbound().expect("a socket");
    filler.set_nonblocking(true).expect("a mode");
    let socket = node.dir.path().join("notify");
    while filler.send_to(b"WATCHDOG=1", &socket).is_ok() {}
    node.node.signal(Signal::TERM);
    // A node without peers stops in less time.
    let full = Stopwatch::start();
    wait_until("half a second", LIMIT, || full.elapsed().as_millis() >= 500);
    assert_eq!(node.next_state_change(), "STOPPING=1");
}

#[test]
fn unit_file_passes_systemd_verification() {
    if let Err(why) = programs::require(&["systemd-analyze"]) {
        return report_skip(&why);
    }
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let unit = text(&deployed("systemd/caucus.service"));
    // The verification requires the binary to exist.
    let unit = unit.replace("=/usr/bin/caucus ", &format!("={} ", regular().display()));
    let file = dir.path().join("caucus.service");
    std::fs::write(&file, unit).expect("failed to write the unit file");
    let mut verify = Command::new("systemd-analyze");
    let verify = verify.args(["verify", "--man=no", "--recursive-errors=no"]);
    let verified = finish(verify.arg(&file));
    assert_eq!((verified.code, &verified.stderr[..]), (Some(0), ""));
}

/// `ProtectSystem=strict` makes every other directory read-only.
#[test]
fn the_unit_allows_an_audit_log_and_reads_credentials() {
    let unit = text(&deployed("systemd/caucus.service"));
    for setting in [
        "LogsDirectory=caucus",
        "CacheDirectory=caucus",
        "StateDirectoryMode=0700",
        "EnvironmentFile=-/etc/caucus/environment",
    ] {
        assert!(unit.lines().any(|line| line == setting), "{setting}");
    }
}
