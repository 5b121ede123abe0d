//! The effects of a write on a record, its history and its vnode.

use std::collections::BTreeMap;

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{self, Outcome, Put, Record, Write};
use caucus_api::{ConditionKind, OutcomeKind, WriteAction, znode};
use caucus_engine::keys;
use caucus_planted as planted;
use caucus_raft::Txn;
use caucus_ring::{Vnode, VnodeSet};
use prost::Message;

use super::PublishedState;
use super::leases::LeaseChanges;
use super::ownership::Ownership;
use super::packing::PackedValues;
use super::packing::SEPARATE_BYTES_MIN;
use super::record;
use super::scope::Routing;
use super::txn::znode::is_kept;
use super::values::{self, StoredRecord};
use super::write_cache::{CachedRecord, RecordHead, WriteCache};
use crate::feed::FeedChange;

/// Derives the head of a record from its stored form.
fn with_head(
    vnode: Vnode,
    key: &[u8],
    stored: Bytes,
) -> Result<CachedRecord, caucus_engine::Error> {
    let decoded = StoredRecord::decode(vnode, stored.clone())?;
    let hash = match decoded.is_separate() {
        true => decoded.hash(key),
        false => record::hash(key, &stored),
    };
    Ok(CachedRecord {
        head: head(&decoded.record, hash, decoded.packed_bytes()),
        stored: Some(stored),
    })
}

/// The state that a write changes.
pub(super) struct Effects<'a> {
    pub(super) txn: &'a mut Txn,
    pub(super) vnodes: &'a mut Ownership,
    pub(super) occupied: &'a mut Arc<VnodeSet>,
    pub(super) separates_values: bool,
    pub(super) cache: &'a mut WriteCache,
    pub(super) published: &'a PublishedState,
    pub(super) packed: &'a PackedValues,
    /// The changes of this apply round.
    pub(super) changes: &'a mut Vec<FeedChange>,
    /// The bytes that this entry has moved into the history.
    pub(super) replaced: &'a mut usize,
    /// The `mtime` of the znodes that this entry's puts change.
    pub(super) unix_ms: Option<u64>,
}

