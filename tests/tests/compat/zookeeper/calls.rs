//! Request builders for the single-client tests.

use std::collections::BTreeMap;

use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Acl, Code, Create, Path, Read, Request, Stat, Versioned, ZkResponse};

pub(crate) async fn call(client: &mut Client, request: Request) -> Result<ZkResponse, Code> {
    client
        .call(request)
        .await
        .expect("the server responds")
        .response
}

/// Returns a request that creates a znode with an open ACL.
pub(crate) fn create(path: &str, flags: i32) -> Request {
    create_for(path, flags, ("world", "anyone"))
}

/// Returns a request that creates a znode with an ACL for one identity. The znode's data is its path.
pub(crate) fn create_for(path: &str, flags: i32, (scheme, id): (&str, &str)) -> Request {
    Request::Create(Create {
        path: path.to_owned(),
        data: Some(path.to_owned().into()),
        acl: vec![Acl {
            permissions: 31,
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        }],
        flags,
    })
}

/// Returns a request that deletes a znode regardless of its version.
pub(crate) fn delete(path: &str) -> Request {
    let path = path.to_owned();
    Request::Delete(Versioned { path, version: -1 })
}

/// The stat, the ACL and the data of each znode.
pub(crate) type TreeContents = BTreeMap<String, (Stat, Vec<Acl>, Option<Vec<u8>>)>;

/// Reads all znodes except the built-in ones, as a copy of the tree would show them. A copy lacks the ephemeral znodes,
/// which count as deleted children.
pub(crate) async fn persistent_znodes(client: &mut Client) -> TreeContents {
    let mut tree = TreeContents::new();
    let mut paths = vec!["/".to_owned()];
    while let Some(path) = paths.pop() {
        let found = call(client, Request::GetAcl(Path { path: path.clone() })).await;
        let Ok(ZkResponse::Acl(acl, stat)) = found else {
            panic!("{path}: {found:?}");
        };
        if stat.ephemeral_owner != 0 {
            let parent = path.rsplit_once('/').expect("a parent").0;
            let parent = &mut tree.get_mut(parent).expect("the parent is not the root").0;
            (parent.children, parent.cversion) = (parent.children - 1, parent.cversion + 1);
            continue;
        }
        let names = call(client, Request::GetChildren(read(&path))).await;
        let Ok(ZkResponse::Names(names)) = names else {
            panic!("{path}: {names:?}");
        };
        let parent = path.trim_end_matches('/');
        paths.extend(names.iter().map(|name| format!("{parent}/{name}")));
        if path != "/" && !path.starts_with("/zookeeper") {
            let found = call(client, Request::GetData(read(&path))).await;
            let Ok(ZkResponse::Data(data, _)) = found else {
                panic!("{path}: {found:?}");
            };
            tree.insert(path, (stat, acl, data.map(Vec::from)));
        }
    }
    tree
}

/// Asserts that two trees are equal, and names the first znode that differs.
#[track_caller]
pub(crate) fn assert_same_znodes(found: &TreeContents, expected: &TreeContents) {
    let paths = |tree: &TreeContents| tree.keys().cloned().collect::<Vec<_>>();
    assert_eq!(paths(found), paths(expected));
    for (path, (stat, acl, data)) in expected {
        assert_eq!((&found[path].0, &found[path].1), (stat, acl), "{path}");
        assert!(found[path].2 == *data, "the data of {path} differs");
    }
}

/// Returns a read without a watch.
pub(crate) fn read(path: &str) -> Read {
    Read {
        path: path.to_owned(),
        watch: false,
    }
}

/// Returns a request that sets a znode's data regardless of its version.
pub(crate) fn set(path: &str, data: &[u8]) -> Request {
    Request::SetData(caucus_zookeeper_wire::SetData {
        path: path.to_owned(),
        data: Some(data.to_vec().into()),
        version: -1,
    })
}

/// Returns a request that authenticates with a user name and password.
pub(crate) fn show(proof: &'static str) -> Request {
    Request::Auth(caucus_zookeeper_wire::Auth {
        kind: 0,
        scheme: "digest".to_owned(),
        proof: Some(proof.as_bytes().into()),
    })
}
