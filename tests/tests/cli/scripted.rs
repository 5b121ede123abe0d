//! Commands against a scripted node, for responses that a cluster sends only during a race or a failure.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use caucus_api::FormatLevel;
use caucus_tests::process::{caucus, command, command_of, feed, run_at};
use caucus_tests::wait::{LIMIT, wait_for};

const REFUSAL: &str =
    r#"{"code": "permission_denied", "detail": "not in the script", "retryable": false}"#;

/// Starts a node and returns its URL. Each line of the script has a path and a response, and serves one request. The node
/// refuses other API requests, so an endless wait fails.
fn scripted_node(script: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let script = script.to_owned();
    std::thread::spawn(move || {
        let lines = script.lines().filter_map(|it| it.trim().split_once(' '));
        let responses = &std::sync::Mutex::new(lines.collect::<Vec<_>>());
        let take = |path: &str| {
            let mut responses = responses.lock().expect("no panic");
            let index = responses.iter().position(|it| it.0 == path)?;
            Some(responses.remove(index).1)
        };
        std::thread::scope(|scope| {
            for stream in listener.incoming().map_while(Result::ok) {
                // The command reports a failed connection, unless it has closed the connection itself.
                scope.spawn(move || respond(&stream, take));
            }
        });
    });
    url
}

fn respond<'a>(mut stream: &TcpStream, take: impl Fn(&str) -> Option<&'a str>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.iter().flat_map(|line| line.split([' ', '?'])).nth(1) else {
        return Ok(());
    };
    if let Some(length) = head
        .iter()
        .find_map(|it| it.strip_prefix("content-length: "))
    {
        reader.read_exact(&mut vec![0; length.parse().expect("a number")])?;
    }
    let (status, format, body) = match take(path) {
        None if path.starts_with("/v1/") => (403, "problem+json", REFUSAL),
        body => (200, "json", body.unwrap_or("{}")),
    };
    write!(
        stream,
        "HTTP/1.1 {status} X\r\ncontent-type: application/{format}\r\nconnection: close\r\n\r\n{body}"
    )
}

#[test]
fn group_verify_ignores_an_older_result() {
    let node = scripted_node(
        r#"/v1/groups/1/verify {"nodes": [{"node": 1, "last": {"index": 5, "time_ms": 5}}]}
        /v1/groups/1/consistency {"nodes": [{"node": 1, "last": {"index": 4, "time_ms": 4, "result": "consistent"}}]}
        /v1/groups/1/consistency {"nodes": [{"node": 1, "last": {"index": 6, "time_ms": 6, "result": "incomplete"}}]}"#,
    );
    run_at(&node, "group verify 1").assert_stderr(1, &["did not pass the check"]);
}

#[test]
fn group_verify_ignores_a_result_that_the_leader_has_missed() {
    let missed = r#"{"index": 5, "time_ms": 5, "result": "consistent"}"#;
    let new = r#"{"index": 6, "time_ms": 6, "result": "mismatch"}"#;
    let node = scripted_node(&format!(
        r#"/v1/groups/1/verify {{"last": null, "nodes": [{{"node": 1, "last": null}}]}}
        /v1/groups/1/consistency {{"last": {missed}, "nodes": [{{"node": 2, "last": {missed}}}]}}
        /v1/groups/1/consistency {{"last": {new}, "nodes": [{{"node": 1, "last": {new}}}]}}"#
    ));
    run_at(&node, "group verify 1").assert_stderr(1, &["did not pass the check"]);
}

