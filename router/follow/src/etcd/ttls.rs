//! Decides which cached TTLs of etcd's leases are still correct.
//!
//! A TTL changes only if a client revokes the lease and grants its ID again. The revocation deletes the lease's keys, so
//! one key, the *witness*, proves the TTL for as long as the watch shows that it stays attached.

use std::collections::{BTreeMap, HashMap, HashSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::ChangeBatch;

/// The number of changed keys between two reads of the leases, above which all TTLs are read again.
const CHANGED_KEYS_MAX: usize = 1_000_000;

/// The TTL of a lease, as etcd has reported it.
pub(super) struct CachedTtl {
    pub(super) ttl_s: u64,
    /// The hash of a key that the lease had.
    witness: Option<u64>,
}

impl CachedTtl {
    pub(super) fn new(ttl_s: u64, key: Option<&[u8]>) -> CachedTtl {
        let witness = key.map(xxh3_64);
        CachedTtl { ttl_s, witness }
    }

    pub(super) fn has_witness(&self) -> bool {
        self.witness.is_some()
    }
}

/// The TTLs by lease ID.
pub(super) type CachedTtls = BTreeMap<i64, CachedTtl>;

/// The keys that have changed since the last read of the leases.
#[derive(Default)]
pub(super) struct ChangedKeys {
    /// The last revision of the watch.
    pub(super) through: u64,
    /// Whether changes are missing.
    pub(super) has_gap: bool,
    /// The hash of each key, with the lease that all its changes have had, or 0.
    leases: HashMap<u64, i64>,
}

impl ChangedKeys {
    pub(super) fn record(&mut self, batch: &ChangeBatch) {
        let first = batch.changes.first().map_or(0, |change| change.revision);
        self.has_gap |= first > self.through + 1 || self.leases.len() >= CHANGED_KEYS_MAX;
        self.through = batch.through;
        if self.has_gap {
            self.leases = HashMap::new();
            return;
        }
        for change in &batch.changes {
            let lease = change.record.as_ref().map_or(0, |it| it.lease as i64);
            let known = self.leases.entry(xxh3_64(&change.key)).or_insert(lease);
            if *known != lease {
                *known = 0;
            }
        }
    }

    /// Removes the TTLs that have lost their witness or can now get one, and starts over. etcd is at least at `revision`.
    pub(super) fn invalidate(&mut self, ttls: &mut CachedTtls, revision: u64) {
        let changed = std::mem::take(&mut self.leases);
        if std::mem::take(&mut self.has_gap) {
            ttls.clear();
        }
        let attached: HashSet<i64> = changed.values().copied().collect();
        ttls.retain(|id, ttl| match ttl.witness {
            Some(key) => changed.get(&key).is_none_or(|lease| lease == id),
            None => !attached.contains(id),
        });
        // Earlier changes cannot affect a TTL that is read from now on.
        if ttls.is_empty() {
            self.through = self.through.max(revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Record, SourceChange};

    use super::*;

    const LEASES: i64 = 100_000;

    /// Applies changes of the form (revision, key, lease or deletion) to leases that were read at revision 10. Lease `n`
    /// has the key `n`, except for the last one. Returns the leases whose TTL must be read again.
    fn invalidated(changes: &[(u64, &'static str, Option<u64>)]) -> Vec<i64> {
        let (mut changed, mut ttls) = (ChangedKeys::default(), CachedTtls::new());
        changed.invalidate(&mut ttls, 10);
        for id in 1..=LEASES {
            let key = (id < LEASES).then(|| id.to_string());
            ttls.insert(id, CachedTtl::new(60, key.as_ref().map(String::as_bytes)));
        }
        for &(revision, key, lease) in changes {
            let change = SourceChange {
                revision,
                key: key.into(),
                record: lease.map(|lease| Record {
                    lease,
                    ..Record::default()
                }),
                event_order: 0,
            };
            changed.record(&ChangeBatch {
                changes: vec![change],
                through: revision,
                gaps: Vec::new(),
            });
        }
        changed.invalidate(&mut ttls, 20);
        (1..=LEASES).filter(|id| !ttls.contains_key(id)).collect()
    }

    #[test]
    fn only_leases_that_may_have_been_granted_again_are_read_again() {
        let changes = [
            (10, "updated", Some(1)),
            (11, "2", Some(2)),
            (12, "3", None),
            (13, "3", Some(3)),
            (14, "4", Some(5)),
            (15, "first", Some(LEASES as u64)),
        ];
        assert_eq!(invalidated(&changes), [3, 4, LEASES]);
    }

    #[test]
    fn a_gap_in_the_watch_invalidates_every_ttl() {
        assert_eq!(invalidated(&[(12, "other", None)]).len() as i64, LEASES);
    }
}
