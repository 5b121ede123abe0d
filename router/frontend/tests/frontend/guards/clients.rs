//! A client for each protocol, which sends one request on its own connection.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, AuthCache};
use caucus_zookeeper_wire::jute::{Input, Jute as _};
use caucus_zookeeper_wire::{Code, ReplyHeader, Request, ZkResponse, xid};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{Instant, timeout_at};

use crate::disconnects::zookeeper::{encode, handshake};

/// The time for which a client reads a stream.
const STREAM_WINDOW: Duration = Duration::from_millis(300);
pub(super) const LIMIT: Duration = Duration::from_secs(60);
/// The marks of an error inside a batch or a stream. Long documents merely mention them.
const ERROR_MARKS: [&str; 4] = [
    "urn:caucus:problem",
    "\"error\":{",
    "etcdserver:",
    "is limited to",
];

/// Whether a request has succeeded, and its response as text.
pub(super) type ClientVerdict = io::Result<(bool, String)>;

/// Returns both ends of a connection. A Unix socket delivers at once, so simulated time cannot overtake its bytes.
pub(super) fn connection() -> [TcpStream; 2] {
    let (near, far) = UnixStream::pair().unwrap();
    [near, far].map(|end| {
        end.set_nonblocking(true).unwrap();
        TcpStream::from_std(OwnedFd::from(end).into()).unwrap()
    })
}

pub(super) async fn http(socket: TcpStream, request: http::Request<Full<Bytes>>) -> ClientVerdict {
    let opened =
        http2::handshake::<_, _, Full<Bytes>>(TokioExecutor::new(), TokioIo::new(socket)).await;
    let (mut sender, connection) = opened.map_err(io::Error::other)?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await;
    let (mut head, mut body) = response.map_err(io::Error::other)?.into_parts();
    let is_stream = !head.headers.contains_key("content-length");
    let end = Instant::now() + if is_stream { STREAM_WINDOW } else { LIMIT };
    let mut bytes = Vec::<u8>::new();
    while let Ok(Some(frame)) = timeout_at(end, body.frame()).await {
        match frame.map_err(io::Error::other)?.into_data() {
            Ok(data) => bytes.extend_from_slice(&data),
            Err(frame) => head.headers.extend(frame.into_trailers().unwrap()),
        }
    }
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    if let Some(message) = head.headers.get("grpc-message") {
        text += &message.to_str().unwrap().replace("%20", " ");
    }
    let has_error = head.headers.get("grpc-status").is_some_and(|it| it != "0")
        || (text.len() < 4096 && ERROR_MARKS.iter().any(|it| text.contains(it)));
    Ok((head.status.is_success() && !has_error, text))
}

async fn read_frame(socket: &mut TcpStream) -> io::Result<Input> {
    let mut frame = vec![0_u8; socket.read_u32().await? as usize];
    socket.read_exact(&mut frame).await?;
    Ok(Input::new(frame.into()))
}

pub(super) async fn zookeeper(mut socket: TcpStream, pipeline: Vec<Request>) -> ClientVerdict {
    socket.write_all(&handshake()).await?;
    if read_frame(&mut socket).await.is_err() {
        return Ok((false, "no session".to_owned()));
    }
    socket.write_all(&encode(&pipeline)).await?;
    let mut responses = Vec::<String>::new();
    while let Some(request) = pipeline.get(responses.len()) {
        let mut input = read_frame(&mut socket).await?;
        let header = ReplyHeader::read(&mut input).unwrap();
        if header.xid != xid::EVENT {
            responses.push(match Code::of(header.error).unwrap() {
                Code::Ok => format!("{:?}", ZkResponse::read(request, &mut input).unwrap()),
                // A failed step of a `multi` has the same text.
                code => format!("Refused({code:?})"),
            });
        }
    }
    let text = responses.join(" ");
    Ok((!text.contains("Refused("), text))
}

pub(super) async fn four_letters(mut socket: TcpStream, word: &str) -> ClientVerdict {
    let mut text = String::new();
    socket.write_all(word.as_bytes()).await?;
    socket.read_to_string(&mut text).await?;
    Ok((!text.contains("is not executed"), text))
}

/// Queries a new server, which applies `role`.
pub(super) async fn dns(
    system: Accessor,
    accounts: AuthCache,
    role: &str,
    query: Vec<u8>,
) -> ClientVerdict {
    let sockets = caucus_dns::Sockets {
        udp: UdpSocket::bind("127.0.0.1:0").await?,
        tcp: TcpListener::bind("127.0.0.1:0").await?,
        connections: Default::default(),
    };
    let options = caucus_dns::Options {
        domain: "test".parse().unwrap(),
        ttl_seconds: 1,
        role: role.to_owned(),
        udp_bytes_max: 512,
        connections_max: 1,
        instances_max: 1000,
    };
    let (client, mut response) = (UdpSocket::bind("127.0.0.1:0").await?, [0_u8; 512]);
    client.send_to(&query, sockets.udp.local_addr()?).await?;
    let length = tokio::select! {
        () = caucus_dns::serve(sockets, system, accounts, options) => panic!("the DNS server has stopped"),
        length = client.recv(&mut response) => length?,
    };
    let (code, text) = (
        response[3] & 15,
        String::from_utf8_lossy(&response[..length]),
    );
    Ok((code == 0, format!("rcode {code}: {text}")))
}
