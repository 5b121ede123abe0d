//! Scans incoming HTTP/2 frames (RFC 9113, section 4.1).

use std::ops::Range;

use super::authority;

/// The HTTP/2 client connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;
/// The default maximum frame size. The server advertises no larger one, so `h2` rejects larger frames.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The maximum header list size of a request, as HTTP/2 counts it. It also roughly bounds a header block.
pub(crate) const HEADERS_BYTES_MAX: u32 = 64 << 10;
/// The maximum size of a header block, including frame headers and padding. A longer block passes through unchanged.
const BLOCK_BYTES_MAX: usize = HEADERS_BYTES_MAX as usize + FRAME_BYTES_MAX;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The state of the scanner for one client's input.
#[derive(Debug)]
pub(super) enum FrameScanner {
    /// This many bytes of the preface have been received.
    Preface(usize),
    /// The next byte starts a frame.
    Between,
    /// This many bytes remain of a frame that carries no headers.
    Inside(usize),
    /// The input is not HTTP/2 or exceeds the limits, and passes through unchanged.
    Other,
}

enum ScannedFrame {
    /// A non-header frame of this length.
    Frame(usize),
    /// A complete header block.
    Block(Block),
    /// More bytes are needed.
    Part,
    Broken,
}

/// The byte ranges of a header block, in one or more frames.
struct Block {
    first: Range<usize>,
    /// The fragments in CONTINUATION frames, which are rare.
    more: Vec<Range<usize>>,
    /// The end of the last frame.
    end: usize,
}

impl FrameScanner {
    /// Whether the input so far is HTTP/2.
    pub(super) fn are_followed(&self) -> bool {
        matches!(self, FrameScanner::Between | FrameScanner::Inside(_))
    }

    /// Repairs the headers in `bytes`, which continue the input already consumed. Returns the number of bytes that may
    /// be forwarded. The caller must pass the rest again with more input.
    pub(super) fn follow(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &mut bytes[at..];
            let (taken, next) = match self {
                FrameScanner::Other => (rest.len(), FrameScanner::Other),
                FrameScanner::Preface(seen) => {
                    let expected = &PREFACE[*seen..];
                    let taken = rest.len().min(expected.len());
                    let next = match (rest[..taken] == expected[..taken], expected.len() - taken) {
                        (false, _) => FrameScanner::Other,
                        (true, 0) => FrameScanner::Between,
                        (true, _) => FrameScanner::Preface(*seen + taken),
                    };
                    (taken, next)
                }
                FrameScanner::Inside(left) => {
                    let taken = rest.len().min(*left);
                    (taken, FrameScanner::inside(*left - taken))
                }
                FrameScanner::Between => match found(rest) {
                    ScannedFrame::Frame(length) => {
                        let taken = rest.len().min(length);
                        (taken, FrameScanner::inside(length - taken))
                    }
                    ScannedFrame::Block(block) => {
                        repair(rest, &block);
                        (block.end, FrameScanner::Between)
                    }
                    ScannedFrame::Part => return at,
                    ScannedFrame::Broken => (0, FrameScanner::Other),
                },
            };
            at += taken;
            *self = next;
        }
        at
    }

    fn inside(left: usize) -> FrameScanner {
        match left {
            0 => FrameScanner::Between,
            left => FrameScanner::Inside(left),
        }
    }
}

fn repair(bytes: &mut [u8], block: &Block) {
    if block.more.is_empty() {
        return authority::repair(&mut bytes[block.first.clone()]);
    }
    let parts = || std::iter::once(&block.first).chain(&block.more);
    let mut whole: Vec<u8> = Vec::new();
    parts().for_each(|part| whole.extend_from_slice(&bytes[part.clone()]));
    authority::repair(&mut whole);
    let mut rest = &whole[..];
    for part in parts() {
        let (now, later) = rest.split_at(part.len());
        bytes[part.clone()].copy_from_slice(now);
        rest = later;
    }
}

/// Parses the frame at the start of `bytes`, with its CONTINUATION frames.
fn found(bytes: &[u8]) -> ScannedFrame {
    let (mut first, mut more) = (None, Vec::new());
    let mut begin = 0;
    loop {
        let Some(head) = bytes.get(begin..begin + HEAD_BYTES) else {
            return ScannedFrame::Part;
        };
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let (kind, flags) = (head[3], head[4]);
        let payload = begin + HEAD_BYTES..begin + HEAD_BYTES + length;
        match (kind, &first) {
            (HEADERS, None) | (CONTINUATION, Some(_)) => {}
            (_, None) => return ScannedFrame::Frame(payload.end),
            (_, Some(_)) => return ScannedFrame::Broken,
        }
        if length > FRAME_BYTES_MAX || payload.end > BLOCK_BYTES_MAX {
            return ScannedFrame::Broken;
        }
        let Some(content) = bytes.get(payload.clone()) else {
            return ScannedFrame::Part;
        };
        let Some(cut) = fragment(kind, flags, content) else {
            return ScannedFrame::Broken;
        };
        let part = payload.start + cut.start..payload.start + cut.end;
        let end = payload.end;
        match first {
            None => first = Some(part),
            Some(_) => more.push(part),
        }
        if flags & END_HEADERS != 0 {
            return first.map_or(ScannedFrame::Broken, |first| {
                ScannedFrame::Block(Block { first, more, end })
            });
        }
        begin = end;
    }
}

