//! A client: one connection with its session, one request after the other or many at once.

use std::collections::VecDeque;
use std::io;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::jute::{Input, Jute, Malformed, frame};
use crate::messages::{ConnectRequest, ConnectResponse, ReplyHeader, WatcherEvent};
use crate::request::{Answer, Request};
use crate::{Code, FRAME_BYTES_MAX, xid};

/// A session on one connection. Its answers must be read in the order of its requests.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    arrived: BytesMut,
    out: Vec<u8>,
    next: i32,
    asked: VecDeque<(i32, Request)>,
    /// Events that came before the answers that were read.
    events: VecDeque<(i64, WatcherEvent)>,
    session: ConnectResponse,
    zxid: i64,
}

/// What a server said of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The revision in its header.
    pub zxid: i64,
    /// The answer, or why there is none.
    pub answer: Result<Answer, Code>,
}

fn malformed(_: Malformed) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the server sent something else")
}

impl Client {
    /// Opens a connection with a new session.
    ///
    /// # Errors
    ///
    /// Nobody is there, or it doesn't speak this protocol.
    pub async fn open(address: &str, timeout_ms: i32) -> io::Result<Client> {
        Client::resume(address, timeout_ms, None).await
    }

    /// Opens a connection for a session that there is; it may be over (`timeout_ms` is 0 then).
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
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
            asked: VecDeque::new(),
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

    /// The session, as the server gave it.
    pub fn session(&self) -> &ConnectResponse {
        &self.session
    }

    /// The highest revision that it has seen.
    pub fn zxid(&self) -> i64 {
        self.zxid
    }

    /// Writes a request down; it is sent with the next [`flush`](Self::flush).
    pub fn ask(&mut self, request: Request) {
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
        self.asked.push_back((number, request));
    }

    /// Sends what was written down.
    ///
    /// # Errors
    ///
    /// The connection is gone.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.out).await?;
        self.out.clear();
        Ok(())
    }

    /// The answer to the oldest request that has none.
    ///
    /// # Errors
    ///
    /// The connection is gone, or the server sent something else.
    pub async fn answer(&mut self) -> io::Result<Reply> {
        loop {
            let mut input = Input::new(self.receive().await?);
            let header = ReplyHeader::read(&mut input).map_err(malformed)?;
            if header.xid == xid::EVENT {
                let event = WatcherEvent::read(&mut input).map_err(malformed)?;
                self.events.push_back((header.zxid, event));
                continue;
            }
            let (number, request) = self.asked.pop_front().ok_or(Malformed).map_err(malformed)?;
            if number != header.xid {
                return Err(malformed(Malformed));
            }
            self.zxid = self.zxid.max(header.zxid);
            let answer = match header.error {
                0 => Ok(Answer::read(&request, &mut input).map_err(malformed)?),
                error => Err(Code::of(error).unwrap_or(Code::SystemError)),
            };
            return Ok(Reply {
                zxid: header.zxid,
                answer,
            });
        }
    }

    /// Asks, and waits for the answer.
    ///
    /// # Errors
    ///
    /// As [`answer`](Self::answer).
    pub async fn call(&mut self, request: Request) -> io::Result<Reply> {
        self.ask(request);
        self.flush().await?;
        self.answer().await
    }

    /// The next event, which may have come long ago, with its revision.
    ///
    /// # Errors
    ///
    /// The connection is gone, or an answer came that nobody waits for.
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

    /// Events that have come before the answers that were read.
    pub fn told(&mut self) -> Vec<WatcherEvent> {
        self.events.drain(..).map(|(_, event)| event).collect()
    }

    async fn receive(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(mut length) = self.arrived.get(..4) {
                let length = length.get_u32() as usize;
                if length > FRAME_BYTES_MAX * 4 {
                    return Err(malformed(Malformed));
                }
                if self.arrived.len() >= 4 + length {
                    self.arrived.advance(4);
                    return Ok(self.arrived.split_to(length).freeze());
                }
            }
            if self.stream.read_buf(&mut self.arrived).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
