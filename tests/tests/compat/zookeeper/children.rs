//! `getChildren` lists each child once, although siblings such as `a-b` sort between the keys `a` and `a/`.

use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Path, Request, ZkResponse};

use crate::zookeeper::calls::{call, create, read};
use crate::zookeeper::{SESSION_MS, address, run};

/// Checks the names and the counts of `/t`, which has one grandchild.
async fn assert_children(client: &mut Client, expected: &[String]) {
    let found = call(client, Request::GetChildren2(read("/t"))).await;
    let Ok(ZkResponse::Children(names, stat)) = found else {
        panic!("{found:?}");
    };
    assert_eq!(names.len(), expected.len());
    assert_eq!(names, expected);
    assert_eq!(stat.children as usize, expected.len());
    let found = call(client, Request::GetChildren(read("/t"))).await;
    assert_eq!(found, Ok(ZkResponse::Names(names)));
    let count = Request::GetAllChildrenNumber(Path { path: "/t".into() });
    assert_eq!(
        call(client, count).await,
        Ok(ZkResponse::Number(stat.children + 1))
    );
}

#[test]
fn each_child_is_listed_once_within_and_across_pages() {
    let cluster = DevCluster::start(Options::nodes(1));
    run(async {
        let client = Client::open(&address(&cluster, 1), SESSION_MS).await;
        let mut client = client.expect("a session");
        for path in ["/t", "/t/a", "/t/a/x", "/t/a b", "/t/a-b", "/t/a0"] {
            assert!(call(&mut client, create(path, 0)).await.is_ok(), "{path}");
        }
        let mut names = Vec::from(["a", "a b", "a-b", "a0"].map(String::from));
        assert_children(&mut client, &names).await;

        // The first page ends with the prefix `a/`. The second round moves that prefix to the second page.
        let fitting = PAGE_KEYS_MAX - 5;
        for numbers in [0..fitting, fitting..fitting + 1] {
            let added: Vec<String> = numbers.map(|number| format!("a.{number}")).collect();
            for chunk in added.chunks(100) {
                let steps = chunk.iter().map(|name| create(&format!("/t/{name}"), 0));
                let created = call(&mut client, Request::Multi(steps.collect())).await;
                assert!(created.is_ok(), "{created:?}");
            }
            names.extend(added);
            names.sort();
            assert_children(&mut client, &names).await;
        }
    });
}
