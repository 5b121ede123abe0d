//! Tests the panic hook in a child process.
//!
//! This test has its own binary. A child holds copies of all file descriptors until `exec`, so it would keep the
//! directory locks and the ports that concurrent unit tests have just released.

#[path = "../src/assertions.rs"]
mod assertions;

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use caucus_process::log_queue::STDERR;
use rustix::process::{Resource, Rlimit, Signal, setrlimit};

const NAME: &str = "only_a_safety_assertion_ends_the_process";
/// Makes the test act as the node, with this panic message.
const MESSAGE: &str = "CAUCUS_TEST_PANIC";
/// The child raises this message through `invariant!`, and any other through `panic!`.
const VIOLATION: &str = "a rule without a citation";

fn panic_in_a_task(message: String) {
    let no_core_file = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, no_core_file).unwrap();
    STDERR.start(std::io::stderr(), drop).unwrap();
    assertions::exit_on_failure();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let task = runtime.spawn(async move {
        caucus_sync::invariant!(message != VIOLATION, "{message}");
        panic!("{message}")
    });
    assert!(runtime.block_on(task).is_err());
    STDERR.finish(None);
}

#[test]
fn only_a_safety_assertion_ends_the_process() {
    if let Ok(message) = std::env::var(MESSAGE) {
        return panic_in_a_task(message);
    }
    let run = |message: &str| {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", NAME, "--nocapture"]);
        let output = child.env(MESSAGE, message).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(message));
        output.status
    };
    assert!(run("a bug in a handler").success());
    assert!(run("a handler quotes the key (placement/protocols/revisions.md)").success());
    let status = run(VIOLATION);
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()));
}
