//! Replaces an invalid `:authority` in a header block (HPACK, RFC 7541).

use std::borrow::Cow;
use std::ops::Range;

use http::uri::Authority;

use super::huffman;

const NAME: &[u8] = b":authority";
/// The Huffman encoding of [`NAME`], which is unique.
const CODED_NAME: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// The index of the name in the static table.
const STATIC_INDEX: usize = 1;
/// The index of the newest entry of the dynamic table.
const NEWEST_INDEX: usize = 62;

/// Marks the entries of the dynamic table that have the name `:authority`, with the newest in the lowest bit.
///
/// An eviction changes no index, and `h2` rejects the index of an evicted entry, so sizes need no tracking. The table has
/// at most 4,096 bytes, and an entry at least 32.
#[derive(Debug, Default)]
pub(super) struct AuthorityEntries(u128);

/// A string literal in a header block.
struct StringLiteral<'a> {
    /// The range of the literal with its length prefix.
    at: Range<usize>,
    bytes: &'a [u8],
    /// Whether the string is Huffman-encoded.
    is_coded: bool,
}

impl AuthorityEntries {
    /// Reads the next header block of the connection. If the block has an invalid literal `:authority`, returns a copy with
    /// a valid value of the same decoded length. Later requests may refer to the resulting table entry.
    pub(super) fn repair(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let (mut repaired, mut copied, mut at) = (Vec::new(), 0, 0);
        while let Some((end, authority)) = self.field(block, at) {
            if let Some(value) = authority
                && let Some(length) = value.invalid_length()
            {
                repaired.extend_from_slice(&block[copied..value.at.start]);
                write_placeholder(length, &mut repaired);
                copied = end;
            }
            at = end;
        }
        (copied > 0).then(|| [&repaired, &block[copied..]].concat())
    }

    /// Returns the end of the field at `at`, and its value if that is a literal `:authority`. Returns `None` at the end of
    /// the block or for a malformed field.
    fn field<'a>(
        &mut self,
        block: &'a [u8],
        at: usize,
    ) -> Option<(usize, Option<StringLiteral<'a>>)> {
        let (bits, adds_entry) = match *block.get(at)? {
            // An indexed header field.
            0x80.. => return Some((integer(block, at, 7)?.1, None)),
            // A literal with incremental indexing.
            0x40.. => (6, true),
            // A dynamic table size update.
            0x20.. => return Some((integer(block, at, 5)?.1, None)),
            // A literal without indexing, or never indexed.
            _ => (4, false),
        };
        let (index, mut at) = integer(block, at, bits)?;
        let is_authority = match index.checked_sub(NEWEST_INDEX) {
            Some(age) => age < u128::BITS as usize && (self.0 >> age) & 1 == 1,
            None if index > 0 => index == STATIC_INDEX,
            None => {
                let name = literal(block, at)?;
                at = name.at.end;
                name.bytes == if name.is_coded { CODED_NAME } else { NAME }
            }
        };
        let value = literal(block, at)?;
        if adds_entry {
            self.0 = (self.0 << 1) | u128::from(is_authority);
        }
        Some((value.at.end, is_authority.then_some(value)))
    }
}

impl StringLiteral<'_> {
    /// Returns the decoded length if the string is not a valid authority. No valid one is empty, so an empty string stays.
    fn invalid_length(&self) -> Option<usize> {
        let text = match self.is_coded {
            true => Cow::Owned(huffman::decode(self.bytes)?),
            false => Cow::Borrowed(self.bytes),
        };
        (!text.is_empty() && Authority::try_from(&text[..]).is_err()).then_some(text.len())
    }
}

/// Appends a string literal of `length` letters.
fn write_placeholder(length: usize, out: &mut Vec<u8>) {
    out.push(length.min(0x7f) as u8);
    if let Some(mut rest) = length.checked_sub(0x7f) {
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }
    out.resize(out.len() + length, b'a');
}

fn literal(block: &[u8], at: usize) -> Option<StringLiteral<'_>> {
    let (length, start) = integer(block, at, 7)?;
    Some(StringLiteral {
        at: at..start + length,
        bytes: block.get(start..start + length)?,
        is_coded: block[at] & 0x80 != 0,
    })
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

    fn repaired(block: &[u8]) -> Option<Vec<u8>> {
        AuthorityEntries::default().repair(block)
    }

    fn plain(first: u8, value: &[u8]) -> Vec<u8> {
        assert!(value.len() < 127);
        [&[first, value.len() as u8], value].concat()
    }

    #[test]
    fn only_an_invalid_authority_is_replaced() {
        // The authority follows a table size update, `:method: POST` and a literal path, and precedes `te: trailers`.
        let before = [&b"\x3f\xe1\x1f\x83"[..], &plain(0x44, b"/a/b")].concat();
        let after = [&b"\x40"[..], b"\x02te\x08trailers"].concat();
        let odd = b"#initially=[http://127.0.0.1:2379]";
        for first in [0x41, 0x01, 0x11] {
            let block = |value: &[u8]| [&before[..], &plain(first, value), &after].concat();
            assert_eq!(repaired(&block(odd)), Some(block(&[b'a'; 34])));
            for fine in ["127.0.0.1:2379", "[::1]:2379", "etcd-0.etcd"] {
                assert_eq!(repaired(&block(fine.as_bytes())), None);
            }
        }
        assert_eq!(repaired(&plain(0x44, odd)), None);
        assert_eq!(huffman::decode(CODED_NAME).as_deref(), Some(NAME));
    }

    #[test]
    fn a_name_is_followed_through_the_dynamic_table() {
        let mut entries = AuthorityEntries::default();
        assert_eq!(entries.repair(b"\x41\x01a\x44\x01/\x04\x01/"), None);
        // Index 62 is `:path`, and index 63 is `:authority`.
        assert_eq!(entries.repair(b"\x0f\x2f\x01/"), None);
        assert_eq!(entries.repair(b"\x0f\x30\x01/").unwrap(), b"\x0f\x30\x01a");
    }

    #[test]
    fn malformed_header_blocks_are_unchanged() {
        let whole = plain(0x41, b"#initially=[]");
        for end in 0..whole.len() {
            assert_eq!(repaired(&whole[..end]), None);
        }
        for broken in [
            &b"\x41\x7f\xff\xff\xff\xff\xff\xff/"[..],
            b"\x41\xff",
            b"\x41\x00",
            b"\x41\x81\x00",
            b"\xff\xff\xff\xff\xff\xff\x41\x01/",
        ] {
            assert_eq!(repaired(broken), None);
        }
    }
}
