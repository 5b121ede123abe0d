//! A decoder for the HPACK Huffman code (RFC 7541, appendix B), which is canonical.

/// The symbols with codes of at most 15 bits, in code order. No other symbol is valid in an authority.
const SYMBOLS: &[u8; 95] = b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz\
    &*,;XZ!\"()?'+|#>\0$@[]~^}<`{";
/// The number of codes of each length, from 1 to 30 bits.
const COUNTS: [u32; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 4,
];
/// The position of the end-of-string symbol in code order. A string must not contain it.
const END_OF_STRING: u32 = 256;

/// Decodes a string, with a zero for each symbol outside [`SYMBOLS`]. Returns `None` if the encoding is invalid.
pub(super) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 8 / 5);
    // `first` is the lowest code with `bits + 1` bits, and `skipped` is the number of shorter codes.
    let (mut code, mut bits, mut first, mut skipped) = (0, 0, 0, 0);
    for byte in coded {
        for place in (0..8).rev() {
            code = (code << 1) | u32::from((byte >> place) & 1);
            let count = *COUNTS.get(bits)?;
            if code - first >= count {
                (bits, first, skipped) = (bits + 1, (first + count) << 1, skipped + count);
                continue;
            }
            match skipped + code - first {
                END_OF_STRING => return None,
                symbol => text.push(SYMBOLS.get(symbol as usize).copied().unwrap_or(0)),
            }
            (code, bits, first, skipped) = (0, 0, 0, 0);
        }
    }
    // The last byte must be padded with ones.
    (bits < 8 && code == (1 << bits) - 1).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rfc_examples_are_decoded() {
        // RFC 7541, C.4.1 to C.4.3 and C.6.1.
        let examples: [(&[u8], &str); 4] = [
            (
                b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
                "www.example.com",
            ),
            (b"\xa8\xeb\x10\x64\x9c\xbf", "no-cache"),
            (b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf", "custom-value"),
            (
                b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3",
                "https://www.example.com",
            ),
        ];
        for (coded, text) in examples {
            assert_eq!(decode(coded).as_deref(), Some(text.as_bytes()));
        }
        assert_eq!(decode(b""), Some(Vec::new()));
        assert_eq!(decode(b"\xff\xff\xff\xf3"), Some(vec![0]), "a line feed");
        assert_eq!(decode(b"\xff\xff\xff\xff"), None, "contains the EOS symbol");
        assert_eq!(decode(b"\x18"), None, "padded with zeros");
    }

    #[test]
    fn the_code_is_complete() {
        assert_eq!(COUNTS.iter().sum::<u32>(), END_OF_STRING + 1);
        let space = COUNTS.iter().fold(0, |space, count| 2 * space + count);
        assert_eq!(space, 1 << COUNTS.len());
    }
}
