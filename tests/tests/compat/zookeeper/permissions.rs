//! With authentication enabled, a client authenticates with `addauth` and has the permissions of its roles.

use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Acl, Code, Path, Request, SetAcl, SetWatches, ZkResponse};

use crate::zookeeper::calls::{call, create, create_for, delete, read, set, show};
use crate::zookeeper::{SESSION_MS, address, run};

#[test]
fn client_has_the_permissions_of_its_user() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    let setup = [
        "user set root --roles root --new-password secret",
        "auth enable",
        "--user root:secret role set app --readwrite /@zk/main/app",
        "--user root:secret user set ann --roles app --new-password secret",
        "--user root:secret role set below --read /@zk/main/app/",
        "--user root:secret user set bob --roles below --new-password secret",
    ];
    run(async {
        let here = address(&cluster, 1);
        let mut early = Client::open(&here, SESSION_MS).await.expect("a session");
        call(&mut early, show("ann:secret")).await.unwrap();
        for args in setup {
            run_at(&endpoints, args).succeeds();
        }
        // The node has not checked these credentials, so the client must reconnect.
        assert!(early.call(Request::GetData(read("/app"))).await.is_err());
        let mut client = Client::open(&here, SESSION_MS).await.expect("a session");
        let client = &mut client;
        let read = || Request::GetData(read("/app"));
        assert_eq!(call(client, read()).await, Err(Code::NoAuth));
        assert_eq!(call(client, create("/app", 0)).await, Err(Code::NoAuth));
        assert_eq!(
            call(client, show("ann:secret")).await,
            Ok(ZkResponse::Empty)
        );
        let made = call(client, create("/app", 0)).await;
        assert_eq!(made, Ok(ZkResponse::Path("/app".to_owned())));
        assert!(call(client, read()).await.is_ok());
        assert_eq!(call(client, create("/other", 0)).await, Err(Code::NoAuth));
        let path = "/app".to_owned();
        call(client, Request::Sync(Path { path })).await.unwrap();
        let invalid = create_for("/app/a", 0, ("world", "ann"));
        assert_eq!(call(client, invalid).await, Err(Code::InvalidAcl));
        a_future_zxid_does_not_advance_the_node(client).await;
        let reader = &mut Client::open(&here, SESSION_MS).await.expect("a session");
        call(reader, show("bob:secret")).await.unwrap();
        child_watches_need_permission_only_on_the_children(client, reader).await;
        assert_eq!(call(client, Request::Close).await, Ok(ZkResponse::Empty));
    });
}

async fn a_future_zxid_does_not_advance_the_node(client: &mut Client) {
    let watches = SetWatches {
        seen: i64::MAX,
        exist: vec!["/app/missing".to_owned()],
        ..SetWatches::default()
    };
    call(client, Request::SetWatches(watches)).await.unwrap();
    let path = "/app".to_owned();
    call(client, Request::Sync(Path { path })).await.unwrap();
    assert!(client.zxid() < i64::MAX);
}

async fn child_watches_need_permission_only_on_the_children(
    writer: &mut Client,
    reader: &mut Client,
) {
    // A negative zxid counts as 0, so the reader has missed a change in both cases.
    for seen in [0, -1] {
        let watches = SetWatches {
            seen,
            child: vec!["/app".to_owned()],
            ..SetWatches::default()
        };
        call(reader, Request::SetWatches(watches)).await.unwrap();
        assert_eq!(reader.take_events().len(), 1, "{seen}");
    }
    let mut watched = read("/app");
    watched.watch = true;
    call(reader, Request::GetChildren(watched)).await.unwrap();
    call(writer, delete("/app")).await.unwrap();
    let path = "/app".to_owned();
    call(reader, Request::Sync(Path { path })).await.unwrap();
    assert_eq!(reader.take_events().len(), 1);
}

fn set_acl(path: &str, permissions: u8) -> Request {
    let (scheme, id) = ("world".to_owned(), "anyone".to_owned());
    Request::SetAcl(SetAcl {
        path: path.to_owned(),
        acl: vec![Acl {
            permissions: permissions.into(),
            scheme,
            id,
        }],
        version: -1,
    })
}

#[test]
fn restored_watches_fire_or_their_connection_closes() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    for args in [
        "user set root --roles root --new-password secret",
        "role set app --read /@zk/ --requests-per-s 2",
        "user set ann --roles app --new-password secret",
        "auth enable",
    ] {
        run_at(&endpoints, args).succeeds();
    }
    run(async {
        let here = address(&cluster, 1);
        let writer = &mut Client::open(&here, SESSION_MS).await.expect("a session");
        let reader = &mut Client::open(&here, SESSION_MS).await.expect("a session");
        call(writer, show("root:secret")).await.unwrap();
        call(reader, show("ann:secret")).await.unwrap();
        let paths: Vec<String> = (0..10).map(|number| format!("/{number}")).collect();
        for path in &paths {
            call(writer, create(path, 0)).await.unwrap();
        }
        // The watches exceed the rate limit, and one znode is unreadable.
        call(writer, set_acl("/0", 30)).await.unwrap();
        let mut watches = SetWatches {
            seen: writer.zxid(),
            data: paths.clone(),
            ..SetWatches::default()
        };
        // A change consumes the watch of another unreadable znode, without an event.
        watches.data.push("/hidden".to_owned());
        call(writer, create("/hidden", 0)).await.unwrap();
        call(writer, set_acl("/hidden", 30)).await.unwrap();
        call(reader, Request::SetWatches(watches)).await.unwrap();
        call(writer, set_acl("/hidden", 31)).await.unwrap();
        call(writer, set("/hidden", b"new")).await.unwrap();
        call(writer, set_acl("/0", 31)).await.unwrap();
        for path in &paths[..9] {
            call(writer, set(path, b"new")).await.unwrap();
        }
        for path in &paths[..9] {
            assert_eq!(reader.event().await.expect(path).1.path, *path);
        }
        run_at(
            &endpoints,
            "--user root:secret user set ann --new-password other",
        )
        .succeeds();
        call(writer, set("/9", b"new")).await.unwrap();
        // Pings keep the session alive, so only the withheld event can close the connection.
        while reader.call(Request::Ping).await.is_ok() {
            tokio::task::yield_now().await;
        }
        assert!(reader.take_events().is_empty());
    });
}

#[test]
fn watches_and_pipelined_writes_count_against_user_limits() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    for args in [
        "user set root --roles root --new-password secret",
        "role set app --readwrite /@zk/ --requests-per-s 10 --watches 1",
        "user set ann --roles app --new-password secret",
        "auth enable",
    ] {
        run_at(&endpoints, args).succeeds();
    }
    run(async {
        let here = address(&cluster, 1);
        let client = &mut Client::open(&here, SESSION_MS).await.expect("a session");
        call(client, show("ann:secret")).await.unwrap();
        for (path, code) in [
            ("/a", Code::NoNode),
            ("/a", Code::NoNode),
            ("/b", Code::QuotaExceeded),
        ] {
            let mut watched = read(path);
            watched.watch = true;
            assert_eq!(call(client, Request::Exists(watched)).await, Err(code));
        }
        let (started, mut created) = (tokio::time::Instant::now(), 0);
        for number in 0..200 {
            client.enqueue(create(&format!("/{number}"), 0));
        }
        client.flush().await.unwrap();
        for _ in 0..200 {
            created += u128::from(client.respond().await.unwrap().response.is_ok());
        }
        let allowed = 12 + started.elapsed().as_millis() / 100;
        assert!((1..=allowed).contains(&created), "{created}");
    });
}
