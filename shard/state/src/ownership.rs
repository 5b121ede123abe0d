//! The vnodes of a group: their ownership state, key counts and content hashes. The counts and hashes of a split vnode
//! cover the keys that this group stores.
//!
//! Nearly every write changes the record of its vnode, and writing those records in every apply round would double the
//! round's keys. A round therefore writes one journal record with its changes. The vnode records are written
//! periodically, which truncates the journal. The truncation points differ between replicas, but the combined state of
//! records and journal does not.

use std::collections::BTreeMap;

use caucus_engine::keys;
use caucus_raft::{StateView, Txn};
use caucus_ring::{Vnode, VnodeRanges, VnodeSet};
use foldhash::HashMap;
use prost::Message;

use super::key_counts::KeyCounts;
use super::range_states::{MoveState, RangeStates};
use super::record::{
    CLOSED, FROZEN, JournalRecord, LEFT, OWNED, VnodeChange, VnodeRecord, corrupt,
};

/// The number of journal records after which the vnode records are written.
const JOURNAL_RECORDS_MAX: usize = 512;

/// The typical size of one encoded change in a journal record.
const CHANGE_BYTES: usize = 32;

/// The in-memory vnode records and their dirty sets.
#[derive(Debug, Default)]
pub struct Ownership {
    vnodes: HashMap<Vnode, VnodeState>,
    ranges: RangeStates,
    key_counts: KeyCounts,
    /// The keys whose state is `OWNED`.
    owned: VnodeRanges,
    /// The vnodes that changed in this round.
    changed: VnodeSet,
    /// The vnodes with changes in the journal.
    journaled: VnodeSet,
    /// The journal's records, by log index.
    journal: Vec<u64>,
    /// The sum of all vnodes' hashes.
    total: u128,
    /// The sum of all vnodes' value bytes.
    total_value_bytes: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct VnodeState {
    keys: u64,
    hash: u128,
    state: u32,
    move_id: u64,
    value_bytes: u64,
}

impl Ownership {
    pub(super) fn load(view: &StateView) -> Result<Ownership, caucus_engine::Error> {
        let mut this = Ownership::default();
        let range = keys::kind_range(view.storage(), keys::state_kind::VNODE);
        let mut scan = view.scan(&range)?;
        while let Some((key, value)) = scan.next()? {
            let number = key[range.start.len()..]
                .try_into()
                .map_err(|_| corrupt("the key of a vnode record"))?;
            let record = VnodeRecord::decode(value).map_err(|_| corrupt("a vnode record"))?;
            let vnode = Vnode(u16::from_be_bytes(number));
            this.vnodes.insert(vnode, VnodeState::read(record)?);
        }
        this.load_journal(view)?;
        for vnode in this.occupied().iter() {
            this.key_counts.set(vnode, this.vnodes[&vnode].keys);
        }
        this.ranges = RangeStates::load(view)?;
        this.owned = this.select(|(state, _)| state == OWNED);
        let hashes = this.vnodes.values().map(|held| held.hash);
        this.total = hashes.fold(0, u128::wrapping_add);
        this.total_value_bytes = this.value_bytes().values().sum();
        Ok(this)
    }

    /// Returns the vnodes that hold history records, with one seek per vnode.
    pub(super) fn with_history(view: &StateView) -> Result<VnodeSet, caucus_engine::Error> {
        let mut vnodes = VnodeSet::new();
        let range = keys::kind_range(view.storage(), keys::state_kind::HISTORY);
        let mut scan = view.scan(&range)?;
        while let Some((key, _)) = scan.next()? {
            let (vnode, _, _) = keys::parse_history(view.storage(), &key)
                .ok_or_else(|| corrupt("the key of a history record"))?;
            vnodes.insert(Vnode(vnode));
            scan.seek(&keys::vnode_range(view.storage(), keys::state_kind::HISTORY, vnode).end);
        }
        Ok(vnodes)
    }

    fn load_journal(&mut self, view: &StateView) -> Result<(), caucus_engine::Error> {
        let range = keys::kind_range(view.storage(), keys::state_kind::JOURNAL);
        let mut scan = view.scan(&range)?;
        while let Some((key, value)) = scan.next()? {
            let index = key[range.start.len()..]
                .try_into()
                .map_err(|_| corrupt("the key of a journal record"))?;
            let record = JournalRecord::decode(value).map_err(|_| corrupt("a journal record"))?;
            for change in record.changes {
                let vnode = u16::try_from(change.vnode).map_err(|_| corrupt("a vnode number"))?;
                self.journaled.insert(Vnode(vnode));
                self.vnodes
                    .insert(Vnode(vnode), VnodeState::read(change.record)?);
            }
            self.journal.push(u64::from_be_bytes(index));
        }
        Ok(())
    }

