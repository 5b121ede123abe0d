//! Node startup, startup errors and shutdown.

use std::ffi::OsStr;
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::process::{ChildProcess, command, feed, finish, is_alive, run, wrapped_command};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, kv, ports, programs, report_skip};
use rustix::process::Signal;
use serde_json::json;

const STOP_LIMIT: Duration = Duration::from_secs(30);

/// Writes the configuration of a single-node cluster.
pub(crate) fn write_config(dir: &Path, port: u16, more: &str) -> String {
    let text = format!(
        "[node]\nid = 1\ndata_dir = {:?}\n\
         [listen]\nclient = \"127.0.0.1:{port}\"\npeer = \"127.0.0.1:{}\"\n\
         [cluster]\ninitial_nodes = 1\nreplication = 1\n\
         initial_placement = [{{ id = 1, peer = \"127.0.0.1:{}\" }}]\n{more}",
        dir.join("data"),
        port + 1,
        port + 1,
    );
    let path = dir.join("caucus.toml");
    std::fs::write(&path, text).expect("the test directory is writable");
    path.to_str().expect("the path is valid UTF-8").to_owned()
}

#[test]
fn unknown_config_field_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), ports::free_base(1), "nmae = \"x\"\n");
    let refused = run(&["server", "--config", &config]);
    refused.fails(2, &[&config, "unknown field `cluster.nmae`", "`name`"]);
    assert!(
        !dir.path().join("data").exists(),
        "the node must not write to disk before it validates the configuration"
    );
}

#[test]
fn configuration_errors_are_reported_in_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::free_base(1);
    for (text, expected) in [
        ("[http]\nnothing = 1\n", ["unknown field", "`http.nothing`"]),
        ("[htpt]\n", ["unknown field `htpt`", "`http`"]),
        (
            "[http]\nrequest_timeout_ms = \"soon\"\n",
            ["caucus.toml", "soon"],
        ),
        (
            "[http]\nconnections_max = 0\n",
            ["http.connections_max", "below 1"],
        ),
        ("colour\n", ["caucus.toml", "line 11"]),
        (
            "groups = 4000\nvnodes = 1024\n",
            ["cluster.groups", "cluster.vnodes"],
        ),
    ] {
        let config = write_config(dir.path(), port, text);
        run(&["server", "--config", &config]).fails(2, &expected);
    }
    run("server --config /nowhere.toml").fails(2, &["/nowhere.toml"]);
    run("server").fails(2, &["node.id"]);
    run("server --set node.id=1").fails(2, &["node.data_dir: must be set"]);
    run("server --set node.id").fails(2, &["section.field=value"]);
    let unknown = run("dev --set node.colour=red");
    unknown.fails(2, &["unknown field `node.colour`"]);
    let mut variable = command("server");
    let refused = finish(variable.env("CAUCUS_NODE_COLOUR", "red"));
    refused.fails(2, &["CAUCUS_NODE_COLOUR"]);
    // The data directory path is a regular file.
    let config = write_config(dir.path(), port, "");
    std::fs::write(dir.path().join("data"), "").unwrap();
    run(&["server", "--config", &config]).fails(2, &["data directory"]);
}

#[test]
fn port_in_use_is_reported() {
    // Each node retries its address for several seconds, so the cases run concurrently.
    std::thread::scope(|scope| {
        for offset in [0, 1] {
            scope.spawn(move || {
                let dir = tempfile::tempdir().unwrap();
                let port = ports::free_base(1);
                let address = format!("127.0.0.1:{}", port + offset);
                let _taken = TcpListener::bind(&address).expect("the port is free");
                let config = write_config(dir.path(), port, "");
                run(&["server", "--config", &config]).fails(2, &[&address, "in use"]);
            });
        }
    });
}

/// systemd restarts a node after exit code 1, but not after 2.
#[test]
fn an_address_that_is_not_assigned_yet_is_a_transient_failure() {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), ports::free_base(1), "");
    // This address is reserved for documentation, so no interface has it. The node only tries to bind it.
    let address = "192.0.2.1:7400";
    let mut server = command(&["server", "--config", &config, "--listen-client", address]);
    server.env("CAUCUS_SECURITY_OPEN", "clients");
    let mut node = ChildProcess::start_nodes(server, dir.path(), "node");
    assert_eq!(node.wait(STOP_LIMIT), Some(1), "{}", node.stderr());
    assert!(node.stderr().contains(address), "{}", node.stderr());
}

/// Returns `caucus config check` for node 1, with additional flags.
fn check(flags: &[&str]) -> Command {
    let mut check = command(&[&["config", "check", "--set", "node.id=1"], flags].concat());
    check.env("CAUCUS_NODE_DATA_DIR", "/var/lib/caucus");
    check
}

