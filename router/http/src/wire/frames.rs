//! HTTP/2's frames (RFC 9113, 4.1), as they come in.

use std::ops::Range;

use super::authority;

/// The first bytes of a client that speaks HTTP/2.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;
/// `h2` refuses larger frames; nobody told the client that it may send any.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Headers that a request may have, in the size that counts for HTTP/2, and so about the most of a block.
pub(crate) const HEADERS_BYTES_MAX: u32 = 64 << 10;
/// A block of headers with the heads of its frames and their padding. A longer one passes as it is.
const BLOCK_BYTES_MAX: usize = HEADERS_BYTES_MAX as usize + FRAME_BYTES_MAX;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Follows what one client sends.
#[derive(Debug)]
pub(super) enum Frames {
    /// So many bytes of the preface were there.
    Preface(usize),
    /// The next byte begins a frame.
    Between,
    /// So many bytes are to come of a frame without headers.
    Inside(usize),
    /// It isn't HTTP/2, or is beyond what is allowed.
    Other,
}

enum Found {
    /// A frame of another kind, of this length.
    Frame(usize),
    /// A block of headers.
    Block(Block),
    /// More bytes are needed.
    Part,
    Broken,
}

/// The place of a block of headers, in one frame or several.
struct Block {
    first: Range<usize>,
    /// Nearly always none.
    more: Vec<Range<usize>>,
    /// The end of the last frame.
    end: usize,
}

impl Frames {
    /// Whether it is HTTP/2, as far as is known.
    pub(super) fn are_followed(&self) -> bool {
        matches!(self, Frames::Between | Frames::Inside(_))
    }

    /// Makes the headers in these bytes valid, which come after all that went on before. So many of them may go on;
    /// the others must come again, with more behind them.
    pub(super) fn follow(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &mut bytes[at..];
            let (taken, next) = match self {
                Frames::Other => (rest.len(), Frames::Other),
                Frames::Preface(seen) => {
                    let expected = &PREFACE[*seen..];
                    let taken = rest.len().min(expected.len());
                    let next = match (rest[..taken] == expected[..taken], expected.len() - taken) {
                        (false, _) => Frames::Other,
                        (true, 0) => Frames::Between,
                        (true, _) => Frames::Preface(*seen + taken),
                    };
                    (taken, next)
                }
                Frames::Inside(left) => {
                    let taken = rest.len().min(*left);
                    (taken, Frames::inside(*left - taken))
                }
                Frames::Between => match found(rest) {
                    Found::Frame(length) => {
                        let taken = rest.len().min(length);
                        (taken, Frames::inside(length - taken))
                    }
                    Found::Block(block) => {
                        mend(rest, &block);
                        (block.end, Frames::Between)
                    }
                    Found::Part => return at,
                    Found::Broken => (0, Frames::Other),
                },
            };
            at += taken;
            *self = next;
        }
        at
    }

    fn inside(left: usize) -> Frames {
        match left {
            0 => Frames::Between,
            left => Frames::Inside(left),
        }
    }
}

fn mend(bytes: &mut [u8], block: &Block) {
    if block.more.is_empty() {
        return authority::mend(&mut bytes[block.first.clone()]);
    }
    let parts = || std::iter::once(&block.first).chain(&block.more);
    let mut whole: Vec<u8> = Vec::new();
    parts().for_each(|part| whole.extend_from_slice(&bytes[part.clone()]));
    authority::mend(&mut whole);
    let mut rest = &whole[..];
    for part in parts() {
        let (now, later) = rest.split_at(part.len());
        bytes[part.clone()].copy_from_slice(now);
        rest = later;
    }
}

/// The frame that begins here, with those that belong to it.
fn found(bytes: &[u8]) -> Found {
    let (mut first, mut more) = (None, Vec::new());
    let mut begin = 0;
    loop {
        let Some(head) = bytes.get(begin..begin + HEAD_BYTES) else {
            return Found::Part;
        };
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let (kind, flags) = (head[3], head[4]);
        let payload = begin + HEAD_BYTES..begin + HEAD_BYTES + length;
        match (kind, &first) {
            (HEADERS, None) | (CONTINUATION, Some(_)) => {}
            (_, None) => return Found::Frame(payload.end),
            (_, Some(_)) => return Found::Broken,
        }
        if length > FRAME_BYTES_MAX || payload.end > BLOCK_BYTES_MAX {
            return Found::Broken;
        }
        let Some(content) = bytes.get(payload.clone()) else {
            return Found::Part;
        };
        let Some(cut) = fragment(kind, flags, content) else {
            return Found::Broken;
        };
        let part = payload.start + cut.start..payload.start + cut.end;
        let end = payload.end;
        match first {
            None => first = Some(part),
            Some(_) => more.push(part),
        }
        if flags & END_HEADERS != 0 {
            return first.map_or(Found::Broken, |first| {
                Found::Block(Block { first, more, end })
            });
        }
        begin = end;
    }
}

/// The place of the block's bytes in the payload of a frame.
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

    /// All kinds of frames around blocks with this authority, some in pieces.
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

    /// The bytes that go on if they come in pieces of these lengths, in turn.
    fn passed(bytes: &[u8], lengths: &[usize]) -> Vec<u8> {
        let mut frames = Frames::Preface(0);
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
    fn authorities_are_mended_wherever_the_bytes_are_cut() {
        let (odd, mended) = (sent(b"http://[x]"), sent(b"aaaaaaaaaa"));
        for cut in 1..=odd.len() {
            assert!(passed(&odd, &[cut, odd.len()]) == mended, "cut at {cut}");
            assert!(passed(&odd, &[cut]) == mended, "pieces of {cut}");
        }
        let fine = sent(b"[::1]:2379");
        assert!(passed(&fine, &[7]) == fine);
    }

    #[test]
    fn only_headers_wait_for_more() {
        let mut frames = Frames::Preface(0);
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
    fn broken_frames_and_other_protocols_pass_unchanged() {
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
            let mut frames = Frames::Preface(0);
            let mut bytes = broken.clone();
            assert_eq!(frames.follow(&mut bytes), broken.len());
            assert!(bytes == broken && matches!(frames, Frames::Other));
        }
    }
}
