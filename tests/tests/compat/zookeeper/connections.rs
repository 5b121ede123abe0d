//! The end of a connection, and the sessions that it keeps or resumes.

use std::time::Duration;

use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::jute::{Jute as _, frame};
use caucus_zookeeper_wire::{Code, ConnectRequest, EventType, Read, Request};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::zookeeper::calls::{call, create, read, set};
use crate::zookeeper::{SESSION_MS, address, run};

const EPHEMERAL: i32 = 1;

/// Opens a session that owns the znode `path`, and resumes it on a plain socket.
async fn owner_socket(here: &str, path: &str, timeout_ms: i32) -> TcpStream {
    let client = &mut Client::open(here, timeout_ms).await.expect("a session");
    call(client, create(path, EPHEMERAL)).await.unwrap();
    let connect = ConnectRequest {
        timeout_ms,
        session: client.session().session,
        password: client.session().password.clone(),
        ..ConnectRequest::default()
    };
    let (mut socket, mut out) = (TcpStream::connect(here).await.unwrap(), Vec::new());
    frame(&mut out, |out| connect.write(out));
    socket.write_all(&out).await.unwrap();
    socket
}

async fn send(socket: &mut TcpStream, requests: &[Request]) {
    let mut out = Vec::new();
    for request in requests {
        frame(&mut out, |out| {
            1_i32.write(out);
            request.kind().write(out);
            request.write(out);
        });
    }
    socket.write_all(&out).await.unwrap();
}

#[test]
fn closing_finishes_requests_and_delivers_events() {
    let cluster = DevCluster::start(Options::nodes(1));
    let here = address(&cluster, 1);
    run(async {
        let mut socket = owner_socket(&here, "/a", SESSION_MS).await;
        send(&mut socket, &[set("/a", b"last"), Request::Close]).await;
        socket.shutdown().await.unwrap();
        socket.read_to_end(&mut Vec::new()).await.unwrap();
        for _ in 0..10 {
            let client = &mut Client::open(&here, SESSION_MS).await.expect("a session");
            call(client, create("/a", EPHEMERAL)).await.unwrap();
            let watched = Read {
                watch: true,
                ..read("/a")
            };
            call(client, Request::Exists(watched)).await.unwrap();
            let before = client.zxid();
            call(client, Request::Close).await.unwrap();
            let (zxid, event) = client.event().await.expect("an event");
            assert_eq!(event.kind, EventType::NodeDeleted.number());
            assert!(before < zxid && zxid <= client.zxid());
        }
    });
}

#[test]
fn a_session_resumes_only_in_its_tree() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    let here = address(&cluster, 1);
    let session = run(async {
        Client::open(&here, SESSION_MS)
            .await
            .unwrap()
            .session()
            .clone()
    });
    // The other tree shares the vnode, so only the password can tell the trees apart.
    let mut http = cluster.client(1);
    let mut vnode = |tree: &str| {
        let found = http.get(&format!("/v1/ring?key=/@zk/{tree}/x")).json();
        found["vnode"].as_u64().expect("a vnode")
    };
    let home = vnode("main");
    let other = (0..100_000)
        .map(|number| format!("t{number}"))
        .find(|tree| vnode(tree) == home);
    drop(http);
    cluster.down();
    let mut cluster = cluster.with(&format!("zookeeper.tree={}", other.expect("a name")));
    cluster.up();
    run(async {
        let here = address(&cluster, 1);
        let resumed = Client::resume(&here, SESSION_MS, Some((&session, 0))).await;
        assert_eq!(resumed.expect("a response").session().timeout_ms, 0);
    });
}

/// The longer pipeline fills the server's queue, so the server cannot read the pings behind it.
#[test]
fn a_slow_download_keeps_its_session() {
    let cluster = DevCluster::start(Options::nodes(1));
    let here = &address(&cluster, 1);
    let download = |path: &'static str, requests: usize| async move {
        let mut socket = owner_socket(here, path, 6000).await;
        send(&mut socket, &[set(path, &vec![0; 400_000])]).await;
        send(&mut socket, &vec![Request::GetData(read(path)); requests]).await;
        let mut part = vec![0; 400_000];
        let mut ticks = tokio::time::interval(Duration::from_millis(100));
        for _ in 0..120 {
            ticks.tick().await;
            socket.read_exact(&mut part).await.expect(path);
            send(&mut socket, &[Request::Ping]).await;
        }
        let rival = &mut Client::open(here, SESSION_MS).await.expect("a session");
        assert_eq!(call(rival, create(path, 0)).await, Err(Code::NodeExists));
    };
    run(futures::future::join(
        download("/short", 200),
        download("/long", 2000),
    ));
}
