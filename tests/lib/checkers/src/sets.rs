//! The set checker, which ignores revisions. A listing must contain every key that was added before it started or that
//! an earlier listing returned, and no key that was added later or never. Its keys must ascend.
//!
//! A listing is a pair of `list` lines, from `invoke` to `ok`: `{"prefix": "/s/"}`. The `ok` line also has the `items`,
//! as `[[key, value, revision], …]`, and their revision in `rev`. A listing marked `near` may be stale, because it does
//! not contact a quorum. This checker only considers keys that are never deleted; `last` checks the exact content at
//! the listing's revision.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::Violation;
use crate::history::{History, HistoryStep, Line, Outcome, Process, Type};

const NAME: &str = "sets";

/// A successful listing.
#[derive(Debug)]
pub(crate) struct RecordedListing<'h> {
    pub(crate) line: &'h Line,
    pub(crate) begun: u64,
    pub(crate) prefix: &'h str,
}

impl RecordedListing<'_> {
    /// Whether this is a default listing of one directory (see `last`).
    pub(crate) fn is_of_directory(&self) -> bool {
        self.line.value["directory"] == true
    }

    /// Whether all keys were read at one revision. `units` checks the other listings.
    pub(crate) fn is_snapshot(&self) -> bool {
        self.line.value["unit"].is_null()
    }

    fn keys(&self) -> Vec<&str> {
        let items = self.line.value["items"].as_array().into_iter().flatten();
        items.filter_map(|item| item[0].as_str()).collect()
    }
}

/// Returns the successful listings of a history in completion order.
pub(crate) fn listings(history: &History) -> Vec<RecordedListing<'_>> {
    let mut open: HashMap<&Process, u64> = HashMap::new();
    let mut listings = Vec::new();
    for line in history.of("list") {
        match line.kind {
            Type::Invoke => _ = open.insert(&line.process, line.time),
            Type::Ok => listings.push(RecordedListing {
                line,
                begun: match open.remove(&line.process) {
                    Some(_) if line.value["near"] == true => 0,
                    begun => begun.unwrap_or(line.time),
                },
                prefix: line.value["prefix"].as_str().unwrap_or_default(),
            }),
            Type::Fail | Type::Info => _ = open.remove(&line.process),
        }
    }
    listings
}

struct Added {
    /// The start time of the first attempt to write the key.
    begun: u64,
    /// The time from which the key is known to exist.
    there: u64,
    /// The line that proves that the key exists.
    line: u64,
}

/// Checks the listings of a history.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    let listings = listings(history);
    if listings.is_empty() {
        return found;
    }
    let mut added = added(history);
    for listing in &listings {
        let mut violation = |why: String| found.push(Violation::new(NAME, listing.line.index, why));
        let keys = listing.keys();
        if let Some(pair) = keys.windows(2).find(|pair| pair[0] >= pair[1]) {
            violation(format!("{} is listed after {}", pair[1], pair[0]));
        }
        let keys = BTreeSet::from_iter(keys);
        let under = added
            .range(listing.prefix.to_owned()..)
            .take_while(|(key, _)| key.starts_with(listing.prefix));
        for (key, added) in under.clone() {
            let is_listed = keys.contains(&key[..]);
            if added.there < listing.begun && !is_listed {
                violation(format!(
                    "{key} is missing, but existed in line {}",
                    added.line
                ));
            }
            if added.begun > listing.line.time && is_listed {
                violation(format!("{key} is listed before it was added"));
            }
        }
        let known: BTreeSet<&str> = under.map(|(key, _)| &key[..]).collect();
        for key in keys.iter().filter(|key| !known.contains(*key)) {
            if !was_removed(history, key) {
                violation(format!("{key} is listed, but was never added"));
            }
        }
        for key in keys {
            if let Some(added) = added.get_mut(key).filter(|a| a.there > listing.line.time) {
                (added.there, added.line) = (listing.line.time, listing.line.index);
            }
        }
    }
    found
}