impl Effects<'_> {
    fn occupy(&mut self, vnode: Vnode) {
        // The published view shares the set, so an insertion copies it.
        if !self.occupied.contains(vnode) {
            Arc::make_mut(self.occupied).insert(vnode);
        }
    }

    /// Executes a write at `revision`. `lease_grant` is the grant revision of the write's lease.
    pub(super) fn execute(
        &mut self,
        vnode: Vnode,
        write: &Write,
        revision: u64,
        lease_grant: u64,
    ) -> Result<Outcome, caucus_engine::Error> {
        caucus_sync::invariant!(
            self.vnodes.owned().contains(vnode, &write.key),
            "a write must execute only in a vnode that the group serves (shard/protocols/sequencer.md)"
        );
        let at = keys::current(self.txn.storage(), vnode.0, &write.key);
        let old = self.old(vnode, &write.key, &at)?;
        let head = old.as_ref().map(|old| old.head);
        let found_revision = head.map_or(0, |head| head.mod_revision);
        if !holds(write.condition.as_ref(), head) {
            return Ok(Outcome {
                kind: OutcomeKind::ConditionFailed as i32,
                revision,
                found_revision,
                ..Outcome::default()
            });
        }
        match (&write.action, head) {
            (Some(WriteAction::Put(put)), _) => {
                let mut new = successor(put, head, revision, lease_grant);
                if znode::root_of(&write.key).is_some() {
                    let before = self.record(vnode, &old, &at)?.and_then(|old| old.znode);
                    new.znode =
                        before.map(|before| znode::changed(&before, revision, self.unix_ms).into());
                }
                let (create_revision, version) = (new.create_revision, new.version);
                self.install((vnode, &write.key, at), old, Some(&new), (revision, 0))?;
                Ok(Outcome {
                    kind: OutcomeKind::Put as i32,
                    revision,
                    create_revision,
                    version,
                    found_revision,
                })
            }
            (Some(WriteAction::Delete(_)), Some(head)) => {
                self.install((vnode, &write.key, at), old, None, (revision, 0))?;
                Ok(Outcome {
                    kind: OutcomeKind::Deleted as i32,
                    revision,
                    create_revision: head.create_revision,
                    version: head.version,
                    found_revision,
                })
            }
            (_, _) => Ok(Outcome {
                kind: OutcomeKind::Absent as i32,
                revision,
                ..Outcome::default()
            }),
        }
    }

    /// Whether a write targets a key in a znode tree in a way that is reserved for ZooKeeper clients.
    pub(super) fn is_kept(
        &mut self,
        vnode: Vnode,
        write: &Write,
    ) -> Result<bool, caucus_engine::Error> {
        if znode::root_of(&write.key).is_none() {
            return Ok(false);
        }
        let storage = self.txn.storage();
        let at = keys::current(storage, vnode.0, &write.key);
        let old = self.old(vnode, &write.key, &at)?;
        let old = self.record(vnode, &old, &at)?;
        let is_free = match &write.action {
            Some(WriteAction::Put(put)) => znode::may_be_put(old.as_ref(), put.lease),
            _ => old.is_none(),
        };
        let get = |top: &Bytes| {
            let stored = self.txn.get(&keys::current(storage, vnode.0, top))?;
            without_value(vnode, stored)
        };
        Ok(!is_free && is_kept(&write.key, get)?)
    }

    /// Returns all fields of a cached record, except for a separately stored value.
    fn record(
        &self,
        vnode: Vnode,
        known: &Option<CachedRecord>,
        at: &[u8],
    ) -> Result<Option<Record>, caucus_engine::Error> {
        let stored = match known {
            Some(CachedRecord { stored: None, .. }) => self.txn.get(at)?,
            Some(known) => known.stored.clone(),
            None => None,
        };
        without_value(vnode, stored)
    }

    /// Installs the buffered writes of a transaction.
    pub(super) fn install_all(
        &mut self,
        routing: &Routing,
        written: BTreeMap<Bytes, Option<Record>>,
        event_orders: &BTreeMap<Bytes, u32>,
        revision: u64,
    ) -> Result<(), caucus_engine::Error> {
        for (key, record) in written {
            let place = (revision, event_orders.get(&key).copied().unwrap_or(0));
            self.replace((routing.vnode(&key), &key), record.as_ref(), place)?;
        }
        Ok(())
    }

    /// Sets or deletes a key at a revision and an event order. The deletion of an absent key has no effect.
    pub(super) fn replace(
        &mut self,
        (vnode, key): (Vnode, &Bytes),
        new: Option<&Record>,
        place: (u64, u32),
    ) -> Result<(), caucus_engine::Error> {
        let at = keys::current(self.txn.storage(), vnode.0, key);
        let old = self.old(vnode, key, &at)?;
        if old.is_some() || new.is_some() {
            self.install((vnode, key, at), old, new, place)?;
        }
        Ok(())
    }

    /// Replaces the record of a key and moves the old record into the history.
    fn install(
        &mut self,
        (vnode, key, at): (Vnode, &Bytes, Bytes),
        old: Option<CachedRecord>,
        new: Option<&Record>,
        (revision, event_order): (u64, u32),
    ) -> Result<(), caucus_engine::Error> {
        self.published.load().wrote(vnode, key);
        let old_head = old.as_ref().map(|old| old.head);
        // Unit tests apply corrupt records, and logs that no leader would produce.
        planted::check_invariant!(
            cfg!(test) || planted::any() || self.vnodes.is_here(vnode, key),
            "a key must change only in the group that holds its vnode (shard/protocols/moves.md)"
        );
        planted::check_invariant!(
            cfg!(test) || planted::any() || old_head.is_none_or(|old| old.mod_revision < revision),
            "the revisions of a key must increase (shard/protocols/sequencer.md)"
        );
        let stored = match old {
            Some(CachedRecord { stored: None, .. }) => self.txn.get(&at)?,
            Some(old) => old.stored,
            None => None,
        };
        let is_watched = self.published.is_watched();
        let mut previous = None;
        if let Some(stored) = stored {
            let storage = self.txn.storage();
            let past = keys::history(storage, vnode.0, key, revision);
            // Watchers get the whole record. The history gets the stored form, so a separate value is not written again.
            let published = match is_watched {
                true => values::encoded(self.txn, storage, (vnode, key), stored.clone())?,
                false => stored.clone(),
            };
            // The count is part of the replicated logic, so it must not depend on the watchers.
            *self.replaced += past.len() + values::encoded_len(&stored)?;
            self.txn.holds(published.len().saturating_sub(stored.len()));
            self.txn.put(past, stored);
            previous = Some(published);
        }
        let new = new.map(|new| {
            if is_watched || !self.separates(new) {
                let encoded = Bytes::from(new.encode_to_vec());
                return (encoded.clone(), self.store((vnode, key), new, encoded));
            }
            let hash = values::hash_in_place(key, new);
            let (head, stored) = self.store_separately((vnode, key), new, hash);
            (stored.clone(), (head, stored))
        });
        let (record, new) = new.unzip();
        self.changes.push(FeedChange {
            revision,
            // The engine key ends with the key. A clone of `key` would pin the much larger request buffer.
            key: at.slice(at.len() - key.len()..),
            vnode,
            record,
            previous,
            event_order,
        });
        self.set_current((vnode, key, at), old_head, new);
        Ok(())
    }

    /// Returns the stored form of a whole record, and writes its value if the layout keeps that separately.
    fn store(&mut self, (vnode, key): (Vnode, &[u8]), new: &Record, encoded: Bytes) -> NewRecord {
        let hash = record::hash(key, &encoded);
        if !self.separates(new) {
            return (head(new, hash, 0), encoded);
        }
        let (head, stored) = self.store_separately((vnode, key), new, hash);
        let packed_bytes = head.packed_bytes as usize;
        self.txn.holds(encoded.len().saturating_sub(packed_bytes));
        (head, stored)
    }

    /// Whether the layout keeps the value of a record separately.
    fn separates(&self, record: &Record) -> bool {
        record.value.len() >= SEPARATE_BYTES_MIN && self.separates_values
    }

    /// Writes the value of a record, and returns its head.
    fn store_separately(
        &mut self,
        (vnode, key): (Vnode, &[u8]),
        new: &Record,
        hash: u128,
    ) -> NewRecord {
        let packed = self.packed.packed(&new.value);
        let stored = values::head(new, packed.len(), hash);
        let head = head(new, hash, packed.len() as u32);
        let at = keys::value(self.txn.storage(), vnode.0, key, new.mod_revision);
        self.txn.put(at, packed);
        (head, stored)
    }

    /// Replaces the current record of a key, and updates everything that is derived from it.
    fn set_current(
        &mut self,
        (vnode, key, at): (Vnode, &[u8], Bytes),
        old: Option<RecordHead>,
        new: Option<NewRecord>,
    ) {
        let came = i64::from(new.is_some()) - i64::from(old.is_some());
        let old = old.unwrap_or_default();
        let head = new.as_ref().map(|(head, _)| *head).unwrap_or_default();
        self.attach(key, old.lease, head.lease);
        if self.vnodes.changed(vnode, came, old.hash, head.hash) {
            self.occupy(vnode);
        }
        if old.packed_bytes != head.packed_bytes {
            let (old, new) = (old.packed_bytes, head.packed_bytes);
            let bytes = self.vnodes.value_changed(vnode, old, new);
            self.published.value_bytes().insert(vnode, bytes);
        }
        let known = new.clone().map(|(head, stored)| CachedRecord {
            head,
            stored: Some(stored),
        });
        self.cache.set(key, known);
        match new {
            None => self.txn.delete(at),
            Some((_, stored)) if came > 0 => self.txn.create(at, stored),
            Some((_, stored)) => self.txn.put(at, stored),
        }
    }

    /// Sets the current record of a key to a stored form with its packed value, or removes it if `stored` is empty. This serves
    /// moves and the conversion, so it produces neither history nor events.
    pub(super) fn import(
        &mut self,
        vnode: Vnode,
        key: &Bytes,
        stored: &Bytes,
        packed: &Bytes,
    ) -> Result<(), caucus_engine::Error> {
        let at = keys::current(self.txn.storage(), vnode.0, key);
        let old = self.old(vnode, key, &at)?.map(|old| old.head);
        self.delete_value(vnode, key, old);
        let new = (!stored.is_empty()).then(|| self.adopt((vnode, key), stored, packed));
        if old.is_some() || new.is_some() {
            self.set_current((vnode, key, at), old, new.transpose()?);
        }
        Ok(())
    }

    /// Removes a current record that the caller has read, without history or events.
    pub(super) fn purge(
        &mut self,
        (vnode, key, at): (Vnode, &[u8], Bytes),
        stored: Bytes,
    ) -> Result<(), caucus_engine::Error> {
        self.txn.frees((at.len() + stored.len()) as u64);
        let old = Some(with_head(vnode, key, stored)?.head);
        self.delete_value(vnode, key, old);
        self.set_current((vnode, key, at), old, None);
        // The record may predate the routing rules, under which the key can exist in another vnode.
        self.cache.forget(key);
        Ok(())
    }

    /// Deletes the separately stored value of a record, if it has one.
    fn delete_value(&mut self, vnode: Vnode, key: &[u8], old: Option<RecordHead>) {
        if let Some(old) = old.filter(|old| old.packed_bytes > 0) {
            let value = keys::value(self.txn.storage(), vnode.0, key, old.mod_revision);
            self.txn.delete(value);
            self.txn.frees(old.packed_bytes.into());
        }
    }

    /// Like [`import`](Self::import), for a record that was replaced at `until`.
    pub(super) fn import_history(
        &mut self,
        (vnode, key, until): (Vnode, &[u8], u64),
        stored: &Bytes,
        packed: &Bytes,
    ) -> Result<(), caucus_engine::Error> {
        let (_, stored) = self.adopt((vnode, key), stored, packed)?;
        let at = keys::history(self.txn.storage(), vnode.0, key, until);
        self.txn.put(at, stored);
        self.occupy(vnode);
        Ok(())
    }

    /// Like [`store`](Self::store), for a stored form of either layout. A packed value is copied without being unpacked.
    fn adopt(
        &mut self,
        (vnode, key): (Vnode, &[u8]),
        stored: &Bytes,
        packed: &Bytes,
    ) -> Result<NewRecord, caucus_engine::Error> {
        // Copy, because the slice would pin the much larger entry buffer.
        let stored = Bytes::copy_from_slice(stored);
        let decoded = StoredRecord::decode(vnode, stored.clone())?;
        let Some(at) = decoded.value_key(self.txn.storage(), key) else {
            return Ok(self.store((vnode, key), &decoded.record, stored));
        };
        if packed.len() != decoded.packed_bytes() as usize {
            return Err(record::corrupt("a moved value"));
        }
        self.txn.put(at, packed.clone());
        let head = head(&decoded.record, decoded.hash(key), decoded.packed_bytes());
        Ok((head, stored))
    }

    /// Maintains the index of keys attached to leases.
    fn attach(&mut self, key: &[u8], old: u64, new: u64) {
        if old == new {
            return;
        }
        self.published.leases().reattached(old, new);
        let storage = self.txn.storage();
        if old != 0 {
            self.txn.delete(keys::attached(storage, old, key));
        }
        if new != 0 {
            self.txn
                .create(keys::attached(storage, new, key), Bytes::new());
        }
    }

    /// Installs the lease changes of a transaction.
    pub(super) fn install_leases(&mut self, routing: &Routing, changes: LeaseChanges) {
        let storage = self.txn.storage();
        let table = self.published.leases();
        for (id, lease) in changes.home {
            let vnode = routing.ring.lease_vnode(id);
            let at = keys::lease(storage, vnode.0, id);
            let stored = lease
                .as_ref()
                .map(|lease| Bytes::from(lease.encode_to_vec()));
            // Exclude the storage id, which is local to this node: the hash must be equal on all replicas.
            let name = &at[size_of_val(&storage)..];
            let share = |stored: &Bytes| record::hash(name, stored);
            let new = stored.as_ref().map_or(0, share);
            let old = table.set(id, lease);
            let old = old.map_or(0, |old| share(&old.encode_to_vec().into()));
            self.vnodes.changed(vnode, 0, old, new);
            match stored {
                Some(stored) => self.txn.put(at, stored),
                None => self.txn.delete(at),
            }
        }
        for (id, open) in changes.open {
            table.set_open(id, open);
            let at = keys::open_lease(storage, id);
            match open {
                Some(open) => self
                    .txn
                    .put(at, Bytes::copy_from_slice(&open.to_be_bytes())),
                None => self.txn.delete(at),
            }
        }
    }

    fn old(
        &mut self,
        vnode: Vnode,
        key: &[u8],
        at: &[u8],
    ) -> Result<Option<CachedRecord>, caucus_engine::Error> {
        if let Some(known) = self.cache.get(key) {
            return Ok(known);
        }
        let found = self.txn.get(at)?;
        let found = found
            .map(|stored| with_head(vnode, key, stored))
            .transpose()?;
        self.cache.set(key, found.clone());
        Ok(found)
    }
}

