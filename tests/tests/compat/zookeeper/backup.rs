//! A znode tree is restored from a backup with its versions, zxids and sequence numbers, and without the ephemeral znodes
//! of ended sessions.

use caucus_api::backup::{Entry, Kind, LARGE_ATTRIBUTES_BYTES_MAX};
use caucus_api::shard::{Item, Record, Znode, ZnodeAcl};
use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Path, Request, SetData, ZkResponse};

use crate::zookeeper::calls::{call, create, delete, persistent_znodes, read};
use crate::zookeeper::import::set;
use crate::zookeeper::{SESSION_MS, address, run};

async fn write(address: &str) {
    let mut client = Client::open(address, SESSION_MS).await.expect("a session");
    for (path, flags) in [("/a", 0), ("/a/s-", 2), ("/a/e", 1), ("/b", 0)] {
        let created = call(&mut client, create(path, flags)).await;
        assert!(created.is_ok(), "{created:?}");
    }
    let set = Request::SetData(SetData {
        path: "/a".to_owned(),
        data: Some(b"kept"[..].into()),
        version: 0,
    });
    assert!(call(&mut client, set).await.is_ok());
}

/// Returns the `czxid`, `mzxid` and `pzxid` of `/a`, `/a/s-0000000000`, `/c` and `/c/d`.
async fn zxids(address: &str) -> Vec<[i64; 3]> {
    let mut client = Client::open(address, SESSION_MS).await.expect("a session");
    let tree = persistent_znodes(&mut client).await.into_values();
    tree.map(|(stat, ..)| [stat.czxid, stat.mzxid, stat.pzxid])
        .collect()
}

async fn look(address: &str) {
    let mut client = Client::open(address, SESSION_MS).await.expect("a session");
    let found = call(&mut client, Request::GetData(read("/a"))).await;
    let Ok(ZkResponse::Data(Some(data), stat)) = found else {
        panic!("{found:?}");
    };
    assert_eq!(
        (&data[..], stat.version, stat.children),
        (&b"kept"[..], 1, 1)
    );
    let names = call(&mut client, Request::GetChildren(read("/a"))).await;
    assert_eq!(
        names,
        Ok(ZkResponse::Names(vec!["s-0000000000".to_owned()]))
    );
    let next = call(&mut client, create("/a/s-", 2)).await;
    let Ok(ZkResponse::Path(next)) = next else {
        panic!("{next:?}");
    };
    // The gap covers the numbers that were issued after the backup.
    assert!(
        ("/a/s-0001000002".."/a/s-0001100000").contains(&&*next),
        "{next}"
    );
    // Every znode can be deleted again, so each parent's child list is correct.
    for path in ["/a/s-0000000000", &next, "/a"] {
        assert_eq!(
            call(&mut client, delete(path)).await,
            Ok(ZkResponse::Empty),
            "{path}"
        );
    }
    let sync = Request::Sync(Path {
        path: "/".to_owned(),
    });
    assert!(call(&mut client, sync).await.is_ok());
}

#[test]
fn tree_is_restored_from_a_backup() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path().join("backups").display().to_string();
    let cluster = DevCluster::start(Options::nodes(3));
    run(write(&address(&cluster, 1)));
    let endpoints = cluster.endpoints();
    run_at(&endpoints, &format!("backup create {folder}")[..]).succeeds();
    run(async {
        let first = address(&cluster, 1);
        let mut client = Client::open(&first, SESSION_MS).await.expect("a session");
        for step in [delete("/b"), create("/c", 0), create("/c/d", 0), set("/c")] {
            assert!(call(&mut client, step).await.is_ok());
        }
    });
    let mut saved = run(zxids(&address(&cluster, 1)));
    // This backup is incremental.
    run_at(&endpoints, &format!("backup create {folder}")[..]).succeeds();
    drop(cluster);
    let cluster = DevCluster::start(Options::nodes(1));
    // A client that connects early creates the built-in znodes, which do not prevent the restore.
    run(async {
        let early = Client::open(&address(&cluster, 1), SESSION_MS).await;
        early.expect("a session");
    });
    run_at(&cluster.endpoints(), "kv get /@zk/main/zookeeper").succeeds();
    run_at(&cluster.endpoints(), &format!("restore {folder}")[..]).succeeds();
    let restored = run(zxids(&address(&cluster, 1)));
    // The restore deletes the ephemeral child of `/a`.
    assert!(saved.iter().flatten().all(|zxid| *zxid < restored[0][2]));
    saved[0][2] = restored[0][2];
    assert_eq!(restored, saved);
    refuses_parts_of_a_tree(&cluster, &folder);
    run(look(&address(&cluster, 1)));
}

