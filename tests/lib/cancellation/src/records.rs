//! The records of the data groups, read from the engines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Space};
use caucus_raft::{Group, Host};
use caucus_ring::GroupId;

/// The kinds of records that an idle cluster without leases must not have.
const TRANSIENT: [(u8, &str); 4] = [
    (state_kind::LEASE, "a lease"),
    (state_kind::OPEN, "an open record of a lease"),
    (state_kind::ATTACHED, "an attachment to a lease"),
    (state_kind::TXN, "an unfinished transaction"),
];
/// A word of at least this many hexadecimal digits is an id that differs between trials.
const ID_DIGITS_MIN: usize = 6;

/// The number of added (`+`) and removed (`-`) records of each description.
pub(crate) type RecordChanges = BTreeMap<String, usize>;

/// The keys of one trial, and all leases.
#[derive(Default)]
pub(crate) struct StoredRecords {
    keys: BTreeSet<String>,
    pub(crate) leases: BTreeSet<u64>,
}

impl StoredRecords {
    pub(crate) fn read(nodes: &[Arc<Host>], name: &str) -> StoredRecords {
        let mut records = StoredRecords::default();
        for replica in newest_replicas(nodes) {
            let storage = replica.view().storage();
            scan(&replica, state_kind::CURRENT, |key| {
                let (_, key) = keys::parse_current(storage, key).expect("a current key");
                let key = String::from_utf8_lossy(key);
                if key.contains(name) {
                    records.keys.insert(key.replace(name, "NAME"));
                }
            });
            scan(&replica, state_kind::LEASE, |key| {
                let (_, id) = keys::parse_lease(storage, key).expect("the key of a lease");
                records.leases.insert(id);
            });
        }
        records
    }

    pub(crate) fn changes_since(&self, before: &StoredRecords) -> RecordChanges {
        let mut changes = RecordChanges::new();
        for (sign, with, without) in [('+', self, before), ('-', before, self)] {
            let keys = with.keys.difference(&without.keys).map(|key| mask_ids(key));
            let leases = with.leases.difference(&without.leases);
            for record in keys.chain(leases.map(|_| "lease".to_owned())) {
                *changes.entry(format!("{sign}{record}")).or_default() += 1;
            }
        }
        changes
    }
}

/// Describes all records of the transient kinds.
pub(crate) fn transient_records(nodes: &[Arc<Host>]) -> Vec<String> {
    let mut found = Vec::new();
    for replica in newest_replicas(nodes) {
        for (kind, what) in TRANSIENT {
            scan(&replica, kind, |_| {
                found.push(format!("{what} in group {}", replica.id()))
            });
        }
    }
    found
}

fn mask_ids(key: &str) -> String {
    let words = key.split(|letter: char| !letter.is_ascii_hexdigit());
    let ids = words.filter(|word| word.len() >= ID_DIGITS_MIN);
    ids.fold(key.to_owned(), |key, id| key.replacen(id, "#", 1))
}

/// Returns the replica of each data group that has applied the most entries.
fn newest_replicas(nodes: &[Arc<Host>]) -> Vec<Group> {
    let mut replicas = Vec::from_iter(nodes.iter().flat_map(|node| node.groups()));
    replicas.retain(|replica| replica.id() != GroupId::PLACEMENT.0);
    replicas.sort_by_cached_key(|replica| (replica.id(), u64::MAX - replica.progress().applied));
    replicas.dedup_by_key(|replica| replica.id());
    replicas
}

fn scan(replica: &Group, kind: u8, mut visit: impl FnMut(&[u8])) {
    let view = replica.view();
    let (engine, range) = (view.engine(), keys::kind_range(view.storage(), kind));
    let scanned = engine.scan(Space::State, &range.start, &range.end, Direction::Forward);
    let mut records = scanned.expect("the engine has no faults");
    while let Some((key, _)) = records.next().expect("the engine has no faults") {
        visit(&key[..]);
    }
}
