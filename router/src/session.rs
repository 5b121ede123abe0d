//! Sequence numbers for this process's writes, and the watermark of finished ones.

use std::collections::VecDeque;

const WORD_BITS: u64 = 64;

/// Allocates sequence numbers and tracks the smallest unfinished one. Groups may discard deduplication records below
/// that watermark.
///
/// Finished numbers are stored in a bitmap whose full words are dropped from the front. Both operations take amortized
/// constant time. Memory is proportional to the distance from the oldest unfinished request to the newest, which
/// deadlines bound.
///
/// Invariant: numbers below `base` count as finished, and no bit at or above `next` is set.
#[derive(Debug)]
pub(crate) struct SequenceAllocator {
    next: u64,
    /// The sequence number of the first bit of `words`.
    base: u64,
    words: VecDeque<u64>,
}

impl SequenceAllocator {
    /// Creates a session. Numbers start at 1, so that 0 can mean none.
    pub(crate) fn new() -> SequenceAllocator {
        SequenceAllocator {
            next: 1,
            base: 0,
            words: VecDeque::from([1]),
        }
    }

    /// Allocates `count` consecutive numbers and returns the first. The caller must finish each of them.
    pub(crate) fn begin(&mut self, count: u64) -> u64 {
        let first = self.next;
        self.next += count;
        first
    }

    /// Marks `count` numbers from `first` as finished: they will never be sent again. Each number may be finished only
    /// once.
    pub(crate) fn finish(&mut self, first: u64, count: u64) {
        // An empty batch holds no number, so the watermark may pass its `first`.
        caucus_sync::invariant!(
            count == 0 || first >= self.finished_below(),
            "a request in flight must not be reported as finished (shard/protocols/request-ids.md)"
        );
        caucus_sync::invariant!(
            first + count <= self.next,
            "only an allocated sequence number can finish (shard/protocols/request-ids.md)"
        );
        for sequence in first..first + count {
            let bit = sequence - self.base;
            let word = (bit / WORD_BITS) as usize;
            while self.words.len() <= word {
                self.words.push_back(0);
            }
            self.words[word] |= 1 << (bit % WORD_BITS);
        }
        while self.words.front() == Some(&u64::MAX) {
            self.words.pop_front();
            self.base += WORD_BITS;
        }
    }

    /// Returns the smallest unfinished number.
    pub(crate) fn finished_below(&self) -> u64 {
        let ones = self.words.front().map_or(0, |word| word.trailing_ones());
        self.base + u64::from(ones)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watermark_is_the_smallest_unfinished() {
        let mut session = SequenceAllocator::new();
        assert_eq!(session.finished_below(), 1);
        assert_eq!(session.begin(1), 1);
        assert_eq!(session.begin(2), 2);
        session.finish(2, 1);
        assert_eq!(session.finished_below(), 1, "1 is unfinished");
        session.finish(1, 1);
        assert_eq!(session.finished_below(), 3, "2 was finished earlier");
        session.finish(3, 1);
        assert_eq!(session.finished_below(), 4);
    }

    #[test]
    fn session_matches_a_reference_set_in_any_order() {
        // A full-cycle stride gives an order that is not aligned with word boundaries.
        for step in [1, 7, 191, 383] {
            let mut session = SequenceAllocator::new();
            let count = 640;
            session.begin(count);
            let mut finished = std::collections::BTreeSet::new();
            for turn in 0..count {
                let sequence = 1 + (turn * step + 5) % count;
                session.finish(sequence, 1);
                finished.insert(sequence);
                let smallest = (1..).find(|n| !finished.contains(n));
                assert_eq!(Some(session.finished_below()), smallest);
            }
            assert!(session.words.len() <= 2, "finished words are dropped");
        }
    }

    #[test]
    fn one_old_request_holds_the_watermark_with_little_memory() {
        let mut session = SequenceAllocator::new();
        session.begin(1);
        for _ in 0..100_000 {
            let first = session.begin(3);
            session.finish(first, 3);
        }
        assert_eq!(session.finished_below(), 1);
        assert!(session.words.len() < 300_000 / 64 + 2);
        session.finish(1, 1);
        assert_eq!(session.finished_below(), 300_002);
        assert!(session.words.len() <= 1);
    }

    #[test]
    fn an_empty_batch_may_finish_after_a_later_write() {
        let mut session = SequenceAllocator::new();
        let (empty, later) = (session.begin(0), session.begin(1));
        session.finish(later, 1);
        session.finish(empty, 0);
        assert_eq!(session.finished_below(), 2);
    }
}
