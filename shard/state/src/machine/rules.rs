//! Changes of a group's routing rules.
//!
//! The rules determine a key's vnode. Before new rules take effect, all groups freeze the vnodes that may hold keys
//! that the rules would relocate, and verify that no such key exists. A key is therefore never written in one vnode and
//! looked up in another.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::Close;
use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_raft::Txn;
use caucus_ring::{Rules, Vnode, VnodeRanges, VnodeSet};
use prost::Message;

use super::GroupState;
use super::moves::MoveStep;
use crate::record::{CLOSED, GroupRecord, META_GROUP, OWNED, corrupt};
use crate::scope::Routing;
use crate::write_cache::WriteCache;

/// The maximum number of keys to scan, because the vnodes are frozen during the scan.
const SCANNED_MAX: usize = 100_000;

impl GroupState {
    /// Freezes vnodes until the rules of a version take effect. Rejected if that version is already in effect.
    pub(super) fn close(&mut self, close: &Close) -> MoveStep {
        let version = self.routing.as_ref().map(|known| known.rules.version());
        match (VnodeRanges::from_packed(&close.vnodes), version) {
            (Ok(vnodes), Some(version)) if version < close.version => {
                self.stop_serving(&vnodes, CLOSED, close.version)
            }
            _ => MoveStep::Refused,
        }
    }

    /// Installs newer rules and unfreezes the vnodes that were waiting for them.
    pub(super) fn set_rules(&mut self, txn: &mut Txn, encoded: &Bytes) -> Result<MoveStep, Error> {
        let place = keys::meta(txn.storage(), META_GROUP);
        let (Some(known), Some(stored)) = (self.routing.clone(), txn.get(&place)?) else {
            return Ok(MoveStep::Refused);
        };
        let record = GroupRecord::decode(stored).map_err(|_| corrupt("the group record"))?;
        let Some(newer) = Routing::decode(record.vnodes, encoded) else {
            return Ok(MoveStep::Refused);
        };
        let version = newer.rules.version();
        if version <= known.rules.version() {
            return Ok(MoveStep::Done);
        }
        self.routing = Some(Routing {
            ring: Arc::clone(&known.ring),
            rules: newer.rules,
        });
        let record = GroupRecord {
            rules: encoded.clone(),
            ..record
        };
        txn.put(place, record.encode_to_vec());
        // The cache ignores vnodes, and may hold a record that an unfinished purge has left in the key's former vnode.
        self.cache = WriteCache::default();
        let closed = self.vnodes.closed(version);
        self.vnodes.set(&closed, OWNED, version);
        self.rescoped = true;
        Ok(MoveStep::Done)
    }
}

/// A search for keys that new routing rules would relocate.
pub struct RelocationSearch<'a> {
    /// The engine or snapshot to read.
    pub reader: &'a dyn Reader,
    /// The replica's storage ID.
    pub storage: keys::StorageId,
    /// The compacted revision. Records replaced up to it are not retained.
    pub compacted: u64,
    /// The vnodes to search.
    pub vnodes: &'a VnodeSet,
    /// The current rules.
    pub rules: &'a Rules,
    /// The proposed rules.
    pub others: &'a Rules,
}

impl RelocationSearch<'_> {
    /// Returns the first such key in the current state or the retained history. If there are too many keys to scan, the
    /// key at the limit counts as a match.
    pub fn first(&self) -> Result<Option<Bytes>, Error> {
        let mut looked = 0;
        for prefix in self.rules.changed(self.others) {
            for vnode in self.vnodes.iter() {
                let found = self.look(prefix, vnode, &mut looked)?;
                if found.is_some() {
                    return Ok(found);
                }
            }
        }
        Ok(None)
    }

    fn look(
        &self,
        prefix: &[u8],
        vnode: Vnode,
        looked: &mut usize,
    ) -> Result<Option<Bytes>, Error> {
        let current = keys::current(self.storage, vnode.0, prefix);
        let current = current.clone()..keys::prefix_end(&current);
        let past = keys::history_under(self.storage, vnode.0, prefix);
        for range in [current, past] {
            let (start, end) = (&range.start, &range.end);
            let mut scan = self
                .reader
                .scan(Space::State, start, end, Direction::Forward)?;
            while let Some((stored, _)) = scan.next()? {
                let key = match keys::parse_current(self.storage, &stored) {
                    Some((_, key)) => Bytes::copy_from_slice(key),
                    None => {
                        let past = keys::parse_history(self.storage, &stored);
                        let (_, key, until) = past.ok_or_else(|| corrupt("a key"))?;
                        // A watch may start at the compacted revision itself.
                        if until < self.compacted {
                            continue;
                        }
                        key.into()
                    }
                };
                *looked += 1;
                let place = self.rules.routing_key(&key);
                if place != self.others.routing_key(&key) || *looked > SCANNED_MAX {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
    }
}
