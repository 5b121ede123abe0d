//! The exit codes of commands whose standard output or standard error fails.

use std::fs::File;
use std::process::{Command, Stdio};

use caucus_tests::process::{Words as _, finish, wrapped_command};
use caucus_tests::{DevCluster, Options};

/// The commands, each with its exit code after a closed pipe.
const COMMANDS: [(&str, i32); 13] = [
    ("--help", 0),
    ("--version", 0),
    ("watch --prefix /k/ --initial", 0),
    ("topic subscribe news --from first", 0),
    ("elect chief --observe", 0),
    ("top --every 1s", 0),
    ("events --follow", 0),
    (
        "bench get --clients 1 --keys 1 --rate 20 --warmup 0 --duration 1",
        0,
    ),
    ("version", 1),
    ("cert --dir certs", 1),
    ("kv list /k/", 1),
    ("kv export", 1),
    ("lock job", 1),
];

fn start() -> DevCluster {
    let cluster = DevCluster::start(Options::nodes(1));
    for args in ["kv put /k/a 1", "topic publish news 1"] {
        finish(&mut redirected(&cluster, args, "")).succeeds();
    }
    cluster
}

fn redirected(cluster: &DevCluster, args: &str, redirection: &str) -> Command {
    let script = format!("exec \"$@\" {redirection}");
    let shell = ["sh", "-c", &script, "sh"].map(str::to_owned);
    let mut command = wrapped_command(&shell, &args.to_args());
    command.env("CAUCUS_ENDPOINTS", cluster.endpoints());
    if args.starts_with("bench") {
        command.args(["--endpoints", &cluster.address(1)]);
    }
    command.current_dir(cluster.dir());
    command
}

fn full_disk() -> Stdio {
    let file = File::options().write(true).open("/dev/full");
    file.expect("the device exists").into()
}

/// Returns a pipe without a reader. Another thread's child can briefly inherit the reader, until it executes its program.
fn closed_pipe() -> Stdio {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    std::io::copy(&mut std::io::repeat(0), &mut writer).expect_err("the pipe is closed");
    writer.into()
}

#[test]
fn failed_output_is_reported_unless_its_reader_has_exited() {
    let cluster = start();
    let run = |args: &str, out: Stdio| finish(redirected(&cluster, args, "").stdout(out));
    let no_space = ["error: standard output: No space left on device"];
    for (args, code) in COMMANDS {
        let full = run(args, full_disk());
        assert_eq!(full.code, Some(1), "{args}: {full:?}");
        full.assert_stderr(1, &no_space);
        let closed = run(args, closed_pipe());
        assert_eq!(closed.code, Some(code), "{args}: {closed:?}");
        assert!(!closed.stderr.contains("error:"), "{args}: {closed:?}");
    }
    run("backup create -", full_disk()).assert_stderr(1, &no_space);
    run("backup create -", closed_pipe()).assert_stderr(1, &["Broken pipe"]);
}

#[test]
fn lost_messages_and_closed_descriptors_keep_the_exit_code() {
    let cluster = start();
    for (args, code) in [
        ("kv export", 0),
        ("backup create -", 0),
        ("kv get /none", 1),
        ("server --config none.toml", 2),
        ("--unknown", 2),
    ] {
        for errors in [full_disk(), closed_pipe()] {
            let ended = finish(redirected(&cluster, args, "").stderr(errors));
            assert_eq!(ended.code, Some(code), "{args}");
        }
        let ended = finish(&mut redirected(&cluster, args, ">&- 2>&-"));
        assert_eq!(ended.code, Some(code), "{args}");
    }
}
