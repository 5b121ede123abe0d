//! One session on one connection.

use bytes::{Buf, Bytes, BytesMut};
use caucus_zookeeper::jute::{Input, Jute, frame};
use caucus_zookeeper::{self as wire, Acl, Code, ConnectRequest, ConnectResponse, ReplyHeader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::args::Args;
use crate::error::RequestFailure;
use crate::keyspace::BenchPair;
use crate::target::BenchConnection;
use crate::workload::Request;

/// The session timeout, which exceeds any pause between two phases.
const SESSION_TIMEOUT_MS: i32 = 30_000;

/// The free space in the buffer before each read.
const READ_BYTES_MIN: usize = 4096;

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
    stream: Option<TcpStream>,
    xid: i32,
    outgoing: Vec<u8>,
    incoming: BytesMut,
    /// Whether the parent znode of this client's lock has been created.
    has_directory: bool,
}

impl BenchConnection for Session {
    async fn open(_: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let mut session = Session {
            address: endpoint.to_owned(),
            stream: None,
            xid: 0,
            outgoing: Vec::new(),
            incoming: BytesMut::new(),
            has_directory: false,
        };
        session.connect().await?;
        Ok(session)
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
        match self.call(&request).await?.succeeded()? {
            body if body.len() > value_size => Ok(()),
            _ => Err(RequestFailure::Refused("the znode is empty".to_owned())),
        }
    }

    async fn preload(&mut self, pair: BenchPair<'_>) -> Result<(), RequestFailure> {
        match self.create(pair.key, pair.value.as_bytes()).await? {
            error if error == Code::NoNode.number() => {
                let slashes = pair.key.match_indices('/').skip(1);
                for (end, _) in slashes {
                    self.create(&pair.key[..end], b"").await?;
                }
                let error = self.create(pair.key, pair.value.as_bytes()).await?;
                created(pair.key, error)
            }
            error => created(pair.key, error),
        }
    }

    async fn close(&mut self) {
        // All results are recorded, so a failure to close the session does not matter.
        let _ = self.call(&wire::Request::Close).await;
        self.stream = None;
    }
}

/// The fields of a reply that the benchmark uses.
struct ReplySummary {
    error: i32,
    body: Bytes,
}

impl ReplySummary {
    /// Returns the body, unless the server refused the request.
    fn succeeded(self) -> Result<Bytes, RequestFailure> {
        match self.error {
            error if error == Code::Ok.number() => Ok(self.body),
            error => Err(RequestFailure::Refused(format!("ZooKeeper error {error}"))),
        }
    }
}

impl Session {
    async fn connect(&mut self) -> Result<(), RequestFailure> {
        let mut stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        stream.write_all(&greeting()).await?;
        self.incoming.clear();
        self.stream = Some(stream);
        let response = ConnectResponse::read(&mut Input::new(self.receive().await?));
        // A granted timeout of zero means that the server refused the session.
        match response.map_or(0, |response| response.timeout_ms) {
            0 => Err(RequestFailure::Broken("the session was refused".to_owned())),
            _ => Ok(()),
        }
    }

    async fn create(&mut self, path: &str, value: &[u8]) -> Result<i32, RequestFailure> {
        Ok(self.call(&create(path, value, PERSISTENT)).await?.error)
    }

    /// Acquires and releases a lock with ZooKeeper's recipe: each client creates a sequential znode under the lock's
    /// znode, and the lowest number holds the lock.
    async fn lock(&mut self, number: usize) -> Result<(), RequestFailure> {
        let directory = format!("/bench-lock-{number}");
        if !std::mem::replace(&mut self.has_directory, true) {
            let error = self.create(&directory, b"").await?;
            created(&directory, error)?;
        }
        let request = create(&format!("{directory}/l-"), b"", EPHEMERAL_SEQUENTIAL);
        let body = self.call(&request).await?.succeeded()?;
        let path = String::read(&mut Input::new(body))
            .map_err(|_| unexpected("the create reply has no path"))?;
        let request = wire::Request::GetChildren(read(&directory));
        let body = self.call(&request).await?.succeeded()?;
        // The lock is uncontended, so the only child must be this client's.
        if i32::read(&mut Input::new(body)) != Ok(1) {
            return Err(unexpected("another client contends for the lock"));
        }
        let request = wire::Request::Delete(wire::Versioned {
            path,
            version: ANY_VERSION,
        });
        self.call(&request).await?.succeeded().map(drop)
    }

    fn next_xid(&mut self) -> i32 {
        // Negative xids are reserved.
        self.xid = self.xid.checked_add(1).unwrap_or(1);
        self.xid
    }

