//! The total order of the writes in a history.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;

/// The changes in a history, ordered by revision.
#[derive(Debug, Default)]
pub struct Order {
    /// The writes at each revision: each key with its value, or `None` for a deletion.
    pub writes: BTreeMap<u64, BTreeMap<String, Option<Value>>>,
    /// The keys observed missing at a revision, whose deletion revision is unknown.
    pub gone: Vec<(String, u64)>,
    /// The keys that an indeterminate deletion may have removed from the final state.
    pub may_be_gone: HashSet<String>,
    /// The elements of each list, with the revisions at which they were appended.
    pub lists: BTreeMap<String, Vec<(String, u64)>>,
    /// The list elements whose append has an unknown outcome.
    pub maybe_appended: HashSet<(String, String)>,
}

impl Order {
    /// Whether a deletion with an unknown revision may have removed the value that a key received at a revision.
    pub(crate) fn may_be_deleted(&self, key: &str, written_at: u64) -> bool {
        let is_later = |(gone, seen_at): &(String, u64)| gone == key && *seen_at > written_at;
        self.may_be_gone.contains(key) || self.gone.iter().any(is_later)
    }
}

/// The changes of each register: their revisions, and whether the key exists afterwards.
pub(crate) struct KeyChanges<'o> {
    order: &'o Order,
    by_key: BTreeMap<&'o str, Vec<(u64, bool)>>,
}

impl<'o> KeyChanges<'o> {
    pub(crate) fn new(order: &'o Order) -> KeyChanges<'o> {
        let mut by_key: BTreeMap<&str, Vec<(u64, bool)>> = BTreeMap::new();
        for (at, written) in &order.writes {
            for (key, value) in written {
                by_key.entry(key).or_default().push((*at, value.is_some()));
            }
        }
        KeyChanges { order, by_key }
    }

    pub(crate) fn keys(&self, prefix: &'o str) -> impl Iterator<Item = &'o str> {
        let later = self.by_key.range(prefix..).map(|(key, _)| *key);
        later.take_while(move |key| key.starts_with(prefix))
    }

    /// Returns the changes of a key above a revision.
    pub(crate) fn after(&self, key: &str, revision: u64) -> &[(u64, bool)] {
        let all = self.by_key.get(key).map_or(&[][..], Vec::as_slice);
        &all[all.partition_point(|(at, _)| *at <= revision)..]
    }

    /// Returns the modification revision of a key that certainly exists at a revision.
    pub(crate) fn written_at(&self, key: &str, revision: u64) -> Option<u64> {
        let all = self.by_key.get(key)?;
        let (at, exists) = *all[..all.partition_point(|(at, _)| *at <= revision)].last()?;
        (exists && !self.order.may_be_deleted(key, at)).then_some(at)
    }
}