#[test]
fn misleading_config_values_are_rejected() {
    for (assignment, expected) in [
        ("log.filter=warning", "`warning` is not a level"),
        ("log.filter=info,verbose", "`verbose` is not a level"),
        ("log.filter=info openraft", "is not a level"),
        ("listen.zookeeper=localhost:2181", "listen.zookeeper"),
        ("listen.zookeeper=2181", "listen.zookeeper"),
        ("listen.advertise_client=http://a:7400", "without a scheme"),
        ("cluster.seeds=a:7401 b:7401", "is not host:port"),
        ("bakup.to=x", "did you mean `backup`"),
    ] {
        finish(&mut check(&["--set", assignment])).fails(2, &[expected]);
    }
    let mut latin1 = check(&[]);
    latin1.env("CAUCUS_NODE_DATA_DIR", OsStr::from_bytes(b"/z\xfcrich"));
    finish(&mut latin1).fails(2, &["CAUCUS_NODE_DATA_DIR", "not UTF-8"]);
    for filter in [
        "WARN",
        "info, openraft=warn",
        "info,caucus_raft",
        "[a{b}]=debug",
    ] {
        let checked = finish(&mut check(&["--log", filter]));
        assert_eq!((checked.code, &checked.stderr[..]), (Some(0), ""));
    }
}

#[test]
fn seed_with_a_scheme_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut join = command("join --seed http://127.0.0.1:7401 --data-dir");
    join.arg(dir.path().join("data"));
    let mut node = ChildProcess::start_nodes(join, dir.path(), "node");
    assert_eq!(node.wait(STOP_LIMIT), Some(2), "{}", node.stderr());
    assert!(node.stderr().contains("host:port"), "{}", node.stderr());
}

#[test]
fn settings_without_the_intended_effect_cause_a_warning() {
    for (name, value, expected) in [
        (
            "CAUCUS_DATA_DIR",
            "/data",
            "did you mean CAUCUS_NODE_DATA_DIR",
        ),
        (
            "CAUCUS_CLUTSER_NAME",
            "a",
            "did you mean CAUCUS_CLUSTER_NAME",
        ),
        ("CAUCUS_LOG", "debug", "did you mean CAUCUS_LOG_FILTER"),
        ("CAUCUS_HTTP_PORT", "8080", "is ignored"),
        (
            "CAUCUS_LOG_FILTER",
            "caucus-raft=info",
            "not a known module",
        ),
        ("CAUCUS_NODE_DATA_DIR", "~/data", "not expanded"),
        ("CAUCUS_LISTEN_ADVERTISE_CLIENT", "0.0.0.0:7400", "wildcard"),
        ("CAUCUS_TLS_PEER_CERT", "node.crt", "not encrypted"),
        ("CAUCUS_HTTP_BODY_TIMEOUT_MS", "0", "does not disable"),
    ] {
        finish(check(&[]).env(name, value)).assert_stderr(0, &["warning: ", expected]);
    }
}

#[test]
fn config_warnings_are_logged_regardless_of_the_filter() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::free_base(2);
    let config = write_config(dir.path(), port, "");
    let seed = format!("127.0.0.1:{}", port + 11);
    let mut join = command(&["join", "--seed", &seed, "--config", &config]);
    join.args(["--log", "off", "--set", "node.roles=router"]);
    join.env("CAUCUS_DATA_DIR", "secret");
    let node = ChildProcess::start_nodes(join, dir.path(), "node");
    wait_until("the warnings", STOP_LIMIT, || {
        let log = node.stderr();
        log.contains("CAUCUS_DATA_DIR") && log.contains("node.roles: `caucus join` ignores")
    });
    assert!(!node.stderr().contains("secret"), "{}", node.stderr());
}

#[test]
fn kubernetes_service_and_client_variables_are_ignored_silently() {
    let mut command = check(&[]);
    for service in ["CAUCUS", "CAUCUS_ETCD_CLIENT", "CAUCUS_HTTP", "CAUCUS_UI"] {
        for (suffix, value) in [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "7400"),
            ("SERVICE_PORT_CLIENT", "7400"),
            ("PORT", "tcp://10.0.0.1:7400"),
            ("PORT_7400_TCP", "tcp://10.0.0.1:7400"),
            ("PORT_7400_TCP_ADDR", "10.0.0.1"),
        ] {
            command.env(format!("{service}_{suffix}"), value);
        }
    }
    let checked = finish(command.env("CAUCUS_USER", "ann"));
    assert_eq!((checked.code, &checked.stderr[..]), (Some(0), ""));
}

