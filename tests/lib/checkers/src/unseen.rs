//! Tracks indeterminate changes that appear in no watch event and no response. Some of them still took effect, so a
//! response that only such a change explains is valid.
//!
//! An unobserved write can make a compare with the previous value fail. A deletion has no value to observe, and is
//! visible only as a missing key.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::history::{History, HistoryStep, Operation, Outcome};

/// The unobserved operations that may have taken effect, by key.
#[derive(Debug, Default)]
pub(crate) struct Unseen<'h> {
    /// The start times of each key's unconsumed deletions. Each deletion takes effect at most once.
    removals: HashMap<&'h str, Vec<u64>>,
    /// The start time of the first write to each key.
    writes: HashMap<&'h str, u64>,
    /// The deletions that a watch delivered.
    deletions: HashSet<(u64, &'h str)>,
}

/// Returns the line, revision and key of each deletion that a watch delivered.
pub(crate) fn watched_deletions(history: &History) -> impl Iterator<Item = (u64, u64, &str)> {
    history.of("watch").flat_map(|line| {
        let events = line.value["events"].as_array().into_iter().flatten();
        events.filter_map(|event| match (&event[0], &event[1], &event[2]) {
            (revision, Value::String(key), Value::Null) => {
                Some((line.index, revision.as_u64()?, &key[..]))
            }
            _ => None,
        })
    })
}

/// Whether an operation is an indeterminate deletion of the key.
pub(crate) fn may_remove(operation: &Operation, key: &str) -> bool {
    let removes =
        |step: &HistoryStep| matches!(step, HistoryStep::Delete(removed) if removed == key);
    operation.outcome == Outcome::Unknown && operation.steps.iter().any(removes)
}

