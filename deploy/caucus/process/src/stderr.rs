//! Standard error. A lost message neither interrupts a command, which may hold a lock, nor changes its exit code.

use std::io::{Write as _, stderr};

use crate::fatal::Fatal;

/// Writes a message as it is.
pub fn write(text: &str) {
    // No stream remains on which to report the failure.
    _ = stderr().write_all(text.as_bytes());
}

/// Writes a message and a line break.
pub fn write_line(text: &str) {
    write(&format!("{text}\n"));
}

/// Writes a question. A failure is fatal, because the user cannot answer an invisible question.
pub fn write_prompt(question: &str) -> Result<(), Fatal> {
    let written = stderr().write_all(question.as_bytes());
    written.map_err(|error| Fatal::failed(format!("standard error: {error}")))
}