    /// Sends a request and reads its reply.
    async fn call(&mut self, request: &wire::Request) -> Result<ReplySummary, RequestFailure> {
        let xid = self.next_xid();
        encode(&mut self.outgoing, xid, request);
        let reply = self.exchange(xid).await;
        if matches!(reply, Err(RequestFailure::Broken(_))) {
            self.stream = None;
        }
        reply
    }

    async fn exchange(&mut self, xid: i32) -> Result<ReplySummary, RequestFailure> {
        if self.stream.is_none() {
            self.connect().await?;
        }
        let Some(stream) = &mut self.stream else {
            return Err(RequestFailure::Broken("not connected".to_owned()));
        };
        stream.write_all(&self.outgoing).await?;
        let Some((header, body)) = split_reply(self.receive().await?) else {
            return Err(RequestFailure::Broken("the reply has no header".to_owned()));
        };
        if header.xid != xid {
            return Err(RequestFailure::Broken(format!(
                "sent xid {xid}, but the reply has xid {}",
                header.xid
            )));
        }
        Ok(ReplySummary {
            error: header.error,
            body,
        })
    }

    /// Reads until a whole frame is at the start of the buffer; removes it and returns its payload.
    async fn receive(&mut self) -> Result<Bytes, RequestFailure> {
        let Some(stream) = &mut self.stream else {
            return Err(RequestFailure::Broken("not connected".to_owned()));
        };
        loop {
            let length = self
                .incoming
                .get(..4)
                .map(|mut bytes| bytes.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.incoming.len() - 4 >= *length) {
                self.incoming.advance(4);
                return Ok(self.incoming.split_to(length).freeze());
            }
            self.incoming.reserve(READ_BYTES_MIN);
            if stream.read_buf(&mut self.incoming).await? == 0 {
                return Err(RequestFailure::Broken(
                    "the server closed the connection".to_owned(),
                ));
            }
        }
    }
}

/// Encodes the connect request, which is the first frame of a connection.
fn greeting() -> Vec<u8> {
    let request = ConnectRequest {
        timeout_ms: SESSION_TIMEOUT_MS,
        password: Some(Bytes::from_static(&[0; 16])),
        ..ConnectRequest::default()
    };
    let read_only = false;
    let mut out = Vec::new();
    frame(&mut out, |out| {
        request.write(out);
        read_only.write(out);
    });
    out
}

/// Replaces the contents of `out` with the frame of a request.
fn encode(out: &mut Vec<u8>, xid: i32, request: &wire::Request) {
    out.clear();
    frame(out, |out| {
        xid.write(out);
        request.kind().write(out);
        request.write(out);
    });
}

/// Splits the payload of a reply into its header and its body.
fn split_reply(payload: Bytes) -> Option<(ReplyHeader, Bytes)> {
    /// The size of the header: `xid`, `zxid` and `err`.
    const HEADER_BYTES: usize = 16;
    let header = ReplyHeader::read(&mut Input::new(payload.clone())).ok()?;
    Some((header, payload.slice(HEADER_BYTES..)))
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

fn created(path: &str, error: i32) -> Result<(), RequestFailure> {
    match Code::of(error) {
        Some(Code::Ok | Code::NodeExists) => Ok(()),
        _ => Err(RequestFailure::Refused(format!(
            "cannot create {path}: ZooKeeper error {error}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_match_the_java_client() {
        let mut out = greeting();
        assert_eq!(out.len(), 49);
        assert_eq!(out[..4], [0, 0, 0, 45]);
        encode(&mut out, 7, &wire::Request::GetData(read("/a")));
        assert_eq!(out, b"\0\0\0\x0f\0\0\0\x07\0\0\0\x04\0\0\0\x02/a\0");
        encode(&mut out, 7, &set_data("/a", b"v"));
        let expected = b"\0\0\0\x17\0\0\0\x07\0\0\0\x05\0\0\0\x02/a\0\0\0\x01v\xff\xff\xff\xff";
        assert_eq!(out, expected);
        encode(&mut out, 1, &create("/a", b"", PERSISTENT));
        let expected = b"\0\0\0\x31\0\0\0\x01\0\0\0\x01\0\0\0\x02/a\0\0\0\0\
            \0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone\0\0\0\0";
        assert_eq!(out, expected);
        encode(&mut out, 3, &wire::Request::Close);
        assert_eq!(out, b"\0\0\0\x08\0\0\0\x03\xff\xff\xff\xf5");
    }

    #[test]
    fn a_reply_begins_with_its_header() {
        let payload = Bytes::from_static(b"\0\0\0\x05\0\0\0\0\0\0\0\x09\xff\xff\xff\x92rest");
        let (header, rest) = split_reply(payload.clone()).expect("a header");
        assert_eq!((header.xid, header.error), (5, Code::NodeExists.number()));
        assert_eq!(rest, b"rest"[..]);
        assert_eq!(split_reply(payload.slice(..15)), None);
    }
}
