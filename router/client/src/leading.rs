//! Tracks the last known leader of the placement group.

use caucus_api::placement::Leading;
use caucus_sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The latest known leader. Both fields are 0 until a leader is known. Reports from an older term are ignored.
#[derive(Debug, Default)]
pub(crate) struct Latest {
    node: AtomicU32,
    term: AtomicU64,
}

impl Latest {
    pub(crate) fn get(&self) -> Leading {
        Leading {
            node: self.node.load(Ordering::Relaxed),
            term: self.term.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn observe(&self, observed: Leading) {
        // Read before writing: nearly every response reports the same leader.
        if self.get() != observed
            && self.term.fetch_max(observed.term, Ordering::Relaxed) <= observed.term
        {
            self.node.store(observed.node, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_term_is_ignored() {
        let latest = Latest::default();
        let (first, second) = (Leading { node: 3, term: 5 }, Leading { node: 1, term: 7 });
        latest.observe(first);
        assert_eq!(latest.get(), first);
        latest.observe(second);
        latest.observe(first);
        assert_eq!(latest.get(), second);
    }
}
