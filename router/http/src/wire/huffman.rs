//! HPACK's code for text (RFC 7541, appendix B), as far as an authority needs it.

/// Bits of a code, the first code that has so many, and whose they are, in order. Longer codes are for bytes that
/// are hardly text.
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

/// A letter with a code of 5 bits, the shortest.
const SHORT: (u32, u32) = (5, 0x3);
/// A tilde, with a code of 13 bits.
const LONG: (u32, u32) = (13, 0x1ffd);

/// The text; none if it is no code, or has bytes that are no text.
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
    // The last byte is filled up with ones.
    (bits < 8 && code == (1 << bits) - 1).then_some(text)
}

fn letter(bits: u32, code: u32) -> Option<u8> {
    let (_, first, letters) = CODES.iter().find(|(length, ..)| *length == bits)?;
    letters.get(code.checked_sub(*first)? as usize).copied()
}

/// Fills the bytes with the code of a text of so many letters: first tildes, then `a`s. Whether it can: there is
/// none for more letters, or for far fewer.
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
    fn the_standards_examples_are_understood() {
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
        assert_eq!(
            decode(b"\xff\xff\xff\xff"),
            None,
            "the end of the text in it"
        );
        assert_eq!(decode(b"\x18"), None, "filled up with zeros");
    }

    #[test]
    fn no_code_begins_another() {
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
