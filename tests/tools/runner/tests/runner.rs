//! Runs the runner against a fake cargo and fake test binaries.

use std::process::Command;

use tempfile::TempDir;

const SCHEDULE: &str = r#"
builds = [{ cargo = "test --test api" }, { cargo = "test --tests", low_priority = true }]
pools.all = { tests_per_core = 1 }
commands.lint = 'echo lint "$@" >>calls'
commands.client = 'echo client >>calls; eval "$CLIENT"'
rules = [
    { tests = ["api slow::"], pool = "all", full = true },
    { tests = ["command lint"], pool = "all", lint = true },
    { tests = [""], pool = "all" },
]"#;

/// Both builds report `api`. The second also reports a library's tests, a program and a library.
const CARGO: &str = r#"
artifact() {
    printf '{"executable":%s,"manifest_path":"%s/Cargo.toml","target":{"name":"%s"},"profile":{"test":%s}}\n' "$2" "$PWD" "$1" "$3"
}
artifact api "\"$PWD/api\"" true
eval "$BUILD"
[ "$2" = --tests ] || exit 0
artifact my-lib "\"$PWD/lib\"" true
artifact server "\"$PWD/server\"" false
artifact library null false"#;

/// The test `api one` runs the commands in `$ONE`.
const BINARY: &str = r#"
case $* in
*--list*--ignored) echo 'soak: test' ;;
*--list*) printf '%s: test\n' one one::more slow::one soak ;;
*) echo "${0##*/} $2" >>calls; [ "${0##*/} $2" != "api one" ] || eval "$ONE" ;;
esac"#;

const FAST_TIER: [&str; 6] = [
    "api one",
    "api one::more",
    "client",
    "lib one",
    "lib one::more",
    "lib slow::one",
];

#[derive(Debug)]
struct Run {
    code: Option<i32>,
    output: String,
    /// The tests and commands that have run, sorted.
    calls: Vec<String>,
}

/// Runs the runner with environment variables. A child process writes the scripts, because a concurrent `fork` could
/// inherit an open file of this process, and executing that file would fail with `ETXTBSY`.
fn run(schedule: &str, options: &[&str], variables: &[(&str, &str)]) -> Run {
    const SCRIPT: &str = r#"
    script() { printf '#!/usr/bin/env bash\n%s\n' "$2" >"$1" && chmod +x "$1"; }
    script cargo "$1" && script api "$2" && script lib "$2" && echo "$3" >schedule.toml && touch calls &&
    eval "$SETUP" &&
    PATH=$PWD:$PATH exec "$0" schedule.toml logs "${@:4}" -- --release 2>&1"#;
    let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let runner = env!("CARGO_BIN_EXE_caucus-test-runner");
    let mut command = Command::new("bash");
    command
        .args(["-c", SCRIPT, runner, CARGO, BINARY, schedule])
        .args(options);
    command
        .env_remove("CAUCUS_TEST_FULL")
        .env_remove("CAUCUS_TEST_STRICT")
        .envs(variables.iter().copied());
    let done = command.current_dir(&dir).output().expect("bash starts");
    let calls = std::fs::read_to_string(dir.path().join("calls")).expect("the file exists");
    let mut calls: Vec<String> = calls.lines().map(str::to_owned).collect();
    calls.sort();
    Run {
        code: done.status.code(),
        output: String::from_utf8_lossy(&done.stdout).into_owned(),
        calls,
    }
}

impl Run {
    #[track_caller]
    fn assert_ends(&self, code: i32, message: &str, totals: &str) {
        assert_eq!(self.code, Some(code), "{self:#?}");
        assert!(self.output.contains(message), "{self:#?}");
        assert_eq!(self.output.lines().last(), Some(totals), "{self:#?}");
    }
}

