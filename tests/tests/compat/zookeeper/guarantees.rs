//! ZooKeeper's single system image and timeliness, with the weaker of the two read modes.

use std::time::Duration;

use caucus_tests::json::count;
use caucus_tests::ports::zookeeper_address;
use caucus_tests::servers::Servers;
use caucus_tests::wait::Stopwatch;
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{ConnectResponse, Request, ZkResponse};
use tokio::time::{sleep, timeout};

use crate::zookeeper::calls::{call, create, read, set};
use crate::zookeeper::{SESSION_MS, run};

/// The session timeout of the client that stays on the partitioned node.
const SHORT_SESSION_MS: i32 = 6000;
/// The time within which that client must lose its connection. Its lease lasts 2 s longer than its timeout.
const STALE_MAX: Duration = Duration::from_secs(15);
/// The time for which a client waits for the partitioned node.
const CONNECT_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

/// Returns the version of `/a`, or `None` if the connection is lost.
async fn version(client: &mut Client) -> Option<i32> {
    let reply = client.call(Request::GetData(read("/a"))).await.ok()?;
    let Ok(ZkResponse::Data(_, stat)) = reply.response else {
        panic!("{reply:?}");
    };
    assert!(reply.zxid >= stat.mzxid, "{} {stat:?}", reply.zxid);
    Some(stat.version)
}

/// Moves a session to another node.
async fn resume(client: &Client, address: &str) -> Option<Client> {
    let session = Some((client.session(), client.zxid()));
    let moved = Client::resume(address, SESSION_MS, session).await.ok()?;
    assert_ne!(moved.session().timeout_ms, 0, "the session has expired");
    Some(moved)
}

#[test]
fn a_client_never_sees_an_older_tree_and_notices_a_partition() {
    let servers = Servers::start(3, "[zookeeper]\nreads = \"sequential\"\n");
    let address = |node| zookeeper_address(&servers.address(node)).to_string();
    run(async {
        // A client that has seen a newer tree than any node has is rejected, and gets no session.
        let newer = Some((&ConnectResponse::default(), 1 << 60));
        let rejected = Client::resume(&address(1), SESSION_MS, newer).await;
        assert!(rejected.is_err(), "{rejected:?}");
        assert_eq!(
            count(&servers.client(1).get("/v1/leases").done()["leases"]),
            0
        );

        let opened = Client::open(&address(1), SESSION_MS).await;
        let mut writer = opened.expect("a session");
        assert!(call(&mut writer, create("/a", 0)).await.is_ok());
        for round in 1..=12 {
            assert!(call(&mut writer, set("/a", b"")).await.is_ok());
            let moved = resume(&writer, &address(round as u32 % 3 + 1)).await;
            writer = moved.expect("the session moves");
            assert_eq!(version(&mut writer).await, Some(round));
        }
        let opened = Client::open(&address(3), SHORT_SESSION_MS).await;
        let mut stranded = opened.expect("a session");
        assert_eq!(version(&mut stranded).await, Some(12));

        servers.wires().cut(&[(1, 3), (3, 1), (2, 3), (3, 2)]);
        let partitioned = Stopwatch::start();
        let notices = async {
            while version(&mut stranded).await.is_some() {
                assert!(
                    partitioned.elapsed() < STALE_MAX,
                    "the client stays connected"
                );
                sleep(PAUSE).await;
            }
        };
        let moves = async {
            while writer.call(set("/a", b"")).await.is_err() {
                match resume(&writer, &address(1)).await {
                    Some(again) => writer = again,
                    None => sleep(PAUSE).await,
                }
            }
            let stale_read = async { version(&mut resume(&writer, &address(3)).await?).await };
            let found = timeout(CONNECT_MAX, stale_read).await.ok().flatten();
            assert_eq!(found, None, "the partitioned node serves a newer client");
        };
        tokio::join!(notices, moves);
    });
}
