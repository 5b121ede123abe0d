//! What each build command would compile, according to cargo's build plans and the scripts' environment.

use std::collections::BTreeSet;
use std::process::Command;

use caucus_tests::process::finish;
use caucus_tests::sources;
use serde_json::{Value, json};

use crate::sandbox::Sandbox;
use crate::scripts::OPTIONS;

/// The graph of the targets that a cargo command compiles.
struct BuildPlan(Vec<Value>);

impl BuildPlan {
    fn of(command: &str) -> BuildPlan {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(command.split(' ')).current_dir(sources::root());
        // The option is unstable, but the toolchain is pinned.
        cargo.args(["--frozen", "--unit-graph", "-Zunstable-options"]);
        let graph = finish(cargo.env("RUSTC_BOOTSTRAP", "1")).json();
        BuildPlan(graph["units"].as_array().expect("a list").clone())
    }

    /// Returns a program and the libraries that it links.
    fn linked(&self, program: &str) -> Vec<&Value> {
        let is_root = |unit: &Value| {
            unit["target"]["name"] == program && kind(unit) == "bin" && unit["mode"] == "build"
        };
        let mut pending = Vec::from_iter(self.0.iter().position(is_root));
        let mut linked = BTreeSet::new();
        while let Some(index) = pending.pop() {
            let unit = &self.0[index];
            if !["custom-build", "proc-macro"].contains(&kind(unit)) && linked.insert(index) {
                let dependencies = unit["dependencies"].as_array().expect("a list").iter();
                pending.extend(
                    dependencies.map(|it| it["index"].as_u64().expect("an index") as usize),
                );
            }
        }
        assert!(
            linked.len() > 100,
            "{program} links {} crates",
            linked.len()
        );
        linked.into_iter().map(|index| &self.0[index]).collect()
    }
}

fn kind(unit: &Value) -> &str {
    unit["target"]["kind"][0].as_str().expect("a kind")
}

/// Returns everything that makes cargo compile these targets again.
fn settings<'a>(units: impl IntoIterator<Item = &'a Value>) -> BTreeSet<String> {
    let describe = |unit: &Value| {
        let mut profile = unit["profile"].clone();
        profile["name"].take();
        json!([
            unit["pkg_id"],
            unit["target"]["name"],
            unit["features"],
            profile
        ])
        .to_string()
    };
    units.into_iter().map(describe).collect()
}

#[track_caller]
fn assert_subset(command: &str, part: &BTreeSet<String>, whole: &BTreeSet<String>) {
    let different = Vec::from_iter(part.difference(whole).cloned());
    crate::assert_none(&format!("`cargo {command}` differs in"), &different);
}

#[test]
fn production_builds_are_fully_optimized_and_have_no_test_hooks() {
    // `cargo install` and the scripts select one package.
    let plan = BuildPlan::of("build --release --package caucus");
    let linked = plan.linked("caucus");
    let profile = &linked[0]["profile"];
    assert_eq!(profile["opt_level"], "3");
    assert_eq!(profile["lto"], "thin");
    assert_eq!(profile["overflow_checks"], true);
    assert_eq!(profile["debug_assertions"], false);
    for unit in &linked {
        assert_eq!(&unit["profile"], profile, "{}", unit["pkg_id"]);
        let features = unit["features"].as_array().expect("a list");
        for hook in ["pauses", "planted", "test-util", "testing"] {
            assert!(
                !features.contains(&json!(hook)),
                "{}: {hook}",
                unit["pkg_id"]
            );
        }
    }
    let expected = settings(linked);
    for command in ["build --release", "build --profile shipped"] {
        assert_subset(
            command,
            &settings(BuildPlan::of(command).linked("caucus")),
            &expected,
        );
    }
}

#[test]
fn plain_cargo_runs_all_tests_and_shares_the_build_of_the_scripts() {
    // The feature `shared-build` belongs to the harness, so the harness itself differs.
    let shared = |command: &str| {
        let mut plan = BuildPlan::of(command);
        for unit in &mut plan.0 {
            if unit["pkg_id"].to_string().contains("#caucus-tests@") {
                unit["features"].take();
            }
        }
        settings(&plan.0)
    };
    let plain = shared("test");
    for command in [
        "test",
        "build --bin caucus --bin caucus-planted --bin caucus-sim",
    ] {
        assert_subset(command, &shared(&format!("{command} {OPTIONS}")), &plain);
    }
}

/// Returns a sandbox whose cargo records its command and its settings.
fn recording_machine() -> Sandbox {
    let sandbox = Sandbox::new();
    let record = r#"echo "$1 $2:" ${ROCKSDB_LIB_DIR##*/} $AWS_LC_SYS_NO_JITTER_ENTROPY ${RUSTC_WORKSPACE_WRAPPER##*/} >>"$HOME/calls""#;
    sandbox.command("cargo", record);
    sandbox.command("rustc", "");
    sandbox.script(
        "deploy/local/lib/rocksdb.sh",
        r#"echo "$HOME/caucus/rocksdb-$1""#,
    );
    sandbox
}

#[test]
fn development_settings_never_reach_a_production_build() {
    const DEVELOPMENT: &str = "build --workspace: rocksdb-dev 1 rustc-wrapper.sh";
    const PRODUCTION: &str = "build --release: rocksdb-release";
    let sandbox = recording_machine();
    for (command, calls) in [
        ("build --dev", &[DEVELOPMENT][..]),
        ("shell cargo build --workspace", &[DEVELOPMENT]),
        ("build", &[PRODUCTION]),
        ("build caucus caucus-sim", &[DEVELOPMENT, PRODUCTION]),
        ("shell deploy/local/build", &[PRODUCTION]),
        (
            "shell deploy/local/lib/build-shipped.sh --quick",
            &[PRODUCTION],
        ),
    ] {
        let run = sandbox.run(&format!("unset ROCKSDB_LIB_DIR; deploy/local/{command}"));
        assert_eq!(run.succeeds().calls, calls, "{command}");
    }
    let own_library = sandbox.run("deploy/local/build").succeeds();
    assert_eq!(own_library.calls, ["build --release: rocksdb"]);
}

/// Plain cargo receives these settings in `deploy/local/shell`.
#[test]
fn the_build_script_refuses_development_settings_in_a_production_build() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let script = dir.path().join("build");
    let mut rustc = Command::new("rustc");
    rustc
        .args(["--edition=2024", "deploy/caucus/build.rs", "-o"])
        .arg(&script);
    finish(rustc.current_dir(sources::root())).succeeds();
    let wrapper = "/src/deploy/local/lib/rustc-wrapper.sh";
    for (profile, no_jitter, wrapper, is_refused) in [
        ("release", "1", "", true),
        ("release", "", wrapper, true),
        ("release", "", "", false),
        ("debug", "1", wrapper, false),
    ] {
        let variables = [
            ("PROFILE", profile),
            ("RUSTC_WORKSPACE_WRAPPER", wrapper),
            ("ROCKSDB_LIB_DIR", "/cache/caucus/rocksdb-1"),
            ("AWS_LC_SYS_NO_JITTER_ENTROPY", no_jitter),
        ];
        let output = finish(Command::new(&script).envs(variables)).succeeds();
        assert_eq!(output.contains("cargo::error="), is_refused, "{output}");
        assert_eq!(
            output.contains("rustc-cfg=development_profile"),
            profile == "debug"
        );
    }
}
