//! Each read observes one revision, while another client writes.

use std::cell::Cell;

use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, MultiStepResult, Path, Request, ZkResponse};

use crate::zookeeper::calls::{call, create, delete, read};
use crate::zookeeper::{SESSION_MS, address, run};

#[test]
fn reads_never_see_half_a_multi() {
    let cluster = DevCluster::start(Options::nodes(1));
    let (here, is_done) = (address(&cluster, 1), Cell::new(false));
    let writes = async {
        let client = &mut Client::open(&here, SESSION_MS).await.expect("a session");
        while !is_done.get() {
            for steps in [
                [create("/a", 0), create("/a/b", 0)],
                [delete("/a/b"), delete("/a")],
            ] {
                call(client, Request::Multi(steps.into())).await.unwrap();
            }
        }
    };
    let reads = async {
        let client = &mut Client::open(&here, SESSION_MS).await.expect("a session");
        let pair = [
            Request::GetData(read("/a/b")),
            Request::GetChildren(read("/a")),
        ];
        let request = Request::MultiRead(pair.iter().cycle().take(200).cloned().collect());
        let (mut changes, mut last) = (0, 0);
        while changes < 20 {
            let Ok(ZkResponse::Multi(steps)) = call(client, request.clone()).await else {
                panic!("the multiRead failed");
            };
            let missing = steps
                .iter()
                .filter(|it| matches!(it, MultiStepResult::Refused(Code::NoNode)))
                .count();
            assert!(matches!(missing, 0 | 200), "{missing} steps found no znode");
            assert!(steps.chunks(2).all(|pair| *pair == steps[..2]));
            (changes, last) = (changes + usize::from(client.zxid() > last), client.zxid());
            let path = "/a".to_owned();
            let count = call(client, Request::GetAllChildrenNumber(Path { path })).await;
            assert!(
                matches!(count, Ok(ZkResponse::Number(1)) | Err(Code::NoNode)),
                "{count:?}"
            );
        }
        is_done.set(true);
    };
    run(futures::future::join(writes, reads));
}