#[test]
fn data_of_another_cluster_is_rejected() {
    let (dir, config) = with_identity("\"cluster_name\": \"elsewhere\"");
    run(&["server", "--config", &config]).fails(2, &["`elsewhere`", "`caucus`"]);
    let other = ["server", "--config", &config, "--set", "cluster.name=third"];
    run(&other).fails(2, &["`elsewhere`", "`third`"]);
    drop(dir);
}

#[test]
fn newer_data_format_is_rejected() {
    let (dir, config) = with_identity("\"format\": 1000");
    run(&["server", "--config", &config]).fails(2, &["format 1000"]);
    drop(dir);
}

/// Creates a data directory whose identity file has one field changed.
fn with_identity(field: &str) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let config = write_config(dir.path(), ports::free_base(1), "");
    let mut fields = vec![
        "\"format\": 1",
        "\"engine\": \"rocksdb\"",
        "\"cluster_name\": \"caucus\"",
        "\"cluster_id\": null",
        "\"node\": 1",
        "\"storage_id\": \"00112233445566778899aabbccddeeff\"",
    ];
    let name = field.split(':').next();
    fields.retain(|found| found.split(':').next() != name);
    fields.push(field);
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(
        data.join("IDENTITY"),
        format!("{{{}}}\n", fields.join(", ")),
    )
    .unwrap();
    (dir, config)
}

#[test]
fn data_directory_in_use_is_rejected() {
    let cluster = DevCluster::start(Options::nodes(1));
    let config = cluster.node_dir(1).join("caucus.toml");
    let port = ports::free_base(1);
    let (client, peer) = (
        format!("127.0.0.1:{port}"),
        format!("127.0.0.1:{}", port + 1),
    );
    let members = format!("cluster.initial_placement=[{{ id = 1, peer = \"{peer}\" }}]");
    let refused = run(&[
        "server",
        "--config",
        config.to_str().expect("the path is valid UTF-8"),
        "--listen-client",
        &client,
        "--set",
        &members,
        "--set",
        &format!("listen.peer={peer}"),
    ]);
    refused.fails(2, &["in use by another process"]);
}

#[test]
fn clients_cannot_exhaust_a_low_open_file_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let port = ports::free_base(1);
    let config = write_config(dir.path(), port, "");
    let limit = ["prlimit", "--nofile=400"].map(str::to_owned);
    let server = wrapped_command(&limit, &["server", "--config", &config]);
    let server = ChildProcess::start_nodes(server, dir.path(), "node");
    let address = format!("127.0.0.1:{port}");
    let mut client = Client::new(&address);
    wait_until("the node to be ready", LIMIT, || {
        let readiness = client.request("GET", "/readyz", &[], b"");
        readiness.is_ok_and(|response| response.status == 200)
    });
    // A request establishes the connection, so the idle connections beyond the limit evict only each other.
    kv::put(&mut client, "/key", &json!(0));
    let target = address.parse().expect("an address");
    let connect = |_| TcpStream::connect_timeout(&target, Duration::from_secs(1)).ok();
    let _idle: Vec<TcpStream> = (0..500).map_while(connect).collect();
    // A defragmentation makes the storage open new files.
    kv::put(&mut client, "/key", &json!(1));
    client.post("/v3/maintenance/defragment", &json!({})).done();
    let log = server.stderr();
    assert!(log.contains("accepts fewer clients"), "{log}");
    assert!(!log.contains("Too many open files"), "{log}");
}

#[test]
fn dev_reports_why_a_node_cannot_start() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::free_base(3);
    let address = format!("127.0.0.1:{}", port + 11);
    let _taken = TcpListener::bind(&address).expect("the port is free");
    let (port, data) = (port.to_string(), dir.path().join("data"));
    let data = data.to_str().expect("the path is valid UTF-8");
    let refused = run(&["dev", "--nodes", "3", "--port", &port, "--data-dir", data]);
    assert_eq!(
        (refused.code, refused.stdout.as_str()),
        (Some(2), ""),
        "{}",
        refused.stderr
    );
    let last = refused.stderr.lines().last().expect("stderr is not empty");
    assert!(last.contains("node 2") && last.contains(&address), "{last}");
}

