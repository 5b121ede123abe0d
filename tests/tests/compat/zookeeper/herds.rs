//! Sessions that list or watch the same znodes share their reads, and still see every change.

use caucus_tests::metrics::Scrape;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Acl, Code, EventType, Read, Request, SetAcl, SetWatches, ZkResponse};
use serde_json::json;

use crate::zookeeper::calls::{call, create, delete, read, set, show};
use crate::zookeeper::{SESSION_MS, address, run};

const CHILDREN: usize = 50;

async fn session(cluster: &DevCluster, node: u32) -> Client {
    let client = Client::open(&address(cluster, node), SESSION_MS).await;
    client.expect("a session")
}

fn paths() -> Vec<String> {
    (0..CHILDREN).map(|number| format!("/a/{number}")).collect()
}

/// Returns an authenticated session that has created `/a` and its children.
async fn owner(cluster: &DevCluster) -> Client {
    let mut client = session(cluster, 1).await;
    let children = Request::Multi(paths().iter().map(|path| create(path, 0)).collect());
    for request in [show("ann:secret"), create("/a", 0), children] {
        call(&mut client, request).await.unwrap();
    }
    client
}

/// Returns a request that restricts a znode to its sender.
fn restrict(path: &str) -> Request {
    Request::SetAcl(SetAcl {
        path: path.to_owned(),
        acl: vec![Acl {
            permissions: 31,
            scheme: "auth".to_owned(),
            id: String::new(),
        }],
        version: -1,
    })
}

fn counter(cluster: &DevCluster, name: &str) -> usize {
    Scrape::of(&mut cluster.client(1)).sum(name, &[]) as usize
}

async fn count_children(client: &mut Client) -> Result<usize, Code> {
    let watched = Read {
        watch: true,
        ..read("/a")
    };
    let found = call(client, Request::GetChildren2(watched)).await?;
    let ZkResponse::Children(names, stat) = found else {
        panic!("{found:?}");
    };
    assert_eq!(names.len(), stat.children as usize);
    Ok(names.len())
}

#[test]
fn a_shared_listing_is_current_follows_its_event_and_checks_each_acl() {
    let cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let (owner, writer) = (&mut owner(&cluster).await, &mut session(&cluster, 2).await);
        let mut watchers = Vec::new();
        for node in [1, 1, 1, 1, 3, 3] {
            watchers.push(session(&cluster, node).await);
        }
        for round in 0..20 {
            for watcher in &mut watchers {
                assert_eq!(count_children(watcher).await, Ok(CHILDREN + round));
                assert_eq!(watcher.take_events().len(), round.min(1));
            }
            call(writer, create(&format!("/a/new{round}"), 0))
                .await
                .unwrap();
        }
        assert_eq!(count_children(owner).await, Ok(CHILDREN + 20));
        call(owner, restrict("/a")).await.unwrap();
        for _ in 0..2 {
            assert_eq!(count_children(&mut watchers[0]).await, Err(Code::NoAuth));
            assert_eq!(count_children(owner).await, Ok(CHILDREN + 20));
        }
    });
    // Three of the four sessions share the listing of each round, unless the tree watch lags.
    let shared = counter(&cluster, "caucus_overload_shared_listings_total");
    assert!(shared >= 40, "{shared}");
}

/// Returns a new session that has restored a data watch on each child.
async fn restored(cluster: &DevCluster, seen: i64) -> Client {
    let mut client = session(cluster, 1).await;
    let watches = SetWatches {
        seen,
        data: paths(),
        ..SetWatches::default()
    };
    call(&mut client, Request::SetWatches(watches))
        .await
        .unwrap();
    client
}

#[test]
fn restorations_read_each_znode_once_and_miss_no_change() {
    // The metric counts a leader's reads only in this mode.
    let cluster = DevCluster::start(Options::nodes(1).set("zookeeper.reads=sequential"));
    run(async {
        let owner = &mut owner(&cluster).await;
        let seen = owner.zxid();
        let herd = futures::future::join_all((0..10).map(|_| restored(&cluster, seen))).await;
        let reads = counter(&cluster, "caucus_shard_local_reads_total");
        assert!((1..2 * CHILDREN).contains(&reads), "{reads}");

        for change in [delete("/a/0"), set("/a/1", b""), set("/a/2", b"")] {
            call(owner, change).await.unwrap();
        }
        for mut client in herd {
            for path in ["/a/0", "/a/1", "/a/2"] {
                assert_eq!(client.event().await.unwrap().1.path, path);
            }
        }
        assert_eq!(restored(&cluster, seen).await.take_events().len(), 3);
        call(owner, restrict("/a/2")).await.unwrap();
        for _ in 0..2 {
            let missed = restored(&cluster, seen).await.take_events();
            let missed = Vec::from_iter(missed.iter().map(|it| (it.kind, it.path.as_str())));
            let (changed, deleted) = (EventType::NodeDataChanged, EventType::NodeDeleted);
            assert_eq!(
                missed,
                [(changed.number(), "/a/1"), (deleted.number(), "/a/0")]
            );
        }
    });
}

/// A handshake that reads the root of a deleted tree creates the built-in znodes.
#[test]
fn a_session_resumes_without_a_read_of_the_tree() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut http, here) = (cluster.client(1), address(&cluster, 1));
    let built_in = "/v1/kv/%2F%40zk%2Fmain%2Fzookeeper";
    run(async {
        let first = session(&cluster, 1).await;
        let deletion = json!({"then": [{"delete": {"prefix": "/@zk/main/"}}]});
        http.post("/v1/txn", &deletion).done();
        let resumed = Client::resume(&here, SESSION_MS, Some((first.session(), 0))).await;
        let resumed = &mut resumed.expect("a response");
        assert_eq!(http.get(built_in).status, 404);
        call(resumed, create("/a", 0)).await.unwrap();
        assert_eq!(http.get(built_in).status, 200);
    });
}
