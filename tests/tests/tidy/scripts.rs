//! The CI gate and the setup scripts, run against fake commands.

use std::fs;

use caucus_tests::sources;

use crate::assert_none;
use crate::sandbox::{Sandbox, ScriptRun};

/// A fake cargo that records its commands. `cargo test` runs the script `tests-of-cargo`.
const CARGO: &str = r#"
[[ $* != *--version* ]] || exit 0
echo "cargo $*" >>"$HOME/calls"
[ "$1" != test ] || exec "$HOME/tests-of-cargo""#;

/// The options of cargo in the development build.
pub(crate) const OPTIONS: &str =
    "--workspace --features caucus-planted/planted,caucus-tests/shared-build";
const RUNNER: &str = "target/debug/caucus-test-runner";
const SKIP: &str = "echo 'SKIPPED, a test of the engine: no small disk' >&2";

/// Returns a sandbox in which the gate passes. Every package is installed, and the test runner records its options.
fn ci_machine() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.script(".git/HEAD", "");
    sandbox.command("git", "echo 00000000ff123456");
    sandbox.command("cargo", CARGO);
    sandbox.command("dpkg-query", "echo installed");
    sandbox.command("go", "echo go1.999.0");
    sandbox.command("mvn", r#"mkdir -p "${4#*=}""#);
    for name in ["cargo-deny", "etcd", "promtool"] {
        sandbox.command(name, "");
    }
    sandbox.script("tests-of-cargo", "");
    sandbox.script(
        RUNNER,
        r#"echo "runner strict=${CAUCUS_TEST_STRICT:-} seed=${CAUCUS_TEST_SEED:-} full=${CAUCUS_TEST_FULL:-} ${*:3}" >>"$HOME/calls""#,
    );
    sandbox
}

fn setup(sandbox: &Sandbox, commands: &str) -> ScriptRun {
    sandbox.run(&format!(
        ". deploy/local/lib/setup.sh; . deploy/local/lib/test-tools.sh; {commands}"
    ))
}

/// `tests/tools/runner/tests/runner.rs` checks that the runner starts every test of these tiers once.
#[test]
fn the_gate_runs_the_test_command_strictly_and_without_a_filter() {
    let sandbox = ci_machine();
    for (command, options) in [
        ("deploy/local/test", "strict= seed= full= "),
        (
            "deploy/local/test --repeat 5 api",
            "strict= seed= full= --repeat 5 api ",
        ),
        (".ci/run", "strict=1 seed=255 full= --lints "),
        (".ci/run --full", "strict=1 seed=255 full=1 --lints --full "),
    ] {
        let run = sandbox.run(command).succeeds();
        assert_eq!(
            run.calls_with("runner strict"),
            [format!("runner {options}-- {OPTIONS}")]
        );
        assert_eq!(
            run.calls_with("cargo fmt").is_empty(),
            !command.starts_with(".ci")
        );
    }
    // The same options let the tests reuse this build.
    sandbox.script("target/debug/caucus", "");
    let run = sandbox.run("deploy/local/run").succeeds();
    assert_eq!(run.calls, [format!("cargo build {OPTIONS} --bin=caucus")]);
}