/// Returns the keys that are written and never deleted.
fn added(history: &History) -> BTreeMap<String, Added> {
    let mut added: BTreeMap<String, Added> = BTreeMap::new();
    let mut removed = BTreeSet::new();
    for operation in history.operations() {
        if operation.outcome == Outcome::Fail || !operation.held {
            continue;
        }
        for step in &operation.steps {
            match step {
                HistoryStep::Delete(key) => _ = removed.insert(key.clone()),
                HistoryStep::Write(key, _) | HistoryStep::Append(key, _) => {
                    let added = added.entry(key.clone()).or_insert(Added {
                        begun: operation.begun,
                        there: u64::MAX,
                        line: operation.index,
                    });
                    added.begun = added.begun.min(operation.begun);
                    if operation.outcome == Outcome::Ok && operation.ended < added.there {
                        (added.there, added.line) = (operation.ended, operation.index);
                    }
                }
                HistoryStep::Read(..) => {}
            }
        }
    }
    added.retain(|key, _| !removed.contains(key));
    added
}

fn was_removed(history: &History, key: &str) -> bool {
    let operations = history.operations();
    let mut steps = operations.iter().flat_map(|operation| &operation.steps);
    steps.any(|step| matches!(step, HistoryStep::Delete(removed) if removed == key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::{HistoryBuilder, failed, ok, unknown};

    fn listed(made: HistoryBuilder, by: &str, keys: &str) -> HistoryBuilder {
        let keys: Vec<String> = keys
            .split_whitespace()
            .map(|key| format!(r#"["/s/{key}",1,5]"#))
            .collect();
        let value = format!(r#"{{"prefix":"/s/","items":[{}]}}"#, keys.join(","));
        made.record_event(Type::Invoke, by, "list", r#"{"prefix":"/s/"}"#)
            .record_event(Type::Ok, by, "list", &value)
    }

    fn begin() -> HistoryBuilder {
        HistoryBuilder::new()
            .then(ok(5, r#"[["w","/s/a",1]]"#))
            .then(ok(6, r#"[["w","/t/b",1]]"#))
            .then(unknown(r#"[["w","/s/u",1]]"#))
            .then(failed(r#"[["w","/s/f",1]]"#))
            .then(ok(7, r#"[["w","/s/n",1]]"#).when(r#"[["x",1]]"#, false))
            .then(ok(8, r#"[["w","/s/d",1]]"#))
            .then(ok(9, r#"[["d","/s/d"]]"#))
    }

    fn violations(made: HistoryBuilder) -> usize {
        check(&made.history()).len()
    }

    #[test]
    fn listing_contains_exactly_the_added_keys() {
        let good = listed(begin(), "x", "a");
        let good = listed(listed(good, "x", "a u"), "y", "a u");
        assert_eq!(violations(good), 0);
        for bad in ["", "u", "a f", "a n", "a x", "f u", "u a", "a a"] {
            assert_ne!(violations(listed(begin(), "x", bad)), 0, "{bad}");
        }
    }

    #[test]
    fn keys_neither_disappear_nor_appear_early() {
        let gone = listed(listed(begin(), "x", "a u"), "x", "a");
        assert_eq!(violations(gone), 1);
        let early = listed(begin(), "x", "a z").then(ok(9, r#"[["w","/s/z",1]]"#));
        assert_eq!(violations(early), 1);
        // The write is concurrent, so either result is valid.
        let concurrent = |items: &str| {
            let value = format!(r#"{{"prefix":"/s/","items":[{items}]}}"#);
            HistoryBuilder::new()
                .record_event(Type::Invoke, "x", "list", r#"{"prefix":"/s/"}"#)
                .then(ok(5, r#"[["w","/s/a",1]]"#))
                .record_event(Type::Ok, "x", "list", &value)
        };
        assert_eq!(violations(concurrent("")), 0);
        assert_eq!(violations(concurrent(r#"["/s/a",1,5]"#)), 0);
    }
}
