//! Finds the external programs that tests run.
//!
//! Tests assume only a shell, bash, coreutils and util-linux (`prlimit`, `script`, `setpriv`).

/// Checks that all programs are installed. A program is an absolute path, or a name on `PATH`.
///
/// # Errors
///
/// Returns a message for [`report_skip`](crate::report_skip) that names every missing program.
pub fn require(programs: &[&str]) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut missing = programs.to_vec();
    // An absolute path replaces the directory that it is joined to.
    missing.retain(|name| !std::env::split_paths(&path).any(|dir| dir.join(name).is_file()));
    if missing.is_empty() {
        Ok(())
    } else {
        Err(format!("not installed: {}", missing.join(", ")))
    }
}
