//! Reads from a stream and buffers incomplete header blocks.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::frames::FrameScanner;

/// The read size while a header block is incomplete.
const CHUNK_BYTES: usize = 4 << 10;

/// The read side of one connection.
#[derive(Debug)]
pub(crate) struct Reader {
    frames: FrameScanner,
    /// The bytes that were read but not yet forwarded. Usually empty.
    held: Vec<u8>,
    /// The number of bytes of `held` that may be forwarded.
    ready: usize,
}

impl Reader {
    pub(crate) fn new() -> Reader {
        Reader {
            frames: FrameScanner::Preface(0),
            held: Vec::new(),
            ready: 0,
        }
    }

    /// Whether the client's input so far is HTTP/2.
    pub(crate) fn is_http2(&self) -> bool {
        self.frames.are_followed()
    }

    /// Reads like the stream's own `poll_read`, but repairs headers.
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
        // Keep reading, because returning with `out` empty would signal EOF.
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
