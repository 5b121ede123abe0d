//! The coordination recipes through the CLI and the SDK, against real processes.

mod failover;
mod holders;
mod sign_in;

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use caucus_sdk::{Client, encoded};
use caucus_tests::json::{assert_fields, count};
use caucus_tests::process::{self, ChildProcess, Finished, Words};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use rustix::process::Signal;
use serde_json::{Value, json};

fn caucus(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> Command {
    let mut command = process::command(args);
    command.env("CAUCUS_ENDPOINTS", cluster.endpoints());
    command.env("USER", "ada");
    command
}

fn ended(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> Finished {
    process::finish(&mut caucus(cluster, args))
}

/// Runs a command and returns its output. Panics if the command fails.
#[track_caller]
fn run(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> String {
    ended(cluster, args).succeeds()
}

#[track_caller]
fn json(cluster: &DevCluster, args: &(impl Words + ?Sized)) -> Value {
    ended(cluster, args).json()
}

#[test]
fn cli_runs_coordination_recipes() {
    let cluster = DevCluster::start(Options::nodes(3));
    caucus_tests::parts!(
        leases(&cluster),
        configuration(&cluster),
        configuration_files(&cluster),
        configuration_watches(&cluster),
        services_and_topics(&cluster),
        a_command_under_a_lock(&cluster),
        a_command_that_does_not_start(&cluster),
        a_command_ends_with_its_holder(&cluster),
        a_command_that_leads(&cluster),
        signals_are_handled_before_acquiring(&cluster),
    );
}

fn leases(cluster: &DevCluster) {
    let granted = json(cluster, "lease grant 600");
    let lease = granted["lease"].as_str().expect("a lease");
    assert_eq!(
        json(cluster, &format!("lease keep-alive --once {lease}"))["ttl"],
        json!(600)
    );
    assert_eq!(
        json(cluster, &format!("lease show {lease}"))["keys"],
        json!([])
    );
    assert_eq!(
        json(cluster, "lease list")["leases"][0]["lease"],
        json!(lease)
    );
    assert_eq!(run(cluster, &format!("lease revoke {lease}")), "");
    ended(cluster, &format!("lease show {lease}")).assert_stderr(1, &["lease_not_found"]);
}

fn configuration(cluster: &DevCluster) {
    let set = json(cluster, "config set app/size 5 --comment first");
    assert_eq!(set["version"], json!(1));
    json(cluster, "config set app/size 7 --if-version 1");
    let got = json(cluster, "config get app/size");
    assert_fields(&got, &json!({"value": 7, "author": "ada"}));
    let old = json(cluster, "config get app/size --version 1");
    assert_eq!(old["comment"], json!("first"));
    let diff = json(cluster, "config diff app/size 1 2");
    assert_eq!(diff["changes"][0]["to"], json!(7));
    assert_eq!(
        json(cluster, "config rollback app/size 1")["version"],
        json!(3)
    );
    let history = json(cluster, "config history app/size");
    assert_eq!(count(&history["versions"]), 3);
    let file = cluster.dir().join("publication.json");
    let publication =
        json!({"set": [{"path": "app/a", "value": 1}, {"path": "node/a", "value": 2}]});
    std::fs::write(&file, publication.to_string()).expect("a file");
    json(
        cluster,
        &["config", "publish", file.to_str().expect("a path")],
    );
    let merged = json(cluster, "config effective app node");
    assert_eq!(merged["entries"][0]["value"], json!(2), "{merged}");
    let listed = json(cluster, "config list app");
    assert_eq!(count(&listed["entries"]), 2);
    json(cluster, "config delete app/size");
    assert!(run(cluster, "config reference").contains("[node]"));
}

fn configuration_files(cluster: &DevCluster) {
    let file = cluster.dir().join("shop.properties");
    std::fs::write(&file, b"city=Z\xfcrich\n").expect("a file");
    let file = file.to_str().expect("a path");
    let latin1 = "--content-type=text/x-java-properties; charset=iso-8859-1";
    let set = ["config", "set", "files/shop", "--file", file, latin1];
    json(cluster, &set);
    let stored = json(cluster, "config get files/shop --serializable");
    assert_eq!(stored["value64"], "Y2l0eT1a/HJpY2gK");

    json(cluster, "config set files/Motd one");
    let export = cluster.dir().join("export.ndjson");
    let lines = run(cluster, "kv export --prefix /@config/files/");
    std::fs::write(&export, lines).expect("a file");
    json(cluster, "config set files/Motd two");
    assert_eq!(run(cluster, "config get files/Motd --raw"), "two");
    let found = json(cluster, "config search files motd");
    assert_eq!(found["paths"], json!(["files/Motd"]));

    let import = ended(cluster, &["kv", "import", export.to_str().expect("a path")]);
    import.assert_stderr(0, &["warning: from line 1", "/@config/"]);
    assert_eq!(import.stderr.matches("warning").count(), 1);
}

fn configuration_watches(cluster: &DevCluster) {
    json(cluster, "config set watched/base/a 1");
    let start = |args: &str, name| ChildProcess::start(caucus(cluster, args), cluster.dir(), name);
    let mistaken = start("config watch watched/base", "mistaken");
    let layers = start(
        "config effective watched/base watched/own --watch",
        "layers",
    );
    wait_until("the warning and the state", LIMIT, || {
        mistaken.stderr().contains("trailing slash") && layers.stdout().contains("watched/base/a")
    });
    json(cluster, "config set watched/own/a 2");
    wait_until("the publication", LIMIT, || {
        layers.stdout().contains("watched/own/a")
    });
}

fn services_and_topics(cluster: &DevCluster) {
    let register = [
        "service",
        "register",
        "web",
        "one",
        "--address",
        "h",
        "--port",
        "80",
        "--tag",
        "t",
    ];
    run(cluster, &register);
    run(cluster, "service heartbeat web one --status warning");
    let listed = json(cluster, "service list web --healthy");
    assert_eq!(listed["instances"][0]["status"], json!("warning"));
    run(cluster, "service deregister web one");
    let published = json(cluster, "topic publish news one 2");
    assert_eq!(published["last"], json!(1));
    json(cluster, "topic keep news --messages 100");
    json(cluster, "topic consumer news app --shared");
    let fetched = json(cluster, "topic fetch news app --member m --count 5");
    assert_eq!(fetched["messages"][1]["value"], json!(2), "{fetched}");
    json(cluster, "topic ack news app 0 --to 1");
    let shown = json(cluster, "topic consumer news");
    assert_eq!(shown["consumers"][0]["lag"], json!(0));
    let subscribing = ChildProcess::start(
        caucus(cluster, "topic subscribe news --from first"),
        cluster.dir(),
        "subscribe",
    );
    wait_until("both messages", LIMIT, || {
        subscribing.stdout().lines().count() == 2
    });
    run(cluster, "topic delete news");
}

fn a_command_under_a_lock(cluster: &DevCluster) {
    let script = "echo $CAUCUS_LOCK_TOKEN; exit 7";
    let done = ended(cluster, &["lock", "l", "--", "sh", "-c", script]);
    assert_eq!(done.code, Some(7));
    let token: u64 = done.stdout.trim().parse().expect("a token");
    let again = run(
        cluster,
        &["lock", "l", "--", "sh", "-c", "echo $CAUCUS_LOCK_TOKEN"],
    );
    assert!(again.trim().parse::<u64>().expect("a token") > token);
    let mut held = ChildProcess::start(caucus(cluster, "lock l --owner me"), cluster.dir(), "lock");
    wait_until("the lock to be acquired", LIMIT, || {
        !held.stdout().is_empty()
    });
    let shown = json(cluster, "lock l --show");
    assert_eq!(shown["holders"][0]["owner"], json!("me"));
    let busy = ended(cluster, "lock l --wait 0 -- true");
    assert_eq!(busy.code, Some(1));
    held.signal(Signal::TERM);
    assert_eq!(held.wait(LIMIT), Some(0), "{}", held.stderr());
    assert_eq!(json(cluster, "lock l --show")["holders"], json!([]));
}

/// A lock is released immediately if its command fails to start.
fn a_command_that_does_not_start(cluster: &DevCluster) {
    for (args, holders) in [
        (["lock", "typo"], ["lock", "typo", "--show"]),
        (["elect", "typo"], ["elect", "typo", "--leader"]),
    ] {
        let done = ended(cluster, &[&args[..], &["--", "no-such-program"]].concat());
        done.assert_stderr(2, &["no-such-program: No such file"]);
        let shown = ended(cluster, &holders);
        let shown = shown.stdout + &shown.stderr;
        assert!(
            shown.contains("\"holders\": []") || shown.contains("no_leader"),
            "{shown}"
        );
    }
}

/// Signals are forwarded to the command, and killing the lock holder also kills the command.
fn a_command_ends_with_its_holder(cluster: &DevCluster) {
    let script =
        "ulimit -c 0; trap 'echo told; exit 9' HUP QUIT; echo $$; while :; do sleep 0.1; done";
    let start = |name: &str| {
        let mut command = process::command(&["lock", name, "--", "bash", "-c", script]);
        command.env("CAUCUS_ENDPOINTS", cluster.endpoints());
        // Run in a background process group if there is a terminal. Signals from the keyboard are handled differently.
        command.process_group(0);
        let held = ChildProcess::start(command, cluster.dir(), name);
        wait_until("the command to start", LIMIT, || {
            held.stdout().ends_with('\n')
        });
        held
    };
    for (name, signal) in [("hup", Signal::HUP), ("quit", Signal::QUIT)] {
        let mut held = start(name);
        held.signal(signal);
        assert_eq!(held.wait(LIMIT), Some(9), "{}", held.stderr());
        assert!(held.stdout().ends_with("told\n"));
        run(cluster, &["lock", name, "--wait", "0", "--", "true"]);
    }
    let mut held = start("killed");
    let command: u32 = held.stdout().trim().parse().expect("a process");
    held.signal(Signal::KILL);
    assert_eq!(held.wait(LIMIT), None);
    wait_until("the command to exit", LIMIT, || !process::is_alive(command));
}

/// The command is terminated when leadership is lost.
fn a_command_that_leads(cluster: &DevCluster) {
    let args = [
        "elect",
        "e",
        "--value",
        "one",
        "--",
        "sh",
        "-c",
        "echo $CAUCUS_ELECTION_LEASE; exec sleep 600",
    ];
    let mut leads = ChildProcess::start(caucus(cluster, &args), cluster.dir(), "elect");
    wait_until("the candidate to be elected", LIMIT, || {
        !leads.stdout().is_empty()
    });
    assert_eq!(json(cluster, "elect e --leader")["value"], json!("one"));
    run(cluster, &["lease", "revoke", leads.stdout().trim()]);
    assert_eq!(leads.wait(LIMIT), Some(1), "{}", leads.stderr());
    assert!(
        leads.stderr().contains("leadership is lost"),
        "{}",
        leads.stderr()
    );
}

/// A process that dies after the grant but before it installs its signal handlers would leave the lock held until the
/// TTL expires.
fn signals_are_handled_before_acquiring(cluster: &DevCluster) {
    for (command, path) in [("lock", "/v1/locks/s"), ("elect", "/v1/elections/s")] {
        let start = |name| {
            let command = caucus(cluster, &[command, "s", "--ttl", "600"]);
            ChildProcess::start(command, cluster.dir(), name)
        };
        let await_entries = |count: usize| {
            wait_until("the expected queue length", LIMIT, || {
                let queue = cluster.client(1).get(path).text();
                queue.matches("\"lease\"").count() == count
            });
        };
        let mut holder = start("holder");
        wait_until("the grant", LIMIT, || !holder.stdout().is_empty());
        let mut waiter = start("waiter");
        await_entries(2);
        let status = std::fs::read_to_string(format!("/proc/{}/status", waiter.pid()));
        let status = status.expect("the process is running");
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = u64::from_str_radix(caught.expect("a mask").trim(), 16).expect("hexadecimal");
        assert_eq!(caught >> (Signal::TERM.as_raw() - 1) & 1, 1, "{command}");
        waiter.signal(Signal::TERM);
        assert_eq!(
            waiter.wait(LIMIT),
            None,
            "the signal terminates the process"
        );
        await_entries(1);
        holder.signal(Signal::TERM);
        assert_eq!(holder.wait(LIMIT), Some(0), "{}", holder.stderr());
        await_entries(0);
    }
}

/// A holder that is paused for longer than its TTL still believes that it holds the lock. Its fencing token is
/// rejected, and it detects the loss when it resumes.
#[test]
fn paused_lock_holder_is_fenced() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let script = "echo $CAUCUS_LOCK_KEY $CAUCUS_LOCK_TOKEN; exec sleep 600";
    let args = ["lock", "p", "--ttl", "3", "--", "sh", "-c", script];
    let mut stopped = ChildProcess::start(caucus(&cluster, &args), cluster.dir(), "stopped");
    wait_until("the lock to be acquired", LIMIT, || {
        !stopped.stdout().is_empty()
    });
    let output = stopped.stdout();
    let (key, token) = output.trim().split_once(' ').expect("a key and a token");
    let token: u64 = token.parse().expect("a number");
    let held = json!({"key": key, "token": token});
    assert_eq!(client.post("/v1/locks/p/check", &held).status, 200);
    stopped.signal(Signal::STOP);
    let next = client.post("/v1/locks/p/acquire", &json!({"ttl": 30, "wait": 60}));
    assert_eq!(next.status, 200, "{}", next.text());
    let next = next.json();
    assert!(next["token"].as_u64() > Some(token));
    let refused = client.post("/v1/locks/p/check", &held);
    assert_eq!(refused.problem_code(), "not_held");
    let guarded = json!({
        "if": [{"key": key, "create_revision": token}],
        "then": [{"put": {"key": "/guarded", "value": "late"}}],
    });
    let done = client.post("/v1/txn", &guarded).json();
    assert_eq!(done["succeeded"], json!(false), "{done}");
    stopped.signal(Signal::CONT);
    assert_eq!(stopped.wait(LIMIT), Some(1), "{}", stopped.stderr());
    let shown = client.get("/v1/locks/p").json();
    assert_eq!(
        shown["holders"][0]["token"], next["token"],
        "the next holder still holds the lock"
    );
}

fn sdk(cluster: &DevCluster) -> Client {
    let urls: Vec<String> = cluster.endpoints().split(',').map(str::to_owned).collect();
    Client::new(&urls).expect("addresses")
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(work)
}

/// The SDK fails over when nodes are killed: locks and leases stay held, and a watch misses no event.
#[test]
fn sdk_fails_over_while_nodes_are_killed() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    block_on(async {
        let client = sdk(&cluster);
        let lock = client
            .lock("jobs/daily")
            .ttl(Duration::from_secs(5))
            .owner("test")
            .acquire()
            .await;
        let lock = lock.expect("failed to acquire the lock");
        let leader = client
            .election("boss")
            .ttl(Duration::from_secs(5))
            .value(json!("v"))
            .lead()
            .await;
        let leader = leader.expect("failed to win the election");
        let lease = client.lease(Duration::from_secs(5)).await.expect("a lease");
        // A watch opens on its first `next`, which a failover can delay until after the last write.
        let start = client.put("/start", &json!(0)).await.expect("a write");
        let mut watch = client.watch("/sdk/", Some(start));
        let first = tokio::spawn({
            let client = client.clone();
            async move {
                for n in 0..40 {
                    let mut done = client.put("/sdk/a", &json!(n)).await;
                    while let Err(error) = &done {
                        assert!(error.is_retryable(), "{error}");
                        let endpoints = client.endpoints();
                        endpoints.leave(endpoints.in_use());
                        done = client.put("/sdk/a", &json!(n)).await;
                    }
                }
            }
        });
        let mut last = None;
        for node in [1, 2] {
            let (message, ()) = tokio::join!(watch.next(), async { cluster.kill(node) });
            last = Some(message.expect("a change"));
            tokio::task::block_in_place(|| cluster.revive(node));
        }
        first.await.expect("the writer task panicked");
        let value = |message: &Value| message["changes"][0]["value"].as_u64().expect("a number");
        let mut seen = value(&last.expect("a change"));
        while seen < 39 {
            let next = value(&watch.next().await.expect("a change"));
            assert!(next == seen + 1 || next == seen, "{next} after {seen}");
            seen = next;
        }
        assert!(lock.lease().is_alive() && leader.lease().is_alive() && lease.is_alive());
        let found = client.election("boss").leader().await;
        let found = found.expect("failed to get the leader");
        assert_eq!(found.expect("a leader")["token"], json!(leader.token()));
        let proclaimed = leader.proclaim(json!("w")).await;
        proclaimed.expect("failed to proclaim");
        leader.resign().await.expect("failed to resign");
        lock.release().await.expect("failed to release the lock");
        lease.revoke().await.expect("failed to revoke the lease");
        guards_detect_loss(&cluster, &client).await;
    });
    let gone = wait_for("the election to have no leader", LIMIT, || {
        let response = cluster
            .client(1)
            .request("GET", "/v1/elections/boss/leader", &[], b"")
            .ok()?;
        (response.status == 404).then_some(response)
    });
    assert_eq!(gone.problem_code(), "no_leader");
}

/// A guard reports the loss when another client revokes its lock or lease.
async fn guards_detect_loss(cluster: &DevCluster, client: &Client) {
    let lost = client
        .lock("taken")
        .acquire()
        .await
        .expect("failed to acquire the lock");
    let target = format!("/v1/locks/taken/holders/{}", encoded(lost.lease().id()));
    let taken = cluster.client(3).delete(&target);
    assert_eq!(taken.status, 204);
    let refused = lost.release().await.expect_err("the lock was lost");
    assert_eq!(refused.code(), Some("not_held"));
    let brief = client.lease(Duration::from_secs(3)).await.expect("a lease");
    let target = format!("/v1/leases/{}", brief.id());
    let ended = cluster.client(3).delete(&target);
    assert_eq!(ended.status, 204);
    brief.lost().await;
    assert!(!brief.is_alive());
}
