//! De-duplication: a group records request ids, so that each request executes at most once.
//!
//! The rule (shard/protocols/request-ids.md): an outcome is evicted only when every request that could refer to it is rejected. There
//! are two cases:
//!
//! - The session reports the request as finished. Its lower sequence numbers are rejected from then on.
//! - The table is full. The *request floor* then rises to the revision of the evicted outcome. A request stamped below
//!   the floor is rejected, and one stamped at or above it cannot have executed by then.
//!
//! A session is evicted when all its stamps are below the floor and no stored entry refers to it, so that a restarted
//! replica loads the same table that a running replica has in memory.
//!
//! Pure: changes are returned, and the caller writes them.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::shard::{Outcome, RequestId, SessionProgress};
use caucus_engine::keys;
use caucus_planted as planted;
use caucus_raft::{StateView, Txn};
use foldhash::HashMap;
use prost::Message;

use super::record::{DedupItem, DedupRecord, SessionRecord, corrupt};

/// The maximum number of outcomes that a group retains.
pub(super) const ITEMS_MAX: usize = 100_000;

/// The status of a request id.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum DedupStatus {
    /// The request has not been executed in this group.
    Fresh,
    /// The request was executed with this outcome.
    Done(Outcome),
    /// The request may have been executed, but its outcome is no longer retained.
    Expired,
}

/// The records that were evicted from the table.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Forgotten {
    /// Entries whose items are all evicted.
    pub(super) entries: Vec<u64>,
    /// Evicted sessions.
    pub(super) sessions: Vec<u64>,
}

