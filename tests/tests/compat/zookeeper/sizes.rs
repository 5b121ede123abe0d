//! Znodes and transactions beyond the limits of the other protocols.

use caucus_tests::cluster::ExclusivePermit;
use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{MultiStepResult, Request, WatchOf, ZkResponse};

use crate::zookeeper::calls::{call, create, delete, read, set};
use crate::zookeeper::{SESSION_MS, address, run};

/// Eight znodes of this size exceed the limit of an ordinary transaction.
const ZNODE_BYTES: usize = 9 << 20;
const ZNODES: usize = 8;

async fn check_data(cluster: &DevCluster, node: u32, path: &str, expected: &[u8]) {
    let client = Client::open(&address(cluster, node), SESSION_MS).await;
    let found = call(
        &mut client.expect("a session"),
        Request::GetData(read(path)),
    )
    .await;
    assert!(matches!(found, Ok(ZkResponse::Data(Some(data), _)) if data == expected));
}

#[test]
fn large_znodes_are_stored_backed_up_and_deleted_in_one_multi() {
    let _exclusive = ExclusivePermit::take();
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path().join("backups").display().to_string();
    let options = |nodes| Options::nodes(nodes).set("zookeeper.frame_bytes_max=10485759");
    let cluster = DevCluster::start(options(3));
    let data = b"0123456789abcdef".repeat(ZNODE_BYTES / 16);
    let paths: Vec<String> = (0..ZNODES).map(|at| format!("/{at}")).collect();
    run(async {
        let client = Client::open(&address(&cluster, 1), SESSION_MS).await;
        let client = &mut client.expect("a session");
        for path in paths.iter().map(String::as_str).chain(["/kept"]) {
            assert!(call(client, create(path, 0)).await.is_ok());
            assert!(call(client, set(path, &data)).await.is_ok());
        }
        check_data(&cluster, 2, "/kept", &data).await;
        let (path, kind) = ("/".to_owned(), 1);
        let watch = Request::AddWatch(WatchOf { path, kind });
        assert!(call(client, watch).await.is_ok());
        let deletions = paths.iter().rev().map(|path| delete(path)).collect();
        let done = call(client, Request::Multi(deletions)).await;
        let applied = MultiStepResult::Applied(2, ZkResponse::Empty);
        assert_eq!(done, Ok(ZkResponse::Multi(vec![applied; ZNODES])));
        let events = client.take_events();
        assert!(events.iter().map(|it| &it.path).eq(paths.iter().rev()));
    });
    run_at(&cluster.endpoints(), &format!("backup create {folder}")[..]).succeeds();
    drop(cluster);

    let cluster = DevCluster::start(options(1));
    run_at(&cluster.endpoints(), &format!("restore {folder}")[..]).succeeds();
    run(check_data(&cluster, 1, "/kept", &data));
}
