//! What a party tracks while it waits. A copy of the other parties' keys would make a router's memory quadratic in the
//! number of parties. This module does no I/O.

use std::collections::HashSet;

use bytes::Bytes;
use caucus_api::shard::Record;

/// The parties that had entered before a revision, and have not left.
pub(super) struct EarlierParties {
    before: u64,
    count: usize,
    /// The other parties, because the event of a deletion has no create revision. No party enters during a round.
    later: HashSet<Bytes>,
}

impl EarlierParties {
    pub(super) fn before(revision: u64) -> EarlierParties {
        EarlierParties {
            before: revision,
            count: 0,
            later: HashSet::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a party from a snapshot at or after the revision.
    pub(super) fn load(&mut self, key: &[u8], record: &Record) {
        self.count += usize::from(record.create_revision < self.before);
        self.apply(key, Some(record));
    }

    /// Applies a change that follows the snapshot.
    pub(super) fn apply(&mut self, key: &[u8], record: Option<&Record>) {
        if let Some(record) = record {
            if record.create_revision >= self.before {
                self.later.insert(Bytes::copy_from_slice(key));
            }
        } else if !self.later.remove(key) {
            self.count = self.count.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_ends_with_its_last_party_and_stores_none_of_its_keys() {
        let created = |create_revision| Record {
            create_revision,
            ..Record::default()
        };
        let mut parties = EarlierParties::before(10);
        parties.load(b"a", &created(1));
        parties.load(b"b", &created(9));
        // A retry touches its key.
        parties.apply(b"a", Some(&created(1)));
        assert!(parties.later.is_empty());
        parties.apply(b"a", None);
        parties.apply(b"a", Some(&created(12)));
        parties.apply(b"c", Some(&created(13)));
        parties.apply(b"a", None);
        assert!(!parties.is_empty());
        parties.apply(b"b", None);
        assert!(parties.is_empty());
    }
}