impl Forgotten {
    /// Deletes the evicted records from the state.
    pub(super) fn remove(self, txn: &mut Txn) {
        for index in self.entries {
            txn.delete(keys::dedup(txn.storage(), index));
        }
        for session in self.sessions {
            txn.delete(keys::session(txn.storage(), session));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Dedup {
    sessions: HashMap<u64, DedupSession>,
    /// The number of live items and the highest revision of each entry, by log index.
    entries: BTreeMap<u64, DedupEntry>,
    /// The items of the entry that is being applied.
    noted: Vec<DedupItem>,
    items: usize,
    items_max: usize,
    floor: u64,
}

#[derive(Debug, Default)]
struct DedupSession {
    record: SessionRecord,
    items: BTreeMap<u64, DedupOutcome>,
    /// The number of references to this session in `Dedup::entries`, including those of evicted requests.
    named: usize,
}

#[derive(Debug, Clone, Copy)]
struct DedupOutcome {
    entry: u64,
    outcome: Outcome,
}

#[derive(Debug)]
struct DedupEntry {
    live: usize,
    revision: u64,
    ids: Vec<(u64, u64)>,
}

impl Dedup {
    pub(super) fn new(floor: u64, items_max: usize) -> Dedup {
        Dedup {
            floor,
            items_max,
            ..Dedup::default()
        }
    }

    /// Returns the request floor.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    pub(super) fn look_up(&self, id: &RequestId) -> DedupStatus {
        let session = self.sessions.get(&id.session);
        if let Some(item) = session.and_then(|session| session.items.get(&id.sequence)) {
            return DedupStatus::Done(item.outcome);
        }
        let finished = session.map_or(0, |session| session.record.finished_below);
        match id.stamp < self.floor || id.sequence < finished {
            true => DedupStatus::Expired,
            false => DedupStatus::Fresh,
        }
    }

    /// Reads the stored results of an executed request, which are not kept in memory.
    pub(super) fn results(&self, txn: &Txn, id: &RequestId) -> Result<Bytes, caucus_engine::Error> {
        let find = |items: &[DedupItem]| {
            let mut items = items.iter();
            let item = items.find(|it| (it.session, it.sequence) == (id.session, id.sequence));
            item.map(|item| item.results.clone())
        };
        let session = self.sessions.get(&id.session);
        let Some(item) = session.and_then(|session| session.items.get(&id.sequence)) else {
            return Ok(Bytes::new());
        };
        let results = match txn.get(&keys::dedup(txn.storage(), item.entry))? {
            Some(stored) => {
                let record =
                    DedupRecord::decode(stored).map_err(|_| corrupt("a request record"))?;
                find(&record.items)
            }
            // The current entry executed the request.
            None => find(&self.noted),
        };
        Ok(results.unwrap_or_default())
    }

    /// Raises the floor, below which requests are treated as expired.
    pub(super) fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
    }

    /// Records the requests that the entry at `index` executed.
    pub(super) fn record(&mut self, index: u64, record: &DedupRecord) {
        for item in &record.items {
            self.note(index, item.clone());
        }
        self.close(index);
    }

    /// Reserves memory for the requests of the next entry.
    pub(super) fn reserve(&mut self, requests: usize) {
        self.noted.reserve_exact(requests);
    }

    /// Records a request as soon as the entry at `index` has executed it, because its retry may be in the same batch.
    pub(super) fn note(&mut self, index: u64, item: DedupItem) {
        let kept = DedupOutcome {
            entry: index,
            outcome: item.outcome,
        };
        let session = self.sessions.entry(item.session).or_default();
        session.items.insert(item.sequence, kept);
        session.named += 1;
        self.noted.push(item);
    }

    /// Finishes the entry at `index`. Returns its record if it executed any request.
    pub(super) fn close(&mut self, index: u64) -> Option<DedupRecord> {
        let items = std::mem::take(&mut self.noted);
        let entry = DedupEntry {
            live: items.len(),
            revision: items.iter().map(|item| item.outcome.revision).max()?,
            ids: items
                .iter()
                .map(|item| (item.session, item.sequence))
                .collect(),
        };
        self.items += items.len();
        self.entries.insert(index, entry);
        Some(DedupRecord { items })
    }

    /// Restores a session's stored progress.
    pub(super) fn restore(&mut self, session: u64, record: SessionRecord) {
        self.sessions.entry(session).or_default().record = record;
    }

    /// Finishes a restore by evicting the requests that sessions had already finished.
    pub(super) fn restored(&mut self) {
        let all: Vec<_> = self
            .sessions
            .iter()
            .map(|(id, session)| (*id, session.record.finished_below))
            .collect();
        for (session, below) in all {
            self.forget_below(session, below, &mut Forgotten::default());
        }
    }

    /// Updates a session's progress. Returns its record if it changed.
    pub(super) fn progress(
        &mut self,
        progress: &SessionProgress,
        forgotten: &mut Forgotten,
    ) -> Option<SessionRecord> {
        let session = self.sessions.entry(progress.session).or_default();
        let record = SessionRecord {
            finished_below: session.record.finished_below.max(progress.finished_below),
            stamp: session.record.stamp.max(progress.stamp),
        };
        if record == session.record {
            return None;
        }
        session.record = record;
        self.forget_below(progress.session, record.finished_below, forgotten);
        Some(record)
    }

    /// Evicts the oldest entries while the table is over its limit, and raises the floor past them.
    pub(super) fn limit(&mut self, forgotten: &mut Forgotten) {
        let before = self.floor;
        let items_max = planted::unless(planted::DEDUP_FORGOTTEN_EARLY, self.items_max, 2);
        while self.items > items_max
            && let Some((index, entry)) = self.entries.pop_first()
        {
            let floor = self.floor.max(entry.revision);
            self.floor = planted::unless(planted::DEDUP_FORGOTTEN_EARLY, floor, self.floor);
            for (session, sequence) in entry.ids {
                if let Some(session) = self.sessions.get_mut(&session) {
                    session.named -= 1;
                    self.items -= usize::from(session.items.remove(&sequence).is_some());
                }
            }
            forgotten.entries.push(index);
        }
        if self.floor == before {
            return;
        }
        let floor = self.floor;
        let mut ended: Vec<u64> = self
            .sessions
            .iter()
            .filter(|(_, session)| session.named == 0 && session.record.stamp < floor)
            .map(|(id, _)| *id)
            .collect();
        ended.sort_unstable();
        for id in &ended {
            self.sessions.remove(id);
        }
        forgotten.sessions.append(&mut ended);
    }

    fn forget_below(&mut self, session: u64, below: u64, forgotten: &mut Forgotten) {
        let Some(session) = self.sessions.get_mut(&session) else {
            return;
        };
        let kept = session.items.split_off(&below);
        let finished = std::mem::replace(&mut session.items, kept);
        self.items -= finished.len();
        for item in finished.into_values() {
            let Some(entry) = self.entries.get_mut(&item.entry) else {
                continue;
            };
            entry.live -= 1;
            if entry.live == 0
                && let Some(entry) = self.entries.remove(&item.entry)
            {
                for (session, _) in entry.ids {
                    if let Some(session) = self.sessions.get_mut(&session) {
                        session.named -= 1;
                    }
                }
                forgotten.entries.push(item.entry);
            }
        }
    }
}

/// Loads the table from the state.
pub(super) fn load(
    state: &StateView,
    floor: u64,
    items_max: usize,
) -> Result<Dedup, caucus_engine::Error> {
    let mut dedup = Dedup::new(floor, items_max);
    let number = |key: &[u8], prefix: usize| {
        let bytes = key[prefix..].try_into();
        bytes
            .map(u64::from_be_bytes)
            .map_err(|_| corrupt("the key of a request record"))
    };
    let range = keys::kind_range(state.storage(), keys::state_kind::DEDUP);
    let mut scan = state.scan(&range)?;
    while let Some((key, value)) = scan.next()? {
        let record = DedupRecord::decode(value).map_err(|_| corrupt("a request record"))?;
        dedup.record(number(&key, range.start.len())?, &record);
    }
    let range = keys::kind_range(state.storage(), keys::state_kind::SESSION);
    let mut scan = state.scan(&range)?;
    while let Some((key, value)) = scan.next()? {
        let record = SessionRecord::decode(value).map_err(|_| corrupt("a session record"))?;
        dedup.restore(number(&key, range.start.len())?, record);
    }
    dedup.restored();
    Ok(dedup)
}

#[cfg(test)]
mod tests {
    use caucus_api::OutcomeKind;

