//! A minimal client: one connection with one session, and optional pipelining.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::jute::{Input, Jute, Malformed, frame};
use crate::messages::{ConnectRequest, ConnectResponse, ReplyHeader, WatcherEvent};
use crate::request::{Request, ZkResponse};
use crate::{Code, xid};

/// The maximum size of a message from the server, whose `jute.maxbuffer` may be far above the default.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The free space in the buffer before each read, so that a small response takes one system call.
const READ_BYTES_MIN: usize = 4096;

/// A session on one connection. Responses must be read in request order.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    arrived: BytesMut,
    out: Vec<u8>,
    next: i32,
    pending_requests: VecDeque<(i32, Request)>,
    /// The events that arrived while reading responses.
    events: VecDeque<(i64, WatcherEvent)>,
    session: ConnectResponse,
    zxid: i64,
}

/// The server's response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZkReply {
    /// The zxid in the response header.
    pub zxid: i64,
    /// The response body, or the error code.
    pub response: Result<ZkResponse, Code>,
}

fn malformed(_: Malformed) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "unexpected message from the server",
    )
}

impl Client {
    /// Opens a connection with a new session.
    ///
    /// # Errors
    ///
    /// The connection fails, or the server does not speak the ZooKeeper protocol.
    pub async fn open(address: &str, timeout_ms: i32) -> io::Result<Client> {
        Client::resume(address, timeout_ms, None).await
    }

    /// Opens a connection for an existing session. If the session has expired, the returned session's `timeout_ms` is
    /// 0.
    ///
    /// # Errors
    ///
    /// The same as for [`open`](Self::open).
    pub async fn resume(
        address: &str,
        timeout_ms: i32,
        session: Option<(&ConnectResponse, i64)>,
    ) -> io::Result<Client> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut client = Client {
            stream,
            arrived: BytesMut::new(),
            out: Vec::new(),
            next: 0,
            pending_requests: VecDeque::new(),
            events: VecDeque::new(),
            session: ConnectResponse::default(),
            zxid: session.map_or(0, |(_, zxid)| zxid),
        };
        let connect = ConnectRequest {
            protocol: 0,
            last_zxid: client.zxid,
            timeout_ms,
            session: session.map_or(0, |(session, _)| session.session),
            password: session.map_or_else(
                || Some(Bytes::from_static(&[0; 16])),
                |(session, _)| session.password.clone(),
            ),
        };
        frame(&mut client.out, |out| {
            connect.write(out);
            false.write(out);
        });
        client.flush().await?;
        let mut input = Input::new(client.receive().await?);
        client.session = ConnectResponse::read(&mut input).map_err(malformed)?;
        Ok(client)
    }

    /// Returns the server's response to the session handshake.
    pub fn session(&self) -> &ConnectResponse {
        &self.session
    }

    /// Returns the highest zxid that the client has seen.
    pub fn zxid(&self) -> i64 {
        self.zxid
    }

    /// Buffers a request, which the next [`flush`](Self::flush) sends.
    pub fn enqueue(&mut self, request: Request) {
        let number = match &request {
            Request::Ping => xid::PING,
            Request::Auth(_) => xid::AUTH,
            Request::SetWatches(_) | Request::SetWatches2(_) => xid::SET_WATCHES,
            _ => {
                self.next = self.next.checked_add(1).unwrap_or(1);
                self.next
            }
        };
        frame(&mut self.out, |out| {
            number.write(out);
            request.kind().write(out);
            request.write(out);
        });
        self.pending_requests.push_back((number, request));
    }

    /// Sends the buffered requests.
    ///
    /// # Errors
    ///
    /// The connection is closed.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.out).await?;
        self.out.clear();
        Ok(())
    }

    /// Returns the response to the oldest outstanding request.
    ///
    /// # Errors
    ///
    /// The connection is closed, or the server sent an unexpected message. An oversized response has the kind
    /// [`io::ErrorKind::FileTooLarge`].
    pub async fn respond(&mut self) -> io::Result<ZkReply> {
        loop {
            let mut input = Input::new(self.receive().await?);
            let header = ReplyHeader::read(&mut input).map_err(malformed)?;
            if header.xid == xid::EVENT {
                let event = WatcherEvent::read(&mut input).map_err(malformed)?;
                self.events.push_back((header.zxid, event));
                continue;
            }
            let (number, request) = self
                .pending_requests
                .pop_front()
                .ok_or(Malformed)
                .map_err(malformed)?;
            if number != header.xid {
                return Err(malformed(Malformed));
            }
            self.zxid = self.zxid.max(header.zxid);
            let response = match header.error {
                0 => Ok(ZkResponse::read(&request, &mut input).map_err(malformed)?),
                error => Err(Code::of(error).unwrap_or(Code::SystemError)),
            };
            return Ok(ZkReply {
                zxid: header.zxid,
                response,
            });
        }
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    ///
    /// The same as for [`respond`](Self::respond).
    pub async fn call(&mut self, request: Request) -> io::Result<ZkReply> {
        self.enqueue(request);
        self.flush().await?;
        self.respond().await
    }

    /// Returns the next watch event, which may already be buffered, with its zxid.
    ///
    /// # Errors
    ///
    /// The connection is closed, or an unexpected response arrived.
    pub async fn event(&mut self) -> io::Result<(i64, WatcherEvent)> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }
        let mut input = Input::new(self.receive().await?);
        let header = ReplyHeader::read(&mut input).map_err(malformed)?;
        match header.xid {
            xid::EVENT => {
                let event = WatcherEvent::read(&mut input).map_err(malformed)?;
                Ok((header.zxid, event))
            }
            _ => Err(malformed(Malformed)),
        }
    }

    /// Removes and returns the events that arrived while reading responses.
    pub fn take_events(&mut self) -> Vec<WatcherEvent> {
        self.events.drain(..).map(|(_, event)| event).collect()
    }

    async fn receive(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(mut length) = self.arrived.get(..4) {
                let length = length.get_u32() as usize;
                if length > RESPONSE_BYTES_MAX {
                    let why = format!(
                        "a message from the server has {length} bytes, and the limit is {RESPONSE_BYTES_MAX}"
                    );
                    return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
                }
                if self.arrived.len() >= 4 + length {
                    self.arrived.advance(4);
                    return Ok(self.arrived.split_to(length).freeze());
                }
            }
            self.arrived.reserve(READ_BYTES_MIN);
            if self.stream.read_buf(&mut self.arrived).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
