//! Scans incoming HTTP/2 frames (RFC 9113, section 4.1).

use std::borrow::Cow;

use super::authority::AuthorityEntries;

/// The HTTP/2 client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;
/// The offset of the stream ID in a frame's head.
const STREAM_AT: usize = 5;
const PRIORITY_BYTES: usize = 5;
/// The default maximum frame size. The server advertises no larger one, so `h2` rejects larger frames.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The maximum header list size of a request, as HTTP/2 counts it. It also roughly bounds a header block.
pub const HEADERS_BYTES_MAX: u32 = 64 << 10;
/// The maximum size of a header block, including frame headers and padding. A longer block passes through unchanged.
const BLOCK_BYTES_MAX: usize = HEADERS_BYTES_MAX as usize + FRAME_BYTES_MAX;
/// The maximum number of frames of a header block. Each read scans an incomplete block again, and `h2` accepts fewer.
const BLOCK_FRAMES_MAX: usize = 64;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The scanner of one client's input.
#[derive(Debug)]
pub(super) struct FrameScanner {
    state: ScanState,
    entries: AuthorityEntries,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScanState {
    /// This many bytes of the preface have been received.
    Preface(usize),
    /// This many bytes remain of a frame that carries no headers. With none, the next byte starts a frame.
    Frames(usize),
    /// The input is not HTTP/2 or exceeds the limits, and passes through unchanged.
    Other,
}

/// The frames that replace the next `replaced` bytes of the input.
pub(super) struct RepairedFrames {
    pub(super) replaced: usize,
    pub(super) frames: Vec<u8>,
}

enum ScannedFrame<'a> {
    /// A non-header frame of this length.
    Frame(usize),
    Block(HeaderBlock<'a>),
    /// More bytes are needed.
    Part,
    Broken,
}

/// A complete header block, in one or more frames.
struct HeaderBlock<'a> {
    /// The head of the HEADERS frame.
    head: &'a [u8],
    priority: &'a [u8],
    fragments: Vec<&'a [u8]>,
    /// The first fragment, which is nearly always the only one.
    first: &'a [u8],
    /// The end of the last frame.
    end: usize,
}

impl Default for FrameScanner {
    fn default() -> FrameScanner {
        FrameScanner {
            state: ScanState::Preface(0),
            entries: AuthorityEntries::default(),
        }
    }
}

impl FrameScanner {
    /// Whether the input so far is HTTP/2.
    pub(super) fn is_http2(&self) -> bool {
        matches!(self.state, ScanState::Frames(_))
    }

    /// Scans `bytes`, which continue the input already consumed. Returns the number of bytes that pass unchanged, and the
    /// replacement for the bytes after those, if any. The caller must pass the rest again.
    pub(super) fn scan(&mut self, bytes: &[u8]) -> (usize, Option<RepairedFrames>) {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            let skip = |length: usize| {
                let taken = rest.len().min(length);
                (taken, ScanState::Frames(length - taken))
            };
            let (taken, next) = match self.state {
                ScanState::Other => (rest.len(), ScanState::Other),
                ScanState::Preface(seen) => {
                    let expected = &PREFACE[seen..];
                    let taken = rest.len().min(expected.len());
                    let next = match (rest[..taken] == expected[..taken], expected.len() - taken) {
                        (false, _) => ScanState::Other,
                        (true, 0) => ScanState::Frames(0),
                        (true, _) => ScanState::Preface(seen + taken),
                    };
                    (taken, next)
                }
                ScanState::Frames(0) => match next_frame(rest) {
                    ScannedFrame::Frame(length) => skip(length),
                    ScannedFrame::Block(block) => match self.entries.repair(&block.fields()) {
                        Some(fields) => return (at, Some(block.with_fields(&fields))),
                        None => skip(block.end),
                    },
                    ScannedFrame::Part => break,
                    ScannedFrame::Broken => (0, ScanState::Other),
                },
                ScanState::Frames(left) => skip(left),
            };
            at += taken;
            self.state = next;
        }
        (at, None)
    }
}

