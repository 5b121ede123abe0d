//! Compares what the cluster's clients have seen with the history of the source.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::shard::{Record, SourceChange};
use caucus_follow::FollowState;
use caucus_history::history::Type;

use super::bank::{
    ACCOUNT_PREFIX, ACCOUNTS, BankTransfer, OPENING_BALANCE, RECEIPT_PREFIX, balances,
};
use super::stage::{FollowLog, Sighting};
use super::store::{EtcdModel, ModelKeys, ttl_s};

/// The shortest second of a node, in ms, because its clock may run 5% fast.
const SECOND_MIN_MS: u64 = 950;

type CheckResult = Result<(), String>;

/// Returns the first violation. `state` is the cluster's last one.
pub(super) fn check(store: &EtcdModel, log: &FollowLog, state: &FollowState) -> CheckResult {
    let is_promoted = state.promotions > 0;
    let checker = FollowChecker {
        store,
        log,
        is_promoted,
        // A planned promotion must keep every write that the source has ever acknowledged.
        shared: match state.diverged_at {
            0 => store.revision(),
            revision => revision,
        },
    };
    checker.check_revisions()?;
    log.sightings.iter().try_for_each(|it| checker.check(it))?;
    ensure(!is_promoted || store.is_fenced(), || {
        "the source accepts writes after the promotion".to_owned()
    })
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> CheckResult {
    holds.then_some(()).ok_or_else(violation)
}

struct FollowChecker<'a> {
    store: &'a EtcdModel,
    log: &'a FollowLog,
    is_promoted: bool,
    /// The last revision of the source that belongs to the cluster's history.
    shared: u64,
}

