//! Builds the `LD_PRELOAD` library.

use std::path::PathBuf;
use std::process::Command;

const SOURCE: &str = "preload.c";

fn main() {
    println!("cargo:rerun-if-changed={SOURCE}");
    let out =
        PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("preload.so");
    // Use only the compiler from `cc`, because the output is a shared library rather than a static archive.
    let mut build = cc::Build::new();
    let mut command: Command = build.cargo_metadata(false).get_compiler().to_command();
    // Fortified headers would rename some of the intercepted functions.
    command.args(["-std=gnu23", "-O2", "-Wall", "-Werror", "-U_FORTIFY_SOURCE"]);
    command
        .args(["-shared", "-fPIC", SOURCE, "-ldl", "-o"])
        .arg(&out);
    let status = command
        .status()
        .expect("failed to run the C compiler, which RocksDB also requires");
    assert!(status.success(), "{command:?}: {status}");
    println!("cargo:rustc-env=POWER_PRELOAD={}", out.display());
}
