//! Logging to standard error, one line per event.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;

use crate::config::{LogConfig, LogFormat};

/// The target of warnings about the configuration. They pass any filter, because the filter may be their subject.
const CONFIG_TARGET: &str = "caucus::config";

/// Installs the subscriber of a node's process, and logs the warnings about its configuration; called once.
pub(crate) fn start(log: &LogConfig, warnings: &[String]) {
    let filter = EnvFilter::try_new(log.normalized_filter());
    let directive = format!("{CONFIG_TARGET}=warn").parse();
    let filter = filter
        .unwrap_or_else(|_| EnvFilter::new("info"))
        .add_directive(directive.expect("the directive is valid"));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        // A closed standard error is not a reason to fail.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal());
    match log.format {
        LogFormat::Text => lines.init(),
        LogFormat::Json => lines.json().init(),
    }
    for warning in warnings {
        tracing::warn!(target: CONFIG_TARGET, "{warning}");
    }
}