impl FollowChecker<'_> {
    /// Only a promoted cluster accepts writes, each under a revision that neither side has used.
    fn check_revisions(&self) -> CheckResult {
        let mut used = BTreeSet::new();
        self.log.acknowledged().try_for_each(|revision| {
            ensure(self.is_promoted, || {
                format!("the follower has accepted a write, at revision {revision}")
            })?;
            ensure(revision > self.store.revision(), || {
                format!("the source and the cluster have both assigned revision {revision}")
            })?;
            ensure(used.insert(revision), || {
                format!("the cluster has assigned revision {revision} twice")
            })
        })
    }

    /// Whether a revision is one of the cluster's own.
    fn is_own(&self, revision: u64) -> bool {
        self.is_promoted && revision > self.shared
    }

    fn source_keys(&self, revision: u64) -> Result<&ModelKeys, String> {
        let keys = self.store.keys_at(revision);
        keys.ok_or_else(|| format!("the cluster shows revision {revision}, which the source lacks"))
    }

    fn check(&self, sighting: &Sighting) -> CheckResult {
        match sighting {
            Sighting::Frontier { seen, frontier } => ensure(seen <= frontier, || {
                format!("a client has seen revision {seen}, above the frontier {frontier}")
            }),
            Sighting::Snapshot { revision, keys, at } => self
                .check_snapshot(*revision, keys, *at)
                .map_err(|why| format!("the snapshot at revision {revision}: {why}")),
            Sighting::Key {
                key,
                record,
                before,
                after,
            } => self.check_key(key, record.as_deref(), (*before, *after)),
            Sighting::Events {
                after,
                through,
                events,
            } => self
                .check_events((*after, *through), events)
                .map_err(|why| format!("a watch above revision {after} up to {through}: {why}")),
        }
    }

    /// A get returns the source's record at a revision between the frontiers before and after it.
    fn check_key(
        &self,
        key: &Bytes,
        record: Option<&Record>,
        (before, after): (u64, u64),
    ) -> CheckResult {
        if self.is_own(after) {
            return Ok(());
        }
        self.source_keys(after)?;
        let mut states = (before..=after).filter_map(|revision| self.store.keys_at(revision));
        ensure(states.any(|keys| keys.get(key) == record), || {
            format!("a get of {key:?} between revisions {before} and {after} returned {record:?}")
        })
    }

    fn check_snapshot(&self, revision: u64, keys: &ModelKeys, at: u64) -> CheckResult {
        let found = balances(keys).ok_or("an account is missing")?;
        let total: i64 = found.iter().sum();
        ensure(total == OPENING_BALANCE * ACCOUNTS as i64, || {
            format!("the total balance is {total}")
        })?;
        let is_own = self.is_own(revision);
        let base = self.source_keys(if is_own { self.shared } else { revision })?;
        if is_own {
            let expected = self.own_balances(revision, base, keys)?;
            ensure(found == expected, || {
                format!("the balances are {found:?}, and the receipts add up to {expected:?}")
            })?;
        }
        let is_written = |key: &Bytes| is_account(key) || self.log.writes.contains_key(key);
        let others = base.keys().chain(keys.keys());
        let mut others = others.filter(|key| !(is_own && is_written(key)));
        others.try_for_each(|key| match (base.get(key), keys.get(key)) {
            (Some(old), None) if is_own && old.lease != 0 => self.check_expiry(old.lease, at),
            (old, new) => ensure(old == new, || {
                let [old, new] = [old, new].map(|it| it.map(|record| record.mod_revision));
                format!("{key:?} of revision {new:?} differs from the source's, of {old:?}")
            }),
        })
    }

    /// Checks the receipts in a snapshot of the promoted cluster, and returns the balances that follow from them.
    fn own_balances(
        &self,
        revision: u64,
        base: &ModelKeys,
        keys: &ModelKeys,
    ) -> Result<Vec<i64>, String> {
        let mut expected = balances(base).ok_or("the source lacks an account")?;
        for (key, write) in &self.log.writes {
            let stored = keys.get(key).map(|record| record.mod_revision);
            let is_right = match write.outcome {
                Type::Ok => stored == (write.revision <= revision).then_some(write.revision),
                Type::Fail => stored.is_none(),
                Type::Invoke | Type::Info => stored.is_none_or(|it| it > self.store.revision()),
            };
            ensure(is_right, || {
                format!("{key:?} has the revision {stored:?} after {write:?}")
            })?;
            if let Some(BankTransfer { from, to, amount }) = stored.and(write.transfer) {
                expected[from] -= amount;
                expected[to] += amount;
            }
        }
        Ok(expected)
    }

    /// A followed lease lasts a full TTL after the promotion.
    fn check_expiry(&self, lease: u64, at: u64) -> CheckResult {
        let promoted_at = self.log.promoted_at.ok_or("no host saw the promotion")?;
        let (lasted, ttl) = (at.saturating_sub(promoted_at), ttl_s(lease));
        ensure(lasted >= ttl * SECOND_MIN_MS, || {
            format!("lease {lease:x} with a TTL of {ttl} s ended {lasted} ms after the promotion")
        })
    }

    fn check_events(&self, (after, through): (u64, u64), events: &[SourceChange]) -> CheckResult {
        let range = after + 1..=through;
        ensure(events.iter().all(|it| range.contains(&it.revision)), || {
            "an event is outside of that range".to_owned()
        })?;
        let (followed, own) =
            events.split_at(events.partition_point(|it| !self.is_own(it.revision)));
        let expected = self.store.changes_between(after, through.min(self.shared));
        ensure(followed == expected, || {
            let (found, expected) = (places(followed), places(&expected));
            format!("the events {found:?} differ from the source's, {expected:?}")
        })?;
        for revision in own.chunk_by(|one, other| one.revision == other.revision) {
            let accounts = revision.iter().filter(|it| is_account(&it.key)).count();
            let is_whole = accounts == 0 || accounts == 2 && revision.iter().any(is_receipt);
            ensure(is_whole, || {
                format!("{:?} is a part of a transfer", places(revision))
            })?;
        }
        let acknowledged = self.log.acknowledged();
        let mut due = acknowledged.filter(|revision| range.contains(revision));
        due.try_for_each(|revision| {
            let is_its = |event: &SourceChange| event.revision == revision && is_receipt(event);
            ensure(own.iter().any(is_its), || {
                format!("the write at revision {revision} is missing")
            })
        })
    }
}

