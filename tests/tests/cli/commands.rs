//! The CLI against a real cluster: data on standard output, diagnostics on standard error, and exit codes.

use caucus_tests::json::{assert_fields, count};
use caucus_tests::process::{ChildProcess, Finished, Words, command, feed, finish, run, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv, ports};
use serde_json::{Value, json};

/// Runs a command against a cluster.
fn at(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> Finished {
    run_at(&cluster.endpoints(), args)
}

#[test]
fn cli_puts_gets_and_deletes_keys() {
    let cluster = DevCluster::start(Options::nodes(1));
    let put = at(&cluster, "kv put /config/limit 42 --json -o json").json();
    assert_eq!(
        (put["key"].as_str(), put["version"].as_u64()),
        (Some("/config/limit"), Some(1))
    );
    let revision = put["revision"].as_u64().expect("a revision").to_string();
    // A value is printed byte for byte as it was written.
    assert_eq!(at(&cluster, "kv get /config/limit").succeeds(), "42");
    let whole = at(&cluster, "kv get /config/limit -o json").json();
    assert_fields(
        &whole,
        &json!({"value": 42, "content_type": "application/json"}),
    );

    let absent = at(&cluster, "kv put /config/limit 1 --if-absent");
    absent.fails(1, &["condition_failed", &revision]);
    let changed = [
        "kv",
        "put",
        "/config/limit",
        "43",
        "--json",
        "--if-match",
        &revision,
    ];
    at(&cluster, &changed).succeeds();
    at(&cluster, &changed).fails(1, &["condition_failed"]);
    at(&cluster, "kv del /config/limit").succeeds();
    at(&cluster, "kv get /config/limit").fails(1, &["key_not_found"]);
    at(&cluster, &["kv", "get", ""]).fails(1, &["key_empty"]);
    at(&cluster, "config set solo 1").fails(1, &["`namespace/name`"]);
    etcdctl_habits_work_or_are_rejected(&cluster);
    oversized_input_names_the_limit(&cluster);
    carriage_returns_end_lines(&cluster);
}

fn etcdctl_habits_work_or_are_rejected(cluster: &DevCluster) {
    at(cluster, "kv put /neg -1 --lease 7").fails(1, &["lease_not_found"]);
    assert_eq!(at(cluster, "lease grant 1h30m --id 7").json()["ttl"], 5400);
    at(cluster, "kv put /neg -1 --lease 7 --timeout 9500ms").succeeds();
    assert_fields(
        &shown(cluster, "kv ls /neg")["items"][0],
        &json!({"value": "-1", "lease": "0000000000000007"}),
    );
    at(cluster, "kv delete /neg").succeeds();

    let endpoints = cluster.endpoints();
    let mut set = command(&format!(
        "user set ann --new-password-from - --endpoints {endpoints}"
    ));
    feed(&mut set, b"secret \r\n").assert_stderr(0, &["ends with whitespace"]);

    let lock = command(&format!("lock list --endpoints {}", cluster.endpoints()));
    let holder = ChildProcess::start(lock, cluster.dir(), "lock");
    wait_until("the lock", LIMIT, || holder.stdout().contains("token"));
    assert!(holder.stderr().contains("`caucus lock --list`"));
    assert_eq!(
        at(cluster, "lock --list").json(),
        json!({"locks": ["list"]})
    );
}

#[test]
fn a_colon_in_a_user_name_requires_an_option() {
    let cluster = DevCluster::start(Options::nodes(1));
    let refused = at(&cluster, "user set ann:hunter2 --roles root");
    refused.assert_stderr(2, &["--new-password-from", "--allow-colon"]);
    assert!(!refused.stderr.contains("hunter2"), "{refused:?}");
    let quiet = at(&cluster, "user set system:api --allow-colon");
    quiet.assert_stderr(0, &[]);
    assert!(!quiet.stderr.contains("warning"), "{quiet:?}");
    // The console sends this request.
    let headers = [("Content-Type", "application/json")];
    let created = cluster
        .client(1)
        .request("PUT", "/v1/users/system%3Aweb", &headers, b"{}");
    assert_eq!(created.expect("the node responds").status / 100, 2);
    at(&cluster, "user get ann:hunter2").fails(1, &["no such user"]);
    for name in ["system:api", "system:web"] {
        let user = at(&cluster, &format!("user get {name} -o json")).json();
        assert_eq!(user["name"], name);
        at(&cluster, &format!("user delete {name}")).succeeds();
    }
}

fn carriage_returns_end_lines(cluster: &DevCluster) {
    let fed = |args: &str| {
        let line = format!("{args} --endpoints {}", cluster.endpoints());
        feed(&mut command(&line), b"a\rb\r")
    };
    assert_eq!(fed("topic publish mac --lines -").json()["last"], 1);
    fed("user set root --roles root --new-password-from -").succeeds();
    at(cluster, "auth enable").succeeds();
    at(cluster, "user list --user root:a").succeeds();
}

fn oversized_input_names_the_limit(cluster: &DevCluster) {
    let line = json!({"key": "/big", "value": "a".repeat(6 << 20)}).to_string();
    for args in [
        "kv put /big -",
        "kv append /big -",
        "kv import -",
        "txn -",
        "topic publish big --lines -",
        "config set app/big --file -",
        "config publish -",
    ] {
        let mut command = command(&format!("{args} --endpoints {}", cluster.endpoints()));
        feed(&mut command, line.as_bytes())
            .assert_stderr(1, &["body_too_large", "at most 1572864"]);
    }
}

#[test]
fn cli_lists_keys() {
    let cluster = DevCluster::start(Options::nodes(1));
    kv::put(&mut cluster.client(1), "/config/limit", &json!(42));
    at(&cluster, &["kv", "put", "/config/motd", "grüß dich\n"]).succeeds();
    assert_eq!(
        at(&cluster, "kv get /config/motd").succeeds(),
        "grüß dich\n"
    );
    let table = at(&cluster, "kv list /config/").succeeds();
    assert!(
        table.contains("/config/limit") && table.contains("/config/motd"),
        "{table}"
    );
    let yaml = at(&cluster, "kv list /config/ --keys-only -o yaml").succeeds();
    assert!(
        yaml.contains("key: /config/limit") && !yaml.contains("value"),
        "{yaml}"
    );
    let folded = at(&cluster, "kv list --delimiter / -o json").json();
    assert_eq!(folded["prefixes"], json!(["/"]));
}

#[test]
fn cli_imports_and_exports_ndjson() {
    let cluster = DevCluster::start(Options::nodes(1));
    let lines = [
        json!({"key": "/l/bytes", "value64": "/wA=", "content_type": "image/png"}),
        json!({"key": "/l/json", "value": {"a": [1, null, "x"]}, "content_type": "application/json"}),
        json!({"key": "/l/number", "value": 1.5, "content_type": "application/json"}),
        json!({"key": "/l/text", "value": "zwei\nZeilen", "content_type": "text/plain"}),
    ];
    let lines: Vec<String> = lines.iter().map(|line| format!("{line}\n")).collect();
    // If two lines have the same key, the later one wins.
    let early = "{\"key\": \"/l/text\", \"value\": \"early\"}\n\n";
    let imported = import(&cluster, &[], &format!("{early}{}", lines.concat()));
    imported.assert_stderr(0, &["imported 5 keys"]);
    let exported = at(&cluster, "kv export --prefix /l/");
    exported.assert_stderr(0, &["exported 4 keys"]);
    assert_eq!(values(&exported.succeeds()), values(&lines.concat()));

    // Invalid lines are reported by line number, and the other lines are imported.
    let broken = "{\"key\": \"/m/1\", \"value\": 1}\nnonsense\n{\"key\": \"\", \"value\": 1}\n\
                  {\"key\": \"/m/4\", \"value\": 4}\n";
    let imported = import(&cluster, &[], broken);
    let expected = ["line 2: ", "line 3: key_empty", "imported 2 keys"];
    imported.assert_stderr(1, &[&expected[..], &["error: 2 lines failed"]].concat());
    assert_eq!(imported.stdout, "");
    assert_eq!(kv::list(&mut cluster.client(1), "/m/").len(), 2);

    // Each line is a value that contains its own key.
    let people = "{\"id\": \"ada\", \"born\": 1815}\n{\"id\": \"alan\", \"born\": 1912}\n";
    let imported = import(
        &cluster,
        &["--key-field", "id", "--prefix", "/people/"],
        people,
    );
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let ada = kv::get(&mut cluster.client(1), "/people/ada").expect("the key was imported");
    assert_eq!(ada["value"], json!({"id": "ada", "born": 1815}));
    at(&cluster, "kv import /nowhere.ndjson").fails(2, &["/nowhere.ndjson"]);
}

fn import(cluster: &DevCluster, options: &[&str], lines: &str) -> Finished {
    let endpoints = cluster.endpoints();
    let args = ["kv", "import", "-", "--endpoints", &endpoints];
    feed(&mut command(&[&args, options].concat()), lines.as_bytes())
}

fn values(lines: &str) -> Vec<Value> {
    let lines = lines.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().expect("each line is JSON")
}

#[test]
fn cli_shows_the_cluster() {
    let cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=4"));
    let shown = at(&cluster, "cluster -o json").json();
    let nodes = shown["nodes"].as_array().expect("nodes");
    let addresses: Vec<_> = nodes
        .iter()
        .map(|node| node["client_address"].as_str())
        .collect();
    let expected: Vec<_> = cluster.nodes().map(|node| cluster.address(node)).collect();
    assert_eq!(
        addresses,
        expected
            .iter()
            .map(|it| Some(it.as_str()))
            .collect::<Vec<_>>()
    );
    assert_eq!(count(&shown["groups"]), 4);
    for form in ["table", "yaml"] {
        let text = at(&cluster, &format!("cluster -o {form}")).succeeds();
        for address in &expected {
            assert!(text.contains(address), "{address} not found in {text}");
        }
    }
    parts_of_the_cluster(&cluster);
    // The endpoints come from the environment and have no scheme. The first one is unreachable.
    let mut put = command("kv put /from/environment x -o json");
    let dead = ports::free_base(1);
    let endpoints = format!("127.0.0.1:{dead},{}", cluster.address(2));
    finish(put.env("CAUCUS_ENDPOINTS", endpoints)).succeeds();
}

fn nodes_report_their_build(cluster: &DevCluster) {
    let version = run("version").succeeds();
    let commit = version
        .lines()
        .find_map(|line| line.strip_prefix("commit: "));
    let commit = commit.expect("the version names the commit");
    wait_until("every node to report its release", LIMIT, || {
        let nodes = at(cluster, "node list -o json").json();
        let nodes = nodes.as_array().expect("nodes");
        nodes.iter().all(|node| {
            node["release"] == env!("CARGO_PKG_VERSION") && node["build_commit"] == commit
        })
    });
    let metrics = cluster.client(1).request("GET", "/metrics", &[], b"");
    let metrics = metrics.expect("the node responds").text();
    assert!(
        metrics.contains(&format!("commit=\"{commit}\"")),
        "{version}"
    );
}

/// Counts the leaders in one response, because leadership can move between two commands.
fn leader_count(cluster: &DevCluster) -> u64 {
    let nodes = at(cluster, "node list -o json").json();
    let leads = |node: &Value| node["leads"].as_u64().expect("a number");
    nodes.as_array().expect("nodes").iter().map(leads).sum()
}

/// The list and show commands agree on nodes, groups, vnodes and the ring.
fn parts_of_the_cluster(cluster: &DevCluster) {
    let show = |args: &str| -> Value { at(cluster, &format!("{args} -o json")).json() };
    wait_until("a healthy cluster", LIMIT, || {
        at(cluster, "cluster status").code == Some(0)
    });
    assert_eq!(at(cluster, "cluster status").succeeds(), "healthy\n");
    assert_eq!(show("cluster status")["problems"], json!([]));
    nodes_report_their_build(cluster);
    let groups = show("group list");
    let groups = groups.as_array().expect("groups");
    let number_of = |value: &Value, name: &str| value[name].as_u64().expect("a number");
    let mut vnodes = 0;
    for group in groups {
        let number = group["group"].to_string();
        let shown = show(&format!("group show {number}"));
        assert_eq!(
            (&shown["vnodes"], &shown["group"]),
            (&group["vnodes"], &group["group"])
        );
        let replicas = shown["replicas"].as_array().expect("replicas");
        assert!(
            replicas.iter().all(|replica| replica["behind"].is_u64()),
            "{shown}"
        );
        let owned = show(&format!("vnode list --group {number}"));
        assert_eq!(
            owned.as_array().map(Vec::len),
            Some(number_of(group, "vnodes") as usize)
        );
        vnodes += number_of(group, "vnodes");
    }
    for node in cluster.nodes() {
        let shown = show(&format!("node show {node}"));
        assert_eq!(
            (&shown["state"], number_of(&shown, "node")),
            (&json!("up"), node.into())
        );
        assert_eq!(shown["groups"].as_array().map(Vec::len), Some(groups.len()));
        let replicas = shown["groups"].as_array().expect("groups").iter();
        assert_eq!(
            shown["leads"],
            replicas.filter(|it| it["leads"] == true).count()
        );
    }
    assert_eq!(
        leader_count(cluster),
        groups.len() as u64,
        "each group has one leader"
    );
    let ring = show("ring show");
    assert_eq!(number_of(&ring, "vnodes"), vnodes);
    let placed = show("ring show --key /a/b");
    let vnode = show(&format!("vnode show {}", placed["vnode"]));
    assert_eq!(vnode["group"], placed["group"]);
    let leader = &show("group show 1")["leader"];
    let next = leader.as_u64().expect("a node") % 3 + 1;
    let moved = show(&format!("group transfer-leader 1 --to {next}"));
    assert_eq!(moved, json!({"group": 1, "leader": next}));
    for (args, code) in [
        ("group transfer-leader 1 --to 77", "bad_target"),
        ("group transfer-leader 77", "group_not_found"),
        ("node show 77", "node_not_found"),
        ("group show 77", "group_not_found"),
        ("vnode show 7777777", "vnode_not_found"),
        ("vnode list --group=77", "group_not_found"),
    ] {
        at(cluster, args).fails(1, &[code, "77"]);
    }
}

#[test]
fn cli_reports_an_unreachable_cluster() {
    let endpoint = format!("http://127.0.0.1:{}", ports::free_base(1));
    for args in [
        "cluster",
        "kv get a",
        "kv put a b",
        "kv list",
        "kv del a",
        "kv export",
    ] {
        let finished = run(&format!("{args} --endpoints {endpoint}"));
        finished.fails(1, &[&endpoint, "refused"]);
    }
    run("cluster --endpoints ftp://127.0.0.1:1").fails(2, &["https://HOST:PORT"]);
}

#[test]
fn every_command_has_help() {
    let commands = ", server, join, dev, kv, kv put, kv get, kv del, kv list, kv import, kv export, \
                    cluster, node list, group show, vnode list, ring show, config, config reference, config check, bench, completions";
    for args in commands.split(", ") {
        let finished = run(format!("{args} --help").trim_start());
        finished.assert_stderr(0, &[]);
        assert_eq!(finished.stderr, "", "{args:?}");
        let usage = format!("Usage: caucus {args}");
        let is_shown = finished.stdout.contains(usage.trim_end());
        assert!(is_shown, "{args:?}: {}", finished.stdout);
        assert!(
            !finished.stdout.contains("--parent"),
            "{args:?} shows an internal flag"
        );
    }
    let version = run("--version").succeeds();
    assert_eq!(version, format!("caucus {}\n", env!("CARGO_PKG_VERSION")));
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(&["completions", shell]).succeeds();
        assert!(
            script.contains("caucus") && script.contains("import"),
            "{shell}"
        );
    }
    for args in ["nonsense", "server --nonsense", "dev --nodes 0", ""] {
        let finished = run(args);
        let ended = (finished.code, finished.stdout.as_str());
        assert_eq!(ended, (Some(2), ""), "{args:?}");
        assert!(!finished.stderr.is_empty(), "{args:?}");
    }
}

