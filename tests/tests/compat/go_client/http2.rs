//! A low-level HTTP/2 client. A request has exactly the header fields that the test supplies.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const RESPONSE_LIMIT: Duration = Duration::from_secs(30);
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The maximum number of consecutive pings. An idle server could send pings forever.
const PINGS_MAX: usize = 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The index of `:status: 200` in HPACK's static table.
const STATUS_200: u8 = 0x88;

/// A frame from the server, reduced to what the tests need.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ServerFrame {
    /// The response headers of this stream, and whether the status is 200.
    ResponseHeaders(u32, bool),
    /// A chunk of a response body.
    Body(Vec<u8>),
    /// The server reset this stream.
    Reset(u32),
    /// The connection was closed.
    End,
}

/// An HTTP/2 connection.
pub(super) struct Http2 {
    stream: TcpStream,
    next: u32,
}

impl Http2 {
    pub(super) fn open(address: &str) -> Http2 {
        let stream = TcpStream::connect(address).expect("a connection");
        stream
            .set_read_timeout(Some(RESPONSE_LIMIT))
            .expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        let mut http2 = Http2 { stream, next: 1 };
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        http2
            .stream
            .write_all(preface)
            .expect("failed to send the preface");
        http2.send(SETTINGS, 0, 0, &[]);
        http2
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.write(&frame(kind, flags, stream, payload));
    }

    pub(super) fn write(&mut self, frames: &[u8]) {
        let written = self.stream.write_all(frames);
        written.expect("failed to send the frames");
    }

    pub(super) fn new_stream(&mut self) -> u32 {
        self.next += 2;
        self.next - 2
    }

    /// Starts a gRPC call and sends each message in its own frame, all in one write. Returns the stream id.
    pub(super) fn call(&mut self, method: &str, messages: impl Iterator<Item = Vec<u8>>) -> u32 {
        let stream = self.next;
        self.next += 2;
        // The server's stream window applies once its settings are acknowledged.
        let mut out = frame(SETTINGS, ACK, 0, &[]);
        out.extend(frame(HEADERS, END_HEADERS, stream, &grpc_headers(method)));
        for receiver in [0, stream] {
            let increment = (1u32 << 30).to_be_bytes();
            out.extend(frame(WINDOW_UPDATE, 0, receiver, &increment));
        }
        for message in messages {
            let message = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
            out.extend(frame(DATA, 0, stream, &message));
        }
        self.stream
            .write_all(&out)
            .expect("failed to send the frames");
        stream
    }

    /// Starts gRPC calls and cancels each one immediately, all in one write.
    pub(super) fn cancel_calls(&mut self, method: &str, count: usize) {
        const CANCEL: u32 = 8;
        let mut out = Vec::new();
        for _ in 0..count {
            out.extend(frame(
                HEADERS,
                END_HEADERS,
                self.next,
                &grpc_headers(method),
            ));
            out.extend(frame(RESET, 0, self.next, &CANCEL.to_be_bytes()));
            self.next += 2;
        }
        self.stream
            .write_all(&out)
            .expect("failed to send the frames");
    }

    /// Sends a `GET` with this HPACK-encoded `:authority`. Returns the stream id.
    pub(super) fn get(&mut self, target: &str, authority: &[u8]) -> u32 {
        // `:method: GET`, `:scheme: http`, and a `:path` without indexing.
        let mut block = vec![0x82, 0x86, 0x04];
        block.extend(text(target.as_bytes()));
        block.extend_from_slice(authority);
        self.send_block(&block)
    }

    /// Sends a request that has no body. Returns the stream id.
    pub(super) fn send_block(&mut self, block: &[u8]) -> u32 {
        let stream = self.new_stream();
        let pieces: Vec<&[u8]> = block.chunks(FRAME_BYTES_MAX).collect();
        for (n, piece) in pieces.iter().enumerate() {
            let (kind, begun) = match n {
                0 => (HEADERS, END_STREAM),
                _ => (CONTINUATION, 0),
            };
            let end = if n + 1 == pieces.len() {
                END_HEADERS
            } else {
                0
            };
            self.send(kind, begun | end, stream, piece);
        }
        stream
    }

    /// Returns the next frame that is relevant to a test.
    pub(super) fn next(&mut self) -> ServerFrame {
        let mut pings = 0;
        loop {
            let mut head = [0; 9];
            if let Err(error) = self.stream.read_exact(&mut head) {
                return end(&error);
            }
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; length as usize];
            if let Err(error) = self.stream.read_exact(&mut payload) {
                return end(&error);
            }
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
            match head[3] {
                HEADERS => {
                    return ServerFrame::ResponseHeaders(
                        stream,
                        payload.first() == Some(&STATUS_200),
                    );
                }
                DATA if !payload.is_empty() => return ServerFrame::Body(payload),
                RESET => return ServerFrame::Reset(stream),
                GOAWAY => return ServerFrame::End,
                PING if head[4] == 0 => {
                    self.send(PING, 1, 0, &payload);
                    pings += 1;
                    assert!(pings < PINGS_MAX, "the server sends only pings");
                }
                // Ignore settings and window updates.
                _ => {}
            }
        }
    }
}

pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

pub(super) fn grpc_headers(method: &str) -> Vec<u8> {
    // `:method: POST`, `:scheme: http`, and literals for `:path`, `:authority` and `content-type`.
    let mut block = vec![0x83, 0x86, 0x04];
    block.extend(text(method.as_bytes()));
    block.push(0x01);
    block.extend(text(b"127.0.0.1"));
    block.extend([0x0f, 0x10]);
    block.extend(text(b"application/grpc"));
    block
}

fn end(error: &io::Error) -> ServerFrame {
    let is_end = matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
    );
    assert!(is_end, "failed to read a frame: {error}");
    ServerFrame::End
}

/// Encodes an HPACK string literal without Huffman coding.
pub(super) fn text(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = value.len();
    if rest < 127 {
        out.push(rest as u8);
    } else {
        out.push(127);
        rest -= 127;
        while rest >= 128 {
            out.push(rest as u8 | 128);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.extend_from_slice(value);
    out
}