#[test]
fn a_wait_notices_an_abort_before_its_first_poll() {
    let whole = r#"{"start": "/a/", "group": 1}"#;
    let split = format!(r#"{whole}, {{"start": "/a/m", "group": 2}}"#);
    let planned = format!(r#", "target": [{split}]"#);
    for (args, target, ranges, code) in [
        ("split /a/ --wait", &*planned, whole, 1),
        ("split /a/ --wait", &*planned, &*split, 0),
        ("merge /a/ --wait", "", &*split, 1),
        ("pin /a/ --wait", "", &*split, 1),
        ("pin /a/ --undo --wait", "", &*split, 0),
    ] {
        let node = scripted_node(&format!(
            r#"/v1/splits {{"epoch": 5{target}}}
            /v1/splits {{"epoch": 6, "directories": [{{"prefix": "/a/", "ranges": [{ranges}]}}]}}"#
        ));
        let ended = run_at(&node, args);
        assert_eq!(ended.code, Some(code), "{args}: {ended:?}");
        assert_eq!(ended.stderr.contains("was aborted"), code == 1, "{args}");
        assert!(!ended.stdout.contains("/a/m"), "{ended:?}");
    }
}

#[test]
fn a_wait_notices_a_second_change_of_the_replication_factor() {
    let node = scripted_node(
        r#"/v1/cluster/replication {}
        /v1/rebalance/plan {"epoch": 5}
        /v1/cluster {"epoch": 4, "replication": {"factor": 3, "resizing": []}}
        /v1/cluster {"epoch": 6, "replication": {"factor": 4, "resizing": [1]}}"#,
    );
    run_at(&node, "cluster replication 5 --wait").assert_stderr(1, &["factor is now 4"]);
}

#[test]
fn a_wait_notices_the_end_of_the_drain_of_a_stopped_node() {
    for (replicas, code, message) in [(2, 1, "was cancelled"), (0, 0, "")] {
        let nodes = |replicas: u32| {
            format!(
                "/v1/nodes [{{\"node\": 4, \"state\": \"suspect\", \"replicas\": {replicas}}}]\n"
            )
        };
        let script = [
            "/v1/nodes/4/drain {}\n/v1/rebalance/plan {\"epoch\": 2}\n".to_owned(),
            "/v1/rebalance {\"epoch\": 1, \"draining\": [{\"node\": 4}]}\n".to_owned(),
            "/v1/rebalance {\"epoch\": 2}\n".repeat(3),
            nodes(2).repeat(2),
            nodes(replicas).repeat(3),
        ];
        let node = scripted_node(&script.concat());
        run_at(&node, "node drain 4 --wait").assert_stderr(code, &[message]);
    }
}

#[test]
fn blocked_output_does_not_stop_keepalives() {
    let node = scripted_node(&"/v1/leases/7/keepalive {\"ttl\": 1}\n".repeat(2));
    let (_reader, mut output) = UnixStream::pair().expect("a socket pair");
    output.set_nonblocking(true).expect("a socket");
    io::copy(&mut io::repeat(0), &mut output).expect_err("the buffer is full");
    output.set_nonblocking(false).expect("a socket");
    let mut command = command(&format!("lease keep-alive 7 --endpoints {node}"));
    let errors = tempfile::NamedTempFile::new().expect("a file");
    command.stdout(OwnedFd::from(output));
    command.stderr(errors.reopen().expect("the file exists"));
    // After a failure of the test, the closed reader ends the command.
    let mut child = command.spawn().expect("the binary starts");
    wait_for("the node to refuse the third keepalive", LIMIT, || {
        child.try_wait().expect("a child process")
    });
    child.wait().expect("a child process");
    let errors = std::fs::read_to_string(errors.path()).expect("the file exists");
    assert!(errors.contains("not in the script"), "{errors}");
}

#[test]
fn a_wait_fails_after_its_operation_is_cancelled() {
    let polls = r#"
        /v1/nodes [{"node": 4, "state": "up", "replicas": 2}]
        /v1/groups/1 {"change": null, "replicas": [{"node": 4, "replica": 7}]}"#;
    let script = polls.repeat(3)
        + r#"
        /v1/nodes/4/drain {}
        /v1/groups/1/move-replica {"change": 1}
        /v1/groups/1/rebuild {"change": 1}
        /v1/rebalance/plan {"epoch": 2}
        /v1/rebalance {"epoch": 2}"#;
    std::thread::scope(|scope| {
        for (args, error) in [
            ("node drain 4 --wait", "was cancelled"),
            ("group add-replica 1 --on 5 --wait", "was rolled back"),
            ("group rebuild 1 --node 4 --wait", "was rolled back"),
        ] {
            let node = scripted_node(&script);
            scope.spawn(move || run_at(&node, args).assert_stderr(1, &[error]));
        }
    });
}

#[test]
fn the_wait_for_a_group_removal_requests_no_plan() {
    let node = scripted_node(
        r#"/v1/groups/2 {}
        /v1/rebalance {"epoch": 5, "emptying": [2], "groups": [{"group": 2, "vnodes": 9}]}
        /v1/rebalance {"epoch": 6, "emptying": [], "groups": [{"group": 1}]}"#,
    );
    run_at(&node, "group remove 2 --wait").succeeds();
}

#[test]
fn the_history_decides_the_outcome_of_a_plan_without_a_response() {
    for (last, code, message) in [(7, 0, "plan 7 has started"), (3, 1, "not valid JSON")] {
        let node = scripted_node(&format!(
            r#"/v1/rebalance/history [{{"plan": 3, "origin": "apply"}}]
            /v1/rebalance/apply truncated
            /v1/rebalance/history [{{"plan": {last}, "origin": "apply"}}]"#
        ));
        run_at(&node, "rebalance apply").assert_stderr(code, &[message]);
    }
}

#[test]
fn the_plan_of_another_operator_does_not_count_as_the_saved_plan() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let plan = r#"{"epoch": 5, "steps": [{"from": 1, "to": 2, "vnodes": [0]}]}"#;
    std::fs::write(file.path(), plan).expect("a plan");
    for (to, owner, code, message) in [
        (2, 1, 0, "the history shows that plan 7"),
        (3, 2, 0, "the history shows that plan 7"),
        (3, 1, 1, "may be another plan"),
    ] {
        let node = scripted_node(&format!(
            r#"/v1/rebalance/history []
            /v1/rebalance/apply truncated
            /v1/rebalance/history [{{"plan": 7, "origin": "apply"}}]
            /v1/rebalance {{"planned": [{{"from": 1, "to": {to}}}], "groups": [{{"group": 1}}]}}
            /v1/vnodes [{{"vnode": 0, "group": {owner}}}]"#
        ));
        let args = format!("rebalance apply {}", file.path().display());
        run_at(&node, &args).assert_stderr(code, &[message]);
    }
}

#[test]
fn a_change_of_the_source_invalidates_a_confirmation() {
    for args in ["promote --force", "detach"] {
        let node = scripted_node(
            r#"/v1/follow {"phase": "following", "kind": "caucus", "endpoints": ["a"]}
            /v1/follow {"phase": "following", "kind": "caucus", "endpoints": ["b"]}"#,
        );
        let line = format!("exec \"$BINARY\" follow {args} --endpoints {node}");
        let mut terminal = command_of(Path::new("script"), &[], &["-qec", &line, "/dev/null"]);
        terminal.env("BINARY", caucus()).env("SHELL", "/bin/sh");
        let ended = feed(&mut terminal, b"yes\n");
        assert_eq!(ended.code, Some(1), "{ended:?}");
        assert!(ended.stdout.contains("preview is outdated"), "{ended:?}");
    }
}

#[test]
fn doctor_reports_refused_requests() {
    let node = scripted_node(r#"/v1/cluster {"status": "healthy"}"#);
    let partial = run_at(&node, "doctor --watch 1 -o json").stdout;
    assert_eq!(partial.matches("did not run").count(), 3, "{partial}");
    let refused = run_at(&node, "doctor -o json").stdout;
    assert!(refused.contains("--user"), "{refused}");
}

#[test]
fn the_pre_upgrade_hook_refuses_a_running_cluster_below_the_floor() {
    let floor = FormatLevel::FLOOR.number();
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("cluster.secret").display().to_string();
    feed(&mut command(&format!("secret create --file {secret}")), b"").succeeds();
    let pre_upgrade = |level: u32| {
        let node = scripted_node(&format!(
            r#"/v1/auth {{"enabled": false}}
            /v1/cluster {{"cluster_id": "ab", "level": {level}}}"#
        ));
        let options =
            "--statefulset=db --replicas=3 --replication=3 --skip-quorum-check --open=clients";
        let endpoint = node.replace("http://", "https://");
        let target = format!(
            "--endpoints={endpoint} --secret={secret} --probes={node} --password-file=absent"
        );
        let mut hook = command(&format!("hook pre-upgrade {options} {target}"));
        hook.env("CAUCUS_NODE_DATA_DIR", dir.path());
        feed(hook.env("CAUCUS_NODE_ID", "1"), b"")
    };
    pre_upgrade(floor).succeeds();
    pre_upgrade(floor - 1).fails(1, &["caucus cluster upgrade", "stop all nodes"]);
}

#[test]
fn ignored_options_cause_a_warning() {
    let node = scripted_node("/v1/services {\"services\": []}\n/v1/config/app/a {}");
    run_at(&node, "service list --healthy").assert_stderr(0, &["have no effect"]);
    run_at(&node, "config set app/a x --content-type application/yaml")
        .assert_stderr(0, &["applies only to --file"]);
    let node = scripted_node("/v1/locks/a {}\n/v1/locks/a {}\n/v1/restore/state {}");
    run_at(&node, "restore --abandon --cluster 925f")
        .assert_stderr(0, &["--cluster has no effect with --abandon"]);
    run_at(&node, "lock a --show --ttl 5").assert_stderr(0, &["--ttl has no effect with --show"]);
    assert_eq!(run_at(&node, "lock a --show").stderr, "");
}

#[test]
fn stray_characters_in_settings_cause_a_warning() {
    for (variable, value, warning) in [
        ("NODE_DATA_DIR", "/srv/a\r", Some("U+000D")),
        ("AUDIT_FILE", "/srv/a ", Some("U+0020")),
        ("BACKUP_TO", "\u{feff}/srv/a", Some("U+FEFF")),
        ("NODE_DATA_DIR", "/srv/a b", None),
    ] {
        let mut check = command("config check --set node.id=1");
        check.env("CAUCUS_NODE_DATA_DIR", "/srv/data");
        let ended = feed(check.env(format!("CAUCUS_{variable}"), value), b"");
        ended.assert_stderr(0, warning.as_slice());
        assert_eq!(ended.stderr.contains("invisible"), warning.is_some());
    }
}

#[test]
fn other_survivors_invalidate_the_confirmation_of_a_recovery() {
    for (survivor, code, message) in [(3, 0, "recovered"), (4, 1, "plan is outdated")] {
        let node = scripted_node(&format!(
            r#"/v1/cluster/recover {{"groups": [{{"group": 1, "node": 3, "complete_revision": 5}}]}}
            /v1/cluster/recover {{"groups": [{{"group": 1, "node": {survivor}, "complete_revision": 6}}]}}
            /v1/cluster/recover {{"recovered": true}}"#
        ));
        let line = format!("exec \"$BINARY\" group recover --all -o json --endpoints {node}");
        let mut terminal = command_of(Path::new("script"), &[], &["-qec", &line, "/dev/null"]);
        terminal.env("BINARY", caucus()).env("SHELL", "/bin/sh");
        let ended = feed(&mut terminal, b"yes\n");
        assert_eq!(ended.code, Some(code), "{ended:?}");
        assert!(ended.stdout.contains(message), "{ended:?}");
    }
}

#[test]
fn a_repeated_recovery_waits_for_the_replication_factor() {
    let cluster = |[data, placement]: [usize; 2]| {
        let node = serde_json::json!({ "roles": { "shard": true, "placement": true } });
        let voter = serde_json::json!({ "role": "voter" });
        let cluster = serde_json::json!({
            "replication": { "factor": 3 },
            "nodes": vec![node; 3],
            "groups": [{ "replicas": vec![&voter; data] }],
            "placement": { "replicas": vec![&voter; placement] },
        });
        format!("\n/v1/cluster {cluster}")
    };
    // A wait that outlasts the script fails.
    for (voters, code) in [([1, 3], 1), ([3, 1], 1), ([3, 3], 0)] {
        let recovery = "/v1/cluster/recover {}\n".repeat(2);
        let node = scripted_node(&(recovery + &cluster(voters)));
        let ended = run_at(&node, "group recover --all --yes --wait");
        assert_eq!(ended.code, Some(code), "{ended:?}");
    }
}

#[test]
fn early_rejections_keep_the_exit_codes_of_release_0_5() {
    let node = scripted_node("");
    for (condition, code) in [("count(/a/*) = -1", 1), ("count(/a/*) = x", 2)] {
        run_at(&node, &["txn", "--if", condition, "--then", "get /a"]).fails(code, &["count must"]);
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    let args = format!("rebalance apply {}", file.path().display());
    for (plan, code) in [
        ("{", 2),
        ("{}", 2),
        (r#"{"steps": [1]}"#, 2),
        (r#"{"steps": [{}]}"#, 1),
        (r#"{"steps": [], "epoch": "x"}"#, 1),
    ] {
        std::fs::write(file.path(), plan).expect("a plan");
        run_at(&node, &args).fails(code, &["not a plan"]);
    }
}
