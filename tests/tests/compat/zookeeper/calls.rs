//! Request builders for the single-client tests.

use caucus_zookeeper::client::Client;
use caucus_zookeeper::{Acl, Code, Create, Read, Request, Versioned, ZkResponse};

pub(crate) async fn call(client: &mut Client, request: Request) -> Result<ZkResponse, Code> {
    client
        .call(request)
        .await
        .expect("the server responds")
        .answer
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

/// Returns a read without a watch.
pub(crate) fn read(path: &str) -> Read {
    Read {
        path: path.to_owned(),
        watch: false,
    }
}
