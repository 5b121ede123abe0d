//! Samples long test matrices: the fast tier runs a quarter of the cases, and the full tier runs all.
//!
//! | variable | set by | effect |
//! |---|---|---|
//! | `CAUCUS_TEST_SEED` | `.ci/run`, from the commit | selects another sample than the fixed one |
//! | `CAUCUS_TEST_FULL=1` | `deploy/local/test --full` | selects all cases |

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The environment variable with the seed of the sample.
pub const SEED_VARIABLE: &str = "CAUCUS_TEST_SEED";
/// The fast tier runs one in this many cases.
const DIVISOR: u32 = 4;

/// Returns whether the full tier is running.
pub fn is_full() -> bool {
    std::env::var_os("CAUCUS_TEST_FULL").is_some_and(|value| value == "1")
}

/// Returns the seed of this run. Without one, a test uses its own fixed seed.
///
/// # Panics
///
/// If the seed is not a number.
pub fn seed() -> Option<u64> {
    let text = std::env::var(SEED_VARIABLE).ok()?;
    let invalid = |_| panic!("{SEED_VARIABLE} must be a number, not `{text}`");
    Some(text.parse().unwrap_or_else(invalid))
}

/// Returns how many generated cases this run includes, if the full tier has `all`.
pub fn count(all: u32) -> u32 {
    if is_full() {
        all
    } else {
        all.div_ceil(DIVISOR)
    }
}

/// Returns the cases that this run includes, in their original order.
pub fn of<T>(cases: impl IntoIterator<Item = T>) -> Vec<T> {
    let cases = Vec::from_iter(cases);
    if is_full() {
        cases
    } else {
        draw(cases, seed().unwrap_or(0))
    }
}

fn draw<T>(cases: Vec<T>, seed: u64) -> Vec<T> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut numbered = Vec::from_iter(cases.into_iter().enumerate());
    numbered.sort_by_key(|(index, _)| hasher.hash_one((seed, *index)));
    numbered.truncate(numbered.len().div_ceil(DIVISOR as usize));
    numbered.sort_by_key(|(index, _)| *index);
    numbered.into_iter().map(|(_, case)| case).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::draw;

    #[test]
    fn a_sample_is_a_reproducible_quarter_in_order() {
        for (all, expected) in [(1, 1), (4, 1), (5, 2), (100, 25)] {
            let sample = draw(Vec::from_iter(0..all), 7);
            assert_eq!(sample.len(), expected);
            assert!(sample.is_sorted());
            assert_eq!(sample, draw(Vec::from_iter(0..all), 7));
        }
    }

    #[test]
    fn successive_seeds_reach_every_case() {
        let cases = (0..100).flat_map(|seed| draw(Vec::from_iter(0..40), seed));
        assert_eq!(BTreeSet::from_iter(cases).len(), 40);
    }
}
