//! The harness fails a test in which a node exits unexpectedly.

use std::panic::{AssertUnwindSafe, catch_unwind};

use caucus_tests::process::{ChildProcess, command, is_alive, send};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, exits};
use rustix::process::{Pid, Signal, kill_process};

/// Asserts that `step` reports an exit for `reason`, and returns the log that was kept.
fn assert_reported(reason: &str, step: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(step)).expect_err("the exit was not reported");
    let message = panic.downcast_ref::<String>().expect("a message");
    let expected = format!("a node exited unexpectedly: {reason}");
    assert!(message.starts_with(&expected), "{message}");
    let path = message.lines().find_map(|line| line.strip_prefix("log: "));
    let path = path.expect("the message names the log");
    let log = std::fs::read_to_string(path).expect("the log was kept");
    std::fs::remove_file(path).expect("failed to remove the log");
    log
}

fn await_exit(pid: u32) {
    wait_until("the node to exit", LIMIT, || !is_alive(pid));
}

#[test]
fn a_later_kill_or_restart_does_not_hide_a_crash() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    // The signal bypasses the harness, like that of the OOM killer.
    let pid = Pid::from_raw(cluster.pid(1).cast_signed()).expect("a PID");
    kill_process(pid, Signal::KILL).expect("the node is running");
    await_exit(cluster.pid(1));
    cluster.kill(1);

    cluster.revive(1);
    cluster.allow_exit(1, exits::ANY_ERROR);
    send(cluster.pid(1), Signal::VTALARM);
    await_exit(cluster.pid(1));
    let output = cluster.log_output(1);
    assert_eq!(assert_reported("signal 26", || cluster.kill(1)), output);

    cluster.revive(1);
    let log = assert_reported("[node 1] signal 9", || drop(cluster));
    assert!(log.contains("node 1 ended"), "{log}");
}

#[test]
fn a_refused_start_must_be_observed_or_declared() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let refused = |field: &str| {
        let server = command(&format!("server --set node.{field}=1"));
        let node = ChildProcess::start_nodes(server, dir.path(), "node");
        await_exit(node.pid());
        node
    };
    let ignored = refused("ignored");
    assert_eq!(refused("observed").wait(LIMIT), Some(2));
    refused("declared").allow_exit("declared");
    let log = assert_reported(exits::ANY_ERROR, || drop(ignored));
    assert!(log.contains("ignored"), "{log}");
}
