//! `caucus import zookeeper --data-dir`, on the files of a real server.

use std::path::{Path, PathBuf};

use caucus_tests::process::{Finished, run_at};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{
    Acl, Create, CreateTtl, Request, SetAcl, SetData, Versioned, ZkResponse,
};
use serde_json::json;
use tempfile::TempDir;

use crate::zookeeper::calls::{
    TreeContents, assert_same_znodes, call, create, create_for, delete, persistent_znodes, read,
    show,
};
use crate::zookeeper::import::set;
use crate::zookeeper::{SESSION_MS, SUPER, address, real, run};

/// A size above the default frame limit and the limit of other values.
const LARGE_BYTES: usize = 5 << 20;

fn start(compression: &str) -> Option<real::Server> {
    real::Server::start_with(&[
        "zookeeper.snapCount=100",
        "zookeeper.preAllocSize=64",
        "zookeeper.forceSync=no",
        "jute.maxbuffer=16777216",
        "zookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        &format!("zookeeper.snapshot.compression.method={compression}"),
    ])
}

async fn superuser(address: &str) -> Client {
    let opened = Client::open(address, SESSION_MS).await;
    let mut client = opened.unwrap_or_else(|error| panic!("{address}: {error}"));
    assert!(call(&mut client, show("super:secret")).await.is_ok());
    client
}

fn arguments(path: &str, flags: i32) -> Create {
    let Request::Create(arguments) = create(path, flags) else {
        panic!("the request is not a `create`");
    };
    arguments
}

fn fill(path: &str, bytes: usize) -> Request {
    Request::SetData(SetData {
        path: path.to_owned(),
        data: Some(vec![7; bytes].into()),
        version: -1,
    })
}

/// Writes every kind of transaction under `top`.
async fn write_every_kind(address: &str, client: &mut Client, top: &str) {
    let at = |name: &str| format!("{top}/{name}");
    let check = |version| {
        let path = top.to_owned();
        Request::Check(Versioned { path, version })
    };
    let steps = [
        create(top, 0),
        create(&at("n-"), 2),
        create(&at("open"), 1),
        create_for(&at("sasl"), 0, ("sasl", "kafka")),
        Request::Create2(Create {
            data: None,
            ..arguments(&at("null"), 0)
        }),
        Request::CreateContainer(arguments(&at("container"), 4)),
        Request::CreateTtl(CreateTtl {
            create: arguments(&at("ttl"), 5),
            ttl_ms: 3_600_000,
        }),
        Request::SetAcl(SetAcl {
            path: at("ttl"),
            acl: vec![Acl {
                permissions: 3,
                scheme: "ip".to_owned(),
                id: "10.0.0.0/8".to_owned(),
            }],
            version: -1,
        }),
        Request::Multi(vec![
            check(0),
            create(&at("container/x"), 0),
            delete(&at("n-0000000000")),
            set(top),
        ]),
        Request::Multi(vec![create(&at("failed"), 0), check(9), set(top)]),
    ];
    for step in steps {
        call(client, step).await.expect("the request failed");
    }
    assert!(call(client, delete(&at("missing"))).await.is_err());
    let mut other = superuser(address).await;
    for step in [create(&at("closed"), 1), Request::Close] {
        call(&mut other, step).await.expect("the request failed");
    }
}

/// Pipelines enough writes for several snapshots, which are fuzzy because the writes continue meanwhile.
async fn churn(client: &mut Client) {
    let mut steps = vec![create("/churn", 0)];
    for round in 0..80 {
        let path = format!("/churn/{}", round % 8);
        let child = format!("{path}/child");
        if round >= 8 {
            steps.extend([delete(&child), delete(&path)]);
        }
        steps.extend([create(&path, 0), create(&child, 0), set(&path)]);
    }
    let count = steps.len();
    steps.into_iter().for_each(|step| client.enqueue(step));
    client.flush().await.expect("the connection is open");
    for _ in 0..count {
        assert!(client.respond().await.expect("a response").response.is_ok());
    }
}

/// Writes a tree, of which `/early` ends up in the snapshots and `/late` in the logs.
async fn populate(address: &str) -> Client {
    let mut client = superuser(address).await;
    write_every_kind(address, &mut client, "/early").await;
    churn(&mut client).await;
    write_every_kind(address, &mut client, "/late").await;
    client
}

fn import(cluster: &DevCluster, options: &str) -> Finished {
    let command = format!("import zookeeper {options} -o json");
    run_at(&cluster.endpoints(), &command[..])
}

fn data_dir(dir: &TempDir) -> String {
    format!("--data-dir {}", dir.path().join("data").display())
}

/// Returns the snapshots or the logs in zxid order.
fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("a directory");
    let numbered = entries.filter_map(|entry| {
        let path = entry.expect("an entry").path();
        let zxid = path.file_name()?.to_str()?.strip_prefix(prefix)?;
        Some((u64::from_str_radix(zxid.split('.').next()?, 16).ok()?, path))
    });
    let numbered: std::collections::BTreeMap<u64, PathBuf> = numbered.collect();
    numbered.into_values().collect()
}

