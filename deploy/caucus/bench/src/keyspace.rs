//! The keys and values of a run. They depend only on the options, so they are identical for every system.

use fastrand::Rng;

use super::Args;

/// The number of start offsets in the value pool, large enough that successive values differ.
const POOL_BYTES: usize = 64 * 1024;

/// One key and the value to be written to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct BenchPair<'a> {
    /// The full key, beginning with a slash.
    pub(super) key: &'a str,
    /// The value, which contains only characters that no protocol has to escape.
    pub(super) value: &'a str,
}

/// The keys of a listing.
#[derive(Debug, Clone, Copy)]
pub(super) struct BenchListing<'a> {
    /// The common prefix of all keys, with a trailing slash.
    pub(super) prefix: &'a str,
    /// The expected number of keys.
    pub(super) keys: usize,
}

/// All keys, and a pool of random characters from which values are sliced.
#[derive(Debug)]
pub(super) struct Keyspace {
    prefix: String,
    keys: Vec<String>,
    directories: usize,
    pool: String,
    value_size: usize,
}

/// Distributes the keys round-robin over the directories. Under the default routing rule the directory determines the
/// vnode, so many directories spread the load over all data groups.
pub(super) fn keys(args: &Args) -> Vec<String> {
    let key = |index: usize| format!("{}/{}/{index}", args.key_prefix, index % args.directories);
    (0..args.keys).map(key).collect()
}

impl Keyspace {
    pub(super) fn new(args: &Args) -> Self {
        let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let mut random = Rng::with_seed(0);
        let pool = (0..POOL_BYTES + args.value_size)
            .map(|_| char::from(letters[random.usize(..letters.len())]))
            .collect();
        Keyspace {
            prefix: format!("{}/", args.key_prefix),
            keys: keys(args),
            directories: args.directories,
            pool,
            value_size: args.value_size,
        }
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the key at an index below [`Keyspace::len`], with a random value from the pool.
    pub(super) fn pair(&self, index: usize, random: &mut Rng) -> BenchPair<'_> {
        let start = random.usize(..POOL_BYTES);
        BenchPair {
            key: &self.keys[index],
            value: &self.pool[start..start + self.value_size],
        }
    }

    /// Returns a uniformly random key with a value.
    pub(super) fn any_pair(&self, random: &mut Rng) -> BenchPair<'_> {
        let index = random.usize(..self.keys.len());
        self.pair(index, random)
    }

    /// Returns two random keys from different directories. There must be at least two directories.
    pub(super) fn any_two(&self, random: &mut Rng) -> [BenchPair<'_>; 2] {
        let first = random.usize(..self.keys.len());
        let second = loop {
            let index = random.usize(..self.keys.len());
            if index % self.directories != first % self.directories {
                break index;
            }
        };
        [self.pair(first, random), self.pair(second, random)]
    }

    /// Returns a listing that covers exactly the keys of the run.
    pub(super) fn listing(&self) -> BenchListing<'_> {
        BenchListing {
            prefix: &self.prefix,
            keys: self.keys.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_of_different_seeds_do_not_overlap() {
        let numbers = |seed| {
            let mut random = Rng::with_seed(seed);
            (0..100).map(move |_| random.usize(..usize::MAX))
        };
        let all: std::collections::HashSet<usize> = (0..50).flat_map(numbers).collect();
        assert_eq!(all.len(), 50 * 100);
    }

    #[test]
    fn two_random_keys_are_in_different_directories() {
        let keyspace = Keyspace {
            prefix: "/p/".to_owned(),
            keys: (0..7).map(|key| format!("/p/{}/{key}", key % 2)).collect(),
            directories: 2,
            pool: "x".repeat(POOL_BYTES + 1),
            value_size: 1,
        };
        let mut random = Rng::with_seed(3);
        for _ in 0..100 {
            let [one, other] = keyspace.any_two(&mut random);
            assert_ne!(one.key[..4], other.key[..4]);
        }
        assert_eq!(keyspace.listing().keys, 7);
    }
}
