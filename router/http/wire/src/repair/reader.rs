//! Reads from a stream and buffers incomplete header blocks.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::frames::{FrameScanner, RepairedFrames};

/// The read size while a header block is incomplete.
const CHUNK_BYTES: usize = 4 << 10;

/// The read side of one connection, which repairs HTTP/2 headers.
#[derive(Debug, Default)]
pub(crate) struct RepairingReader {
    frames: FrameScanner,
    /// The bytes that were read but not yet forwarded. Usually empty.
    held: Vec<u8>,
    /// The number of bytes of `held` that may be forwarded.
    ready: usize,
}

impl RepairingReader {
    /// Whether the client's input so far is HTTP/2.
    pub(crate) fn is_http2(&self) -> bool {
        self.frames.is_http2()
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
            let new = &out.filled()[before..];
            let (passed, repaired) = self.frames.scan(new);
            self.held.extend_from_slice(&new[passed..]);
            out.set_filled(before + passed);
            self.replace(repaired);
            if passed > 0 || self.held.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
        // Keep reading, because returning with `out` empty would signal EOF.
        while self.ready == 0 {
            let mut chunk = [0; CHUNK_BYTES];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut chunk))?;
            if chunk.filled().is_empty() {
                self.ready = self.held.len();
                break;
            }
            self.held.extend_from_slice(chunk.filled());
            let (passed, repaired) = self.frames.scan(&self.held);
            self.ready = passed;
            self.replace(repaired);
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

    /// Applies a repair to the bytes after the ready ones, and scans the rest of the held bytes.
    fn replace(&mut self, mut repaired: Option<RepairedFrames>) {
        if repaired.is_none() {
            return;
        }
        let input = self.held.split_off(self.ready);
        let mut rest = &input[..];
        while let Some(RepairedFrames { replaced, frames }) = repaired {
            let passed;
            (passed, repaired) = self.frames.scan(&rest[replaced..]);
            self.held.extend(frames);
            self.held.extend_from_slice(&rest[replaced..][..passed]);
            rest = &rest[replaced + passed..];
        }
        self.ready = self.held.len();
        self.held.extend_from_slice(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream that delivers its bytes in reads of one size.
    struct ChunkedInput<'a>(&'a [u8], usize);

    impl AsyncRead for ChunkedInput<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let (now, later) = self
                .0
                .split_at(self.0.len().min(self.1).min(out.remaining()));
            out.put_slice(now);
            self.0 = later;
            Poll::Ready(Ok(()))
        }
    }

    fn forwarded(frames: &[u8], read_bytes: usize) -> Vec<u8> {
        const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        let input = [PREFACE, frames].concat();
        let (mut input, mut all) = (ChunkedInput(&input, read_bytes), Vec::new());
        let mut reader = RepairingReader::default();
        let mut context = Context::from_waker(std::task::Waker::noop());
        loop {
            let mut out = [0; 300];
            let mut out = ReadBuf::new(&mut out);
            assert!(
                reader
                    .poll_read(&mut input, &mut context, &mut out)
                    .is_ready()
            );
            match out.filled() {
                [] => return all.split_off(PREFACE.len()),
                read => all.extend_from_slice(read),
            }
        }
    }

    /// The output does not depend on the size of the reads, and needs no second repair.
    #[test]
    fn fuzz_http2_header_repair() {
        let frame = |kind: u8, flags: u8, payload: &[u8]| {
            [
                &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1],
                payload,
            ]
            .concat()
        };
        let valid = [
            frame(4, 0, b""),
            frame(
                1,
                4,
                b"\x3f\xe1\x1f\x83\x40\x0a:authority\x07a:1,b:2\x44\x01/",
            ),
            frame(0, 1, b"\x41\x01/"),
            frame(
                1,
                0x2c,
                b"\x02\0\0\0\0\x07\x0f\x30\x85\xff\xfe\x1f\xff\xc3\0\0",
            ),
            frame(1, 1, b"\x10\x88\xb8\x3b\x53\x39\xec\x32"),
            frame(9, 4, b"\x7d\x7f\x86\x9d\x29\xad\x17\x18\x63\xbf"),
        ];
        caucus_fuzz::Fuzzer::new([valid.concat()])
            .memory_mib_max(1)
            .run(|frames| {
                let repaired = forwarded(frames, usize::MAX);
                assert!(forwarded(frames, 1 + frames.len() % 23) == repaired);
                assert!(forwarded(&repaired, usize::MAX) == repaired);
                repaired != frames
            });
    }
}
