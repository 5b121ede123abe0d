//! The single keys of a read-write set.

use std::collections::hash_map;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};

/// Most transactions name at most this many keys, which need no allocation and no hashing.
pub(super) const INLINE_KEYS_MAX: usize = 2;

/// A set of keys, each with whether it is written.
#[derive(Debug, Clone)]
pub(super) enum KeySet {
    /// The occupied slots precede the free ones.
    Inline([Option<(Bytes, bool)>; INLINE_KEYS_MAX]),
    Hashed(HashMap<Bytes, bool>),
}

impl Default for KeySet {
    fn default() -> KeySet {
        KeySet::Inline(Default::default())
    }
}

impl PartialEq for KeySet {
    fn eq(&self, other: &KeySet) -> bool {
        let is_subset = |one: &KeySet, other: &KeySet| {
            one.iter()
                .all(|(key, writes)| other.get(key) == Some(writes))
        };
        is_subset(self, other) && is_subset(other, self)
    }
}

impl Eq for KeySet {}

impl KeySet {
    pub(super) fn with_capacity(keys: usize) -> KeySet {
        match keys > INLINE_KEYS_MAX {
            true => KeySet::Hashed(HashMap::with_capacity(keys)),
            false => KeySet::default(),
        }
    }

    /// Adds a key. A written key stays written.
    pub(super) fn insert(&mut self, key: &Bytes, writes: bool) {
        match self {
            KeySet::Hashed(map) => *map.entry(key.clone()).or_default() |= writes,
            KeySet::Inline(slots) => {
                for slot in slots.iter_mut() {
                    let (known, is_written) = slot.get_or_insert_with(|| (key.clone(), writes));
                    if known[..] == key[..] {
                        *is_written |= writes;
                        return;
                    }
                }
                let known = std::mem::take(slots).into_iter().flatten();
                *self = KeySet::Hashed(known.chain([(key.clone(), writes)]).collect());
            }
        }
    }

    /// Returns whether a key is written, or `None` if the set lacks it.
    pub(super) fn get(&self, key: &[u8]) -> Option<&bool> {
        match self {
            KeySet::Inline(slots) => {
                let found = slots.iter().flatten().find(|slot| slot.0[..] == *key);
                found.map(|slot| &slot.1)
            }
            KeySet::Hashed(map) => map.get(key),
        }
    }

    pub(super) fn contains_key(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &bool)> + Clone {
        let (slots, hashed) = match self {
            KeySet::Inline(slots) => (&slots[..], hash_map::Iter::default()),
            KeySet::Hashed(map) => (&[][..], map.iter()),
        };
        let inline = slots.iter().flatten().map(|slot| (&slot.0, &slot.1));
        inline.chain(hashed)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.iter().map(|(key, _)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_keys_match_hashed_keys_and_need_no_allocation() {
        let (mut set, mut hashed) = (KeySet::default(), KeySet::with_capacity(9));
        for (name, writes) in [
            ("a", false),
            ("b", true),
            ("a", true),
            ("b", false),
            ("c", false),
        ] {
            let key = Bytes::from(name);
            let bytes = caucus_fuzz::allocated_bytes(|| set.insert(&key, writes));
            hashed.insert(&key, writes);
            assert_eq!(set, hashed);
            assert_eq!(bytes > 0, name == "c");
        }
        assert_ne!(KeySet::default(), set);
    }
}
