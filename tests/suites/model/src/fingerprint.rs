//! The 64-bit fingerprint of a state.

use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::xxh3_64;

/// The maximum size of an encoded state.
const STATE_BYTES_MAX: usize = 1024;

/// Encodes a state into a buffer and hashes the buffer at once, which is faster than mixing each small field.
///
/// Offsets wrap around, and the size is checked once at the end. A write of a fixed size then cannot panic, so the
/// compiler keeps `len` in a register.
pub(crate) struct Fingerprinter {
    bytes: [u8; 2 * STATE_BYTES_MAX],
    len: usize,
}

impl Fingerprinter {
    pub(crate) fn new() -> Fingerprinter {
        Fingerprinter {
            bytes: [0; 2 * STATE_BYTES_MAX],
            len: 0,
        }
    }

    /// Returns the fingerprint of a state, which is never 0.
    pub(crate) fn of<S: Hash>(&mut self, state: &S) -> u64 {
        self.len = 0;
        state.hash(self);
        self.finish().max(1)
    }
}

impl Hasher for Fingerprinter {
    fn finish(&self) -> u64 {
        assert!(self.len <= STATE_BYTES_MAX, "the state is too large");
        xxh3_64(&self.bytes[..self.len])
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let start = self.len % STATE_BYTES_MAX;
        self.bytes[start..start + bytes.len()].copy_from_slice(bytes);
        self.len = self.len.wrapping_add(bytes.len());
    }

    /// Encodes `usize` fields and array lengths. Most values are small, so they are written as varints.
    #[inline]
    fn write_usize(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.write_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.write_u8(value as u8);
    }

    /// Encodes `isize` fields and enum discriminants.
    #[inline]
    fn write_isize(&mut self, value: isize) {
        self.write_usize(value.cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::fmt::Debug;

    use super::*;

    fn assert_distinct<S: Hash + Debug>(states: impl IntoIterator<Item = S>) {
        let (mut seen, mut fingerprinter) = (HashSet::new(), Fingerprinter::new());
        for state in states {
            assert!(seen.insert(fingerprinter.of(&state)), "{state:?} collides");
        }
    }

    #[test]
    #[should_panic(expected = "too large")]
    fn oversized_state_is_rejected() {
        Fingerprinter::new().of(&[(0_u8, 0_u8); STATE_BYTES_MAX]);
    }

    #[test]
    fn distinct_states_have_distinct_fingerprints() {
        let sizes = [0, 1, 127, 128, 256, 1 << 14, 1 << 31, usize::MAX];
        assert_distinct(sizes.iter().flat_map(|a| sizes.map(|b| (*a, b))));
        assert_distinct([0, 1, 256, -1, -256, isize::MIN]);
        assert_distinct([(0_u8, Some(0_u8)), (1, None)]);
    }
}