fn shown(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> Value {
    at(cluster, &[&args.to_args()[..], &["-o", "json"]].concat()).json()
}

#[test]
fn cli_runs_transactions_and_reads_history() {
    let cluster = DevCluster::start(Options::nodes(1));
    let swap = [
        "txn",
        "--if",
        "version(/stock/apples) = 0",
        "--then",
        "put /stock/apples 5",
        "--then",
        "put /sold/apples 0",
        "--else",
        "increment /stock/apples -1",
        "--else",
        "increment /sold/apples 1",
        "--check",
    ];
    let first = shown(&cluster, &swap);
    assert_eq!(first["succeeded"], json!(true), "{first}");
    let second = at(&cluster, &[&swap[..], &["-o", "json"]].concat());
    assert_eq!(second.code, Some(1), "{}", second.stderr);
    assert!(second.stderr.contains("did not hold"), "{}", second.stderr);
    let second: Value = serde_json::from_str(&second.stdout).expect("the output is JSON");
    assert_eq!(
        second["results"][0]["changed"]["value"],
        json!(4),
        "{second}"
    );
    let all = shown(
        &cluster,
        &["txn", "--then", "get /stock/*", "--then", "get /sold/*"],
    );
    assert_eq!(
        all["results"][1]["get"]["items"][0]["value"],
        json!(1),
        "{all}"
    );
    at(&cluster, "txn").fails(2, &["--then"]);
    at(&cluster, &["txn", "--then", "move /a /b"]).fails(2, &["put KEY VALUE"]);

    assert_eq!(
        shown(&cluster, "kv increment /stock/apples --by -3")["value"],
        json!(1)
    );
    let history = shown(&cluster, "kv history /stock/apples");
    assert_eq!(count(&history["changes"]), 3, "{history}");
    let revision = first["revision"].as_u64().expect("a number").to_string();
    let then = ["kv", "get", "/stock/apples", "--revision", &revision];
    assert_eq!(at(&cluster, &then).succeeds(), "5");
    let listed = shown(&cluster, &format!("kv list /stock/ --revision {revision}"));
    assert_eq!(listed["items"][0]["value"], json!(5), "{listed}");
    let now = shown(&cluster, "kv list /stock/ --global")["revision"].to_string();
    assert_eq!(
        shown(&cluster, &["compact", &now])["compacted"].to_string(),
        now
    );
    at(&cluster, &then).fails(1, &["compacted"]);
    at(&cluster, "kv append /text/a b").succeeds();
}

#[test]
fn cli_watch_survives_node_failure() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let put = |key: &str, value: &str| {
        at(&cluster, &["kv", "put", key, value]).succeeds();
    };
    at(&cluster, "watch --glob [").fails(1, &["glob"]);
    put("/w/1/a", "one");
    let args = ["watch", "--prefix", "/w/", "--initial", "--count", "3"];
    let endpoints = cluster.endpoints();
    let mut watch = command(&args);
    watch.args(["--endpoints", &endpoints]);
    let mut watching = ChildProcess::start(watch, cluster.dir(), "watch");
    wait_until("the initial state", LIMIT, || {
        watching.stdout().contains("synced")
    });
    put("/w/2/b", "two");
    wait_until("a change", LIMIT, || watching.stdout().contains("/w/2/b"));
    // Kill the node that the watch is connected to.
    cluster.kill(1);
    at(&cluster, "kv put /w/3/c three").succeeds();
    at(&cluster, "kv del /w/1/a").succeeds();
    assert_eq!(watching.wait(LIMIT), Some(0), "{}", watching.stderr());
    let out = watching.stdout();
    let lines = out.lines().map(|line| line.split_once('\t'));
    let lines: Vec<&str> = lines.map(|line| line.expect("a revision").1).collect();
    assert_eq!(
        lines,
        [
            "state\t/w/1/a\tone",
            "synced",
            "put\t/w/2/b\ttwo",
            "put\t/w/3/c\tthree",
            "delete\t/w/1/a"
        ]
    );
}
