//! Unmodified clients against three nodes: Curator's recipes, ZooKeeper's CLI and kazoo.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};

use caucus_tests::{DevCluster, Options, parts, report_skip};

use crate::zookeeper::{address, real};

const RECIPES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/suites/clients/java/Recipes.java"
);
pub(crate) const PYTHON: &str = "/usr/bin/python3";

/// A script that uses kazoo as a typical application does.
const PROGRAM: &str = r#"
import sys, threading
from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError, NoNodeError, NotEmptyError
one, other = (KazooClient(hosts=sys.argv[1], timeout=20) for _ in range(2))
one.start(); other.start()
one.ensure_path("/kazoo/a")
assert one.create("/kazoo/a/s-", b"x", sequence=True, ephemeral=True) == "/kazoo/a/s-0000000000"
seen, changed = [], threading.Event()
@other.DataWatch("/kazoo/a")
def data(value, stat):
    seen.append(value)
    if value == b"new":
        changed.set()
one.set("/kazoo/a", b"new")
assert changed.wait(30), seen
for call, error in ((lambda: one.set("/kazoo/a", b"", version=7), BadVersionError),
                    (lambda: one.get("/kazoo/none"), NoNodeError),
                    (lambda: one.delete("/kazoo/a"), NotEmptyError)):
    try:
        call()
        raise SystemExit(f"no {error}")
    except error:
        pass
with one.Lock("/kazoo/lock", "one"):
    assert not other.Lock("/kazoo/lock", "other").acquire(blocking=False)
led = []
other.Election("/kazoo/election", "other").run(lambda: led.append(1))
assert led == [1]
party = one.Party("/kazoo/party", "one")
party.join()
assert list(other.Party("/kazoo/party")) == ["one"]
counter = one.Counter("/kazoo/counter")
for _ in range(5):
    counter += 2
assert counter.value == 10
queue = one.LockingQueue("/kazoo/queue")
queue.put(b"job")
assert queue.get(5) == b"job" and queue.consume()
transaction = one.transaction()
transaction.create("/kazoo/t"); transaction.check("/kazoo/none", 0)
assert isinstance(transaction.commit()[1], NoNodeError) and not one.exists("/kazoo/t")
one.stop(); one.close()
assert list(other.Party("/kazoo/party")) == [] and other.get_children("/kazoo/a") == []
other.stop(); other.close()
"#;

#[test]
fn curator_cli_and_kazoo_work() {
    let Some(jars) = real::jars() else { return };
    let cluster = DevCluster::start(Options::nodes(3));
    let all = (1..=3).map(|node| address(&cluster, node));
    let all = all.collect::<Vec<_>>().join(",");
    parts!(
        command_line(&jars, &all),
        kazoo(&all),
        recipes(&jars, &all),
        survivor(cluster, &jars, &all),
    );
}

pub(crate) fn java(jars: &str) -> Command {
    let mut command = Command::new("java");
    command.args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", jars]);
    command
}

fn text(done: &Output) -> String {
    let (out, err) = (&done.stdout, &done.stderr);
    format!(
        "{}{}",
        String::from_utf8_lossy(out),
        String::from_utf8_lossy(err)
    )
}

fn command_line(jars: &str, all: &str) {
    let run = |args: &[&str]| {
        let mut command = java(jars);
        command.args(["org.apache.zookeeper.ZooKeeperMain", "-server", all]);
        let done = command.args(args).stdin(Stdio::null()).output();
        text(&done.expect("failed to start Java"))
    };
    assert!(run(&["create", "/cli", "hello"]).contains("Created /cli"));
    assert!(run(&["get", "-s", "/cli"]).contains("dataVersion = 0"));
    assert!(run(&["set", "/cli", "again", "-v", "3"]).contains("version No is not valid"));
    assert!(run(&["ls", "/"]).contains("[cli, zookeeper]"));
    assert!(run(&["getAcl", "/cli"]).contains("'world,'anyone"));
    assert!(run(&["deleteall", "/cli"]).contains("WATCHER::"));
    assert!(run(&["get", "/cli"]).contains("Node does not exist: /cli"));
}

fn kazoo(all: &str) {
    let has = Command::new(PYTHON).args(["-c", "import kazoo"]).output();
    if !has.is_ok_and(|done| done.status.success()) {
        return report_skip("python3-kazoo is not installed");
    }
    let done = Command::new(PYTHON).args(["-c", PROGRAM, all]).output();
    let done = done.expect("failed to start Python");
    assert!(done.status.success(), "{}", text(&done));
}

fn recipes(jars: &str, all: &str) {
    let done = java(jars).args([RECIPES, all]).output();
    let done = done.expect("failed to start Java");
    assert!(done.status.success(), "{}", text(&done));
}

/// Each node is killed and restarted while a client is connected. The client loses connections but keeps its session.
fn survivor(mut cluster: DevCluster, jars: &str, all: &str) {
    let mut command = java(jars);
    command.args([RECIPES, all, "survive"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = command.spawn().expect("failed to start Java");
    let mut output = BufReader::new(client.stdout.take().expect("stdout is piped")).lines();
    let begun = output
        .next()
        .expect("a line")
        .expect("failed to read a line");
    assert_eq!(begun, "ready");
    for node in 1..=3 {
        cluster.kill(node);
        cluster.revive(node);
        cluster.await_ready(node);
    }
    drop(client.stdin.take());
    let output: Vec<String> = output.map_while(Result::ok).collect();
    assert!(
        client
            .wait()
            .expect("failed to wait for the client")
            .success(),
        "{output:?}"
    );
    assert!(
        output.iter().any(|line| line == "so: no session was lost"),
        "{output:?}"
    );
}
