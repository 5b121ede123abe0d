//! The gate's exit code, the services that the setup touches, and the production build's flags, checked against fake commands.

use std::fs;

use caucus_tests::sources;

use crate::assert_none;
use crate::sandbox::{Sandbox, ScriptRun};

/// The options of cargo in the development build.
pub(crate) const OPTIONS: &str =
    "--workspace --features caucus-planted/planted,caucus-tests/shared-build";
const RUNNER: &str = "target/debug/caucus-test-runner";

/// Returns a sandbox in which the gate passes. Every package is installed, and the test runner records its options.
fn ci_machine() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.script(".git/HEAD", "");
    sandbox.command("git", "echo 00000000ff123456");
    sandbox.command("dpkg-query", "echo installed");
    for name in ["cargo-deny", "etcd", "ip", "micromamba"] {
        sandbox.command(name, "");
    }
    sandbox.script(
        RUNNER,
        r#"echo "strict=${CAUCUS_TEST_STRICT:-} ${*:3}" >>"$HOME/calls""#,
    );
    sandbox
}

fn setup(sandbox: &Sandbox, commands: &str) -> ScriptRun {
    sandbox.run(&format!(
        ". deploy/local/lib/setup.sh; . deploy/local/lib/test-tools.sh; {commands}"
    ))
}

#[test]
fn the_fast_tier_installs_only_etcd_and_iproute2_and_no_service() {
    let sandbox = Sandbox::new();
    sandbox.script(RUNNER, "etcd");
    let unpack = r#"mkdir -p "$3/usr/bin" && cp "$HOME/bin/cargo" "$3/usr/bin/$(<"$2")""#;
    sandbox.command("dpkg-deb", unpack);
    let run = sandbox
        .run("CAUCUS_TEST_STRICT=1 deploy/local/test")
        .succeeds();
    let expected = [
        "install etcd-client",
        "download etcd-server",
        "install iproute2",
    ];
    assert_eq!(run.calls, expected);
    let again = sandbox.run("deploy/local/test").succeeds();
    assert!(again.calls.is_empty(), "{again:#?}");
}

/// `tests/tools/runner/tests/runner.rs` checks that a skip or a failure fails the runner.
#[test]
fn the_gate_fails_on_a_failure_in_any_step() {
    let passed = ci_machine().run(".ci/run").succeeds();
    assert_eq!(passed.calls, [format!("strict=1 --lints -- {OPTIONS}")]);
    for (place, body) in [
        (RUNNER, "echo broken; exit 1"),
        (
            "bin/cargo",
            r#"[ "$*" != "fmt --all --check" ] || { echo broken; exit 1; }"#,
        ),
        (
            "bin/cargo",
            r#"[ "$1" != build ] || { echo broken; exit 1; }"#,
        ),
    ] {
        let sandbox = ci_machine();
        sandbox.script(place, body);
        sandbox.run(".ci/run").fails_with("broken");
    }
}

#[test]
fn setup_announces_a_package_and_disables_its_new_service() {
    let run = setup(&Sandbox::new(), "caucus_install_service krb5-kdc krb5-kdc").succeeds();
    assert_eq!(
        run.calls_with("systemctl"),
        ["systemctl disable --now krb5-kdc.service"]
    );
    let announced = "installing Debian packages and their dependencies: krb5-kdc\n";
    assert!(run.output.contains(announced), "{run:#?}");
}

#[test]
fn setup_leaves_an_existing_service_alone() {
    let packaged = ["packages/krb5-kdc", "units/krb5-kdc.service"];
    // The unit does not come from the package.
    let custom = ["units/krb5-kdc.service"];
    for (existing, is_usable) in [(&packaged[..], true), (&custom[..], false)] {
        let sandbox = Sandbox::new();
        for file in existing {
            sandbox.script(file, "");
        }
        let run = setup(&sandbox, "caucus_install_service krb5-kdc krb5-kdc");
        assert!(
            run.succeeded == is_usable && run.calls.is_empty(),
            "{run:#?}"
        );
    }
}

/// RocksDB falls back to a software CRC32C without these flags, and no functional test would notice.
#[test]
fn shipped_builds_compile_rocksdb_with_hardware_crc32c() {
    const FLAGS: &str = "-msse4.2 -mpclmul";
    const BUILD: &str = "unset ROCKSDB_LIB_DIR; deploy/local/lib/build-shipped.sh --quick";
    const BUILDING_CARGO: &str = r#"
    case $1 in
    metadata) printf '"manifest_path":"%s/Cargo.toml",' "$HOME/librocksdb-sys" "$HOME/lz4-sys" ;;
    build) [ -z "$ROCKSDB_LIB_DIR" ] || cat "$ROCKSDB_LIB_DIR/librocksdb.a" >>"$HOME/calls"
        echo "$CXXFLAGS_x86_64_unknown_linux_gnu" >>"$HOME/calls" ;;
    esac"#;
    // The fake compiler writes its arguments to the object file.
    const COMPILER: &str = r#"
    case $1 in
    -dumpmachine) echo x86_64-linux-gnu ;;
    -dumpfullversion) echo 12 ;;
    -r) cat "${@:3:$#-4}" >"${!#}" ;;
    *) echo "$*" >"${!#}" ;;
    esac"#;
    let read = |path| fs::read_to_string(sources::root().join(path)).expect(path);
    assert!(read("deploy/docker/Dockerfile").contains("deploy/local/package "));
    assert!(read("deploy/local/package").contains("deploy/local/lib/build-shipped.sh "));

    let sandbox = Sandbox::new();
    sandbox.command("cargo", BUILDING_CARGO);
    sandbox.command("c++", COMPILER);
    sandbox.command("ar", r#"cat "${@:3}" >"$2""#);
    sandbox.command("rustc", "");
    let write = |file: &str, text: &str| {
        fs::create_dir_all(sandbox.path("librocksdb-sys")).expect("the sandbox is writable");
        fs::write(sandbox.path("librocksdb-sys").join(file), text)
            .expect("failed to write the file");
    };
    write("rocksdb_lib_sources.txt", "util/crc32c.cc\n");

    let script = read("deploy/local/lib/rocksdb.sh");
    let known = script.lines().find_map(|line| line.strip_prefix("known="));
    let known = known.expect("the script names the crate's version");
    write("Cargo.toml", &format!("version = \"{known}\"\n"));
    let run = sandbox.run(BUILD).succeeds();
    assert_eq!(run.calls_with(FLAGS).len(), 2, "{run:#?}");

    // The script rejects an unknown version, so the crate compiles RocksDB itself.
    write("Cargo.toml", "version = \"0.0.0\"\n");
    assert_eq!(sandbox.run(BUILD).succeeds().calls, [FLAGS]);
}

/// The tests' profile has no debug assertions, so one would never be checked.
#[test]
fn invariants_are_checked_without_debug_assertions() {
    let sources = sources::rust().into_iter();
    let names = ["!", "_eq!", "_ne!"].map(|suffix| format!("debug_assert{suffix}"));
    let found = sources.filter(|source| names.iter().any(|name| source.text.contains(name)));
    let found: Vec<String> = found.map(|source| source.path).collect();
    assert_none("use `invariant!` or `check_invariant!` in", &found);
}
