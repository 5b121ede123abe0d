//! etcd's leases, locks and elections, through an unmodified `etcdctl` and the `v3lock` and `v3election` services.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use caucus_etcd_wire::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use caucus_etcd_wire::v3electionpb::election_client::ElectionClient;
use caucus_etcd_wire::v3electionpb::{
    CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
};
use caucus_etcd_wire::v3lockpb::lock_client::LockClient;
use caucus_etcd_wire::v3lockpb::{LockRequest, UnlockRequest};
use caucus_tests::http::Client;
use caucus_tests::process::ChildProcess;
use caucus_tests::wait::{Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use rustix::process::Signal;
use serde_json::{Value, json};
use tonic::Code;

use super::tool::{ETCDCTL, etcdctl, started};
use super::{node, run};

const LIMIT: Duration = Duration::from_secs(60);

/// Starts `etcdctl` in the background.
fn begin(cluster: &DevCluster, all: &str, name: &str, args: &[&str]) -> ChildProcess {
    let mut command = Command::new(ETCDCTL);
    command
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", all])
        .args(args)
        .stdin(Stdio::null());
    ChildProcess::start(command, cluster.dir(), name)
}

#[test]
fn etcdctl_leases() {
    let Some((cluster, all)) = started() else {
        return;
    };
    let ctl = |args: &[&str]| etcdctl(&all, args, "");
    let granted = ctl(&["lease", "grant", "600"]);
    let lease = granted.split_whitespace().nth(1).expect("an id").to_owned();
    assert!(granted.ends_with("granted with TTL(600s)\n"), "{granted}");
    let keys: Vec<String> = (0..6).map(|n| format!("/lease/{n}/k")).collect();
    for key in &keys {
        assert_eq!(ctl(&["put", key, "v", "--lease", &lease]), "OK\n");
    }
    let shown = ctl(&["lease", "timetolive", &lease, "--keys"]);
    assert!(shown.contains("granted with TTL(600s)"), "{shown}");
    assert!(keys.iter().all(|key| shown.contains(key)), "{shown}");
    assert!(ctl(&["lease", "list"]).contains(&lease));
    let kept = ctl(&["lease", "keep-alive", "--once", &lease]);
    assert!(kept.contains("TTL(600)"), "{kept}");
    let keeping = begin(
        &cluster,
        &all,
        "keep-alive",
        &["lease", "keep-alive", &lease],
    );
    wait_until("a stream of keepalives", LIMIT, || {
        keeping.stdout().contains("keepalived")
    });
    assert_eq!(
        ctl(&["lease", "revoke", &lease]),
        format!("lease {lease} revoked\n")
    );
    assert_eq!(ctl(&["get", "--prefix", "/lease/"]), "");
    let gone = ctl(&["lease", "timetolive", &lease]);
    assert!(gone.contains("already expired"), "{gone}");
}

#[test]
fn etcdctl_locks_and_elects() {
    let Some((cluster, all)) = started() else {
        return;
    };
    let ctl = |args: &[&str]| etcdctl(&all, args, "");
    // Run a command while holding a lock.
    let output = ctl(&["lock", "mine", "--", "sh", "-c", "echo $ETCD_LOCK_KEY"]);
    assert!(output.starts_with("mine/"), "{output}");
    let mut first = begin(&cluster, &all, "lock-1", &["lock", "mine"]);
    wait_until("the first client to acquire the lock", LIMIT, || {
        first.stdout().starts_with("mine/")
    });
    let second = begin(&cluster, &all, "lock-2", &["lock", "mine"]);
    wait_until("the second client to be queued", LIMIT, || {
        ctl(&["get", "--prefix", "mine/", "--keys-only"])
            .matches("mine/")
            .count()
            == 2
    });
    assert_eq!(second.stdout(), "");
    first.signal(Signal::INT);
    assert!(first.wait(LIMIT).is_some());
    wait_until("the second client to acquire the lock", LIMIT, || {
        second.stdout().starts_with("mine/")
    });
    let mut leads = begin(&cluster, &all, "elect-1", &["elect", "boss", "one"]);
    wait_until("the first candidate to be elected", LIMIT, || {
        leads.stdout().contains("one")
    });
    let waits = begin(&cluster, &all, "elect-2", &["elect", "boss", "two"]);
    let listens = begin(&cluster, &all, "elect-3", &["elect", "-l", "boss"]);
    wait_until("the observer to see the first leader", LIMIT, || {
        listens.stdout().contains("one")
    });
    assert_eq!(waits.stdout(), "");
    leads.signal(Signal::INT);
    assert!(leads.wait(LIMIT).is_some());
    wait_until("the second candidate to be elected", LIMIT, || {
        waits.stdout().contains("two")
    });
    wait_until("the observer to see the second leader", LIMIT, || {
        listens.stdout().contains("two")
    });
}

fn lease(cluster: &DevCluster, ttl: u64) -> i64 {
    let body = json!({ "TTL": ttl }).to_string();
    let granted =
        Client::new(&cluster.address(1)).request("POST", "/v3/lease/grant", &[], body.as_bytes());
    let granted = granted.expect("the node responds").json();
    let id = granted["ID"].as_str().expect("an id");
    id.parse().expect("a number")
}

async fn lock_at(
    address: &str,
    request: LockRequest,
) -> Result<tonic::Response<caucus_etcd_wire::v3lockpb::LockResponse>, tonic::Status> {
    LockClient::new(super::channel(address)).lock(request).await
}

#[test]
fn lock_service_grants_queues_and_releases() {
    let cluster = DevCluster::start(Options::nodes(3));
    let (one, two) = (lease(&cluster, 60), lease(&cluster, 60));
    let make_request = |lease| LockRequest {
        name: "/locks/service/a".into(),
        lease,
    };
    let lock = |at, lease| {
        let (address, make_request) = (cluster.address(at), make_request(lease));
        run(async move { lock_at(&address, make_request).await })
    };
    let first = lock(1, one)
        .expect("failed to acquire the lock")
        .into_inner();
    assert_eq!(first.key, format!("/locks/service/a/{one:x}"));
    let again = lock(2, one).expect("failed to reacquire the lock with the same lease");
    assert_eq!(again.into_inner().key, first.key);
    let (sender, responses) = mpsc::channel();
    let (address, request) = (cluster.address(2), make_request(two));
    let waits = std::thread::spawn(move || {
        _ = sender.send(run(async move { lock_at(&address, request).await }));
    });
    let mut client = cluster.client(3);
    let waiting =
        json!({"key": "L2xvY2tzL3NlcnZpY2UvYS8=", "range_end": "L2xvY2tzL3NlcnZpY2UvYTA="});
    wait_until("both clients to be queued", LIMIT, || {
        let found = client.request("POST", "/v3/kv/range", &[], waiting.to_string().as_bytes());
        found.expect("the node responds").json()["count"] == json!("2")
    });
    assert!(responses.try_recv().is_err());
    let unlock = |key| {
        run(async {
            let mut client = LockClient::new(node(&cluster, 3));
            client.unlock(UnlockRequest { key }).await
        })
    };
    unlock(first.key).expect("released");
    let second = responses.recv_timeout(LIMIT).expect("the waiter returns");
    let second = second.expect("failed to acquire the lock").into_inner();
    assert_eq!(second.key, format!("/locks/service/a/{two:x}"));
    waits.join().expect("the waiter panicked");
    unlock(second.key).expect("released");
    let none = lock(1, 12345).expect_err("no such lease");
    assert_eq!(none.code(), Code::Unknown);
    assert_eq!(none.message(), "etcdserver: requested lease not found");
    // A waiter whose lease ends receives an error and is never granted the lock (etcd issue 11456).
    lock(1, one).expect("failed to acquire the lock");
    let brief = lease(&cluster, 600);
    let (sender, responses) = mpsc::channel();
    let (address, request) = (cluster.address(2), make_request(brief));
    let waits = std::thread::spawn(move || {
        _ = sender.send(run(async move { lock_at(&address, request).await }));
    });
    wait_until("the waiter to be queued", LIMIT, || {
        let found = client.request("POST", "/v3/kv/range", &[], waiting.to_string().as_bytes());
        found.expect("the node responds").json()["count"] == json!("2")
    });
    let body = json!({ "ID": brief.to_string() }).to_string();
    let revoked = client.request("POST", "/v3/lease/revoke", &[], body.as_bytes());
    assert_eq!(revoked.expect("the node responds").status, 200);
    let refused = responses
        .recv_timeout(LIMIT)
        .expect("the waiter returns")
        .expect_err("expired");
    assert_eq!(refused.message(), "mutex: session is expired");
    waits.join().expect("the waiter panicked");
}

/// A holder can release a lock over the connection on which any number of waiters are blocked.
#[test]
fn waiters_on_one_connection_do_not_block_unlock() {
    const WAITING: usize = 1500;
    let cluster = DevCluster::start(Options::nodes(3));
    let (one, two) = (lease(&cluster, 600), lease(&cluster, 600));
    let make_request = |lease| LockRequest {
        name: "/locks/many".into(),
        lease,
    };
    run(async {
        let mut client = LockClient::new(node(&cluster, 1));
        let held = client
            .lock(make_request(one))
            .await
            .expect("failed to acquire the lock")
            .into_inner();
        let begun = Arc::new(AtomicUsize::new(0));
        let waiting = (0..WAITING).map(|_| {
            let (mut client, begun) = (client.clone(), begun.clone());
            tokio::spawn(async move {
                begun.fetch_add(1, Ordering::Relaxed);
                client.lock(make_request(two)).await
            })
        });
        let waiting: Vec<_> = waiting.collect();
        while begun.load(Ordering::Relaxed) < WAITING {
            tokio::task::yield_now().await;
        }
        let unlock = client.unlock(UnlockRequest { key: held.key });
        let unlocked = tokio::time::timeout(LIMIT, unlock).await;
        unlocked.expect("the unlock timed out").expect("released");
        for waits in waiting {
            let next = waits
                .await
                .expect("the waiter panicked")
                .expect("failed to acquire the lock");
            assert_eq!(next.into_inner().key, format!("/locks/many/{two:x}"));
        }
    });
}

/// All leases of a client share one stream. A lease in an unavailable group must not end the stream for the others.
#[test]
fn keepalives_continue_while_one_group_is_unavailable() {
    const TIMEOUT: Duration = Duration::from_millis(500);
    let options = Options::nodes(3).set("cluster.replication=1");
    let timeout = format!("http.request_timeout_ms={}", TIMEOUT.as_millis());
    let mut cluster = DevCluster::start(options.set(&timeout));
    let leases = run(async {
        let mut client = LeaseClient::new(node(&cluster, 1));
        let mut leases = Vec::new();
        // Generated IDs would avoid a group whose first election the placement leader has not seen yet.
        for id in 1..=40 {
            let mut grant = tonic::Request::new(LeaseGrantRequest { ttl: 3600, id });
            // The short default timeout is meant only for the keepalives.
            grant.set_timeout(LIMIT);
            let granted = client.lease_grant(grant).await.expect("a lease");
            leases.push(granted.into_inner().id);
        }
        leases
    });
    cluster.kill(3);
    run(async {
        let (request, request_receiver) = tokio::sync::mpsc::unbounded_channel();
        let request_receiver =
            futures::stream::unfold(request_receiver, |mut request_receiver| async move {
                let id = request_receiver.recv().await?;
                Some((LeaseKeepAliveRequest { id }, request_receiver))
            });
        let mut client = LeaseClient::new(node(&cluster, 1));
        let responses = client.lease_keep_alive(request_receiver).await;
        let mut responses = responses.expect("a stream").into_inner();
        // Meanwhile, keepalives for the unavailable group time out repeatedly.
        let (mut kept, begun) = (BTreeSet::new(), Stopwatch::start());
        while begun.elapsed() < 6 * TIMEOUT || kept.is_empty() {
            for id in &leases {
                request.send(*id).expect("the stream is open");
            }
            while let Ok(response) = tokio::time::timeout(TIMEOUT / 5, responses.message()).await {
                let response = response
                    .expect("the stream failed")
                    .expect("the stream ended unexpectedly");
                assert_eq!(response.ttl, 3600);
                kept.insert(response.id);
            }
        }
        assert!(kept.len() < leases.len(), "no group was unavailable");
    });
}

#[test]
fn election_service_campaigns_proclaims_and_resigns() {
    let cluster = DevCluster::start(Options::nodes(3));
    let (one, two) = (lease(&cluster, 60), lease(&cluster, 60));
    let leader_of = || LeaderRequest {
        name: "boss".into(),
    };
    let make_request = |lease, value: &'static str| CampaignRequest {
        name: "boss".into(),
        lease,
        value: value.into(),
    };
    run(async {
        let mut client = ElectionClient::new(node(&cluster, 1));
        let mut other = ElectionClient::new(node(&cluster, 2));
        let no_leader = client.leader(leader_of()).await.unwrap_err();
        assert_eq!(no_leader.message(), "election: no leader");
        let mut seen = other
            .observe(leader_of())
            .await
            .expect("a stream")
            .into_inner();
        let first = client
            .campaign(make_request(one, "v1"))
            .await
            .expect("the campaign failed")
            .into_inner();
        let first = first.leader.expect("a leader");
        assert_eq!(first.key, format!("boss/{one:x}"));
        let value_of = |response: Option<caucus_etcd_wire::v3electionpb::LeaderResponse>| {
            let kv = response
                .expect("a leader")
                .kv
                .expect("the leader has a key");
            String::from_utf8_lossy(&kv.value).into_owned()
        };
        assert_eq!(value_of(seen.message().await.expect("a message")), "v1");
        let second = tokio::spawn({
            let mut client = ElectionClient::new(node(&cluster, 3));
            let request = make_request(two, "v2");
            async move { client.campaign(request).await }
        });
        let proclamation = ProclaimRequest {
            leader: Some(first.clone()),
            value: "v1b".into(),
        };
        let proclaimed = client.proclaim(proclamation.clone()).await;
        proclaimed.expect("failed to proclaim");
        assert_eq!(value_of(seen.message().await.expect("a message")), "v1b");
        let found = other
            .leader(leader_of())
            .await
            .expect("a leader")
            .into_inner();
        assert_eq!(value_of(Some(found)), "v1b");
        let resign = ResignRequest {
            leader: Some(first),
        };
        client.resign(resign).await.expect("failed to resign");
        let second = second
            .await
            .expect("the candidate task panicked")
            .expect("the campaign failed")
            .into_inner();
        assert_eq!(second.leader.expect("a leader").lease, two);
        assert_eq!(value_of(seen.message().await.expect("a message")), "v2");
        let late = client.proclaim(proclamation).await;
        let late = late.expect_err("a resigned leader cannot proclaim");
        assert_eq!(late.message(), "election: not leader");
    });
}