/// The backup contains `/b` up to its last change, and the cluster does not contain it.
fn refuses_parts_of_a_tree(cluster: &DevCluster, folder: &str) {
    let backups = caucus_tests::process::run(&format!("backup list {folder} -o json")).json();
    let first = backups[0]["backup"].as_str().expect("a name");
    let restore = |options: &str| {
        let restore = format!("restore {folder} {first} {options}");
        run_at(&cluster.endpoints(), &restore[..])
    };
    for options in [
        "--prefix /@zk/main/b",
        "--prefix /@zk/main/b --dry-run",
        "--prefix /@zk/main/a --to-prefix /@zk/main/c",
        "--prefix /@zk/main/a --to-prefix /@zk/other/a",
        "--prefix /@zk/main/ --to-prefix /@zk/main/below/",
    ] {
        restore(options).fails(2, &["as a whole", "--prefix /@zk/main/"]);
    }
    // The nodes reject it too, which covers other clients of the API.
    let begin = serde_json::json!({ "above": 0, "prefix": "/@zk/main/b" });
    let begun = cluster.client(1).post("/v1/restore/begin", &begin);
    assert_eq!(begun.problem_code(), "invalid_request");
    // Both alternatives that the error names work.
    restore("--prefix /@zk/main/ --to-prefix /@zk/copy/").succeeds();
    restore("--prefix /@zk/main/b --to-prefix /plain").succeeds();
    for key in ["/@zk/copy/b", "/plain"] {
        let value = run_at(&cluster.endpoints(), &["kv", "get", key]).succeeds();
        assert_eq!(value, "/b");
    }
}

/// Returns the body of a restore of `/a`, which everyone may write, and whose ACL has about `bytes`.
fn znode_with_acl_of(bytes: usize) -> Vec<u8> {
    let entry = |scheme: &str, id: String| ZnodeAcl {
        permissions: 31,
        scheme: scheme.to_owned(),
        id,
    };
    let znode = Znode {
        acl: vec![
            entry("world", "anyone".to_owned()),
            entry("digest", "x".repeat(bytes)),
        ],
        ..Znode::default()
    };
    let record = Record {
        version: 1,
        znode: Some(znode.into()),
        ..Record::default()
    };
    let item = Item {
        key: "/@zk/main/a".into(),
        record: Some(record),
    };
    let mut body = Default::default();
    Entry::from(Kind::Key(item)).append(&mut body);
    body.to_vec()
}

#[test]
fn a_restored_znode_with_the_largest_acl_fits_into_backups_after_a_write() {
    let directory = tempfile::tempdir().expect("a folder");
    let folder = directory.path().join("backups").display().to_string();
    let [cluster, target] = [1; 2].map(|nodes| DevCluster::start(Options::nodes(nodes)));
    run(async {
        let client = Client::open(&address(&cluster, 1), SESSION_MS).await;
        assert!(
            call(&mut client.expect("a session"), create("/a", 0))
                .await
                .is_ok()
        );
    });
    let mut http = cluster.client(1);
    let mut restore = |bytes| {
        let body = znode_with_acl_of(bytes);
        let response = http.request("POST", "/v1/restore?timeout=60", &[], &body);
        response.expect("a response")
    };
    restore(LARGE_ATTRIBUTES_BYTES_MAX - 1000).done();
    let refused = restore(LARGE_ATTRIBUTES_BYTES_MAX);
    let data = "d".repeat(1 << 20);
    let written = http.request(
        "PUT",
        "/v1/kv/%2F@zk%2Fmain%2Fa?timeout=60",
        &[],
        data.as_bytes(),
    );
    written.expect("a response").done();

    let command = |cluster: &DevCluster, command: &str| {
        run_at(&cluster.endpoints(), &format!("{command} --timeout 60")[..]).succeeds()
    };
    command(&cluster, &format!("backup create {folder}"));
    command(&target, &format!("restore {folder}"));
    let read = target
        .client(1)
        .request("GET", "/v1/kv/%2F@zk%2Fmain%2Fa?raw&timeout=60", &[], b"");
    assert!(read.expect("a response").text() == data);
    assert_eq!(refused.problem_code(), "value_too_large");
}
