//! One session on one connection.

use std::io;

use bytes::Bytes;
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{self as wire, Acl, Code, ZkResponse};

use crate::args::Args;
use crate::error::RequestFailure;
use crate::keyspace::BenchPair;
use crate::target::BenchConnection;
use crate::workload::Request;

/// The session timeout, which exceeds any pause between two phases.
const SESSION_TIMEOUT_MS: i32 = 30_000;

/// The size of a `getData` response without its data: the length of the data, and the stat.
const DATA_OVERHEAD_BYTES: usize = 72;

/// All permissions, as in `OPEN_ACL_UNSAFE`.
const PERMISSIONS_ALL: i32 = 31;

/// The version that matches any current version.
const ANY_VERSION: i32 = -1;

const PERSISTENT: i32 = 0;
/// A znode that is deleted with its session and has a sequence number appended to its name.
const EPHEMERAL_SEQUENTIAL: i32 = 3;

/// The session of one client. A new session is opened when the connection breaks.
pub(crate) struct Session {
    address: String,
    client: Option<Client>,
    /// Whether the parent znode of this client's lock has been created.
    has_directory: bool,
}

impl BenchConnection for Session {
    async fn open(_: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        Ok(Session {
            address: endpoint.to_owned(),
            client: Some(connect(endpoint).await?),
            has_directory: false,
        })
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        let (request, value_size) = match request {
            Request::Put(pair) => (set_data(pair.key, pair.value.as_bytes()), 0),
            Request::Get(pair) => (wire::Request::GetData(read(pair.key)), pair.value.len()),
            Request::Lock(number) => return self.lock(*number).await,
            // `multi` is one operation and cannot serve as a batch.
            Request::Batch(_) | Request::Publish(..) | Request::Txn(_) | Request::List(_) => {
                unreachable!("option validation rejects these workloads")
            }
        };
        if let ZkResponse::Data(data, _) = self.call(request).await?.map_err(refused)?
            && data.as_ref().map_or(0, Bytes::len) + DATA_OVERHEAD_BYTES <= value_size
        {
            return Err(unexpected("the znode is empty"));
        }
        Ok(())
    }

    async fn preload(&mut self, pair: BenchPair<'_>) -> Result<(), RequestFailure> {
        let request = || create(pair.key, pair.value.as_bytes(), PERSISTENT);
        let mut response = self.call(request()).await?;
        if response == Err(Code::NoNode) {
            for (end, _) in pair.key.match_indices('/').skip(1) {
                // The second attempt fails if a parent is still missing.
                _ = self.call(create(&pair.key[..end], b"", PERSISTENT)).await?;
            }
            response = self.call(request()).await?;
        }
        created(pair.key, response)
    }

    async fn close(&mut self) {
        // All results are recorded, so a failure to close the session does not matter.
        let _ = self.call(wire::Request::Close).await;
        self.client = None;
    }
}

impl Session {
    /// Acquires and releases a lock with ZooKeeper's recipe: each client creates a sequential znode under the lock's
    /// znode, and the lowest number holds the lock.
    async fn lock(&mut self, number: usize) -> Result<(), RequestFailure> {
        let directory = format!("/bench-lock-{number}");
        if !std::mem::replace(&mut self.has_directory, true) {
            let response = self.call(create(&directory, b"", PERSISTENT)).await?;
            created(&directory, response)?;
        }
        let request = create(&format!("{directory}/l-"), b"", EPHEMERAL_SEQUENTIAL);
        let ZkResponse::Path(path) = self.call(request).await?.map_err(refused)? else {
            return Err(unexpected("the create reply has no path"));
        };
        let request = wire::Request::GetChildren(read(&directory));
        let children = self.call(request).await?.map_err(refused)?;
        // The lock is uncontended, so the only child must be this client's.
        if !matches!(children, ZkResponse::Names(names) if names.len() == 1) {
            return Err(unexpected("another client contends for the lock"));
        }
        let request = wire::Request::Delete(wire::Versioned {
            path,
            version: ANY_VERSION,
        });
        self.call(request).await?.map(drop).map_err(refused)
    }

    /// Sends a request and returns the server's answer. A failure discards the connection.
    async fn call(
        &mut self,
        request: wire::Request,
    ) -> Result<Result<ZkResponse, Code>, RequestFailure> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => connect(&self.address).await?,
        };
        let reply = client.call(request).await.map_err(broken)?;
        self.client = Some(client);
        Ok(reply.response)
    }
}

async fn connect(address: &str) -> Result<Client, RequestFailure> {
    let client = Client::open(address, SESSION_TIMEOUT_MS).await;
    let client = client.map_err(broken)?;
    // A granted timeout of zero means that the server refused the session.
    match client.session().timeout_ms {
        0 => Err(RequestFailure::Broken("the session was refused".to_owned())),
        _ => Ok(client),
    }
}

fn create(path: &str, value: &[u8], flags: i32) -> wire::Request {
    wire::Request::Create(wire::Create {
        path: path.to_owned(),
        data: Some(Bytes::copy_from_slice(value)),
        acl: vec![Acl {
            permissions: PERMISSIONS_ALL,
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        }],
        flags,
    })
}

fn set_data(path: &str, value: &[u8]) -> wire::Request {
    wire::Request::SetData(wire::SetData {
        path: path.to_owned(),
        data: Some(Bytes::copy_from_slice(value)),
        version: ANY_VERSION,
    })
}

fn read(path: &str) -> wire::Read {
    wire::Read {
        path: path.to_owned(),
        watch: false,
    }
}

fn unexpected(what: &str) -> RequestFailure {
    RequestFailure::Refused(what.to_owned())
}

fn broken(error: io::Error) -> RequestFailure {
    match error.kind() == io::ErrorKind::UnexpectedEof {
        true => RequestFailure::Broken("the server closed the connection".to_owned()),
        false => error.into(),
    }
}

fn refused(code: Code) -> RequestFailure {
    RequestFailure::Refused(format!("ZooKeeper error {}", code.number()))
}

fn created(path: &str, response: Result<ZkResponse, Code>) -> Result<(), RequestFailure> {
    match response {
        Ok(_) | Err(Code::NodeExists) => Ok(()),
        Err(code) => Err(RequestFailure::Refused(format!(
            "cannot create {path}: ZooKeeper error {}",
            code.number()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use caucus_zookeeper_wire::jute::Jute as _;

    use super::*;

    #[test]
    fn requests_match_the_java_client() {
        let encoded = |request: wire::Request| {
            let mut out = Vec::new();
            request.kind().write(&mut out);
            request.write(&mut out);
            out
        };
        let get = wire::Request::GetData(read("/a"));
        assert_eq!(encoded(get), b"\0\0\0\x04\0\0\0\x02/a\0");
        let expected = b"\0\0\0\x05\0\0\0\x02/a\0\0\0\x01v\xff\xff\xff\xff";
        assert_eq!(encoded(set_data("/a", b"v")), expected);
        let expected = b"\0\0\0\x01\0\0\0\x02/a\0\0\0\0\
            \0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone\0\0\0\0";
        assert_eq!(encoded(create("/a", b"", PERSISTENT)), expected);
        assert_eq!(encoded(wire::Request::Close), b"\xff\xff\xff\xf5");
    }
}
