//! `caucus import zookeeper`: a full copy of a running ensemble, followed by an incremental copy.

use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, Path, Read, Request, SetData, ZkResponse};
use serde_json::json;

use crate::zookeeper::calls::{
    assert_same_znodes, call, create, create_for, delete, persistent_znodes, read, show,
};
use crate::zookeeper::{SESSION_MS, address, real, run};

pub(super) fn set(path: &str) -> Request {
    Request::SetData(SetData {
        path: path.to_owned(),
        data: Some(b"new"[..].into()),
        version: -1,
    })
}

#[test]
fn running_ensemble_is_imported() {
    let Some(zookeeper) = real::Server::start() else {
        return;
    };
    let cluster = DevCluster::start(Options::nodes(3));
    let dir = tempfile::tempdir().expect("a folder");
    let state = dir.path().join("copy.state");
    let import = format!(
        "--user root:secret import zookeeper --from {} --auth super:secret --resume {} -o json",
        zookeeper.address(),
        state.display()
    );
    let endpoints = cluster.endpoints();
    // A later pass reads the copied znodes, of which one is protected.
    run_at(
        &endpoints,
        "user set root --roles root --new-password secret",
    )
    .succeeds();
    let copy = || run_at(&endpoints, &import[..]).json();
    run(async {
        let source = zookeeper.address();
        let mut source = Client::open(&source, SESSION_MS).await.expect("a session");
        call(&mut source, show("ann:secret"))
            .await
            .expect("authentication failed");
        let steps = [
            create("/a", 0),
            create("/a/n-", 2),
            create("/a/n-", 2),
            delete("/a/n-0000000000"),
            create("/a/here", 1),
            set("/a"),
            create_for("/secret", 0, ("auth", "")),
            create("/gone", 0),
        ];
        for step in steps {
            call(&mut source, step).await.expect("the request failed");
        }
        let first = copy();
        assert_eq!(first["complete"], true, "{first}");
        assert_eq!(first["left_out"], 1, "the ephemeral znode is skipped");
        // A second run copies only the changes: these znodes, and the two whose children have changed.
        for step in [set("/secret"), delete("/gone"), create("/a/n-", 2)] {
            call(&mut source, step).await.expect("the request failed");
        }
        let second = copy();
        assert_eq!(
            (&second["complete"], &second["copied"]),
            (&true.into(), &5.into()),
            "{second}"
        );
        let copy = Client::open(&address(&cluster, 1), SESSION_MS).await;
        let mut copy = copy.expect("a session");
        assert!(call(&mut copy, show("ann:secret")).await.is_ok());
        let expected = persistent_znodes(&mut source).await;
        assert_same_znodes(&persistent_znodes(&mut copy).await, &expected);
    });
    // The files of the stopped server have the same versions, so a final pass over them writes nothing.
    let files = zookeeper.kill();
    let (data, state) = (files.path().join("data"), state.display());
    let last = format!("--data-dir {} --resume {state} -o json", data.display());
    let last = format!("import zookeeper {last}");
    let anonymous = run_at(&endpoints, &last[..]);
    assert!(anonymous.stderr.contains("--user root"), "{anonymous:?}");
    let last = run_at(&endpoints, &format!("--user root:secret {last}")[..]).json();
    assert_eq!((&last["nodes"], &last["copied"]), (&8.into(), &0.into()));
    run(look(&address(&cluster, 2)));
    tree_is_deleted_only_as_a_whole(&cluster);
}

/// To start over, an operator deletes the whole tree.
fn tree_is_deleted_only_as_a_whole(cluster: &DevCluster) {
    let delete = |prefix: &str| {
        let txn = json!({ "then": [{ "delete": { "prefix": prefix } }] });
        cluster.client(1).post("/v1/txn", &txn)
    };
    let part = delete("/@zk/main/a").json();
    assert_eq!(part["code"], "impossible", "{part}");
    let whole = delete("/@zk/main/").json();
    assert_eq!(whole["succeeded"], true, "{whole}");
    run(import_target_is_empty(&address(cluster, 3)));
}

async fn import_target_is_empty(here: &str) {
    let mut client = Client::open(here, SESSION_MS).await.expect("a session");
    let names = call(&mut client, Request::GetChildren(Read::default())).await;
    assert_eq!(names, Ok(ZkResponse::Names(vec!["zookeeper".to_owned()])));
    let made = call(&mut client, create("/a", 0)).await;
    assert_eq!(made, Ok(ZkResponse::Path("/a".to_owned())));
}

async fn look(here: &str) {
    let mut client = Client::open(here, SESSION_MS).await.expect("a session");
    let client = &mut client;
    let hidden = call(client, Request::GetData(read("/secret"))).await;
    assert_eq!(hidden, Err(Code::NoAuth));
    call(client, show("ann:secret"))
        .await
        .expect("authentication failed");
    let found = call(client, Request::GetData(read("/secret"))).await;
    let Ok(ZkResponse::Data(Some(data), stat)) = found else {
        panic!("{found:?}");
    };
    assert_eq!((&data[..], stat.version), (&b"new"[..], 1));
    let gone = call(client, Request::Exists(read("/gone"))).await;
    assert_eq!(gone, Err(Code::NoNode));
    let names = call(client, Request::GetChildren(read("/a"))).await;
    let expected = ["n-0000000001", "n-0000000003"].map(str::to_owned);
    assert_eq!(names, Ok(ZkResponse::Names(expected.into())));
    let next = call(client, create("/a/n-", 2)).await;
    assert_eq!(next, Ok(ZkResponse::Path("/a/n-0000000004".to_owned())));
    let path = "/".to_owned();
    assert!(call(client, Request::Sync(Path { path })).await.is_ok());
}
