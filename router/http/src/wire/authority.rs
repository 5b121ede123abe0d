//! Rewrites an invalid `:authority` in a header block (HPACK, RFC 7541).

use std::ops::Range;

use http::uri::Authority;

use super::huffman;

/// Longer values are left unchanged to bound the decoding cost. No realistic endpoint list is that long.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// The index of `:authority` in HPACK's static table. Encoders prefer it to a dynamic entry with the same name.
const AUTHORITY: usize = 1;

/// A string literal in a header block.
struct Text {
    at: Range<usize>,
    /// Whether the string is Huffman-encoded.
    is_coded: bool,
}

/// Replaces each invalid literal `:authority` in a block with a valid one of the same encoded and decoded length. Later
/// requests refer to the resulting dynamic table entry.
pub(super) fn repair(block: &mut [u8]) {
    let mut at = 0;
    while let Some((end, authority)) = field(block, at) {
        if let Some(text) = authority.filter(|text| text.at.len() <= VALUE_BYTES_MAX) {
            let value = &mut block[text.at];
            match text.is_coded {
                false if is_invalid(value) => value.fill(b'a'),
                true => repair_coded(value),
                false => {}
            }
        }
        at = end;
    }
}

fn repair_coded(value: &mut [u8]) {
    if let Some(text) = huffman::decode(value).filter(|text| is_invalid(text)) {
        huffman::fill(value, text.len());
    }
}

fn is_invalid(value: &[u8]) -> bool {
    Authority::try_from(value).is_err()
}

/// Returns the end of the field at `at`, and its value if it is an `:authority`. Returns `None` at the end of the block
/// or for a malformed field.
fn field(block: &[u8], at: usize) -> Option<(usize, Option<Text>)> {
    let first = *block.get(at)?;
    let (bits, has_value) = match first {
        // An indexed header field.
        0x80.. => (7, false),
        // A literal with incremental indexing.
        0x40.. => (6, true),
        // A dynamic table size update.
        0x20.. => (5, false),
        // A literal without indexing, or never indexed.
        _ => (4, true),
    };
    let (name, mut at) = integer(block, at, bits)?;
    if !has_value {
        return Some((at, None));
    }
    if name == 0 {
        at = text(block, at)?.at.end;
    }
    let value = text(block, at)?;
    Some((value.at.end, (name == AUTHORITY).then_some(value)))
}

fn text(block: &[u8], at: usize) -> Option<Text> {
    let is_coded = block.get(at)? & 0x80 != 0;
    let (length, at) = integer(block, at, 7)?;
    let at = at..at + length;
    (at.end <= block.len()).then_some(Text { at, is_coded })
}

/// Decodes an integer with a `bits`-bit prefix (RFC 7541, section 5.1), and returns it with its end offset.
fn integer(block: &[u8], at: usize, bits: u32) -> Option<(usize, usize)> {
    let most = (1 << bits) - 1;
    let mut value = usize::from(*block.get(at)?) & most;
    if value < most {
        return Some((value, at + 1));
    }
    for (n, byte) in block[at + 1..].iter().take(4).enumerate() {
        value += usize::from(byte & 0x7f) << (7 * n);
        if byte & 0x80 == 0 {
            return Some((value, at + n + 2));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(block: &[u8]) -> Vec<u8> {
        let mut repaired = block.to_vec();
        repair(&mut repaired);
        repaired
    }

    fn plain(first: u8, value: &[u8]) -> Vec<u8> {
        assert!(value.len() < 127);
        [&[first, value.len() as u8], value].concat()
    }

    #[test]
    fn an_invalid_authority_is_replaced() {
        // The authority follows a table size update, `:method: POST` and a literal path, and precedes `te: trailers`.
        let before = [&b"\x3f\xe1\x1f\x83"[..], &plain(0x44, b"/a/b")].concat();
        let after = [&b"\x40"[..], b"\x02te\x08trailers"].concat();
        let odd = b"#initially=[http://127.0.0.1:2379]";
        for first in [0x41, 0x01, 0x11] {
            let block = |value: &[u8]| [&before[..], &plain(first, value), &after].concat();
            assert_eq!(repaired(&block(odd)), block(&[b'a'; 34]));
            for fine in ["127.0.0.1:2379", "[::1]:2379", "etcd-0.etcd"] {
                let block = block(fine.as_bytes());
                assert_eq!(repaired(&block), block);
            }
        }
        // The same value in another field is unchanged.
        let path = plain(0x44, odd);
        assert_eq!(repaired(&path), path);
    }

    #[test]
    fn a_huffman_encoded_authority_keeps_both_lengths() {
        // `https://www.example.com`, RFC 7541, C.6.1.
        let odd = b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
        let block = [&[0x41, 0x80 | odd.len() as u8], &odd[..], b"\x86"].concat();
        let after = repaired(&block);
        assert_eq!(after.len(), block.len());
        assert_eq!((&after[..2], after.last()), (&block[..2], Some(&0x86)));
        let text = huffman::decode(&after[2..19]).expect("a code");
        assert_eq!(text.len(), "https://www.example.com".len());
        assert!(!is_invalid(&text));
        // `www.example.com`, C.4.1.
        let fine = b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(repaired(fine), fine);
    }

    #[test]
    fn multi_byte_lengths_are_decoded() {
        let length = 300;
        // The length is 127 + 173, with two continuation bytes.
        let block = |byte| [&b"\x41\x7f\xad\x01"[..], &vec![byte; length], b"\x86"].concat();
        assert_eq!(repaired(&block(b'/')), block(b'a'));
    }

    #[test]
    fn malformed_header_blocks_are_unchanged() {
        let whole = plain(0x41, b"#initially=[]");
        for end in 0..whole.len() {
            assert_eq!(repaired(&whole[..end]), whole[..end]);
        }
        for broken in [
            &b"\x41\x7f\xff\xff\xff\xff\xff\xff/"[..],
            b"\x41\xff",
            b"\x41\x00",
            b"\x41\x81\x00",
            b"\xff\xff\xff\xff\xff\xff\x41\x01/",
        ] {
            assert_eq!(repaired(broken), broken);
        }
    }
}