#[test]
fn every_test_of_the_tier_runs_once() {
    let fast = run(SCHEDULE, &[], &[]);
    assert_eq!(fast.calls, FAST_TIER);
    fast.assert_ends(0, "runs 2 more tests", "6 passed, 0 failed, 0 skipped");
    let mut full = run(SCHEDULE, &["--full", "--lints"], &[]);
    full.assert_ends(0, "Summary", "8 passed, 0 failed, 0 skipped");
    full.calls.retain(|call| !FAST_TIER.contains(&&call[..]));
    assert_eq!(full.calls, ["api slow::one", "lint --release"]);
}

#[test]
fn the_seed_selects_the_tests_of_a_sampled_rule() {
    let sampled = r#"rules = [{ tests = ["my_lib "], pool = "all", sampled = true },"#;
    let schedule = SCHEDULE.replace("rules = [", sampled);
    let sample = |seed: u32| {
        let fast = run(&schedule, &[], &[("CAUCUS_TEST_SEED", &seed.to_string())]);
        fast.assert_ends(
            0,
            &format!("CAUCUS_TEST_SEED={seed} "),
            "4 passed, 0 failed, 0 skipped",
        );
        fast.calls
    };
    let first = sample(0);
    assert!((1..20).any(|seed| sample(seed) != first));
    run(&schedule, &["--full"], &[]).assert_ends(0, "Summary", "7 passed, 0 failed, 0 skipped");
}

#[test]
fn a_failure_stops_no_other_test() {
    for variable in ["ONE", "CLIENT"] {
        let failed = run(SCHEDULE, &[], &[(variable, "echo broken; exit 1")]);
        assert_eq!(failed.calls, FAST_TIER);
        failed.assert_ends(1, "broken", "5 passed, 1 failed, 0 skipped");
    }
}

#[test]
fn tests_inherit_no_ignored_signal() {
    let hang_up = "sh -c 'kill -HUP $$'; [ $? = 129 ]";
    let variables = [
        ("SETUP", "trap '' HUP"),
        ("ONE", hang_up),
        ("CLIENT", hang_up),
    ];
    run(SCHEDULE, &[], &variables).assert_ends(0, "Summary", "6 passed, 0 failed, 0 skipped");
}

#[test]
fn a_skip_fails_only_in_strict_mode() {
    for variable in ["ONE", "CLIENT"] {
        let skip = (
            variable,
            "echo 'SKIPPED, a test of the engine: no small disk' >&2",
        );
        run(SCHEDULE, &[], &[skip]).assert_ends(
            0,
            "no small disk",
            "5 passed, 0 failed, 1 skipped",
        );
        let strict = run(SCHEDULE, &[], &[skip, ("CAUCUS_TEST_STRICT", "1")]);
        strict.assert_ends(1, "does not allow skipped", "5 passed, 1 failed, 0 skipped");
    }
}

#[test]
fn a_test_is_terminated_at_its_time_limit() {
    let variables = [
        ("ONE", "tail -f /dev/null"),
        ("CAUCUS_TEST_LIMIT_SECONDS", "5"),
    ];
    let message = "api one: it exceeded its time limit of 5 s";
    run(SCHEDULE, &[], &variables).assert_ends(1, message, "5 passed, 1 failed, 0 skipped");
}

#[test]
fn a_test_that_runs_alone_waits_for_the_others_of_its_pool() {
    let alone = r#"rules = [{ tests = ["api one::more"], pool = "all", alone = true },"#;
    let schedule = SCHEDULE
        .replace("rules = [", alone)
        .replace("core = 1", "core = 4");
    // `api one` is listed first, and fails if the other test starts beside it.
    let one = ("ONE", "sleep 1; ! grep -q 'api one::more' calls");
    run(&schedule, &[], &[one]).assert_ends(0, "Summary", "6 passed, 0 failed, 0 skipped");
}

#[test]
fn cpu_time_includes_orphaned_processes() {
    // The kernel ends the orphan after two seconds of CPU time, and `cat` waits for that.
    let one = ("ONE", "( (ulimit -t 2; while :; do :; done) & ) | cat");
    let output = run(SCHEDULE, &[], &[one]).output;
    let (_, total) = output.split_once("CPU time: ").expect("a total");
    assert!(
        ["1 s", "2 s"].iter().any(|it| total.starts_with(it)),
        "{output}"
    );
}

