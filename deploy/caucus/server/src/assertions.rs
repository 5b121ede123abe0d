//! Ends the process when a safety assertion fails.
//!
//! A panic ends only its task, so the node would keep running without a sequencer or a state machine, and still report
//! itself as healthy. Other panics keep that behavior, because a bug in a request handler must not let a client stop the node.

/// The message of a safety assertion cites the rule that it checks.
const CITATION: &str = "(protocols.md ";

/// Installs the panic hook of a node's process; called once.
pub(crate) fn exit_on_failure() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        let Some(rule) = info.payload_as_str().filter(|it| it.contains(CITATION)) else {
            return;
        };
        tracing::error!(rule, "a safety assertion has failed; the node exits");
        // A clean shutdown would flush a state that violates the rule. The next start recovers as after a crash.
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use rustix::process::{Resource, Rlimit, Signal, setrlimit};

    const NAME: &str = "assertions::tests::only_a_safety_assertion_ends_the_process";
    /// Makes the test act as the node, with this panic message.
    const MESSAGE: &str = "CAUCUS_TEST_PANIC";

    fn panic_in_a_task(message: String) {
        let no_core_file = Rlimit {
            current: Some(0),
            maximum: Some(0),
        };
        setrlimit(Resource::Core, no_core_file).unwrap();
        super::exit_on_failure();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let task = runtime.spawn(async move { panic!("{message}") });
        assert!(runtime.block_on(task).is_err());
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
        let status = run("the ceiling must never decrease (protocols.md §1)");
        assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()));
    }
}
