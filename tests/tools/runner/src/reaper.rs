//! Measures the CPU time of a test and of all processes that it starts.
//!
//! Linux adds the CPU time of a process to the parent that reaps it. The nodes of a killed `caucus dev` have lost their
//! parent, so each test runs under its own subreaper: `caucus-test-runner --reap PROGRAM ARGUMENT...`.

use std::io;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, wait};

pub(crate) const OPTION: &str = "--reap";
/// The time that the remaining processes of a finished test have to exit, before the runner kills them.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The unit of the times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Runs the program that follows [`OPTION`], and returns its exit code as a shell reports it.
pub(crate) fn run() -> io::Result<ExitCode> {
    set_child_subreaper(Some(getpid()))?;
    // A test must not inherit the signals that the runner ignores, as it does under `nohup`.
    let mut command = Command::new("env");
    command.args(["--default-signal", "setpriv", "--pdeathsig", "KILL"]);
    let test = Pid::from_child(&command.args(std::env::args_os().skip(2)).spawn()?);
    let status = loop {
        match wait(WaitOptions::empty())? {
            Some((pid, status)) if pid == test => break status,
            _ => {}
        }
    };
    let (reaped, all_reaped) = mpsc::channel();
    std::thread::spawn(move || {
        while wait(WaitOptions::empty()).is_ok() {}
        reaped.send(())
    });
    if all_reaped.recv_timeout(GRACE_PERIOD).is_err() {
        eprintln!("warning: the test has left processes running, whose CPU time is not counted");
    }
    let signalled = status.terminating_signal().map(|signal| 128 + signal);
    let code = signalled.or(status.exit_status());
    let code = code.and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the user and system time of the processes that `reaper` has reaped. The reaper itself may be a zombie.
pub(crate) fn cpu_time(reaper: Pid) -> io::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", reaper.as_raw_nonzero()))?;
    // `cutime` and `cstime` are the 14th and 15th fields after the program's name.
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let ticks: Result<u32, _> = fields.skip(13).take(2).map(str::parse::<u32>).sum();
    Ok(CLOCK_TICK * ticks.map_err(io::Error::other)?)
}