    use super::*;

    fn id(session: u64, sequence: u64, stamp: u64) -> RequestId {
        RequestId {
            session,
            sequence,
            stamp,
        }
    }

    fn entry(items: &[(u64, u64, u64)]) -> DedupRecord {
        let item = |(session, sequence, revision): &(u64, u64, u64)| DedupItem {
            session: *session,
            sequence: *sequence,
            vnode: 0,
            results: Bytes::new(),
            outcome: Outcome {
                kind: OutcomeKind::Put as i32,
                revision: *revision,
                ..Outcome::default()
            },
        };
        DedupRecord {
            items: items.iter().map(item).collect(),
        }
    }

    fn progress(dedup: &mut Dedup, session: u64, below: u64, stamp: u64) -> Forgotten {
        let mut forgotten = Forgotten::default();
        let progress = SessionProgress {
            session,
            finished_below: below,
            stamp,
        };
        dedup.progress(&progress, &mut forgotten);
        forgotten
    }

    #[test]
    fn finished_id_is_rejected_after_eviction() {
        let mut dedup = Dedup::new(0, 10);
        assert_eq!(dedup.look_up(&id(1, 1, 0)), DedupStatus::Fresh);
        dedup.record(5, &entry(&[(1, 1, 10), (1, 2, 11)]));
        assert!(matches!(dedup.look_up(&id(1, 1, 0)), DedupStatus::Done(_)));
        assert!(progress(&mut dedup, 1, 2, 10).entries.is_empty());
        assert_eq!(dedup.look_up(&id(1, 1, 0)), DedupStatus::Expired);
        assert!(matches!(dedup.look_up(&id(1, 2, 0)), DedupStatus::Done(_)));
        assert_eq!(progress(&mut dedup, 1, 3, 11).entries, [5]);
        assert_eq!(dedup.look_up(&id(1, 2, 11)), DedupStatus::Expired);
        assert_eq!(dedup.look_up(&id(1, 3, 11)), DedupStatus::Fresh);
        assert_eq!(dedup.items, 0);
    }

    #[test]
    fn full_table_raises_the_floor_past_evicted_entries() {
        let mut dedup = Dedup::new(0, 3);
        dedup.record(1, &entry(&[(1, 1, 10), (2, 1, 11)]));
        dedup.record(2, &entry(&[(1, 2, 12), (1, 3, 13)]));
        let mut forgotten = Forgotten::default();
        dedup.limit(&mut forgotten);
        assert_eq!(forgotten.entries, [1]);
        assert_eq!(dedup.floor(), 11);
        assert_eq!(dedup.look_up(&id(1, 1, 9)), DedupStatus::Expired);
        assert_eq!(dedup.look_up(&id(1, 1, 10)), DedupStatus::Expired);
        // A request stamped at or above the floor cannot have executed before revision 11.
        assert_eq!(dedup.look_up(&id(3, 1, 11)), DedupStatus::Fresh);
        assert!(matches!(dedup.look_up(&id(1, 2, 0)), DedupStatus::Done(_)));
        assert_eq!(forgotten.sessions, [2], "session 2 has nothing left");
    }

    #[test]
    fn restoring_gives_the_same_table() {
        let mut dedup = Dedup::new(0, 10);
        dedup.record(1, &entry(&[(1, 1, 10), (1, 2, 11)]));
        progress(&mut dedup, 1, 2, 10);
        let mut again = Dedup::new(0, 10);
        again.record(1, &entry(&[(1, 1, 10), (1, 2, 11)]));
        again.restore(
            1,
            SessionRecord {
                finished_below: 2,
                stamp: 10,
            },
        );
        again.restored();
        for sequence in 1..4 {
            let id = id(1, sequence, 20);
            assert_eq!(dedup.look_up(&id), again.look_up(&id));
        }
        assert_eq!(dedup.items, again.items);
        assert_eq!(
            progress(&mut dedup, 1, 3, 12),
            progress(&mut again, 1, 3, 12)
        );
    }
}