impl HeaderBlock<'_> {
    fn fields(&self) -> Cow<'_, [u8]> {
        match self.fragments.is_empty() {
            true => Cow::Borrowed(self.first),
            false => Cow::Owned([self.first, &self.fragments.concat()].concat()),
        }
    }

    /// Returns the frames of this block with other fields, and without padding.
    fn with_fields(&self, fields: &[u8]) -> RepairedFrames {
        let payload = [self.priority, fields].concat();
        let (mut kind, mut flags) = (HEADERS, self.head[4] & !(PADDED | END_HEADERS));
        let (mut frames, mut pieces) = (Vec::new(), payload.chunks(FRAME_BYTES_MAX));
        while let Some(piece) = pieces.next() {
            let end = if pieces.len() == 0 { END_HEADERS } else { 0 };
            frames.extend_from_slice(&(piece.len() as u32).to_be_bytes()[1..]);
            frames.extend([kind, flags | end]);
            frames.extend_from_slice(&self.head[STREAM_AT..]);
            frames.extend_from_slice(piece);
            (kind, flags) = (CONTINUATION, 0);
        }
        let replaced = self.end;
        RepairedFrames { replaced, frames }
    }
}

/// Parses the frame at the start of `bytes`, with its CONTINUATION frames.
fn next_frame(bytes: &[u8]) -> ScannedFrame<'_> {
    let mut block = HeaderBlock {
        head: &[],
        priority: &[],
        fragments: Vec::new(),
        first: &[],
        end: 0,
    };
    for number in 0..BLOCK_FRAMES_MAX {
        let start = block.end + HEAD_BYTES;
        let Some(head) = bytes.get(block.end..start) else {
            return ScannedFrame::Part;
        };
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let (kind, flags) = (head[3], head[4]);
        block.end = start + length;
        match (number, kind) {
            (0, HEADERS) => block.head = head,
            (0, _) => return ScannedFrame::Frame(block.end),
            (_, CONTINUATION) if head[STREAM_AT..] == block.head[STREAM_AT..] => {}
            _ => return ScannedFrame::Broken,
        }
        if length > FRAME_BYTES_MAX || block.end > BLOCK_BYTES_MAX {
            return ScannedFrame::Broken;
        }
        let Some(payload) = bytes.get(start..block.end) else {
            return ScannedFrame::Part;
        };
        if number > 0 {
            block.fragments.push(payload);
        } else if let Some(parts) = split_headers(flags, payload) {
            (block.priority, block.first) = parts;
        } else {
            return ScannedFrame::Broken;
        }
        if flags & END_HEADERS != 0 {
            return ScannedFrame::Block(block);
        }
    }
    ScannedFrame::Broken
}

/// Returns the priority and the header block fragment in the payload of a HEADERS frame.
fn split_headers(flags: u8, mut payload: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    let has_priority = flags & PRIORITY != 0;
    payload.split_at_checked(if has_priority { PRIORITY_BYTES } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    #[test]
    fn only_incomplete_header_blocks_are_buffered() {
        let mut frames = FrameScanner::default();
        let begun = [PREFACE, &frame(0, 0, &[7; 1000])[..500]].concat();
        assert_eq!(frames.scan(&begun).0, begun.len());
        assert!(frames.is_http2());
        assert_eq!(frames.scan(&[7; 509]).0, 509);
        let headers = frame(HEADERS, END_HEADERS, b"\x41\x01x");
        assert_eq!(frames.scan(&headers[..headers.len() - 1]).0, 0);
        assert_eq!(frames.scan(&headers).0, headers.len());
    }

    #[test]
    fn malformed_frames_and_other_protocols_pass_unchanged() {
        let block = b"\x41\x08http://x";
        let headers = frame(HEADERS, END_HEADERS, block);
        let too_long = [0, 64, 1, HEADERS, END_HEADERS, 0, 0, 0, 1];
        let other_stream = [0, 0, 0, CONTINUATION, END_HEADERS, 0, 0, 0, 3];
        let begun = frame(HEADERS, 0, block);
        let large = frame(CONTINUATION, 0, &[0x84; FRAME_BYTES_MAX]);
        let empty = frame(CONTINUATION, 0, &[]);
        let padded = frame(HEADERS, END_HEADERS | PADDED, &[9, 1]);
        let prioritized = frame(HEADERS, END_HEADERS | PRIORITY, &[9]);
        for broken in [
            [b"GET / HTTP/1.1\r\n\r\n", &headers[..]].concat(),
            [PREFACE, &begun, &headers].concat(),
            [PREFACE, &begun, &other_stream].concat(),
            [PREFACE, &padded, &headers].concat(),
            [PREFACE, &prioritized, &headers].concat(),
            [PREFACE, &too_long, &headers].concat(),
            [PREFACE, &begun, &large.repeat(5)].concat(),
            [PREFACE, &begun, &empty.repeat(BLOCK_FRAMES_MAX)].concat(),
        ] {
            let mut frames = FrameScanner::default();
            assert_eq!(frames.scan(&broken).0, broken.len());
            assert_eq!(frames.state, ScanState::Other);
        }
    }
}