/// The summary of a record, and its stored form.
type NewRecord = (RecordHead, Bytes);

fn without_value(
    vnode: Vnode,
    stored: Option<Bytes>,
) -> Result<Option<Record>, caucus_engine::Error> {
    let stored = stored.map(|stored| StoredRecord::decode(vnode, stored));
    Ok(stored.transpose()?.map(|stored| stored.record))
}

fn head(record: &Record, hash: u128, packed_bytes: u32) -> RecordHead {
    RecordHead {
        create_revision: record.create_revision,
        mod_revision: record.mod_revision,
        version: record.version,
        lease: record.lease,
        hash,
        packed_bytes,
    }
}

fn successor(put: &Put, old: Option<RecordHead>, revision: u64, lease_grant: u64) -> Record {
    Record {
        create_revision: record::create_revision(put, old.map(|old| old.create_revision), revision),
        mod_revision: revision,
        version: record::next_version(put, old.map(|old| old.version)),
        lease: put.lease,
        content_type: put.content_type.clone(),
        value: put.value.clone(),
        lease_grant,
        ..Record::default()
    }
}

fn holds(condition: Option<&shard::Condition>, old: Option<RecordHead>) -> bool {
    let Some(condition) = condition.and_then(|condition| condition.kind.as_ref()) else {
        return true;
    };
    let found = |wanted: &shard::Revisions| {
        old.is_some_and(|old| wanted.revisions.contains(&old.mod_revision))
    };
    match condition {
        ConditionKind::Absent(_) => old.is_none(),
        ConditionKind::Present(_) => old.is_some(),
        ConditionKind::RevisionIs(wanted) => found(wanted),
        ConditionKind::RevisionIsNot(wanted) => !found(wanted),
    }
}
