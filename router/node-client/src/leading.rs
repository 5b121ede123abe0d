//! Tracks the last known leader of the placement group.

use caucus_api::placement::Leading;
use caucus_sync::ArcSwap;

/// The latest known leader. Both fields are 0 until a leader is known. Reports from an older term are ignored.
#[derive(Debug, Default)]
pub(crate) struct Latest(ArcSwap<Leading>);

impl Latest {
    pub(crate) fn get(&self) -> Leading {
        **self.0.load()
    }

    pub(crate) fn observe(&self, observed: Leading) {
        // Read before writing: nearly every response reports the same leader.
        let is_news = |known: Leading| known != observed && known.term <= observed.term;
        if is_news(self.get()) {
            self.0
                .rcu(|known| if is_news(**known) { observed } else { **known });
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