fn is_account(key: &[u8]) -> bool {
    key.starts_with(ACCOUNT_PREFIX.as_bytes())
}

fn is_receipt(event: &SourceChange) -> bool {
    event.key.starts_with(RECEIPT_PREFIX.as_bytes())
}

/// Returns the revisions and keys of the first events. A report must fit in a pipe's buffer.
fn places(events: &[SourceChange]) -> Vec<(u64, &Bytes)> {
    let first = events.iter().take(30);
    first.map(|it| (it.revision, &it.key)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::bank::{receipt, set_balance};
    use super::super::stage::OwnWrite;
    use super::*;

    const LEASE: u64 = 4;
    const LEASED: &[u8] = b"/lease/0/key";

    /// Returns a fenced source with the accounts at revision 2, a leased key at 3 and a transfer at 4.
    fn source() -> EtcdModel {
        let mut store = EtcdModel::new();
        let accounts = (0..ACCOUNTS).map(|number| set_balance(number, OPENING_BALANCE));
        store.write(accounts.collect());
        store.write(vec![(LEASED.into(), Some((Bytes::new(), LEASE)))]);
        store.write(vec![set_balance(0, 99), set_balance(1, 101)]);
        store.fence(1);
        store
    }

    fn verdict(log: FollowLog, diverged_at: u64) -> String {
        let state = FollowState {
            promotions: 1,
            diverged_at,
            ..FollowState::default()
        };
        check(&source(), &log, &state).err().unwrap_or_default()
    }

    fn seen(sighting: Sighting) -> FollowLog {
        FollowLog {
            sightings: vec![sighting],
            promoted_at: Some(0),
            ..FollowLog::default()
        }
    }

    fn snapshot(revision: u64, keys: &ModelKeys, at: u64) -> FollowLog {
        let keys = keys.clone();
        seen(Sighting::Snapshot { revision, keys, at })
    }

    #[test]
    fn only_a_forced_promotion_may_lose_the_last_writes() {
        let store = source();
        let older = store.keys_at(3).unwrap();
        assert_eq!(verdict(snapshot(9, store.keys(), 0), 0), "");
        assert_eq!(verdict(snapshot(9, older, 0), 3), "");
        assert!(verdict(snapshot(9, older, 0), 0).contains("the balances are"));
        assert!(verdict(snapshot(4, older, 0), 0).contains("differs from the source's"));
    }

    #[test]
    fn a_lease_ends_only_a_full_ttl_after_the_promotion() {
        let mut keys = source().keys().clone();
        keys.remove(LEASED);
        let ttl_ms = ttl_s(LEASE) * 1000;
        assert_eq!(verdict(snapshot(9, &keys, ttl_ms), 0), "");
        assert!(verdict(snapshot(9, &keys, ttl_ms / 2), 0).contains("after the promotion"));
        assert!(verdict(snapshot(4, &keys, ttl_ms), 0).contains("differs from the source's"));
    }

    #[test]
    fn a_watch_must_deliver_whole_revisions() {
        let watched = |count: usize| {
            let mut events = source().changes_between(2, 4);
            events.truncate(count);
            seen(Sighting::Events {
                after: 2,
                through: 4,
                events,
            })
        };
        assert_eq!(verdict(watched(3), 0), "");
        assert!(verdict(watched(2), 0).contains("differ from the source's"));
    }

    #[test]
    fn an_acknowledged_write_needs_a_new_revision_and_must_last() {
        let written = |revision: u64| {
            let mut log = snapshot(9, source().keys(), 0);
            let write = OwnWrite {
                transfer: None,
                outcome: Type::Ok,
                revision,
            };
            log.writes.insert(receipt(0), write);
            log
        };
        assert_eq!(verdict(written(10), 0), "");
        assert!(verdict(written(9), 0).contains("has the revision None"));
        assert!(verdict(written(4), 3).contains("both assigned revision 4"));
    }
}