impl<'h> Unseen<'h> {
    /// Collects the indeterminate operations whose revision is unknown.
    pub(crate) fn new(
        history: &'h History,
        operations: &'h [Operation],
        at: &HashMap<usize, u64>,
    ) -> Unseen<'h> {
        let mut unseen = Unseen {
            deletions: watched_deletions(history)
                .map(|(_, revision, key)| (revision, key))
                .collect(),
            ..Unseen::default()
        };
        let open = operations
            .iter()
            .enumerate()
            .filter(|(n, operation)| operation.outcome == Outcome::Unknown && !at.contains_key(n));
        // The operations are in invocation order.
        for (_, operation) in open {
            for step in &operation.steps {
                match step {
                    HistoryStep::Delete(key) => {
                        unseen
                            .removals
                            .entry(key)
                            .or_default()
                            .push(operation.begun);
                    }
                    HistoryStep::Write(key, _) => {
                        unseen.writes.entry(key).or_insert(operation.begun);
                    }
                    HistoryStep::Read(..) | HistoryStep::Append(..) => {}
                }
            }
        }
        unseen
    }

    /// Consumes a deletion of the key that started before the given time. Returns whether there was one.
    pub(crate) fn remove(&mut self, key: &str, before: u64) -> bool {
        let removals = self
            .removals
            .get_mut(key)
            .filter(|left| left.first() < Some(&before));
        let Some(removals) = removals.filter(|left| !left.is_empty()) else {
            return false;
        };
        removals.remove(0);
        true
    }

    /// Whether an unobserved operation may have changed the key before the given time.
    pub(crate) fn may_differ(&self, key: &str, before: u64) -> bool {
        let removed = self.removals.get(key).and_then(|left| left.first());
        let written = self.writes.get(key);
        removed
            .into_iter()
            .chain(written)
            .any(|begun| *begun < before)
    }

    /// Whether a deletion found the key. This equals `was_there`, unless an unobserved operation may have come first,
    /// in which case the watch events decide.
    pub(crate) fn was_removed(
        &self,
        operation: &Operation,
        key: &str,
        revision: u64,
        was_there: bool,
    ) -> bool {
        match self.may_differ(key, operation.ended) {
            true => self.deletions.contains(&(revision, key)),
            false => was_there,
        }
    }

    /// Returns the keys that still have an unconsumed deletion.
    pub(crate) fn left(&self) -> HashSet<String> {
        let left = self.removals.iter().filter(|(_, left)| !left.is_empty());
        left.map(|(key, _)| (*key).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::history::Type;
    use crate::synthetic::{HistoryBuilder, ok, unknown};
    use crate::{check, last, replay};

    fn begin() -> HistoryBuilder {
        HistoryBuilder::new()
            .then(ok(5, r#"[["w","a",1]]"#))
            .then(ok(6, r#"[["w","b",1]]"#))
    }

    fn violations(made: &HistoryBuilder) -> Vec<String> {
        let found = check(&made.history()).violations.into_iter();
        found.map(|violation| violation.to_string()).collect()
    }

    /// Covers a case seen with etcd: a member was killed before it responded, but the key was deleted.
    #[test]
    fn indeterminate_deletion_explains_a_missing_key() {
        let gone = ok(8, r#"[["r","a",null]]"#);
        let removed = || begin().then(unknown(r#"[["d","a"]]"#));
        assert_eq!(violations(&removed().then(gone.clone())), [""; 0]);
        let compared = ok(8, r#"[["w","a",2]]"#).when(r#"[["a",null]]"#, true);
        assert_eq!(violations(&removed().then(compared)), [""; 0]);
        let differed = ok(8, r#"[["w","a",2]]"#).when(r#"[["a",1]]"#, false);
        assert_eq!(violations(&removed().then(differed)), [""; 0]);
        let other = removed().then(ok(8, r#"[["r","b",null]]"#));
        assert_ne!(violations(&other), [""; 0], "another key");
        let early = begin().then(gone.clone()).then(unknown(r#"[["d","a"]]"#));
        assert_ne!(violations(&early), [""; 0], "the deletion had not started");
        let back = removed()
            .then(gone.clone())
            .then(ok(8, r#"[["r","a",1]]"#).mods(&[5]));
        assert_ne!(violations(&back), [""; 0], "the key reappeared");
        let twice = removed()
            .then(gone.clone())
            .then(ok(9, r#"[["w","a",2]]"#))
            .then(ok(10, r#"[["r","a",null]]"#));
        assert_ne!(
            violations(&twice),
            [""; 0],
            "a deletion takes effect only once"
        );
        let same = removed().concurrent(vec![ok(8, r#"[["r","a",1]]"#).mods(&[5]), gone]);
        assert_ne!(violations(&same), [""; 0], "two states at one revision");
    }

    #[test]
    fn deletion_observed_only_by_a_watch_is_placed() {
        let check_events = |events: &str| {
            let message = format!(r#"{{"watch":"w","prefix":"","from":6,"events":{events}}}"#);
            begin().then(unknown(r#"[["d","a"]]"#)).record_event(
                Type::Ok,
                "watcher",
                "watch",
                &message,
            )
        };
        let made = check_events(r#"[[6,"b",1],[7,"a",null]]"#);
        assert_eq!(violations(&made), [""; 0]);
        let early = made.then(ok(7, r#"[["r","a",1]]"#).mods(&[5]));
        assert_ne!(
            violations(&early),
            [""; 0],
            "the key was deleted at revision 7"
        );
        assert_ne!(
            violations(&check_events(r#"[[6,"b",1],[7,"b",null]]"#)),
            [""; 0]
        );
    }

    #[test]
    fn unobserved_write_explains_a_failed_compare() {
        let written = begin().then(unknown(r#"[["w","a",2]]"#));
        let differed = ok(8, r#"[["w","a",3]]"#).when(r#"[["a",1]]"#, false);
        assert_eq!(violations(&written.clone().then(differed.clone())), [""; 0]);
        let before = begin().then(differed).then(unknown(r#"[["w","a",2]]"#));
        assert_ne!(violations(&before), [""; 0], "the write had not started");
        let gone = written.then(ok(8, r#"[["r","a",null]]"#));
        assert_ne!(
            violations(&gone),
            [""; 0],
            "a write does not delete the key"
        );
    }

    #[test]
    fn final_state_may_reflect_an_indeterminate_deletion() {
        let end = |made: HistoryBuilder, state: &str| {
            let made = made.record_event(Type::Ok, "harness", "final", state);
            let mut history = made.history();
            history.lines.last_mut().expect("a line").rev = Some(9);
            let order = replay::check(&history).order;
            last::check(&history, &order).len()
        };
        let removed = || begin().then(unknown(r#"[["d","a"]]"#));
        let (both, one) = (r#"[["a",1,5],["b",1,6]]"#, r#"[["b",1,6]]"#);
        assert_eq!(end(removed(), both), 0);
        assert_eq!(end(removed(), one), 0);
        let seen = || removed().then(ok(8, r#"[["r","a",null]]"#));
        assert_eq!(end(seen(), one), 0);
        assert_ne!(end(seen(), both), 0, "the key reappeared");
        let again = || removed().then(ok(8, r#"[["d","a"]]"#));
        assert_eq!(end(again(), one), 0);
        assert_ne!(end(again(), both), 0, "the key reappeared");
        assert_ne!(end(begin(), one), 0, "no operation deleted the key");
    }
}
