//! Standard output, which may be a terminal. All commands write through this module, as `tests/tests/tidy/output.rs` checks.
//!
//! | failure | result |
//! |---|---|
//! | closed pipe (`head` has exited) | exit code 1 without a message; 0 for streams, help and benchmarks |
//! | closed descriptor (`>&-`) | none, because Rust's runtime opens `/dev/null` in its place |
//! | any other, such as a full disk | exit code 1 with the cause |

use std::fs::{File, Permissions};
use std::io::{self, IsTerminal as _, Write as _, stdout};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;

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
    print_with(|| stdout().write_all(bytes))
}

/// Like [`print_verbatim`], for a library that writes to standard output itself.
pub fn print_with(write: impl FnOnce() -> io::Result<()>) -> Result<(), Fatal> {
    match write().and_then(|()| stdout().flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Fatal::silent(1)),
        Err(error) => Err(Fatal::failed(format!("standard output: {error}"))),
    }
}

/// Takes the result of a print, and returns `false` for a closed pipe, which is the usual end of a stream.
pub fn has_reader(printed: Result<(), Fatal>) -> Result<bool, Fatal> {
    match printed {
        Err(error) if error.message.is_empty() => Ok(false),
        printed => printed.map(|()| true),
    }
}

/// Returns a writer for an archive. The caller must flush it and report a closed pipe, because a partial archive is useless.
///
/// An archive holds all values and the password hashes, so a file that the shell has created for it becomes private.
pub fn archive_writer() -> impl io::Write {
    if let Ok(file) = stdout().as_fd().try_clone_to_owned().map(File::from)
        && file.metadata().is_ok_and(|found| found.is_file())
    {
        // Only the owner can change the mode, and some file systems have none.
        _ = file.set_permissions(Permissions::from_mode(0o600));
    }
    io::BufWriter::new(stdout())
}
