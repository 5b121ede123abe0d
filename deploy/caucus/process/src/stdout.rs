//! Standard output, which may be a terminal.

use std::io::{self, IsTerminal as _, Write as _, stdout};

use crate::escape::escape_bytes;
use crate::fatal::Fatal;

/// Whether an environment variable is set and not empty.
pub fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Whether standard output is formatted for a terminal.
pub fn is_active() -> bool {
    stdout().is_terminal() && !is_set("CAUCUS_PLAIN")
}

/// Writes to standard output, and escapes control characters on a terminal.
pub fn print_bytes(bytes: &[u8]) -> Result<(), Fatal> {
    match is_active() {
        true => print_verbatim(escape_bytes(bytes).as_bytes()),
        false => print_verbatim(bytes),
    }
}

/// Writes to standard output. A closed pipe (`| head`) ends the process without a message.
pub fn print_verbatim(bytes: &[u8]) -> Result<(), Fatal> {
    let mut out = stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Fatal::silent(1)),
        Err(error) => Err(Fatal::failed(format!("standard output: {error}"))),
    }
}
