//! One replica's state machine on an engine, driven without a log.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Error, Space, WriteBatch, keys};
use caucus_raft::{Position, StateMachine, StateView, Txn};
use caucus_ring::Vnode;
use prost::Message;
use xxhash_rust::xxh3::Xxh3;

use super::super::published::PublishedState;
use super::super::record::{JournalRecord, VnodeRecord};
use super::super::values::{self, StoredRecord};
use super::super::{AppliedBatch, GroupState, live_value_bytes};
use super::check::same;

/// The `record` id in [`keys::meta`] under which the Raft adapter stores the applied index.
const META_APPLIED: u8 = 1;

/// A command with its log index.
#[derive(Clone, Debug)]
pub(super) struct TestLogEntry {
    pub(super) index: u64,
    pub(super) command: Bytes,
}

/// All pairs of a replica's state, without the storage id.
pub(super) type StateDump = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) struct StateHarness {
    engine: Arc<dyn Engine>,
    storage: keys::StorageId,
    state: GroupState,
    pub(super) published: Arc<PublishedState>,
    /// Whether a caller waits for the results, as on a leader.
    pub(super) responds: bool,
    applied: u64,
    items_max: usize,
}

impl StateHarness {
    /// Creates an empty replica in memory.
    pub(super) fn memory(items_max: usize) -> StateHarness {
        StateHarness::open(Arc::new(MemoryEngine::new()), 1, items_max, 0)
    }

    /// Opens a replica on an engine's existing state.
    pub(super) fn open(
        engine: Arc<dyn Engine>,
        storage: keys::StorageId,
        items_max: usize,
        applied: u64,
    ) -> StateHarness {
        let (state, published) = GroupState::new();
        let mut state = state.with_dedup_items_max(items_max);
        let found = engine.get(Space::State, &keys::meta(storage, META_APPLIED));
        let found = found
            .unwrap()
            .map(|found| u64::from_be_bytes(found[..].try_into().unwrap()));
        let applied = found.unwrap_or(applied);
        state
            .open(&StateView::new(engine.clone(), storage))
            .unwrap();
        if applied > 0 {
            state.published(at(applied));
        }
        StateHarness {
            engine,
            storage,
            state,
            published,
            responds: true,
            applied,
            items_max,
        }
    }

    /// Whether the state machine can open a state.
    pub(super) fn try_open(pairs: &StateDump) -> bool {
        let engine = Arc::new(MemoryEngine::new());
        let mut batch = WriteBatch::new();
        for (key, value) in pairs {
            let key = [&[0, 0, 0, 1], &key[..]].concat();
            batch.put(Space::State, key, value.clone());
        }
        engine.write(batch).unwrap();
        let (mut state, _) = GroupState::new();
        state.open(&StateView::new(engine, 1)).is_ok()
    }

    /// Applies entries as one round and returns the result of each batch.
    pub(super) fn round(&mut self, entries: &[TestLogEntry]) -> Vec<Option<AppliedBatch>> {
        self.try_round(entries).unwrap()
    }

    /// Like `round`, for entries that may stop the replica. After an error the replica must be restarted.
    pub(super) fn try_round(
        &mut self,
        entries: &[TestLogEntry],
    ) -> Result<Vec<Option<AppliedBatch>>, Error> {
        let mut batches = self.answered::<AppliedBatch>(entries)?;
        // Tests compare the results of replicas, whose read costs depend on their caches.
        for batch in batches.iter_mut().flatten() {
            batch.scanned_bytes.clear();
        }
        Ok(batches)
    }

    /// Like `try_round`, for results of any type.
    pub(super) fn answered<T: Any + Send + Sync>(
        &mut self,
        entries: &[TestLogEntry],
    ) -> Result<Vec<Option<T>>, Error> {
        let mut txn = Txn::new(StateView::new(self.engine.clone(), self.storage));
        let mut responses = Vec::new();
        for entry in entries {
            let reply = self.state.apply(
                &mut txn,
                at(entry.index),
                entry.command.clone(),
                self.responds,
            );
            responses.push(reply?.take());
            self.applied = entry.index;
        }
        self.state.finish(&mut txn).unwrap();
        let applied = self.applied.to_be_bytes().to_vec();
        txn.put(keys::meta(self.storage, META_APPLIED), applied);
        self.engine.write(txn.into_batch().essential()).unwrap();
        self.state.published(at(self.applied));
        Ok(responses)
    }

    /// Applies each entry in its own round.
    pub(super) fn one_by_one(&mut self, entries: &[TestLogEntry]) -> Vec<Option<AppliedBatch>> {
        let rounds = entries.chunks(1).flat_map(|entry| self.round(entry));
        rounds.collect()
    }

    /// Drops the in-memory state and reloads it from the engine.
    pub(super) fn restart(self) -> StateHarness {
        StateHarness::open(self.engine, self.storage, self.items_max, self.applied)
    }

    /// Creates another, empty replica with this storage id.
    pub(super) fn fresh(&self, storage: keys::StorageId) -> StateHarness {
        StateHarness::open(Arc::new(MemoryEngine::new()), storage, self.items_max, 0)
    }

    /// Creates another replica, on a new engine, from a snapshot of this one.
    pub(super) fn restore(&self) -> StateHarness {
        self.restore_without(0)
    }