/// Compares the cluster's tree with the source's, and then deletes it.
fn check_and_delete(cluster: &DevCluster, expected: &TreeContents) {
    run(async {
        let mut client = superuser(&address(cluster, 1)).await;
        assert_same_znodes(&persistent_znodes(&mut client).await, expected);
        let created = call(&mut client, Request::Create2(arguments("/late/n-", 2))).await;
        let Ok(ZkResponse::Created(path, stat)) = created else {
            panic!("{created:?}");
        };
        assert_eq!(path, "/late/n-0000000007");
        assert!(stat.czxid > 1_000_000_000, "{stat:?}");
        let config = call(&mut client, Request::Exists(read("/zookeeper/config"))).await;
        assert!(matches!(config, Ok(ZkResponse::Stat(stat)) if stat.czxid == 1));
    });
    let txn = json!({ "then": [{ "delete": { "prefix": "/@zk/main/" } }] });
    let deleted = cluster.client(1).post("/v1/txn", &txn).json();
    assert_eq!(deleted["succeeded"], true, "{deleted}");
}

#[test]
fn data_directories_are_imported() {
    let options = Options::nodes(1).set(&format!("zookeeper.super_digest={SUPER}"));
    let cluster = DevCluster::start(options.set("zookeeper.frame_bytes_max=8388608"));
    for compression in ["gz", "snappy", ""] {
        let Some(zookeeper) = start(compression) else {
            return;
        };
        let expected = run(async {
            let mut client = populate(&zookeeper.address()).await;
            if compression.is_empty() {
                write_large_znode(&cluster, &zookeeper.address(), &mut client).await;
            }
            persistent_znodes(&mut client).await
        });
        let dir = zookeeper.kill();
        // A resumed import must also advance the revision, because the source may have a new epoch.
        let state = dir.path().join("copy.state");
        std::fs::write(&state, "[\"/gone\",[1,0,0,0]]\n").expect("failed to write");
        let options = format!("{} --resume {}", data_dir(&dir), state.display());
        let imported = import(&cluster, &options);
        let warning = "`sasl:kafka` is in the ACLs of 2 znodes, such as /early/sasl";
        imported.assert_stderr(0, &[warning, &format!("{compression} and ")]);
        for unexpected in ["snapshot.0", "digest", "last record"] {
            assert!(!imported.stderr.contains(unexpected), "{imported:?}");
        }
        let summary = imported.json();
        assert_eq!(summary["nodes"], expected.len() + 4, "{summary}");
        assert_eq!(summary["left_out"], 2, "{summary}");
        check_and_delete(&cluster, &expected);
        if compression == "gz" {
            replays_separate_logs(&cluster, &dir, &expected);
        }
    }
}

/// An oversized znode is named. A large one is imported from the ensemble, and stays for the import of the files.
async fn write_large_znode(cluster: &DevCluster, address: &str, client: &mut Client) {
    let from = format!("--from {address} --auth super:secret --into large");
    let oversized = caucus_api::limits::ZNODE_BYTES_MAX + 1;
    assert!(call(client, fill("/churn/3", oversized)).await.is_ok());
    import(cluster, &from).fails(1, &["/churn/3 is too large", &oversized.to_string()]);
    assert!(call(client, fill("/churn/3", LARGE_BYTES)).await.is_ok());
    import(cluster, &from).assert_stderr(0, &["`sasl:kafka`"]);
    let value = run_at(&cluster.endpoints(), "kv get /@zk/large/churn/3").succeeds();
    assert_eq!(value.len(), LARGE_BYTES);
}

/// Moves the logs to their own directory and truncates all snapshots but the first, so that every transaction is replayed.
fn replays_separate_logs(cluster: &DevCluster, dir: &TempDir, expected: &TreeContents) {
    let (data, log_dir) = (dir.path().join("data/version-2"), dir.path().join("logs"));
    std::fs::create_dir(&log_dir).expect("a directory");
    for log in files(&data, "log.") {
        let moved = log_dir.join(log.file_name().expect("a name"));
        std::fs::rename(log, moved).expect("failed to move a log");
    }
    import(cluster, &data_dir(dir)).fails(2, &["no transaction logs", "--data-log-dir"]);
    for snapshot in &files(&data, "snapshot.")[1..] {
        let bytes = std::fs::read(snapshot).expect("a snapshot");
        std::fs::write(snapshot, &bytes[..bytes.len() / 2]).expect("failed to write");
    }
    let options = format!("{} --data-log-dir {}", data_dir(dir), log_dir.display());
    let logs = files(&log_dir, "log.");
    let name = |log: &PathBuf| format!("{}, offset ", log.display());
    let original = std::fs::read(&logs[1]).expect("a log");
    let mut corrupt = original.clone();
    corrupt[40] ^= 1;
    std::fs::write(&logs[1], corrupt).expect("failed to write");
    import(cluster, &options).assert_stderr(2, &[&name(&logs[1]), "checksum"]);
    std::fs::remove_file(&logs[1]).expect("failed to delete");
    import(cluster, &options).assert_stderr(2, &[&name(&logs[2]), "log is missing"]);
    std::fs::write(&logs[1], original).expect("failed to write");
    let imported = import(cluster, &options);
    imported.assert_stderr(0, &["using an older snapshot", "snapshot.0.gz and "]);
    assert!(!imported.stderr.contains("digest"), "{imported:?}");
    check_and_delete(cluster, expected);
}