#[test]
fn a_test_that_dies_of_a_signal_fails() {
    let killed = run(SCHEDULE, &[], &[("ONE", "kill -KILL $$")]);
    killed.assert_ends(1, "exit status: 137", "5 passed, 1 failed, 0 skipped");
}

#[test]
fn a_failed_build_fails_the_run() {
    let failed = run(SCHEDULE, &[], &[("BUILD", "exit 101")]);
    failed.assert_ends(
        1,
        "the build of the tests failed",
        "3 passed, 1 failed, 0 skipped",
    );
}

#[test]
fn a_stale_or_invalid_schedule_fails_the_run() {
    let stale = run(&SCHEDULE.replace("api slow::", "api renamed::"), &[], &[]);
    stale.assert_ends(
        1,
        "`api renamed::` of the schedule",
        "7 passed, 1 failed, 0 skipped",
    );
    for (from, to, message) in [
        ("pools.all", "pools.any", "no pool `all`"),
        ("[\"\"]", "[]", "must match all"),
    ] {
        let invalid = run(&SCHEDULE.replace(from, to), &[], &[]);
        assert!(
            invalid.code == Some(2) && invalid.output.contains(message),
            "{invalid:#?}"
        );
    }
}

#[test]
fn a_busy_process_does_not_starve_the_jobs_of_low_priority() {
    // The runner shares one core with a process that ends with it.
    const SETUP: &str = r#"
    taskset -pc "$(cut -d' ' -f39 /proc/$$/stat)" $$ && mkfifo started
    setpriv --pdeathsig KILL sh -c ': >started; while :; do :; done' >/dev/null 2>&1 &
    cat started"#;
    let record = r#"echo "nice $(nice)" >>calls"#;
    let schedule = SCHEDULE.replace("core = 1", "core = 1, low_priority = true");
    let variables = [("SETUP", SETUP), ("BUILD", record), ("ONE", record)];
    let busy = run(&schedule, &[], &variables);
    let values = busy
        .calls
        .iter()
        .filter_map(|call| call.strip_prefix("nice ")?.parse().ok());
    let mut values: Vec<i32> = values.collect();
    values.sort_unstable();
    let own = rustix::process::getpriority_process(None).expect("a priority");
    let reduced = (own + 5).min(19);
    assert_eq!(values, [own, reduced, reduced], "{busy:#?}");
}

#[test]
fn a_repetition_lists_a_test_that_failed_once() {
    let one = ("ONE", "! mkdir first || { echo unlucky; exit 1; }");
    let repeated = run(SCHEDULE, &["--repeat", "3", "api "], &[one]);
    assert_eq!(
        repeated.calls,
        [["api one"; 3], ["api one::more"; 3]].concat()
    );
    for message in ["unlucky", "failed in 1 of 3 runs: api one\n"] {
        repeated.assert_ends(1, message, "5 passed, 1 failed, 0 skipped");
    }
}

#[test]
fn a_repetition_omits_the_tests_that_only_compute() {
    let compute = r#"pools.compute = { tests_per_core = 1, low_priority = true }
        rules = [{ tests = ["my_lib "], pool = "compute" },"#;
    let schedule = SCHEDULE.replace("rules = [", compute);
    assert_eq!(
        run(&schedule, &["--repeat", "1"], &[]).calls,
        FAST_TIER[..3]
    );
    for (options, message) in [
        (["--repeat", "2", "my_lib"], "`my_lib` selects no test"),
        (["--repeat", "0", "api"], "`0` is not a number"),
    ] {
        let invalid = run(&schedule, &options, &[]);
        assert!(
            invalid.code == Some(2) && invalid.output.contains(message),
            "{invalid:#?}"
        );
    }
}
