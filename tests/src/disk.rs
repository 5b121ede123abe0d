//! Small in-memory file systems that last for the duration of a test.
//!
//! The file systems are mounted in a private mount namespace, which a holder process keeps open. The holder's standard
//! input is a pipe from the test, so the holder exits however the test ends. The namespace and its mounts disappear
//! with the last process inside. A non-root user gets the mount namespace inside a user namespace, if the host allows
//! it.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A script that mounts a file system at each argument, prints `mounted`, and waits for the test to end.
const HOLD: &str = "for dir do mount -t tmpfs -o size=$SIZE tmpfs \"$dir\" || exit 1; done; \
                    echo mounted; exec cat";

/// File systems whose mount points are visible only to processes started through [`Disks::enter`].
#[derive(Debug)]
pub struct Disks {
    /// The process that keeps the namespace open. Dropping it closes its standard input.
    holder: Child,
    namespaces: &'static [&'static str],
}

impl Disks {
    /// Mounts a file system of `size` at each path. Returns an error if the host does not permit the mount.
    pub fn mount(paths: &[PathBuf], size: &str) -> Result<Disks, String> {
        for path in paths {
            std::fs::create_dir_all(path).expect("the test directory is writable");
        }
        hold(paths, size, &["--mount"]).or_else(|as_root| {
            let as_user = hold(paths, size, &["--user", "--map-root-user", "--mount"]);
            as_user.map_err(|error| format!("{as_root}; in a user namespace: {error}"))
        })
    }

    /// Returns the command prefix that runs a process inside the mount namespace.
    pub fn enter(&self) -> Vec<String> {
        let mut args = vec![
            "nsenter".to_owned(),
            "--target".to_owned(),
            self.holder.id().to_string(),
        ];
        let flags: &[&str] = match self.namespaces.first() {
            Some(&"--user") => &["--user", "--preserve-credentials", "--mount"],
            Some(_) | None => &["--mount"],
        };
        args.extend(flags.iter().map(|flag| (*flag).to_owned()));
        args
    }

    /// Returns the path through which the test can access `path` inside the namespace.
    pub fn seen(&self, path: &Path) -> PathBuf {
        let inside = path.strip_prefix("/").expect("the path is absolute");
        Path::new(&format!("/proc/{}/root", self.holder.id())).join(inside)
    }
}

fn hold(
    paths: &[PathBuf],
    size: &str,
    namespaces: &'static [&'static str],
) -> Result<Disks, String> {
    let mut command = Command::new("unshare");
    command.args(namespaces).args(["sh", "-c", HOLD, "hold"]);
    command.args(paths).env("SIZE", size);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = command
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("unshare: {error}"))?;
    let mut line = String::new();
    let stdout = holder.stdout.take().expect("stdout is piped");
    let read = BufReader::new(stdout).read_line(&mut line);
    let mut disks = Disks { holder, namespaces };
    match read {
        Ok(_) if line == "mounted\n" => Ok(disks),
        Ok(_) | Err(_) => Err(disks.read_stderr()),
    }
}

impl Disks {
    fn read_stderr(&mut self) -> String {
        let stderr = self.holder.stderr.take().expect("stderr is piped");
        let text = std::io::read_to_string(stderr).unwrap_or_default();
        text.trim().replace('\n', "; ")
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