#[test]
fn the_quick_gate_runs_only_unit_tests_and_tidy() {
    let sandbox = ci_machine();
    for unused in ["deploy/local/test", "bin/go", "bin/cargo-deny"] {
        sandbox.script(unused, r#"echo "$0" >>"$HOME/calls""#);
    }
    let run = sandbox.run(".ci/run --quick").succeeds();
    let commands = run.calls.iter().map(|call| call.split(' ').nth(1));
    assert!(commands.eq(["fmt", "clippy", "test"].map(Some)), "{run:#?}");
    assert!(
        run.calls[2].ends_with("--lib --bin caucus-sim --test tidy"),
        "{run:#?}"
    );
    sandbox.script("tests-of-cargo", "echo broken; exit 1");
    sandbox.run(".ci/run --quick").fails_with("broken");
}

#[test]
fn the_gate_prints_help_and_rejects_unknown_options() {
    let sandbox = ci_machine();
    let help = sandbox.run(".ci/run --help").succeeds();
    assert!(help.output.contains("--quick") && help.calls.is_empty());
    let run = sandbox.run(".ci/run --fast");
    assert!(run.fails_with("unknown option '--fast'").calls.is_empty());
}

#[test]
fn the_test_command_installs_no_service_and_no_browser() {
    let sandbox = Sandbox::new();
    sandbox.script(RUNNER, "etcd && promtool");
    let unpack = r#"mkdir -p "$3/usr/bin" && cp "$HOME/bin/cargo" "$3/usr/bin/$(<"$2")""#;
    sandbox.command("dpkg-deb", unpack);
    let run = sandbox
        .run("CAUCUS_TEST_STRICT=1 deploy/local/test")
        .succeeds();
    assert_eq!(
        run.calls_with("download"),
        ["download etcd-server", "download prometheus"]
    );
    assert_eq!(run.calls_with("etcd-client"), ["install etcd-client"]);
    for name in "etcd-server prometheus chromium systemd maven java golang".split(' ') {
        assert!(
            run.calls_with(&format!("install {name}")).is_empty(),
            "{run:#?}"
        );
    }
    let again = sandbox.run("deploy/local/test").succeeds();
    assert!(again.calls.is_empty(), "{again:#?}");
}

#[test]
fn the_test_command_refuses_an_old_toolchain_before_it_installs_anything() {
    for (program, old) in [("python3", "exit 1"), ("c++", "echo 12")] {
        let sandbox = Sandbox::new();
        sandbox.command(program, old);
        let run = sandbox.run("deploy/local/test");
        assert!(run.fails_with("GCC 16 and Python 3.").calls.is_empty());
    }
}

#[test]
fn setup_compiles_cargo_deny_only_without_a_prebuilt_binary() {
    const RECORD: &str = r#"echo "${0##*/} $1" >>"$HOME/calls""#;
    let sandbox = Sandbox::new();
    let install = || setup(&sandbox, "caucus_install_cargo_deny").succeeds();
    sandbox.command("cargo", RECORD);
    assert_eq!(install().calls, ["cargo install"]);
    sandbox.command("micromamba", RECORD);
    assert_eq!(install().calls, ["micromamba create"]);
    sandbox.command("cargo-deny", "");
    assert!(install().calls.is_empty());
}

/// `tests/tools/runner/tests/runner.rs` checks that a skip or a failure fails the runner.
#[test]
fn the_gate_fails_on_a_failure_in_any_step() {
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
fn local_tests_fail_on_a_skip_only_in_strict_mode() {
    const LENIENT: &str = "CAUCUS_TEST_STRICT=0 deploy/local/test --full --test zookeeper";
    const STRICT: &str = "CAUCUS_TEST_STRICT=1 deploy/local/test --full --test zookeeper";
    let sandbox = ci_machine();
    sandbox.script("tests-of-cargo", SKIP);
    sandbox.run(LENIENT).succeeds();
    sandbox.run(STRICT).fails_with("does not allow skipped");

    sandbox.script("tests-of-cargo", "");
    sandbox.command("go", "exit 1");
    sandbox.run(LENIENT).succeeds();
    sandbox.run(STRICT).fails_with("error: cannot install Go");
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

#[test]
fn setup_installs_go_only_if_it_is_missing_or_too_old() {
    /// A fake Go that downloads a toolchain as a module, so without execute bits.
    const DEBIAN_GO: &str = r#"
    case $* in
    'env GOVERSION') echo go1.9.7 ;;
    'env GOHOSTOS') echo linux ;;
    'env GOHOSTARCH') echo amd64 ;;
    'mod download golang.org/toolchain@v0.0.1-go'*.linux-amd64)
        echo download >>"$HOME/calls"
        mkdir -p "$GOMODCACHE/$3/bin" "$GOMODCACHE/$3/pkg/tool"
        printf '#!/usr/bin/env bash\necho go1.999.0\n' >"$GOMODCACHE/$3/bin/go" ;;
    *) exit 1 ;;
    esac"#;
    const INSTALL: &str = "caucus_install_go; [ $(go env GOVERSION) = go1.999.0 ]";

    let missing = Sandbox::new();
    missing.script("debian-go", DEBIAN_GO);
    let run = setup(&missing, INSTALL).succeeds();
    assert_eq!(run.calls_with("golang"), ["install golang-go"]);
    assert_eq!(run.calls_with("download"), ["download"]);
    assert!(setup(&missing, INSTALL).succeeds().calls.is_empty());

    let old = Sandbox::new();
    old.command("go", DEBIAN_GO);
    assert_eq!(setup(&old, INSTALL).succeeds().calls, ["download"]);

    let recent = Sandbox::new();
    recent.command("go", "echo go1.999.0");
    assert!(setup(&recent, INSTALL).succeeds().calls.is_empty());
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