    /// Like `restore`, with a snapshot that lacks one kind of record.
    pub(super) fn restore_without(&self, kind: u8) -> StateHarness {
        let engine = Arc::new(MemoryEngine::new());
        let storage = self.storage + 6;
        let mut batch = WriteBatch::new();
        for (key, value) in self.dump().into_iter().filter(|pair| pair.0[0] != kind) {
            batch.put(
                Space::State,
                [&storage.to_be_bytes()[..], &key].concat(),
                value,
            );
        }
        batch.put(
            Space::State,
            keys::meta(storage, META_APPLIED),
            self.applied.to_be_bytes().to_vec(),
        );
        engine.write(batch).unwrap();
        StateHarness::open(engine, storage, self.items_max, self.applied)
    }

    /// Returns the applied index.
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the state as readers see it.
    pub(super) fn view(&self) -> StateView {
        StateView::new(self.engine.clone(), self.storage)
    }

    /// Returns all stored pairs of this replica except the applied index.
    pub(super) fn dump(&self) -> StateDump {
        let range = keys::prefix_range(self.storage);
        let scan = self
            .engine
            .scan(Space::State, &range.start, &range.end, Direction::Forward);
        let mut scan = scan.unwrap();
        let mut pairs = StateDump::new();
        while let Some((key, value)) = scan.next().unwrap() {
            pairs.insert(key[range.start.len()..].to_vec(), value.to_vec());
        }
        pairs.remove(&[keys::state_kind::META, META_APPLIED][..]);
        pairs
    }

    /// Returns the state that must not depend on how the log is split into rounds. The truncation points of the vnode
    /// journal depend on the rounds, but its combined content does not.
    pub(super) fn logical_state(&self) -> (StateDump, BTreeMap<u32, VnodeRecord>) {
        let mut pairs = self.dump();
        let mut vnodes = BTreeMap::new();
        // VNODE sorts before JOURNAL, and the journal by age.
        for (key, value) in &pairs {
            if key[0] == keys::state_kind::VNODE {
                let vnode = u16::from_be_bytes([key[1], key[2]]);
                let record = VnodeRecord::decode(&value[..]).unwrap();
                vnodes.insert(u32::from(vnode), record);
            } else if key[0] == keys::state_kind::JOURNAL {
                let journal = JournalRecord::decode(&value[..]).unwrap();
                let changes = journal.changes.into_iter();
                vnodes.extend(changes.map(|change| (change.vnode, change.record)));
            }
        }
        let depends = [keys::state_kind::VNODE, keys::state_kind::JOURNAL];
        pairs.retain(|key, _| !depends.contains(&key[0]));
        (pairs, vnodes)
    }

    /// Returns the stored OPEN records of other groups' leases.
    pub(super) fn opened(&self) -> BTreeMap<u64, u64> {
        let pairs = self.dump().into_iter();
        let open = pairs.filter(|(key, _)| key[0] == keys::state_kind::OPEN);
        let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().unwrap());
        open.map(|(key, value)| (number(&key[1..]), number(&value)))
            .collect()
    }

    /// Returns the stored user records, by vnode and key.
    pub(super) fn records(&self) -> BTreeMap<(u16, Vec<u8>), Vec<u8>> {
        let pairs = self.dump().into_iter();
        let current = pairs.filter(|(key, _)| key[0] == keys::state_kind::CURRENT);
        current
            .map(|(key, value)| {
                let vnode = u16::from_be_bytes([key[1], key[2]]);
                let place = (Vnode(vnode), &key[3..]);
                let whole = values::encoded(&*self.engine, self.storage, place, value.into());
                ((vnode, key[3..].to_vec()), whole.unwrap().to_vec())
            })
            .collect()
    }

    /// Returns the number of pairs of one kind.
    pub(super) fn pairs_of(&self, kind: u8) -> usize {
        self.dump().keys().filter(|key| key[0] == kind).count()
    }

    /// Checks that each separately stored value has exactly one head, and that the sizes of the live ones are accounted for.
    pub(super) fn check_values(&self) -> Result<(), String> {
        let (mut owned, mut present, mut live) = (Vec::new(), Vec::new(), 0);
        for (key, stored) in self.dump() {
            let at = [&self.storage.to_be_bytes()[..], &key].concat();
            let current = keys::parse_current(self.storage, &at);
            let past = keys::parse_history(self.storage, &at);
            let (vnode, named) = match (current, &past) {
                (Some(current), _) => current,
                (_, Some((vnode, named, _))) => (*vnode, &named[..]),
                _ => {
                    present.extend((key[0] == keys::state_kind::VALUE).then(|| at.clone().into()));
                    continue;
                }
            };
            let stored = StoredRecord::decode(Vnode(vnode), stored.into()).unwrap();
            owned.extend(stored.value_key(self.storage, named));
            live += current.map_or(0, |_| u64::from(stored.packed_bytes()));
        }
        owned.sort();
        same!(owned, present as Vec<Bytes>, "the values of the heads");
        same!(live_value_bytes(&*self.engine, self.storage), Ok(live));
        same!(self.published.value_bytes().values().sum::<u64>(), live);
        Ok(())
    }
}

/// Returns one hash over all pairs.
pub(super) fn hash(pairs: &StateDump) -> u128 {
    let mut hash = Xxh3::new();
    for (key, value) in pairs {
        for part in [key, value] {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }
    }
    hash.digest128()
}

fn at(index: u64) -> Position {
    Position { term: 1, index }
}
