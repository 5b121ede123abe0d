//! Records the reads that a leader has received, so that it can accept a revision that was granted before the write arrived.
//!
//! A read waits for the writes to its keys that are in flight, and a write normally is in flight before its grant. An
//! early grant reverses that order. It is therefore valid only if no read of the write's keys has arrived since a *read
//! mark* that precedes the grant (shard/protocols/sequencer.md). Keys share buckets, so a collision only costs an oracle request.

use caucus_api::shard::ReadMark;
use caucus_planted as planted;
use caucus_state::txn::ReadWriteSet;

const BUCKETS: usize = 128;

/// The reads of one replica. Each read has a number, in arrival order.
#[derive(Debug, Default)]
pub(crate) struct RecentReads {
    /// The term in which the sequencer last got a grant, and the first revision that it got in that term.
    origin: Option<(u64, u64)>,
    count: u64,
    /// The last read of each bucket's keys. The table stays empty, and no key is hashed, until a mark has been issued.
    last_of_key: Vec<u64>,
    /// The last read of a range.
    last_of_range: u64,
    /// The highest revision that the leader has begun to resolve.
    resolved: u64,
}

impl RecentReads {
    /// Records a grant that the sequencer requested as the leader of `term`.
    pub(crate) fn granted(&mut self, term: u64, revision: u64) {
        if self.origin.is_none_or(|(known, _)| known != term) {
            self.origin = Some((term, revision));
        }
    }

    /// Returns the current mark, if this leader has had a grant in its term.
    pub(crate) fn mark(&mut self, term: u64) -> Option<ReadMark> {
        let (_, origin) = self.origin.filter(|(known, _)| *known == term)?;
        self.last_of_key.resize(BUCKETS, 0);
        let reads = self.count;
        Some(ReadMark { origin, reads })
    }

    /// Records a read of single keys, and of any ranges. An empty key means none.
    pub(crate) fn read<'k>(&mut self, keys: impl IntoIterator<Item = &'k [u8]>, has_ranges: bool) {
        if self.last_of_key.is_empty() {
            return;
        }
        self.count += 1;
        if has_ranges {
            self.last_of_range = self.count;
        }
        for key in keys.into_iter().filter(|key| !key.is_empty()) {
            self.last_of_key[bucket(key)] = self.count;
        }
    }

    pub(crate) fn resolving(&mut self, revision: u64) {
        self.resolved = self.resolved.max(revision);
    }

    /// Returns the revision that an early grant must exceed. Returns `None` if the mark is not from this leader, or if
    /// a read may have missed the write.
    pub(crate) fn floor(&self, term: u64, mark: ReadMark, write: &ReadWriteSet) -> Option<u64> {
        let is_own = self.origin == Some((term, mark.origin)) && !self.last_of_key.is_empty();
        let was_read = || match write.has_ranges() {
            true => self.count > mark.reads,
            false => {
                let lasts = write.keys().map(|key| self.last_of_key[bucket(key)]);
                lasts.fold(self.last_of_range, u64::max) > mark.reads
            }
        };
        let is_valid = is_own && (!was_read() || planted::is(planted::EARLY_GRANT_PASSES_READS));
        is_valid.then(|| planted::unless(planted::EARLY_GRANT_BELOW_RESOLVED, self.resolved, 0))
    }
}

/// The hash has no random seed, so that simulations are reproducible.
fn bucket(key: &[u8]) -> usize {
    xxhash_rust::xxh3::xxh3_64(key) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const TERM: u64 = 3;

    fn put(key: &'static str) -> ReadWriteSet {
        let mut set = ReadWriteSet::default();
        set.key(&Bytes::from_static(key.as_bytes()), true);
        set
    }

    fn leader() -> (RecentReads, ReadMark) {
        let mut reads = RecentReads::default();
        assert_eq!(reads.mark(TERM), None);
        reads.granted(TERM, 10);
        let mark = reads.mark(TERM).expect("the leader has had a grant");
        (reads, mark)
    }

    #[test]
    fn read_invalidates_earlier_marks_for_its_keys() {
        let (mut reads, mark) = leader();
        reads.read([&b"a"[..]], false);
        assert_eq!(reads.floor(TERM, mark, &put("a")), None);
        assert_eq!(reads.floor(TERM, mark, &put("b")), Some(0));
        let mut deletion = ReadWriteSet::default();
        deletion.range(&Bytes::from_static(b"a"), &Bytes::new(), true);
        assert_eq!(reads.floor(TERM, mark, &deletion), None);

        let later = reads.mark(TERM).expect("the leader has had a grant");
        reads.resolving(12);
        assert_eq!(reads.floor(TERM, later, &put("a")), Some(12));
        reads.read([], true);
        assert_eq!(reads.floor(TERM, later, &put("b")), None);
    }

    #[test]
    fn mark_of_another_term_or_process_is_invalid() {
        let (mut reads, mark) = leader();
        assert_eq!(reads.floor(TERM + 1, mark, &put("a")), None);
        reads.granted(TERM + 1, 20);
        assert_eq!(reads.floor(TERM + 1, mark, &put("a")), None);

        let mut restarted = RecentReads::default();
        restarted.granted(TERM, 30);
        assert!(restarted.mark(TERM).is_some());
        assert_eq!(restarted.floor(TERM, mark, &put("a")), None);
    }
}
