//! What systemd hears, and what it reads.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use caucus_tests::ports;
use caucus_tests::process::{Process, command, finish, shipped};
use caucus_tests::wait::LIMIT;
use rustix::process::Signal;
use tempfile::TempDir;

use super::{are_here, config, deployed, is_ready, plain, text};

/// A node, and the place where systemd would hear of it.
struct Notifying {
    port: u16,
    node: Process,
    heard: UnixDatagram,
    _dir: TempDir,
}

impl Notifying {
    fn start(founders: u16) -> Notifying {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = ports::free_base(founders.into());
        let file = dir.path().join("caucus.toml");
        let config = config(&dir.path().join("data"), port, founders);
        std::fs::write(&file, config).expect("it can be written");
        let socket = dir.path().join("notify");
        let heard = UnixDatagram::bind(&socket).expect("a socket");
        heard.set_read_timeout(Some(LIMIT)).expect("a limit");
        let mut server = command(&["server", "--config", plain(&file)]);
        server.env("NOTIFY_SOCKET", &socket);
        server.env("WATCHDOG_USEC", "100000");
        let node = Process::start_nodes(server, dir.path(), "node");
        Notifying {
            port,
            node,
            heard,
            _dir: dir,
        }
    }

    fn next(&self) -> String {
        let mut message = [0; 256];
        let length = self.heard.recv(&mut message).expect("a message in time");
        String::from_utf8_lossy(&message[..length])
            .trim()
            .to_owned()
    }

    /// The next message that is no sign of life.
    fn news(&self) -> String {
        loop {
            match self.next() {
                sign if sign == "WATCHDOG=1" => {}
                news => return news,
            }
        }
    }

    fn stop(mut self) {
        self.node.signal(Signal::TERM);
        assert_eq!(self.news(), "STOPPING=1");
        assert_eq!(self.node.wait(LIMIT), Some(0), "{}", self.node.stderr());
    }
}

#[test]
fn systemd_hears_when_a_node_serves_lives_and_stops() {
    let node = Notifying::start(1);
    assert_eq!(node.news(), "READY=1");
    assert!(is_ready(node.port));
    assert_eq!(node.next(), "WATCHDOG=1");
    node.stop();
}

#[test]
fn a_node_without_its_cluster_lives_and_is_not_ready() {
    let node = Notifying::start(3);
    for _ in 0..10 {
        assert_eq!(node.next(), "WATCHDOG=1");
    }
    assert!(!is_ready(node.port));
    node.stop();
}

#[test]
fn the_unit_is_one_that_systemd_understands() {
    if !are_here(&["systemd-analyze"]) {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let unit = text(&deployed("systemd/caucus.service"));
    // It has to be there for the check.
    let unit = unit.replace("=/usr/bin/caucus ", &format!("={} ", shipped().display()));
    let file = dir.path().join("caucus.service");
    std::fs::write(&file, unit).expect("it can be written");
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
        "EnvironmentFile=-/etc/caucus/environment",
    ] {
        assert!(unit.lines().any(|line| line == setting), "{setting}");
    }
}
