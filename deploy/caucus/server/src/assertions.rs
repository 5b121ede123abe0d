//! Ends the process when an `invariant!` fails.
//!
//! A panic ends only its task, so the node would keep running without a sequencer or a state machine, and still report
//! itself as healthy. Other panics keep that behavior, because a bug in a request handler must not let a client stop the node.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;

use caucus_process::log_queue::STDERR;

/// Installs the panic hook of a node's process; called once.
pub(crate) fn exit_on_failure() {
    std::panic::set_hook(Box::new(|info| {
        let report = describe(info);
        if !caucus_sync::is_invariant_failure() {
            STDERR.urgent_line(&report);
            // The process ends after a panic of the main thread, and after one that cannot unwind.
            return STDERR.settle_unless_stalled();
        }
        let rule = info.payload_as_str();
        tracing::error!(rule, "a safety assertion has failed; the node exits");
        STDERR.finish(Some(&report));
        // A clean shutdown would flush a state that violates the rule. The next start recovers as after a crash.
        std::process::abort();
    }));
}

/// Replaces the default hook, which writes to standard error and may block.
fn describe(info: &PanicHookInfo<'_>) -> String {
    let (thread, trace) = (std::thread::current(), Backtrace::capture());
    let name = thread.name().unwrap_or("<unnamed>");
    match trace.status() == BacktraceStatus::Captured {
        true => format!("thread '{name}' {info}\nstack backtrace:\n{trace}"),
        false => format!("thread '{name}' {info}"),
    }
}
