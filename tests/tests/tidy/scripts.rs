//! The CI gate and the setup scripts, run against fake commands.

use std::fs;

use caucus_tests::sources;

use crate::assert_none;
use crate::sandbox::{Sandbox, ScriptRun};

/// The test binaries of the fake workspace, sorted. Two of the names contain the name of a background target as a
/// substring.
const BINARIES: [&str; 8] = [
    "caucus",
    "caucus_model",
    "consistency",
    "consistency_checks",
    "faults",
    "recovery",
    "simulation",
    "zookeeper",
];

/// A fake `cargo test` that selects binaries by `--bin` and `--test`, and starts them through the configured runner.
const CARGO_TEST: &str = r#"
[ "$1" != build ] || { mkdir -p "$CARGO_TARGET_DIR/release"; touch "$CARGO_TARGET_DIR/release/caucus"; }
[ "$1" = test ] || exit 0
runner=() binaries=() status=0
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    case $1 in
    --no-run) exit ;;
    --lib) binaries+=("$HOME"/deps/caucus*) ;;
    --bin | --test) binaries+=("$HOME/deps/${2//-/_}-0a1b") ;;
    *.runner=*) list=${1#*=[}; list=${list%]}; eval "runner=(${list//, / })" ;;
    esac
    shift
done
[ ${#binaries[@]} -gt 0 ] || binaries=("$HOME"/deps/*)
for binary in "${binaries[@]}"; do "${runner[@]}" "$binary" "${@:2}" || status=101; done
exit $status"#;

const SKIP: &str = "echo 'SKIPPED, a test of the engine: no small disk' >&2";

/// Returns a sandbox in which the gate passes: every package is installed, and every test binary records its arguments.
fn ci_machine() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.command("cargo", CARGO_TEST);
    sandbox.command("dpkg-query", "echo installed");
    sandbox.command("go", "echo go1.999.0");
    sandbox.command("mvn", r#"mkdir -p "${4#*=}""#);
    for name in ["cargo-deny", "promtool", "renice", "sleep"] {
        sandbox.command(name, "");
    }
    sandbox.script("tests/bench/lint", "");
    sandbox.script("tests/bench/compare", "");
    sandbox.script("router/sdk/python/check", "");
    for name in BINARIES {
        let body = format!(r#"echo {name} "$@" >>"$HOME/calls"; [ "$CAUCUS_TEST_STRICT" = 1 ]"#);
        sandbox.script(&format!("deps/{name}-0a1b"), &body);
    }
    sandbox
}

fn setup(sandbox: &Sandbox, commands: &str) -> ScriptRun {
    sandbox.run(&format!(". deploy/local/lib/setup.sh; {commands}"))
}

#[test]
fn the_gate_runs_every_test_binary_once_without_a_filter() {
    let mut run = ci_machine().run(".ci/run").succeeds();
    run.calls.sort();
    assert_eq!(run.calls, BINARIES);
    let mut lines = run.output.lines();
    let durations = lines.find(|line| line.starts_with("== test binaries: "));
    let durations = durations.expect("the gate reports durations");
    assert_eq!(durations.split(", ").count(), BINARIES.len(), "{durations}");
}

#[test]
fn the_quick_gate_runs_only_unit_tests_and_tidy() {
    let sandbox = ci_machine();
    for name in ["caucus", "tidy"] {
        let body = format!(r#"echo {name} "$RUST_TEST_THREADS" >>"$HOME/calls""#);
        sandbox.script(&format!("deps/{name}-0a1b"), &body);
    }
    for unused in ["deploy/local/test", "bin/go", "bin/cargo-deny"] {
        sandbox.script(unused, r#"echo "$0" >>"$HOME/calls""#);
    }
    let run = sandbox.run(".ci/run --quick").succeeds();
    assert_eq!(run.calls, ["caucus 2", "tidy 2"]);
    sandbox.script("deps/tidy-0a1b", "echo broken; exit 1");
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
fn the_gate_terminates_a_binary_at_its_time_limit() {
    let sandbox = ci_machine();
    sandbox.script("deps/zookeeper-0a1b", "exec tail -f /dev/null");
    let run = sandbox.run("CAUCUS_TEST_LIMIT_SECONDS=1 .ci/run");
    run.fails_with("zookeeper exceeded its time limit of 1 s");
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

#[test]
fn the_gate_fails_on_a_skip_or_a_failure_in_any_step() {
    let places = [
        "deps/zookeeper-0a1b",
        "deps/consistency-0a1b",
        "deps/simulation-0a1b",
        "bin/cargo-deny",
        "tests/bench/lint",
        "tests/bench/compare",
        "router/sdk/python/check",
    ];
    let sandbox = ci_machine();
    for place in places {
        if place != "bin/cargo-deny" {
            sandbox.script(place, SKIP);
            let run = sandbox.run(".ci/run");
            run.fails_with("strict mode does not allow skipped tests:\nSKIPPED");
        }
        sandbox.script(place, "echo broken; exit 1");
        sandbox.run(".ci/run").fails_with("broken");
        sandbox.script(place, "");
    }
}

#[test]
fn local_tests_fail_on_a_skip_only_in_strict_mode() {
    const LENIENT: &str = "CAUCUS_TEST_STRICT=0 deploy/local/test --test zookeeper";
    const STRICT: &str = "CAUCUS_TEST_STRICT=1 deploy/local/test --test zookeeper";
    let sandbox = ci_machine();
    sandbox.script("deps/zookeeper-0a1b", SKIP);
    sandbox.run(LENIENT).succeeds();
    sandbox.run(STRICT).fails_with("does not allow skipped");

    sandbox.script("deps/zookeeper-0a1b", "");
    sandbox.command("go", "exit 1");
    sandbox.run(LENIENT).succeeds();
    sandbox.run(STRICT).fails_with("error: cannot install Go");
}

#[test]
fn setup_announces_a_package_and_disables_its_new_service() {
    let sandbox = Sandbox::new();
    sandbox.command("promtool", "");
    for (unit, package) in [("etcd", "etcd-server"), ("prometheus", "prometheus")] {
        let run = setup(&sandbox, &format!("caucus_install_{unit}")).succeeds();
        let disabled = format!("systemctl disable --now {unit}.service");
        assert_eq!(run.calls_with("systemctl"), [disabled]);
        let announced = format!("installing Debian packages and their dependencies: {package}\n");
        assert!(run.output.contains(&announced), "{run:#?}");
    }
}

#[test]
fn setup_leaves_an_existing_service_alone() {
    // The server is installed, and only a client is missing.
    let packaged = ["bin/etcd", "packages/etcd-server", "units/etcd.service"];
    // The server's binary is not on `PATH`.
    let custom = ["units/etcd.service"];
    for (existing, is_usable) in [(&packaged[..], true), (&custom[..], false)] {
        let sandbox = Sandbox::new();
        for file in existing {
            sandbox.script(file, "");
            sandbox.script(
                &file
                    .replace("etcd-server", "etcd")
                    .replace("etcd", "prometheus"),
                "",
            );
        }
        let commands = "caucus_install_prometheus || true; caucus_install_etcd";
        let run = setup(&sandbox, commands);
        assert_eq!(run.succeeded, is_usable, "{run:#?}");
        assert_eq!(run.calls_with("etcd-client"), ["install etcd-client"]);
        for untouched in ["systemctl", "etcd-server", "prometheus"] {
            assert!(run.calls_with(untouched).is_empty(), "{run:#?}");
        }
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
    const CARGO: &str = r#"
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
    sandbox.command("cargo", CARGO);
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

#[test]
fn debug_assertions_are_enabled_in_exactly_the_crates_that_have_one() {
    let options = setup(&Sandbox::new(), r#"echo "${caucus_quick[@]}""#).succeeds();
    let words = options.output.split_whitespace();
    let enabled = words.filter(|word| word.ends_with(".debug-assertions=true"));
    let mut unneeded: Vec<String> = enabled.map(str::to_owned).collect();
    let mut disabled = Vec::new();
    for source in sources::rust() {
        let has_assertion = source.text.contains(concat!("debug_", "assert"));
        let Some((folder, _)) = source.path.split_once("/src/").filter(|_| has_assertion) else {
            continue;
        };
        let manifest = fs::read_to_string(sources::root().join(folder).join("Cargo.toml"));
        let manifest: toml::Table = manifest.expect("a crate").parse().expect("valid TOML");
        let name = manifest["package"]["name"].as_str().expect("a name");
        let option = format!(".{name}.debug-assertions=true");
        unneeded.retain(|word| !word.ends_with(&option));
        if !options.output.contains(&option) {
            disabled.push(format!("{name}: {}", source.path));
        }
    }
    assert_none(
        "deploy/local/lib/setup.sh disables assertions in",
        &disabled,
    );
    assert_none("deploy/local/lib/setup.sh needlessly sets", &unneeded);
}
