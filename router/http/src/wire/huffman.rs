//! The subset of the HPACK Huffman code (RFC 7541, appendix B) that an authority needs.

/// For each code length in bits, the first code and the symbols in code order. Longer codes are omitted, because their
/// symbols rarely occur in text.
const CODES: [(u32, u32, &[u8]); 10] = [
    (5, 0x0, b"012aceiost"),
    (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xf8, b"&*,;XZ"),
    (10, 0x3f8, b"!\"()?"),
    (11, 0x7fa, b"'+|"),
    (12, 0xffa, b"#>"),
    (13, 0x1ff8, b"\0$@[]~"),
    (14, 0x3ffc, b"^}"),
    (15, 0x7ffc, b"<`{"),
];

/// The letter `a`, with a 5-bit code, the shortest length.
const SHORT: (u32, u32) = (5, 0x3);
/// The tilde, with a 13-bit code.
const LONG: (u32, u32) = (13, 0x1ffd);

/// Decodes a string. Returns `None` if the encoding is invalid or has symbols outside `CODES`.
pub(super) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 8 / 5);
    let (mut code, mut bits) = (0, 0);
    for byte in coded {
        for place in (0..8).rev() {
            code = (code << 1) | u32::from((byte >> place) & 1);
            bits += 1;
            if let Some(letter) = letter(bits, code) {
                text.push(letter);
                (code, bits) = (0, 0);
            } else if bits > 15 {
                return None;
            }
        }
    }
    // The last byte must be padded with ones.
    (bits < 8 && code == (1 << bits) - 1).then_some(text)
}

fn letter(bits: u32, code: u32) -> Option<u8> {
    let (_, first, letters) = CODES.iter().find(|(length, ..)| *length == bits)?;
    letters.get(code.checked_sub(*first)? as usize).copied()
}

/// Fills `coded` with the encoding of `letters` characters: first tildes, then `a`s. Returns `false` if there are too
/// many or too few characters for its length.
pub(super) fn fill(coded: &mut [u8], letters: usize) -> bool {
    let Some(spare) = (coded.len() * 8).checked_sub(letters * 5) else {
        return false;
    };
    let long = spare / 8;
    if long > letters {
        return false;
    }
    let codes = (0..letters).map(|n| if n < long { LONG } else { SHORT });
    let ones = (spare % 8) as u32;
    let (mut held, mut bits, mut at) = (0, 0, 0);
    for (length, code) in codes.chain([(ones, (1 << ones) - 1)]) {
        held = (held << length) | code;
        bits += length;
        while bits >= 8 {
            bits -= 8;
            coded[at] = (held >> bits) as u8;
            held &= (1 << bits) - 1;
            at += 1;
        }
    }
    true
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
        assert_eq!(decode(b"\xff\xff\xff\xff"), None, "contains the EOS symbol");
        assert_eq!(decode(b"\x18"), None, "padded with zeros");
    }

    #[test]
    fn the_code_is_prefix_free() {
        let all = CODES.iter().flat_map(|(bits, first, letters)| {
            (0..letters.len() as u32).map(move |n| (*bits, first + n))
        });
        let all: Vec<_> = all.collect();
        for (bits, code) in &all {
            let begun = all
                .iter()
                .filter(|(more, longer)| more >= bits && longer >> (more - bits) == *code);
            assert_eq!(begun.count(), 1, "{code:b}");
        }
    }

    #[test]
    fn any_length_can_be_filled() {
        for letters in 0..40 {
            for bytes in 0..80 {
                let mut coded = vec![0; bytes];
                let can = fill(&mut coded, letters);
                assert_eq!(
                    can,
                    (letters * 5).div_ceil(8) <= bytes && bytes * 8 < letters * 13 + 8
                );
                if can {
                    assert_eq!(decode(&coded).map(|text| text.len()), Some(letters));
                }
            }
        }
    }
}