#[test]
fn an_import_of_indented_json_stops_at_the_first_line() {
    let endpoint = format!("127.0.0.1:{}", ports::free_base(1));
    for input in [
        "\n[\n  {\"key\": \"a\", \"value\": 1},\n  {\"key\": \"b\", \"value\": 2}\n]\n",
        "{\n  \"key\": \"a\",\n  \"value\": 1\n}\n",
    ] {
        let mut import = command(&[
            "kv",
            "import",
            "-",
            "--patience",
            "0",
            "--endpoints",
            &endpoint,
        ]);
        let refused = feed(&mut import, input.as_bytes());
        refused.assert_stderr(1, &["jq -c", "imported 0 keys", "multi-line JSON"]);
        let named = refused
            .stderr
            .lines()
            .filter(|line| line.starts_with("line "));
        assert_eq!(named.count(), 1, "{}", refused.stderr);
    }
}

#[test]
fn data_survives_a_restart() {
    for nodes in [1, 3] {
        let mut cluster = DevCluster::start(Options::nodes(nodes));
        let value = json!({"kept": nodes});
        kv::put(&mut cluster.client(1), "/kept/key", &value);
        for _ in 0..2 {
            cluster.down();
            cluster.up();
            for node in cluster.nodes() {
                let found = kv::get(&mut cluster.client(node), "/kept/key");
                assert_eq!(
                    found.expect("the acknowledged write exists")["value"],
                    value
                );
            }
        }
    }
}

#[test]
fn dev_prints_ready_once_and_stops_its_nodes_on_exit() {
    for (signal, code) in [
        (Signal::TERM, Some(0)),
        (Signal::INT, Some(0)),
        (Signal::KILL, None),
    ] {
        let mut cluster = DevCluster::start(Options::nodes(3));
        let expected = format!("ready http://{}\n", cluster.address(1));
        let pids: Vec<u32> = cluster.nodes().map(|node| cluster.pid(node)).collect();
        assert!(pids.iter().all(|pid| is_alive(*pid)));
        let dev = cluster.dev();
        dev.signal(signal);
        assert_eq!(dev.wait(STOP_LIMIT), code, "{}", dev.stderr());
        assert_eq!(dev.stdout(), expected);
        for pid in pids {
            wait_until("the node to exit with dev", STOP_LIMIT, || !is_alive(pid));
        }
    }
}

#[test]
fn dev_starts_quietly_and_its_hints_work() {
    if let Err(why) = programs::require(&["curl"]) {
        return report_skip(&why);
    }
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    for (name, options) in [("plain", &[][..]), ("it's TLS", &["--tls"])] {
        let mut dev = command(&format!("dev --nodes 1 --port {}", ports::free_base(1)));
        dev.arg("--data-dir").arg(dir.path().join(name));
        dev.args(options);
        let dev = ChildProcess::start_nodes(dev, dir.path(), "dev");
        wait_until("the hints", STOP_LIMIT, || dev.stderr().contains("Ctrl-C"));
        let output = dev.stderr();
        assert!(!output.contains("INFO"), "{output}");
        assert!(output.contains("--add-node --data-dir '"), "{output}");
        let hints = output.lines().filter(|line| line.starts_with("  curl"));
        let run_hint = |hint| finish(Command::new("sh").args(["-c", hint])).succeeds();
        let responses: Vec<String> = hints.map(run_hint).collect();
        assert_eq!(responses.len(), 2, "{output}");
        assert!(responses[1].contains("hello"), "{responses:?}");
    }
}

#[test]
fn dev_does_not_restart_a_dead_node() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let pid = cluster.pid(2);
    cluster.kill(2);
    let dev = cluster.dev();
    wait_until("dev to report the exit", STOP_LIMIT, || {
        dev.stderr().contains("node 2 ended: signal 9")
    });
    kv::put(&mut cluster.client(1), "/still/serving", &json!(true));
    assert!(!is_alive(pid));
    assert!(
        cluster
            .client(2)
            .request("GET", "/readyz", &[], b"")
            .is_err()
    );
}

#[test]
fn the_reference_configuration_is_complete_and_valid() {
    let reference = run("config reference");
    assert_eq!((reference.code, reference.stderr.as_str()), (Some(0), ""));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("caucus.toml");
    std::fs::write(&path, &reference.stdout).unwrap();
    let path = path.to_str().expect("the path is valid UTF-8");
    let checked = finish(&mut check(&["--config", path]));
    assert_eq!(checked.code, Some(0), "{}", checked.stderr);
    let fields = |text: &str| {
        let table: toml::Table = text.parse().expect("the output is TOML");
        let fields = |(section, fields): (&String, &toml::Value)| {
            let fields = fields.as_table().expect("a section").keys();
            fields
                .map(|field| format!("{section}.{field}"))
                .collect::<Vec<_>>()
        };
        table.iter().flat_map(fields).collect::<Vec<_>>()
    };
    assert_eq!(fields(&reference.stdout), fields(&checked.stdout));
}
