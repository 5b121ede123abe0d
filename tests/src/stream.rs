//! Streaming responses: raw lines, and the messages of watches and subscriptions.

use std::io;
use std::time::Duration;

use serde_json::Value;

use crate::http::{Connection, HttpResponse};
use crate::wait::LIMIT;

/// A response that is read line by line.
#[derive(Debug)]
pub struct ResponseLines {
    connection: Connection,
    buffered: Vec<u8>,
}

impl ResponseLines {
    /// Sends the request on a new connection. A response other than 200 is read completely and returned as the inner
    /// error.
    pub fn open(
        address: &str,
        (method, target): (&str, &str),
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Result<ResponseLines, HttpResponse>> {
        let mut connection = Connection::open(address)?;
        connection.send(method, target, headers, body)?;
        let response = connection.read_head()?;
        if response.status != 200 {
            return Ok(Err(connection.read_body(method, response)?));
        }
        Ok(Ok(ResponseLines {
            connection,
            buffered: Vec::new(),
        }))
    }

    /// Returns the next line without its terminator, or `None` at the end of the response.
    pub fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some(end) = self.buffered.iter().position(|byte| *byte == b'\n') {
                let rest = self.buffered.split_off(end + 1);
                let mut line = std::mem::replace(&mut self.buffered, rest);
                line.pop();
                return Ok(Some(line));
            }
            if !self.connection.read_chunk(&mut self.buffered)? {
                return Ok(None);
            }
        }
    }

    /// Returns the next line. Panics if the stream fails or ends.
    #[track_caller]
    pub fn expect_line(&mut self) -> String {
        let line = self
            .line()
            .expect("a line")
            .expect("the stream ended unexpectedly");
        String::from_utf8(line).expect("text")
    }

    /// Sets the read timeout.
    pub fn set_response_timeout(&mut self, timeout: Duration) {
        self.connection.set_response_timeout(timeout);
    }
}

/// The NDJSON messages of a watch or a subscription, excluding heartbeats.
#[derive(Debug)]
pub struct NdjsonMessages(ResponseLines);

impl NdjsonMessages {
    /// Opens the stream. `last` is the id of the last message received. A response other than 200 is read completely
    /// and returned as the inner error.
    pub fn try_open(
        address: &str,
        target: &str,
        last: Option<u64>,
    ) -> io::Result<Result<NdjsonMessages, HttpResponse>> {
        let last = last.map(|last| last.to_string());
        let mut headers = vec![("accept", "application/x-ndjson")];
        headers.extend(last.as_deref().map(|last| ("last-event-id", last)));
        let opened = ResponseLines::open(address, ("GET", target), &headers, b"")?;
        Ok(opened.map(NdjsonMessages))
    }

    /// Opens the stream without a resume id. Panics if the request is rejected.
    #[track_caller]
    pub fn open(address: &str, target: &str) -> NdjsonMessages {
        NdjsonMessages::open_after(address, target, None)
    }

    /// Like [`try_open`](Self::try_open), but panics if the request fails or is rejected.
    #[track_caller]
    pub fn open_after(address: &str, target: &str, last: Option<u64>) -> NdjsonMessages {
        match NdjsonMessages::try_open(address, target, last).expect("the node responds") {
            Ok(mut messages) => {
                messages.set_response_timeout(LIMIT);
                messages
            }
            Err(response) => panic!("{target}: {} {}", response.status, response.text()),
        }
    }

    /// Returns the next message, or `None` at the end of the stream.
    pub fn message(&mut self) -> io::Result<Option<Value>> {
        while let Some(line) = self.0.line()? {
            let message: Value = serde_json::from_slice(&line).map_err(io::Error::other)?;
            if message["event"] != "alive" {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Returns the next message. Panics if the stream fails or ends.
    #[track_caller]
    pub fn expect_next(&mut self) -> Value {
        let next = self.message().expect("failed to read the stream");
        next.expect("the stream ended unexpectedly")
    }

    /// Sets the read timeout.
    pub fn set_response_timeout(&mut self, timeout: Duration) {
        self.0.set_response_timeout(timeout);
    }
}