/// Returns the range of the header block fragment in a frame's payload.
fn fragment(kind: u8, flags: u8, payload: &[u8]) -> Option<Range<usize>> {
    let (mut start, mut end) = (0, payload.len());
    if kind == HEADERS && flags & PADDED != 0 {
        start += 1;
        end = end.checked_sub(usize::from(*payload.first()?))?;
    }
    if kind == HEADERS && flags & PRIORITY != 0 {
        start += 5;
    }
    (start <= end).then_some(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn block(authority: &[u8]) -> Vec<u8> {
        let head = [0x83, 0x86, 0x41, authority.len() as u8];
        [&head, authority, b"\x84"].concat()
    }

    /// Returns a mix of frames and header blocks with this authority, including a fragmented block.
    fn sent(authority: &[u8]) -> Vec<u8> {
        let block = block(authority);
        let padded = [&[3], &block[..], &[0; 3]].concat();
        let both = [&[2, 0, 0, 0, 0, 7], &block[..], &[0; 2]].concat();
        let cut = block.len() / 2;
        [
            PREFACE,
            &frame(4, 0, &[]),
            &frame(HEADERS, END_HEADERS, &block),
            &frame(0, 1, &[0x41; 40]),
            &frame(HEADERS, END_HEADERS | PADDED, &padded),
            &frame(HEADERS, END_HEADERS | PADDED | PRIORITY, &both),
            &frame(HEADERS, 0, &block[..cut]),
            &frame(CONTINUATION, 0, &[]),
            &frame(CONTINUATION, END_HEADERS, &block[cut..]),
            &frame(6, 0, &[0; 8]),
        ]
        .concat()
    }

    /// Returns the bytes that are forwarded when the input arrives in chunks that cycle through `lengths`.
    fn passed(bytes: &[u8], lengths: &[usize]) -> Vec<u8> {
        let mut frames = FrameScanner::Preface(0);
        let (mut rest, mut waiting, mut passed) = (bytes, Vec::new(), Vec::new());
        for length in lengths.iter().cycle() {
            if rest.is_empty() {
                break;
            }
            let (now, later) = rest.split_at(rest.len().min(*length));
            waiting.extend_from_slice(now);
            let count = frames.follow(&mut waiting);
            passed.extend(waiting.drain(..count));
            rest = later;
        }
        passed.extend(waiting);
        passed
    }

    #[test]
    fn authorities_are_repaired_at_any_chunk_boundary() {
        let (odd, repaired) = (sent(b"http://[x]"), sent(b"aaaaaaaaaa"));
        for cut in 1..=odd.len() {
            assert!(
                passed(&odd, &[cut, odd.len()]) == repaired,
                "split at {cut}"
            );
            assert!(passed(&odd, &[cut]) == repaired, "chunks of {cut}");
        }
        let fine = sent(b"[::1]:2379");
        assert!(passed(&fine, &[7]) == fine);
    }

    #[test]
    fn only_incomplete_header_blocks_are_buffered() {
        let mut frames = FrameScanner::Preface(0);
        let mut begun = [PREFACE, &frame(0, 0, &[7; 1000])[..500]].concat();
        assert_eq!(frames.follow(&mut begun), begun.len());
        assert!(frames.are_followed());
        assert_eq!(frames.follow(&mut [7; 509]), 509);
        let mut headers = frame(HEADERS, END_HEADERS, &block(b"x"));
        let end = headers.len();
        assert_eq!(frames.follow(&mut headers[..end - 1]), 0);
        assert_eq!(frames.follow(&mut headers), end);
    }

    #[test]
    fn malformed_frames_and_other_protocols_pass_unchanged() {
        let block = block(b"http://x");
        let headers = frame(HEADERS, END_HEADERS, &block);
        let too_long = [0, 64, 1, HEADERS, END_HEADERS, 0, 0, 0, 1];
        let endless = frame(HEADERS, 0, &[0x84; FRAME_BYTES_MAX]);
        let more = frame(CONTINUATION, 0, &[0x84; FRAME_BYTES_MAX]);
        for broken in [
            [b"GET / HTTP/1.1\r\n\r\n", &headers[..]].concat(),
            [PREFACE, &frame(HEADERS, 0, &block), &headers].concat(),
            [
                PREFACE,
                &frame(HEADERS, END_HEADERS | PADDED, &[9, 1]),
                &headers,
            ]
            .concat(),
            [
                PREFACE,
                &frame(HEADERS, END_HEADERS | PRIORITY, &[9]),
                &headers,
            ]
            .concat(),
            [PREFACE, &too_long, &headers].concat(),
            [PREFACE, &endless, &more.repeat(5), &headers].concat(),
        ] {
            let mut frames = FrameScanner::Preface(0);
            let mut bytes = broken.clone();
            assert_eq!(frames.follow(&mut bytes), broken.len());
            assert!(bytes == broken && matches!(frames, FrameScanner::Other));
        }
    }
}
