//! The keys that a restore has written, and their removal after a failure (`deploy/caucus/protocols/backup-chains.md`).

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Mutex, MutexGuard};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use caucus_api::backup::{Entry, Kind};
use caucus_api::znode;
use caucus_http_types::backup::RestoredEntries;
use caucus_http_types::batch::{BatchDelete, BatchDone, BatchOperation, BatchRequest};
use caucus_http_types::kv::{self, Page};
use caucus_http_types::txn::{Is, Txn, TxnCompare, TxnDone, TxnOperation, TxnSpan};

use crate::endpoints::Endpoints;
use crate::kv::encoded;
use crate::request::{Query, body, get, post};

/// The keys per page of a removal. A page of the longest keys fits into one request.
const PAGE_KEYS: usize = 250;
/// The znodes that a client creates merely by connecting.
pub(super) const BUILT_IN: [&str; 4] = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];

#[derive(Clone, Copy, Default)]
struct KeyOwnership {
    /// The revision of the restore's last write; 0 if it has no version of the key.
    revision: u64,
    /// Whether another client may have written the same contents.
    is_shared: bool,
    /// Whether a write has an unknown outcome.
    is_pending: bool,
}

/// The part of a ZooKeeper tree that a removal has listed.
#[derive(Default)]
struct TreeOwnership {
    has_own: bool,
    has_others: bool,
    revision: u64,
}

/// The writes of one restore, by the hash of the key: the keys of a cluster need not fit into one machine's memory.
#[derive(Default)]
pub(super) struct WrittenKeys {
    keys: Mutex<HashMap<u64, KeyOwnership>>,
    hasher: RandomState,
}

/// Returns the key of a put or a delete, and the revision that guards it.
fn guard_of(entry: &mut Entry) -> Option<(&[u8], &mut u64)> {
    match entry.kind.as_mut()? {
        Kind::Key(item) => Some((&item.key[..], &mut item.record.as_mut()?.mod_revision)),
        Kind::Deleted(deleted) => Some((&deleted.key[..], &mut deleted.revision)),
        Kind::Lease(_) | Kind::End(_) | Kind::Failed(_) | Kind::Metadata(_) => None,
    }
}

impl WrittenKeys {
    fn keys(&self) -> MutexGuard<'_, HashMap<u64, KeyOwnership>> {
        self.keys.lock().expect("the mutex is not poisoned")
    }

    fn update(&self, entry: &mut Entry, change: impl FnOnce(&mut KeyOwnership, &mut u64)) {
        if let Some((key, guard)) = guard_of(entry) {
            let hash = self.hasher.hash_one(key);
            change(self.keys().entry(hash).or_default(), guard);
        }
    }

    /// Returns the body of a guarded request.
    pub(super) fn request(&self, entries: &mut [Entry]) -> Bytes {
        let mut body = BytesMut::new();
        for entry in entries {
            self.update(entry, |own, guard| {
                *guard = own.revision;
                own.is_pending = true;
            });
            entry.append(&mut body);
        }
        body.freeze()
    }

    /// Records that a conflict has rejected a request. A node stops at the first conflict of a znode or a leased key, so
    /// the other keys of such a request may come from an attempt whose response was lost.
    pub(super) fn reject(&self, entries: &mut [Entry], error: &str) {
        let are_all_compared = entries.iter().all(|entry| {
            matches!(&entry.kind, Some(Kind::Key(item)) if znode::root_of(&item.key).is_none()
                && item.record.as_ref().is_none_or(|record| record.lease == 0))
        });
        let is_named = |key: &[u8]| error.contains(&format!("`{}`", String::from_utf8_lossy(key)));
        for entry in entries {
            if are_all_compared || guard_of(entry).is_some_and(|(key, _)| is_named(key)) {
                self.update(entry, |own, _| own.is_pending = false);
            }
        }
    }

    /// Returns the revision of the restore's last write of a key, or 0 without a write.
    pub(super) fn last_write(&self, key: &[u8]) -> u64 {
        let hash = self.hasher.hash_one(key);
        self.keys().get(&hash).map_or(0, |own| own.revision)
    }

    /// Records a response, and keeps the entries that must be sent again.
    pub(super) fn record(&self, entries: &mut Vec<Entry>, response: &RestoredEntries) {
        for result in response.applied.iter().flatten() {
            if let Some(entry) = entries.get_mut(result.index as usize) {
                self.update(entry, |own, _| {
                    own.revision = result.revision;
                    own.is_shared |= result.existed;
                    own.is_pending = false;
                });
                entry.kind = None;
            }
        }
        entries.retain(|entry| entry.kind.is_some());
    }

    /// Whether the restore wrote this version of a key; `None` if that is unknown.
    fn owns(&self, key: &[u8], revision: u64) -> Option<bool> {
        let own = self.keys().get(&self.hasher.hash_one(key)).copied();
        let own = own.unwrap_or_default();
        match own.revision == revision {
            true => (!own.is_shared).then_some(true),
            false => (!own.is_pending).then_some(false),
        }
    }

    /// Deletes the versions that the restore has written. Returns whether none can remain, or `None` if a request fails.
    pub(super) async fn remove(&self, endpoints: &Endpoints, prefix: &str) -> Option<bool> {
        let prefix = encoded(prefix);
        let path =
            format!("/v1/kv?prefix={prefix}&keys_only=true&consistency=global&limit={PAGE_KEYS}");
        let mut trees = BTreeMap::<Vec<u8>, TreeOwnership>::new();
        let (mut cursor, mut is_clean) = (None::<String>, true);
        loop {
            let request = get(Query(path.clone()).with("cursor", cursor.as_ref()).0);
            let page: Page = endpoints.send_for(&request).await.ok()?;
            let mut deletes = Vec::new();
            for item in &page.items {
                let (key, revision) = (item.key.bytes()?, item.revision);
                let owns = self.owns(&key, revision);
                if let Some(root) = znode::root_of(&key) {
                    let tree = trees.entry(root.to_vec()).or_default();
                    tree.revision = tree.revision.max(revision);
                    tree.has_own |= owns != Some(false);
                    tree.has_others |= owns != Some(true) && !is_implicit(root, &key, item);
                } else if owns == Some(true) {
                    deletes.push(BatchOperation::Delete(BatchDelete {
                        key: None,
                        key64: Some(BASE64_STANDARD.encode(key).into()),
                        if_revision: Some(revision),
                    }));
                } else {
                    is_clean &= owns.is_some();
                }
            }
            is_clean &= deletes.is_empty() || delete_keys(endpoints, deletes).await?;
            match page.cursor {
                Some(next) => cursor = Some(next),
                None => break,
            }
        }
        for (root, tree) in trees {
            if tree.has_own {
                is_clean &=
                    !tree.has_others && delete_tree(endpoints, &root, tree.revision).await?;
            }
        }
        Some(is_clean)
    }
}

