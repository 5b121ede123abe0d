//! Reads request bodies within size and time limits, or drains them to keep the connection usable.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caucus_access::RequestCharge;
use caucus_api::limits::REQUEST_BYTES_MAX;
use http::request::Parts;
use http_body_util::{BodyExt, Either, Empty};
use hyper::body::{Body, Incoming};
use tokio::time::timeout;

use super::problem::{Code, Problem};

/// The maximum number of bytes to drain from a rejected body. A longer body closes the connection.
const DRAINED_BYTES_MAX: usize = 4 << 20;

/// The body of one request.
pub struct Payload {
    body: Either<Incoming, Empty<Bytes>>,
    charge: Option<RequestCharge>,
    limit: Duration,
    /// The maximum body size in bytes.
    most: usize,
    /// The number of bytes read so far.
    taken: usize,
    broken: bool,
    peeked: Option<Result<Bytes, Problem>>,
}

impl Payload {
    /// Wraps a body that must arrive within `limit`.
    #[inline]
    pub fn new(parts: &Parts, body: Incoming, limit: Duration) -> Payload {
        Payload {
            body: Either::Left(body),
            charge: parts.extensions.get().cloned(),
            limit,
            most: REQUEST_BYTES_MAX,
            taken: 0,
            broken: false,
            peeked: None,
        }
    }

    /// Returns a payload that yields the result of reading this one, and that does not depend on the connection.
    pub async fn buffered(&mut self) -> Payload {
        let peeked = Some(self.read().await);
        Payload {
            body: Either::Right(Empty::new()),
            charge: None,
            peeked,
            ..*self
        }
    }

    /// Replaces the default size limit.
    pub fn set_bytes_max(&mut self, most: usize) {
        self.most = most;
    }

    /// Reads the whole body, with a size limit other than the default.
    pub async fn read_up_to(&mut self, most: usize) -> Result<Bytes, Problem> {
        self.most = most;
        self.read().await
    }

    /// Reads the whole body, and keeps the result for the next read.
    pub async fn peek(&mut self) -> Result<Bytes, Problem> {
        let read = self.read().await;
        self.peeked = Some(read.clone());
        read
    }

    /// Reads the whole body.
    pub async fn read(&mut self) -> Result<Bytes, Problem> {
        if let Some(peeked) = self.peeked.take() {
            return peeked;
        }
        if self.body.is_end_stream() {
            return Ok(Bytes::new());
        }
        if self.body.size_hint().lower() > self.most as u64 {
            return Err(too_large(self.most));
        }
        match timeout(self.limit, self.collect()).await {
            Ok(read) => read,
            Err(_) => {
                self.broken = true;
                let seconds = self.limit.as_secs();
                Err(Problem::new(
                    Code::BodyTimeout,
                    format!("the request body did not arrive within {seconds} s"),
                ))
            }
        }
    }

    async fn collect(&mut self) -> Result<Bytes, Problem> {
        let Some(first) = self.next().await? else {
            return Ok(Bytes::new());
        };
        // Most bodies are a single chunk, which needs no copy.
        if self.body.is_end_stream() {
            return Ok(first);
        }
        let Some(second) = self.next().await? else {
            return Ok(first);
        };
        let mut whole =
            BytesMut::with_capacity(self.taken + self.body.size_hint().lower() as usize);
        whole.extend_from_slice(&first);
        whole.extend_from_slice(&second);
        while let Some(next) = self.next().await? {
            whole.extend_from_slice(&next);
        }
        Ok(whole.freeze())
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let data = self.next_data().await?;
        if self.taken > self.most {
            return Err(too_large(self.most));
        }
        if let Some(charge) = &self.charge {
            // The buffer is allocated for the declared length.
            let buffered = charge.buffer(self.taken + self.body.size_hint().lower() as usize);
            // Draining the rest would delay the refusal, and keep the request's share of the budget meanwhile.
            self.broken |= buffered.is_err();
            buffered?;
        }
        Ok(data)
    }

    async fn next_data(&mut self) -> Result<Option<Bytes>, Problem> {
        loop {
            let frame = match self.body.frame().await {
                None => return Ok(None),
                Some(Ok(frame)) => frame,
                Some(Err(error)) => {
                    self.broken = true;
                    return Err(Problem::new(Code::BodyIncomplete, error.to_string()));
                }
            };
            // Trailers are ignored.
            if let Ok(data) = frame.into_data() {
                self.taken += data.len();
                return Ok(Some(data));
            }
        }
    }

    /// Discards the unread part of the body. Returns whether the connection can be reused.
    pub async fn drain(&mut self) -> bool {
        if self.broken {
            return false;
        }
        if self.body.is_end_stream() {
            return true;
        }
        if self.taken as u64 + self.body.size_hint().lower() > DRAINED_BYTES_MAX as u64 {
            return false;
        }
        let limit = self.limit;
        let drained = timeout(limit, async {
            while self.taken <= DRAINED_BYTES_MAX {
                match self.next_data().await {
                    Ok(Some(_)) => {}
                    Ok(None) => return true,
                    Err(_) => return false,
                }
            }
            false
        });
        drained.await.unwrap_or(false)
    }
}

fn too_large(most: usize) -> Problem {
    Problem::new(
        Code::BodyTooLarge,
        format!("a request body may have at most {most} bytes"),
    )
}