    /// Returns the vnodes that hold at least one key.
    pub(super) fn occupied(&self) -> VnodeSet {
        let occupied = self.vnodes.iter().filter(|(_, held)| held.keys > 0);
        occupied.map(|(vnode, _)| *vnode).collect()
    }

    pub(super) fn key_counts(&self) -> KeyCounts {
        self.key_counts.clone()
    }

    pub(super) fn has_keys(&self, vnode: Vnode) -> bool {
        self.vnodes.get(&vnode).is_some_and(|held| held.keys > 0)
    }

    /// Returns the keys that the group serves.
    pub(super) fn owned(&self) -> &VnodeRanges {
        &self.owned
    }

    /// Returns the state of a key and its move id, or zeros for an unknown vnode. A lease has the state of the empty key.
    pub(super) fn state(&self, vnode: Vnode, key: &[u8]) -> MoveState {
        self.ranges.at(vnode, key).unwrap_or_else(|| {
            let held = self.vnodes.get(&vnode);
            held.map_or((0, 0), |held| (held.state, held.move_id))
        })
    }

    /// Returns the nonempty keys at which the state of a vnode changes.
    pub(super) fn range_starts(&self, vnode: Vnode) -> impl Iterator<Item = &[u8]> {
        self.ranges.of(vnode).iter().map(|(start, _)| &start[..])
    }

    /// Whether a key is owned, frozen or closed in this group.
    pub(super) fn is_here(&self, vnode: Vnode, key: &[u8]) -> bool {
        is_here(self.state(vnode, key))
    }

    /// Whether any of the keys is owned, frozen or closed in this group.
    pub(super) fn is_any_here(&self, keys: &VnodeRanges) -> bool {
        !self.select(is_here).intersection(keys).is_empty()
    }

    /// Whether the leases of a vnode are frozen.
    pub(super) fn are_leases_frozen(&self, vnode: Vnode) -> bool {
        matches!(self.state(vnode, b"").0, FROZEN | CLOSED)
    }

    /// Whether all `keys` are in `state` for move `number`.
    pub(super) fn are(&self, keys: &VnodeRanges, state: u32, number: u64) -> bool {
        keys.is_subset(&self.select(|known| known == (state, number)))
    }

    /// Returns the keys that are closed for routing rules up to `version`.
    pub(super) fn closed(&self, version: u64) -> VnodeRanges {
        self.select(|(state, move_id)| state == CLOSED && move_id <= version)
    }

    /// Returns the keys that belong to a move.
    pub(super) fn of_move(&self, number: u64) -> VnodeRanges {
        self.select(|(state, move_id)| move_id == number && !matches!(state, OWNED | CLOSED))
    }

    /// Returns the moves that have dropped a part of a vnode which still has keys.
    pub(super) fn dropped(&self) -> Vec<u64> {
        let mut moves = Vec::new();
        self.each_range(|vnode, _, (state, move_id)| {
            if state == LEFT && self.has_keys(vnode) {
                moves.push(move_id);
            }
        });
        moves.sort_unstable();
        moves.dedup();
        moves
    }

    /// Returns the frozen keys by move.
    pub(super) fn frozen(&self) -> BTreeMap<u64, VnodeRanges> {
        let mut frozen = BTreeMap::<u64, VnodeRanges>::new();
        self.each_range(|vnode, (start, end), (state, move_id)| {
            if state == FROZEN {
                frozen
                    .entry(move_id)
                    .or_default()
                    .insert_range(vnode, start, end);
            }
        });
        frozen
    }

    pub(super) fn set(&mut self, keys: &VnodeRanges, state: u32, number: u64) {
        for vnode in keys.vnodes().iter() {
            let held = self.vnodes.entry(vnode).or_default();
            let first = (vnode, (held.state, held.move_id));
            (held.state, held.move_id) = self.ranges.set(first, keys, (state, number));
            self.changed.insert(vnode);
        }
        match state {
            OWNED => self.owned.union_with(keys),
            _ => self.owned = self.owned.difference(keys),
        }
    }

    /// Returns the keys whose state is `wanted`.
    fn select(&self, wanted: impl Fn(MoveState) -> bool) -> VnodeRanges {
        let mut keys = VnodeRanges::new();
        self.each_range(|vnode, range, state| match range {
            _ if !wanted(state) => {}
            ([], []) => keys.insert(vnode),
            (start, end) => keys.insert_range(vnode, start, end),
        });
        keys
    }

