//! System call fault injection, by attaching `strace` to a running process.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::process::send;
use crate::wait::{wait_for, wait_until};

const LIMIT: Duration = Duration::from_secs(30);
/// The system calls that flush data to disk.
const SYNCS: &str = "fsync,fdatasync";

/// A tracer attached to a process. It detaches on drop.
#[derive(Debug)]
pub struct Strace {
    child: Child,
    log: PathBuf,
}

/// The fault to inject into fsync calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sync {
    /// Each call is delayed by this duration.
    Slow(Duration),
    /// The first call of each thread fails, and later calls succeed.
    FailsOnce,
    /// Like `Slow`, and queries of the free space are delayed too.
    SlowFileSystem(Duration),
}

impl Strace {
    /// Whether `strace` is installed and permitted to trace its own children.
    pub fn is_available() -> bool {
        let tried = Command::new("strace")
            .args(["-o", "/dev/null", "true"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        tried.is_ok_and(|status| status.success())
    }

    /// Whether `strace` is installed and may attach to a running process. Yama's `ptrace_scope` can restrict a tracer to
    /// its own children.
    pub fn can_attach() -> bool {
        let target = Command::new("cat").stdin(Stdio::piped()).spawn();
        let mut target = target.expect("failed to start cat");
        let tracer = Command::new("strace")
            .args(["-o", "/dev/null", "-p", &target.id().to_string()])
            .stderr(Stdio::null())
            .spawn();
        let is_attached = tracer.is_ok_and(|mut tracer| {
            wait_until("strace to attach or exit", LIMIT, || {
                is_traced(target.id()) || matches!(tracer.try_wait(), Ok(Some(_)))
            });
            let is_attached = is_traced(target.id());
            let _ = tracer.kill();
            let _ = tracer.wait();
            is_attached
        });
        let _ = target.kill();
        let _ = target.wait();
        is_attached
    }

    /// Injects a fault into a process's fsync calls. The fault is active when this function returns. Injections are
    /// logged in `dir`.
    pub fn syncs(pid: u32, what: Sync, dir: &Path) -> Strace {
        let log = dir.join(format!("strace-{pid}-{what:?}").replace(['(', ')', '.'], "-"));
        let fault = match what {
            Sync::Slow(by) | Sync::SlowFileSystem(by) => format!("delay_enter={}", by.as_micros()),
            Sync::FailsOnce => "error=EIO:when=1".to_owned(),
        };
        let calls = match what {
            Sync::SlowFileSystem(_) => format!("{SYNCS},statfs"),
            Sync::Slow(_) | Sync::FailsOnce => SYNCS.to_owned(),
        };
        let mut command = Command::new("strace");
        command.args(["-f", "-p", &pid.to_string(), "-o"]).arg(&log);
        command.args(["-e", &format!("trace={calls}")]);
        command.args(["-e", &format!("inject={calls}:{fault}")]);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(Stdio::null()).spawn();
        let mut strace = Strace {
            child: child.expect("strace is installed"),
            log,
        };
        wait_until("strace to attach to every thread", LIMIT, || {
            if let Ok(Some(status)) = strace.child.try_wait() {
                panic!("strace: {status}");
            }
            is_traced(pid)
        });
        strace
    }

    /// Returns the number of faults injected so far.
    pub fn hits(&self) -> u64 {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let changed = |line: &&str| line.contains("(INJECTED)") || line.contains("(DELAYED)");
        log.lines().filter(changed).count() as u64
    }
}

impl Drop for Strace {
    fn drop(&mut self) {
        // On SIGTERM, strace detaches before it exits.
        send(self.child.id(), Signal::TERM);
        if !std::thread::panicking() {
            wait_for("strace to exit", LIMIT, || {
                self.child.try_wait().ok().flatten()
            });
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether all threads of a process have a tracer.
fn is_traced(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return false;
    };
    threads.flatten().all(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let tracer = status
            .lines()
            .find_map(|line| line.strip_prefix("TracerPid:"));
        tracer.is_some_and(|tracer| tracer.trim() != "0")
    })
}