/// Whether a record of a tree holds no data of a client.
fn is_implicit(root: &[u8], key: &[u8], item: &kv::Record) -> bool {
    let is_built_in = |path: &&str| znode::key(root, path.as_bytes()) == key;
    key.ends_with(b"/")
        || znode::is_journal(key)
        || (item.version == 1 && BUILT_IN.iter().any(is_built_in))
}

async fn delete_keys(endpoints: &Endpoints, operations: Vec<BatchOperation<'_>>) -> Option<bool> {
    let request = post("/v1/batch", body(&BatchRequest { operations })).repeatable();
    let done: BatchDone = endpoints.send_for(&request).await.ok()?;
    let errors = done.results.iter().filter_map(|it| it.error.as_ref());
    let mut codes = errors.map(|error| error.code.as_str());
    Some(codes.all(|code| matches!(code, "condition_failed" | "key_not_found")))
}

/// Deletes a tree that has not changed since a revision. The deletion of a part would corrupt the rest.
async fn delete_tree(endpoints: &Endpoints, root: &[u8], revision: u64) -> Option<bool> {
    let root = std::str::from_utf8(root).ok()?;
    let is_unchanged = TxnCompare {
        prefix: Some(root.into()),
        is: Some(Is::Less),
        revision: Some((revision + 1).try_into().ok()?),
        ..TxnCompare::default()
    };
    let tree = TxnSpan {
        prefix: Some(root.into()),
        ..TxnSpan::default()
    };
    let txn = Txn {
        compares: vec![is_unchanged],
        ..Txn::of(TxnOperation::Delete(tree))
    };
    let request = post("/v1/txn", body(&txn)).repeatable();
    Some(
        endpoints
            .send_for::<TxnDone>(&request)
            .await
            .ok()?
            .succeeded,
    )
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Item, Record};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_conflict_disowns_only_the_keys_that_the_node_has_compared() {
        for (prefix, lease, second) in [("/", 0, Some(false)), ("/", 7, None), ("/@zk/t/", 0, None)]
        {
            let keys = ["a", "b"].map(|name| format!("{prefix}{name}"));
            let mut entries = keys.clone().map(|key| {
                let record = Some(Record {
                    lease,
                    ..Record::default()
                });
                let key = key.into();
                Entry::from(Kind::Key(Item { key, record }))
            });
            let written = WrittenKeys::default();
            written.request(&mut entries);
            written.reject(
                &mut entries,
                &format!("another client has written `{prefix}a`"),
            );
            let owners = keys.map(|key| written.owns(key.as_bytes(), 5));
            assert_eq!(owners, [Some(false), second]);
        }
    }

    #[test]
    fn only_acknowledged_versions_belong_to_the_restore() {
        let put = |key: &'static str| {
            let (key, record) = (key.into(), Some(Record::default()));
            Entry::from(Kind::Key(Item { key, record }))
        };
        let (written, mut entries) = (WrittenKeys::default(), vec![put("a"), put("b"), put("c")]);
        written.request(&mut entries);
        let applied = json!({ "applied": [
            { "index": 0, "revision": 5, "existed": false },
            { "index": 2, "revision": 5, "existed": true },
        ] });
        written.record(&mut entries, &serde_json::from_value(applied).unwrap());
        assert_eq!(entries, [put("b")]);
        let owners = [b"a", b"b", b"c", b"d"].map(|key| written.owns(key, 5));
        assert_eq!(owners, [Some(true), None, None, Some(false)]);
        assert_eq!(written.owns(b"a", 6), Some(false));

        let mut again = [put("a"), put("b"), put("d")];
        written.request(&mut again);
        let guards = again.map(|mut entry| *guard_of(&mut entry).unwrap().1);
        assert_eq!(guards, [5, 0, 0]);
    }
}
