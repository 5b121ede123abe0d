//! The size limit of gRPC request messages.
//!
//! tonic reports an oversized message as `OUT_OF_RANGE`, the code that etcd uses for compacted and future revisions. etcd
//! reports it as `RESOURCE_EXHAUSTED`. This body reads the length prefixes first and fails with etcd's status, which tonic
//! passes on for unary and streaming calls alike.
//!
//! tonic allocates a message's buffer as soon as the prefix arrives, so the declared length also counts against the budget of
//! the connection.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::BoxError;
use bytes::Bytes;
use caucus_access::RequestCharge;
use caucus_etcd_wire::codec::PREFIX_BYTES;
use hyper::body::{Body, Frame};
use tonic::Status;

use super::reply::refused;

/// tonic's default limit, which applies to all services except KV.
pub(super) const DEFAULT_BYTES_MAX: usize = 4 << 20;

/// A request body that fails at the first message above the limit.
pub(super) struct SizeLimit<B> {
    body: B,
    bytes_max: usize,
    charge: Option<RequestCharge>,
    /// The prefix of the next message, of which `prefix_bytes` have arrived.
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// Bytes of the current message that have not arrived yet.
    remaining_bytes: usize,
}

impl<B> SizeLimit<B> {
    pub(super) fn new(body: B, bytes_max: usize, charge: Option<RequestCharge>) -> SizeLimit<B> {
        SizeLimit {
            body,
            bytes_max,
            charge,
            prefix: [0; PREFIX_BYTES],
            prefix_bytes: 0,
            remaining_bytes: 0,
        }
    }

    fn check(&mut self, mut data: &[u8]) -> Result<(), Status> {
        loop {
            let skipped = self.remaining_bytes.min(data.len());
            self.remaining_bytes -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else {
                return Ok(());
            };
            data = rest;
            self.prefix[self.prefix_bytes] = *byte;
            self.prefix_bytes = (self.prefix_bytes + 1) % PREFIX_BYTES;
            if self.prefix_bytes == 0 {
                let [_, length @ ..] = self.prefix;
                self.remaining_bytes = u32::from_be_bytes(length) as usize;
                if self.remaining_bytes > self.bytes_max {
                    return Err(Status::resource_exhausted(format!(
                        "grpc: received message larger than max ({} vs. {})",
                        self.remaining_bytes, self.bytes_max
                    )));
                }
                if let Some(charge) = &self.charge {
                    charge.buffer(self.remaining_bytes).map_err(refused)?;
                }
            }
        }
    }
}

impl<B> Body for SizeLimit<B>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
            && let Err(status) = self.check(data)
        {
            return Poll::Ready(Some(Err(Box::new(status))));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_found_across_frame_boundaries() {
        // Messages of 3, 0 and 4 bytes; the first one contains what looks like a large length.
        let stream = b"\0\0\0\0\x03\xff\xff\xff\0\0\0\0\0\0\0\0\0\x04abcd";
        for cut in 0..stream.len() {
            let (first, rest) = stream.split_at(cut);
            for (bytes_max, is_accepted) in [(4, true), (3, false)] {
                let mut limit = SizeLimit::new((), bytes_max, None);
                let checked = limit.check(first).and_then(|()| limit.check(rest));
                assert_eq!(checked.is_ok(), is_accepted, "cut at {cut}");
            }
        }
    }
}