    /// Visits the ranges of all known vnodes, in no particular order. An empty end means unbounded.
    fn each_range(&self, mut visit: impl FnMut(Vnode, (&[u8], &[u8]), MoveState)) {
        for (vnode, held) in &self.vnodes {
            let (mut start, mut state) = (&[][..], (held.state, held.move_id));
            for (end, next) in self.ranges.of(*vnode) {
                visit(*vnode, (start, end), state);
                (start, state) = (end, *next);
            }
            visit(*vnode, (start, &[]), state);
        }
    }

    /// Accounts for a created, updated or deleted record; the hash of an absent record is 0. Returns whether the vnode
    /// was empty before.
    pub(super) fn changed(&mut self, vnode: Vnode, keys: i64, old: u128, new: u128) -> bool {
        let held = self.vnodes.entry(vnode).or_default();
        let was_empty = held.keys == 0;
        held.keys = held.keys.saturating_add_signed(keys);
        if keys != 0 {
            self.key_counts.set(vnode, held.keys);
        }
        held.hash = held.hash.wrapping_sub(old).wrapping_add(new);
        self.total = self.total.wrapping_sub(old).wrapping_add(new);
        self.changed.insert(vnode);
        was_empty
    }

    /// Accounts for a change of a live key's separately stored value. Returns the vnode's value bytes.
    pub(super) fn value_changed(&mut self, vnode: Vnode, old: u32, new: u32) -> u64 {
        let change = i64::from(new) - i64::from(old);
        let held = self.vnodes.entry(vnode).or_default();
        held.value_bytes = held.value_bytes.saturating_add_signed(change);
        self.total_value_bytes = self.total_value_bytes.saturating_add_signed(change);
        self.changed.insert(vnode);
        held.value_bytes
    }

    /// Returns the [`VnodeRecord::value_bytes`] of each vnode that has any.
    pub(super) fn value_bytes(&self) -> HashMap<Vnode, u64> {
        let with_values = self.vnodes.iter().filter(|(_, held)| held.value_bytes > 0);
        with_values
            .map(|(vnode, held)| (*vnode, held.value_bytes))
            .collect()
    }

    pub(super) fn total_value_bytes(&self) -> u64 {
        self.total_value_bytes
    }

    pub(super) fn total(&self) -> u128 {
        self.total
    }

    /// Writes the changes since the last call, at the end of the round whose last entry is `index`.
    pub(super) fn write(&mut self, txn: &mut Txn, index: u64) {
        if self.changed.is_empty() {
            return;
        }
        self.ranges.write(txn);
        let changed = std::mem::take(&mut self.changed);
        self.journaled.union_with(&changed);
        if self.journal.len() < JOURNAL_RECORDS_MAX {
            // Concatenated records form one record with all changes, so a single buffer serves each hash in turn.
            let mut encoded = Vec::<u8>::with_capacity(changed.len() * CHANGE_BYTES);
            let mut one = JournalRecord {
                changes: vec![VnodeChange::default()],
            };
            for vnode in changed.iter() {
                let buffer = std::mem::take(&mut one.changes[0].record.hash);
                one.changes[0] = VnodeChange {
                    vnode: u32::from(vnode.0),
                    record: self.record(vnode, buffer),
                };
                one.encode_raw(&mut encoded);
            }
            txn.put(keys::journal(txn.storage(), index), encoded);
            self.journal.push(index);
            return;
        }
        for vnode in std::mem::take(&mut self.journaled).iter() {
            let key = keys::vnode(txn.storage(), vnode.0);
            txn.put(key, self.record(vnode, Vec::new()).encode_to_vec());
        }
        for index in self.journal.drain(..) {
            txn.delete(keys::journal(txn.storage(), index));
        }
    }

    /// Returns the record of a vnode, which reuses the buffer of `hash`.
    fn record(&self, vnode: Vnode, mut hash: Vec<u8>) -> VnodeRecord {
        let held = self.vnodes.get(&vnode).copied().unwrap_or_default();
        hash.clear();
        hash.extend_from_slice(&held.hash.to_le_bytes());
        VnodeRecord {
            keys: held.keys,
            hash,
            state: held.state,
            move_id: held.move_id,
            value_bytes: held.value_bytes,
        }
    }
}

fn is_here((state, _): MoveState) -> bool {
    matches!(state, OWNED | FROZEN | CLOSED)
}

impl VnodeState {
    fn read(record: VnodeRecord) -> Result<VnodeState, caucus_engine::Error> {
        let hash = record.hash.try_into();
        Ok(VnodeState {
            keys: record.keys,
            hash: u128::from_le_bytes(hash.map_err(|_| corrupt("a vnode hash"))?),
            state: record.state,
            move_id: record.move_id,
            value_bytes: record.value_bytes,
        })
    }
}
