//! The ring's hash function: xxh3-64 with a fixed seed, over explicitly encoded bytes.
//!
//! **This encoding must never change.** This file determines each key's vnode, so any change makes the keys of every
//! existing cluster unreachable. The golden vectors in `tests/golden.rs` pin it.
//!
//! The hashed types are newtypes because derived hashes differ between machines: `Hash for [u8]` also writes the length
//! as a native `usize`, and integers use native byte order. Every type hashed here calls [`Hasher::write`] exactly
//! once, with explicit bytes.

use std::hash::{BuildHasher, Hash, Hasher};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Vnode;

/// The version of the seed and byte layout. The cluster map carries it, so a process that hashes differently rejects
/// the map instead of misrouting keys.
pub const SEED_VERSION: u32 = 1;

/// `caucus-1`, little-endian.
const SEED: u64 = u64::from_le_bytes(*b"caucus-1");

/// Separates the hash inputs of ring points from those of ordinary routing keys.
const VNODE_TAG: [u8; 12] = *b"caucus-vnode";

/// Builds the frozen hasher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrozenHash;

/// The hasher that [`FrozenHash`] builds. A single `write` yields the xxh3-64 of its bytes; a second `write` would use
/// the first result as its seed.
#[derive(Clone, Debug)]
pub struct FrozenHasher(u64);

impl BuildHasher for FrozenHash {
    type Hasher = FrozenHasher;

    fn build_hasher(&self) -> FrozenHasher {
        FrozenHasher(SEED)
    }
}

impl Hasher for FrozenHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A vnode as a point of the ring: its tag and number, 16 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point(pub(crate) Vnode);

impl Hash for Point {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut bytes = [0; 16];
        bytes[..12].copy_from_slice(&VNODE_TAG);
        bytes[12..].copy_from_slice(&u32::from(self.0.0).to_le_bytes());
        state.write(&bytes);
    }
}

/// Returns the position of a vnode's point on the ring.
pub fn point(vnode: Vnode) -> u64 {
    FrozenHash.hash_one(Point(vnode))
}

/// Returns the position of a routing key on the ring.
pub fn position(routing_key: &[u8]) -> u64 {
    let mut hasher = FrozenHash.build_hasher();
    hasher.write(routing_key);
    hasher.finish()
}