/// Covers the JSON routes, including keepalive streams.
#[test]
fn gateway_serves_leases_locks_and_elections() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    let mut post = |path: &str, body: Value| {
        let body = body.to_string();
        let response = client.request("POST", path, &[], body.as_bytes());
        response.expect("the node responds").json()
    };
    let granted = post("/v3/lease/grant", json!({"TTL": "60", "ID": "77"}));
    assert_eq!(granted["ID"], "77", "{granted}");
    let least = post("/v3/lease/grant", json!({"TTL": "0"}));
    assert_eq!(least["TTL"], "2", "{least}");
    let kept = post("/v3/lease/keepalive", json!({"ID": "77"}));
    assert_eq!(kept["result"]["TTL"], "60", "{kept}");
    let none = post("/v3/lease/keepalive", json!({"ID": "78"}));
    assert!(none["result"]["TTL"].is_null(), "{none}");
    post(
        "/v3/kv/put",
        json!({"key": "Zm9v", "value": "YmFy", "lease": "77"}),
    );
    let shown = post("/v3/kv/lease/timetolive", json!({"ID": "77", "keys": true}));
    assert_eq!(shown["keys"], json!(["Zm9v"]), "{shown}");
    let refused = post("/v3/kv/put", json!({"key": "Zm9v", "lease": "78"}));
    assert_eq!(refused["error"], "etcdserver: requested lease not found");
    let taken = post("/v3/lease/grant", json!({"TTL": "60", "ID": "77"}));
    assert_eq!(
        taken["error"], "etcdserver: lease already exists",
        "{taken}"
    );
    let locked = post("/v3/lock/lock", json!({"name": "bG9jaw==", "lease": "77"}));
    assert_eq!(locked["key"], "bG9jay80ZA==", "{locked}");
    post("/v3/lock/unlock", json!({"key": locked["key"]}));
    let led = post(
        "/v3/election/campaign",
        json!({"name": "ZQ==", "lease": "77", "value": "dg=="}),
    );
    let leader = post("/v3/election/leader", json!({"name": "ZQ=="}));
    assert_eq!(leader["kv"]["key"], led["leader"]["key"], "{leader} {led}");
    post("/v3/lease/revoke", json!({"ID": "77"}));
    let leases = wait_for("the shortest lease to expire", LIMIT, || {
        let leases = post("/v3/lease/leases", json!({}));
        leases["leases"].is_null().then_some(leases)
    });
    assert!(leases["header"].is_object());
    let gone = post("/v3/kv/range", json!({"key": "Zm9v"}));
    assert!(gone["kvs"].is_null(), "{gone}");
}
