//! Runs copies of the repository's scripts against fake commands. `PATH` holds only the fakes and a few file utilities, so a
//! script cannot reach the real `apt-get`, `systemctl` or `cargo`.

use std::path::{Path, PathBuf};
use std::process::Command;

use caucus_tests::sources;
use tempfile::TempDir;

const COPIED: &str = ".ci .python-version Cargo.toml deploy/local";
const UTILITIES: &str = "awk basename bash cat chmod cksum cp cut dirname env find flock grep head mkdir mktemp mv nproc \
                         paste realpath rm sed sha256sum sort tail timeout touch tr wc";

/// A Debian machine with the build tools. `packages/NAME` marks an installed package, and `units/NAME` a systemd unit.
const FAKES: [(&str, &str); 9] = [
    ("id", "echo 0"),
    ("c++", "echo 16.2.0"),
    ("curl", ""),
    ("python3", ""),
    ("ldconfig", "echo libclang.so"),
    ("cargo", ""),
    (
        "dpkg-query",
        r#"[ -e "$HOME/packages/${!#}" ] && echo installed"#,
    ),
    (
        "apt-get",
        r#"if [ "$1" = download ]; then
            echo "download $3" >>"$HOME/calls"
            echo "${3%-server}" >"$3.deb"
        fi
        [ "$1" = install ] || exit 0
        for package in "${@:5}"; do
            echo "install $package" >>"$HOME/calls"
            touch "$HOME/packages/$package"
            [ "$package" != krb5-kdc ] || touch "$HOME/units/krb5-kdc.service"
        done"#,
    ),
    (
        "systemctl",
        r#"if [ "$1" != show ]; then echo "systemctl $*" >>"$HOME/calls"
        elif [ -e "$HOME/units/${!#}" ]; then echo loaded
        else echo not-found; fi"#,
    ),
];

/// A temporary home directory that also holds the copied scripts.
pub(crate) struct Sandbox {
    home: TempDir,
}

/// The result of a script.
#[derive(Debug)]
pub(crate) struct ScriptRun {
    pub(crate) succeeded: bool,
    /// Standard output followed by standard error.
    pub(crate) output: String,
    /// The lines that the fakes appended to `$HOME/calls`.
    pub(crate) calls: Vec<String>,
}

impl Sandbox {
    pub(crate) fn new() -> Sandbox {
        // Avoid the system's temporary directory, which may be mounted with `noexec`.
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"));
        let home = home.expect("failed to create a temporary directory");
        let script = r#"cp -r --parents $2 "$1" && cd "$1" && mkdir bin packages units &&
            for name in $3; do ln -s "$(type -P "$name")" "bin/$name" || exit; done"#;
        prepare(script, home.path(), &[COPIED, UTILITIES]);
        let sandbox = Sandbox { home };
        for (name, body) in FAKES {
            sandbox.command(name, body);
        }
        sandbox
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.home.path().join(path)
    }

    /// Puts a fake command on `PATH`.
    pub(crate) fn command(&self, name: &str, body: &str) {
        self.script(&format!("bin/{name}"), body);
    }

    /// Writes an executable script through a child process. If this process wrote the file, a concurrent `fork` could
    /// inherit the open descriptor, and executing the file would fail with `ETXTBSY`.
    pub(crate) fn script(&self, path: &str, body: &str) {
        let script = r#"mkdir -p "${1%/*}" && rm -f "$1" &&
            printf '#!/usr/bin/env bash\n%s\n' "$2" >"$1" && chmod +x "$1""#;
        prepare(script, &self.path(path), &[body]);
    }

    /// Runs shell commands in the home directory. `ROCKSDB_LIB_DIR` is set, so `setup.sh` does not compile RocksDB.
    pub(crate) fn run(&self, commands: &str) -> ScriptRun {
        std::fs::write(self.path("calls"), "").expect("the sandbox is writable");
        let done = Command::new(self.path("bin/bash"))
            .args(["-euo", "pipefail", "-c", commands])
            .current_dir(self.home.path())
            .env_clear()
            .env("HOME", self.home.path())
            .env("PATH", self.path("bin"))
            .env("CARGO_TARGET_DIR", self.path("target"))
            .env("ROCKSDB_LIB_DIR", self.path("rocksdb"))
            .output()
            .expect("bash starts");
        let calls = std::fs::read_to_string(self.path("calls")).expect("the file was created");
        ScriptRun {
            succeeded: done.status.success(),
            output: String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned(),
            calls: calls.lines().map(str::to_owned).collect(),
        }
    }
}

impl ScriptRun {
    #[track_caller]
    pub(crate) fn succeeds(self) -> ScriptRun {
        assert!(self.succeeded, "{self:#?}");
        self
    }

    #[track_caller]
    pub(crate) fn fails_with(self, message: &str) -> ScriptRun {
        assert!(
            !self.succeeded && self.output.contains(message),
            "{self:#?}"
        );
        self
    }

    /// Returns the recorded calls that contain `text`.
    pub(crate) fn calls_with(&self, text: &str) -> Vec<&str> {
        let calls = self.calls.iter().map(String::as_str);
        calls.filter(|call| call.contains(text)).collect()
    }
}

/// Runs a script with the real `PATH` in the repository root.
fn prepare(script: &str, path: &Path, arguments: &[&str]) {
    let done = Command::new("bash")
        .args(["-c", script, "prepare"])
        .arg(path)
        .args(arguments)
        .current_dir(sources::root())
        .output()
        .expect("bash starts");
    assert!(done.status.success(), "{done:?}");
}
