//! Derives an input from a seed.

use fastrand::Rng;

/// The maximum size of an input beyond that of the valid input that it derives from.
const GROWTH_BYTES_MAX: usize = 32 << 10;

/// Lengths and counts at which arithmetic or an allocation tends to fail.
const NUMBERS: [u64; 12] = [
    0,
    1,
    0x7f,
    0x80,
    0xff,
    0xffff,
    1 << 20,
    i32::MAX as u64,
    u32::MAX as u64,
    i64::MAX as u64,
    u64::MAX - 1,
    u64::MAX,
];
const TOKENS: [&str; 20] = [
    "-1",
    "1e999",
    "00",
    "\"",
    "\\",
    "%",
    "%00",
    "/",
    ",",
    "=",
    ":",
    " ",
    "\r\n",
    "[",
    "{\"a\":",
    "null",
    "é",
    "\u{202e}",
    "\u{1f600}",
    "\\ud800",
];

/// Returns arbitrary bytes, or a valid input with up to four mutations.
pub(crate) fn input(seed: u64, corpus: &[Vec<u8>]) -> Vec<u8> {
    let rng = &mut Rng::with_seed(seed);
    if rng.u8(..16) == 0 {
        let length = rng.usize(..256);
        return (0..length).map(|_| rng.u8(..)).collect();
    }
    let mut bytes = corpus[rng.usize(..corpus.len())].clone();
    let bytes_max = bytes.len() + GROWTH_BYTES_MAX;
    for _ in 0..[1, 1, 2, 3, 4][rng.usize(..5)] {
        mutate(&mut bytes, corpus, rng);
        bytes.truncate(bytes_max);
    }
    bytes
}

fn mutate(bytes: &mut Vec<u8>, corpus: &[Vec<u8>], rng: &mut Rng) {
    let at = position(bytes, rng);
    let span = rng.usize(..=16.min(bytes.len() - at));
    let number = NUMBERS[rng.usize(..NUMBERS.len())];
    let width = 1 << rng.usize(..4);
    let byte = bytes.get(at).copied().unwrap_or(0);
    // Each mutation replaces a number of bytes.
    let (replaced, new): (usize, Vec<u8>) = match rng.u8(..13) {
        0 => (1, vec![byte ^ (1 << rng.u8(..8))]),
        1 => (1, vec![byte.wrapping_add_signed(rng.i8(-4..=4))]),
        2 => (span, (0..span).map(|_| rng.u8(..)).collect()),
        3 => (span, Vec::new()),
        4 => (bytes.len(), Vec::new()),
        5 => (0, bytes[at..at + span].repeat(1 << rng.usize(..11))),
        6 => (width, number.to_le_bytes()[..width].to_vec()),
        7 => (width, number.to_be_bytes()[8 - width..].to_vec()),
        8 => (1, varint(number)),
        9 => return replace_digits(bytes, at, number),
        10 => (rng.usize(..2), TOKENS[rng.usize(..TOKENS.len())].into()),
        11 => return replace_varint(bytes, at, number),
        _ => {
            let other = &corpus[rng.usize(..corpus.len())];
            let start = rng.usize(..=other.len());
            (span, other[start..rng.usize(start..=other.len())].to_vec())
        }
    };
    bytes.splice(at..bytes.len().min(at + replaced), new);
}

/// Returns an offset. Padding is mostly skipped, because some formats consist of little else.
fn position(bytes: &[u8], rng: &mut Rng) -> usize {
    let is_padding = |at: usize| bytes[at..].iter().take(16).all(|byte| *byte == 0);
    let mut at = rng.usize(..=bytes.len());
    for _ in 0..rng.usize(..32) {
        if is_padding(at) {
            at = rng.usize(..=bytes.len());
        }
    }
    at
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// Replaces the next decimal number.
fn replace_digits(bytes: &mut Vec<u8>, at: usize, number: u64) {
    if let Some(offset) = bytes[at..].iter().position(u8::is_ascii_digit) {
        let digits = bytes[at + offset..].iter();
        let length = digits.take_while(|byte| byte.is_ascii_digit()).count();
        bytes.splice(
            at + offset..at + offset + length,
            number.to_string().bytes(),
        );
    }
}

/// Replaces a one-byte protobuf number, and corrects the lengths of the short messages that seem to contain it.
fn replace_varint(bytes: &mut Vec<u8>, at: usize, number: u64) {
    let new = varint(number);
    for tag in 0..at.saturating_sub(2) {
        let (is_message, length) = (bytes[tag] & 7 == 2, usize::from(bytes[tag + 1]));
        let end = tag + 2 + length;
        if is_message && length + new.len() <= 0x80 && at < end && end <= bytes.len() {
            bytes[tag + 1] += new.len() as u8 - 1;
        }
    }
    bytes.splice(at..bytes.len().min(at + 1), new);
}
