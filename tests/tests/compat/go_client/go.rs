//! Builds Go programs in Cargo's temporary directory for tests. Nothing is written to the repository.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The minimum Go minor version, as in the modules' `go.mod`.
const MINOR_MIN: u32 = 27;

/// Builds a package of a module under `tests/`. Returns an error if the host lacks a prerequisite. Panics if the
/// program does not compile.
pub(super) fn program(module: &str, package: &str) -> Result<PathBuf, String> {
    let module = Path::new(env!("CARGO_MANIFEST_DIR")).join(module);
    let version = go(&module, &["env", "GOVERSION"]).ok();
    let version = version.map(|done| output_text(&done)).unwrap_or_default();
    let minor = version
        .trim()
        .strip_prefix("go1.")
        .and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    if minor.is_none_or(|minor| minor < MINOR_MIN) {
        return Err(format!(
            "Go 1.{MINOR_MIN} is required to build etcd's client"
        ));
    }
    // Load all modules. Without a network this is a skip; any other failure is a bug in this repository.
    let loaded = go(&module, &["list", "-deps", package]).map_err(|error| error.to_string())?;
    let why = output_text(&loaded);
    let is_away = [
        "dial tcp",
        "no such host",
        "i/o timeout",
        "module lookup disabled",
    ];
    if is_away.iter().any(|sign| why.contains(sign)) {
        return Err(
            "etcd's client is not cached, and the Go modules cannot be downloaded".to_owned(),
        );
    }
    assert!(loaded.status.success(), "{why}");
    let name = package.rsplit('/').nth(1).unwrap_or("checks");
    let file = module.file_name().expect("a folder").to_string_lossy();
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("go-{file}-{name}"));
    let to = built.to_str().expect("the path is valid UTF-8");
    let done = go(&module, &["build", "-o", to, package]).expect("failed to start go");
    assert!(done.status.success(), "{}", output_text(&done));
    Ok(built)
}

fn go(module: &Path, args: &[&str]) -> std::io::Result<Output> {
    Command::new("go")
        .current_dir(module)
        .env("GOFLAGS", "-mod=readonly -buildvcs=false")
        // Use the installed toolchain instead of downloading a newer one.
        .env("GOTOOLCHAIN", "local")
        .env("CGO_ENABLED", "0")
        .args(args)
        .output()
}

fn output_text(done: &Output) -> String {
    let both = [&done.stdout[..], &done.stderr].concat();
    String::from_utf8_lossy(&both).into_owned()
}
