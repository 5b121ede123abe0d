//! Reading from a stream, with what must wait for more.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::frames::Frames;

/// Read at once while headers wait for their end.
const CHUNK_BYTES: usize = 4 << 10;

/// One connection's way in.
#[derive(Debug)]
pub(crate) struct Reader {
    frames: Frames,
    /// The bytes that were read and haven't gone on: usually nothing.
    held: Vec<u8>,
    /// So much of it may go on.
    ready: usize,
}

impl Reader {
    pub(crate) fn new() -> Reader {
        Reader {
            frames: Frames::Preface(0),
            held: Vec::new(),
            ready: 0,
        }
    }

    /// Whether the client speaks HTTP/2, as far as it has spoken.
    pub(crate) fn is_http2(&self) -> bool {
        self.frames.are_followed()
    }

    /// As the stream's own `poll_read`, with valid headers.
    pub(crate) fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.held.is_empty() {
            let before = out.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(context, out))?;
            let new = &mut out.filled_mut()[before..];
            let passed = self.frames.follow(new);
            self.held.extend_from_slice(&new[passed..]);
            out.set_filled(before + passed);
            if passed > 0 || self.held.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
        // Nothing in `out` would mean that the stream has ended.
        while self.ready == 0 {
            let mut chunk = [0; CHUNK_BYTES];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut chunk))?;
            self.held.extend_from_slice(chunk.filled());
            self.ready = match chunk.filled().len() {
                0 => self.held.len(),
                _ => self.frames.follow(&mut self.held),
            };
        }
        let count = self.ready.min(out.remaining());
        out.put_slice(&self.held[..count]);
        self.held.drain(..count);
        self.ready -= count;
        if self.held.is_empty() {
            self.held = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}
