//! Logging to standard error, one line per event, and the last message of the process.

use std::io::IsTerminal;

use caucus_process::escape::escape_bytes;
use caucus_process::fatal::Fatal;
use caucus_process::log_queue::STDERR;
use tracing_subscriber::EnvFilter;

use crate::config::{LogConfig, LogFormat};

/// The target of warnings about the configuration. They pass any filter, because the filter may be their subject.
const CONFIG_TARGET: &str = "caucus::config";
/// The warning that follows dropped lines.
const GAP: &str = "log lines were dropped because standard error did not accept them";

/// Installs the subscriber of a node's process, and logs the warnings about its configuration; called once. The
/// process must end through [`finish`] or [`exit_now`].
pub(crate) fn start(log: &LogConfig, warnings: &[String]) -> std::io::Result<()> {
    STDERR.start(std::io::stderr(), |lines| tracing::warn!(lines, "{GAP}"))?;
    let filter = EnvFilter::try_new(log.normalized_filter());
    let directive = format!("{CONFIG_TARGET}=warn").parse();
    let filter = filter
        .unwrap_or_else(|_| EnvFilter::new("info"))
        .add_directive(directive.expect("the directive is valid"));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| &STDERR)
        // Internal errors would bypass the queue.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    match log.format {
        LogFormat::Text => lines.init(),
        LogFormat::Json => lines.json().init(),
    }
    for warning in warnings {
        tracing::warn!(target: CONFIG_TARGET, "{warning}");
    }
    Ok(())
}

/// Like [`start`], for `caucus dev`, which has no subscriber.
pub(crate) fn start_plain() -> std::io::Result<()> {
    let on_gap = |lines: u64| STDERR.line(&format!("warning: {lines} {GAP}"));
    STDERR.start(std::io::stderr(), on_gap)
}

/// Writes the remaining lines and the error. Only the exit code is returned, because printing the error could block.
pub(crate) fn finish(ended: Result<(), Fatal>) -> Result<(), Fatal> {
    STDERR.finish(ended.as_ref().err().and_then(last_line).as_deref());
    ended.map_err(|fatal| Fatal::silent(fatal.code))
}

/// Writes the remaining lines and the error, and ends the process without a shutdown.
#[allow(
    unsafe_code,
    reason = "`std::process::exit` runs RocksDB's destructors, which wait for its threads"
)]
pub(crate) fn exit_now(fatal: &Fatal) -> ! {
    // SAFETY: this is the signature of the C library's function, which has no precondition.
    unsafe extern "C" {
        safe fn _exit(code: std::ffi::c_int) -> !;
    }
    STDERR.finish(last_line(fatal).as_deref());
    _exit(fatal.code.into())
}

fn last_line(fatal: &Fatal) -> Option<String> {
    let message = match std::io::stderr().is_terminal() {
        true => escape_bytes(fatal.message.as_bytes()),
        false => fatal.message.clone(),
    };
    (!message.is_empty()).then(|| format!("error: {message}"))
}
