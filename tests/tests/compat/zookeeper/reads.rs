//! Every node serves reads from its own replica.

use caucus_tests::metrics::Scrape;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, Path, Read, Request, ZkResponse};

use crate::zookeeper::calls::{call, create, read, set};
use crate::zookeeper::{SESSION_MS, address, run};

const ROUNDS: i32 = 60;

async fn connect_all(cluster: &DevCluster) -> Vec<Client> {
    let mut clients = Vec::new();
    for node in cluster.nodes() {
        let client = Client::open(&address(cluster, node), SESSION_MS).await;
        clients.push(client.expect("a session"));
    }
    assert!(call(&mut clients[0], create("/a", 0)).await.is_ok());
    clients
}

async fn version(client: &mut Client, read: Read) -> i32 {
    match call(client, Request::GetData(read)).await {
        Ok(ZkResponse::Data(_, stat)) => stat.version,
        other => panic!("{other:?}"),
    }
}

/// Returns the number of nodes that have served a read without the leader's read path.
fn nodes_with_local_reads(cluster: &DevCluster) -> usize {
    let scrapes = cluster.nodes();
    let scrapes = scrapes.map(|node| Scrape::of(&mut cluster.client(node)));
    let counts = scrapes.map(|scrape| scrape.sum("caucus_shard_local_reads_total", &[]));
    counts.filter(|count| *count > 0.0).count()
}

#[test]
fn followers_serve_linearizable_reads() {
    let cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let mut clients = connect_all(&cluster).await;
        for round in 1..=ROUNDS {
            let writer = &mut clients[round as usize % 3];
            assert!(call(writer, set("/a", b"")).await.is_ok());
            for client in &mut clients {
                assert_eq!(version(client, read("/a")).await, round);
            }
        }
    });
    assert!(nodes_with_local_reads(&cluster) >= 2);
}

#[test]
fn sequential_reads_reflect_own_writes_events_and_sync() {
    let cluster = DevCluster::start(Options::nodes(3).set("zookeeper.reads=sequential"));
    let sync = || Request::Sync(Path { path: "/".into() });
    run(async {
        let mut clients = connect_all(&cluster).await;
        assert!(call(&mut clients[2], sync()).await.is_ok());
        for round in 1..=ROUNDS {
            clients.rotate_left(1);
            let [writer, watcher, syncer] = &mut clients[..] else {
                panic!("three clients");
            };
            let watched = Read {
                watch: true,
                ..read("/a")
            };
            assert_eq!(version(watcher, watched).await, round - 1);
            assert!(call(writer, set("/a", b"")).await.is_ok());
            assert_eq!(version(writer, read("/a")).await, round);
            watcher.event().await.expect("an event");
            assert_eq!(version(watcher, read("/a")).await, round);
            assert!(call(syncer, sync()).await.is_ok());
            assert_eq!(version(syncer, read("/a")).await, round);

            let path = format!("/{round}");
            assert!(call(writer, create(&path, 0)).await.is_ok());
            assert_eq!(call(syncer, create(&path, 0)).await, Err(Code::NodeExists));
            assert_eq!(version(syncer, read(&path)).await, 0);
        }
    });
    assert_eq!(nodes_with_local_reads(&cluster), 3);
}
