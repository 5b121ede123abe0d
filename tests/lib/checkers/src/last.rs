//! The final-state checker: the store contains exactly the acknowledged writes that were not overwritten or deleted
//! later. The same must hold for each listing at its revision.
//!
//! A `final` line is the content of the store after all faults are healed: `[[key, value, modification revision], …]`,
//! with the revision of the read in `rev`. A `list` line holds the same for a prefix (see `sets`).
//!
//! A listing marked `directory` is a default listing of one directory. It is a snapshot too, but its revision may be
//! below that of an earlier operation on other keys.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;

use crate::Violation;
use crate::history::{History, HistoryStep, Line, Operation, Outcome};
use crate::replay::Order;
use crate::sets::{RecordedListing, listings};

const NAME: &str = "last";

/// The value and modification revision of each key.
type State<'o> = BTreeMap<&'o str, (&'o Value, u64)>;

/// Checks the final states and the listings in a history.
pub fn check(history: &History, order: &Order) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut listed: Vec<(u64, &Line, &str, &Value)> = Vec::new();
    let mut listings = listings(history);
    listings.retain(RecordedListing::is_snapshot);
    let all = history.of("final").map(|line| (line, "", &line.value));
    let some = listings
        .iter()
        .map(|l| (l.line, l.prefix, &l.line.value["items"]));
    for (line, prefix, entries) in all.chain(some) {
        match line.rev {
            Some(revision) => listed.push((revision, line, prefix, entries)),
            None => found.push(Violation::new(
                NAME,
                line.index,
                "the listing has no revision",
            )),
        }
    }
    listed.sort_by_key(|(revision, line, ..)| (*revision, line.index));
    let mut state = State::new();
    let mut writes = order.writes.iter().peekable();
    for (revision, line, prefix, entries) in listed {
        while let Some((at, written)) = writes.next_if(|(at, _)| **at <= revision) {
            for (key, value) in written {
                match value {
                    Some(value) => _ = state.insert(key, (value, *at)),
                    None => _ = state.remove(&key[..]),
                }
            }
        }
        let mut violation = |why: String| found.push(Violation::new(NAME, line.index, why));
        registers(&state, (order, revision), prefix, entries, &mut violation);
        lists(order, revision, prefix, entries, &mut violation);
    }
    real_time(history, &listings, &mut found);
    let directories = listings.iter().filter(|listing| listing.is_of_directory());
    found.extend(directories.filter_map(|listing| missed_write(history, listing)));
    found
}

fn entries_of(entries: &Value) -> impl Iterator<Item = (&str, &Value, &Value)> {
    let entries = entries.as_array().into_iter().flatten();
    entries.map(|entry| (entry[0].as_str().unwrap_or_default(), &entry[1], &entry[2]))
}

fn registers(
    state: &State<'_>,
    (order, revision): (&Order, u64),
    prefix: &str,
    entries: &Value,
    violation: &mut impl FnMut(String),
) {
    let under = state
        .range(prefix..)
        .take_while(|(key, _)| key.starts_with(prefix));
    let mut expected: State<'_> = under.map(|(key, value)| (*key, *value)).collect();
    for (key, seen_at) in order.gone.iter().filter(|(_, at)| *at <= revision) {
        if expected.get(&key[..]).is_some_and(|(_, at)| at < seen_at) {
            expected.remove(&key[..]);
        }
    }
    for (key, value, at) in entries_of(entries).filter(|(_, value, _)| !value.is_array()) {
        match expected.remove(key) {
            None => violation(format!(
                "{key} exists, but was never written or was deleted"
            )),
            Some((written, written_at)) if value != written || *at != written_at => {
                violation(format!(
                    "{key} is {value} with revision {at}, but {written} was written at revision {written_at}"
                ));
            }
            Some(_) => {}
        }
    }
    for (key, (value, at)) in expected {
        if !order.may_be_deleted(key, at) {
            violation(format!(
                "{key} is lost: {value} was written at revision {at}"
            ));
        }
    }
}

/// Checks that each list contains the appended elements in order, and each indeterminate append at most once.
fn lists(
    order: &Order,
    revision: u64,
    prefix: &str,
    entries: &Value,
    violation: &mut impl FnMut(String),
) {
    let is: BTreeMap<&str, &Value> = entries_of(entries)
        .filter(|(_, value, _)| value.is_array())
        .map(|(key, value, _)| (key, value))
        .collect();
    let under = order
        .lists
        .iter()
        .filter(|(key, _)| key.starts_with(prefix));
    let appended: BTreeMap<&str, &Vec<(String, u64)>> =
        under.map(|(key, list)| (&key[..], list)).collect();
    let keys: std::collections::BTreeSet<&str> =
        is.keys().chain(appended.keys()).copied().collect();
    for key in keys {
        let expected = appended.get(key).into_iter().flat_map(|list| list.iter());
        let expected = expected.filter(|(_, at)| *at <= revision);
        let mut expected = expected.map(|(element, _)| &element[..]).peekable();
        let mut seen = HashSet::new();
        for element in is
            .get(key)
            .and_then(|list| list.as_array())
            .into_iter()
            .flatten()
        {
            let element = element.to_string();
            if expected.next_if(|expected| *expected == element).is_some() {
                seen.insert(element);
            } else if !seen.insert(element.clone()) {
                violation(format!("{element} appears twice in {key}"));
            } else if !order
                .maybe_appended
                .contains(&(key.to_owned(), element.clone()))
            {
                violation(format!(
                    "{element} is out of order in {key}, or was never appended"
                ));
            }
        }
        for element in expected {
            violation(format!("element {element} of {key} is lost"));
        }
    }
}

/// Checks that a listing is ordered after every operation that completed before it started, and before every operation
/// that started after it completed.
fn real_time(history: &History, listings: &[RecordedListing<'_>], found: &mut Vec<Violation>) {
    let operations = history.operations();
    // Plain single-key reads report no revision, so they have no position in the order.
    let answered = operations
        .iter()
        .filter(|o| o.outcome == Outcome::Ok && !o.stale && o.rev > 0);
    // A read at a revision is ordered after the write at that revision.
    let place = |revision: u64, looks: bool| 2 * revision + u64::from(looks);
    let mut spans: Vec<(u64, u64, u64, u64)> = answered
        .map(|o| (place(o.rev, !o.writes()), o.begun, o.ended, o.index))
        .collect();
    let lines: HashSet<u64> = listings.iter().map(|listing| listing.line.index).collect();
    spans.extend(listings.iter().filter_map(|listing| {
        let line = listing.line;
        // `missed_write` checks the operations that precede the listing of a directory.
        let begun = match listing.is_of_directory() {
            true => 0,
            false => listing.begun,
        };
        Some((place(line.rev?, true), begun, line.time, line.index))
    }));
    spans.sort_unstable();
    // The latest start time before this position, and its line. `replay` reports the violations that involve no
    // listing.
    let mut latest: Option<(u64, u64)> = None;
    let mut behind: Vec<(u64, u64)> = Vec::new();
    let mut at = 0;
    for (place, begun, ended, index) in spans {
        if place > at {
            latest = behind.drain(..).chain(latest).max();
            at = place;
        }
        behind.push((begun, index));
        if let Some((later, other)) = latest.filter(|(later, _)| ended < *later)
            && (lines.contains(&index) || lines.contains(&other))
        {
            let why = format!(
                "the operation completed before line {other} started (at {later}), but is ordered after it"
            );
            found.push(Violation::new(NAME, index, why));
        }
    }
}

/// Checks that a listing is ordered after every write to its prefix that completed before it started.
fn missed_write(history: &History, listing: &RecordedListing<'_>) -> Option<Violation> {
    let revision = listing.line.rev?;
    // The deletion of a missing key changes nothing, so a group's revision need not include it.
    let is_change = |step: &HistoryStep| {
        matches!(step, HistoryStep::Write(..) | HistoryStep::Append(..))
            && step.key().starts_with(listing.prefix)
    };
    let is_missed = |write: &&Operation| {
        let is_earlier = write.outcome == Outcome::Ok && write.ended < listing.begun;
        is_earlier && write.held && write.rev > revision && write.steps.iter().any(is_change)
    };
    let write = history.operations().iter().find(is_missed)?;
    let why = format!(
        "the listing at revision {revision} started after line {} had written to its directory at revision {}",
        write.index, write.rev
    );
    Some(Violation::new(NAME, listing.line.index, why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Type;
    use crate::replay;
    use crate::synthetic::{HistoryBuilder, ok, unknown};

    fn at_nine(made: HistoryBuilder) -> usize {
        let mut history = made.history();
        history.lines.last_mut().expect("a line").rev = Some(9);
        let order = replay::check(&history).order;
        check(&history, &order).len()
    }

    fn in_the_end(state: &str) -> usize {
        let made = HistoryBuilder::new()
            .then(ok(5, r#"[["w","a",1]]"#))
            .then(ok(6, r#"[["w","b",1],["w","c",1]]"#))
            .then(ok(7, r#"[["w","a",2]]"#))
            .then(ok(8, r#"[["d","b"]]"#))
            .then(unknown(r#"[["w","d",1]]"#))
            .record_event(Type::Ok, "harness", "final", state);
        at_nine(made)
    }

    #[test]
    fn final_state_has_no_lost_or_resurrected_keys() {
        assert_eq!(in_the_end(r#"[["a",2,7],["c",1,6]]"#), 0);
        assert_eq!(
            in_the_end(r#"[["a",2,7],["c",1,6],["d",1,9]]"#),
            0,
            "the indeterminate write took effect"
        );
        for bad in [
            r#"[["a",2,7]]"#,
            r#"[["a",1,5],["c",1,6]]"#,
            r#"[["a",2,7],["b",1,6],["c",1,6]]"#,
            r#"[["a",2,8],["c",1,6]]"#,
            r#"[["a",2,7],["c",1,6],["e",1,6]]"#,
            r#"[]"#,
        ] {
            assert_ne!(in_the_end(bad), 0, "{bad}");
        }
    }

    #[test]
    fn an_earlier_deletion_does_not_excuse_a_lost_key() {
        let end = |state: &str| {
            let made = HistoryBuilder::new()
                .then(ok(5, r#"[["w","a",1]]"#))
                .then(unknown(r#"[["d","a"]]"#))
                .then(ok(7, r#"[["r","a",null]]"#))
                .then(ok(8, r#"[["w","a",2]]"#));
            at_nine(made.record_event(Type::Ok, "harness", "final", state))
        };
        assert_eq!((end(r#"[["a",2,8]]"#), end("[]")), (0, 1));
    }

    #[test]
    fn final_lists_contain_all_elements() {
        let end = |state: &str| {
            let made = HistoryBuilder::new()
                .then(ok(5, r#"[["append","l",1],["append","m",1]]"#))
                .then(ok(6, r#"[["append","l",2]]"#))
                .then(unknown(r#"[["append","l",3]]"#))
                .then(ok(7, r#"[["append","l",4]]"#))
                .then(ok(10, r#"[["append","l",5]]"#));
            at_nine(made.record_event(Type::Ok, "harness", "final", state))
        };
        for good in [
            r#"[["l",[1,2,4],7],["m",[1],5]]"#,
            r#"[["l",[1,2,4,3],8],["m",[1],5]]"#,
            r#"[["l",[3,1,2,4],8],["m",[1],5]]"#,
        ] {
            assert_eq!(end(good), 0, "{good}");
        }
        for bad in [
            r#"[["l",[1,2,4],7]]"#,
            r#"[["l",[1,2],7],["m",[1],5]]"#,
            r#"[["l",[1,4],7],["m",[1],5]]"#,
            r#"[["l",[2,1,4],7],["m",[1],5]]"#,
            r#"[["l",[1,2,4,4],7],["m",[1],5]]"#,
            r#"[["l",[1,2,4,3,3],7],["m",[1],5]]"#,
            r#"[["l",[1,2,4,5],7],["m",[1],5]]"#,
            r#"[["l",[1,2,4],7],["m",[1],5],["n",[6],5]]"#,
            r#"[["l",[1,2,4],7],["m",[],5]]"#,
        ] {
            assert_ne!(end(bad), 0, "{bad}");
        }
    }

    /// Counts the violations for a listing of `/s/` at a revision. Writes at revisions 5 and 6 precede the listing, and
    /// a write at 8 follows it.
    fn listed(at: u64, items: &str) -> usize {
        let value = format!(r#"{{"prefix":"/s/","items":{items}}}"#);
        let made = HistoryBuilder::new()
            .then(ok(5, r#"[["w","/s/a",1],["w","/t/a",1]]"#))
            .then(ok(6, r#"[["w","/s/b",1]]"#))
            .record_event(Type::Invoke, "x", "list", r#"{"prefix":"/s/"}"#)
            .record_event(Type::Ok, "x", "list", &value)
            .then(ok(8, r#"[["w","/s/a",2]]"#))
            // A plain read of one key.
            .then(ok(0, r#"[["r","/t/a",1]]"#));
        let mut history = made.history();
        history.lines[5].rev = Some(at);
        let order = replay::check(&history).order;
        check(&history, &order).len()
    }

    #[test]
    fn directory_listing_is_a_current_snapshot_of_its_prefix() {
        let violations = |at: u64, items: &str| {
            let value = format!(r#"{{"prefix":"/s/","directory":true,"items":{items}}}"#);
            let made = HistoryBuilder::new()
                .then(ok(5, r#"[["w","/s/a",1],["w","/s/b",1]]"#))
                .then(ok(6, r#"[["w","/s/a",2],["w","/s/b",2]]"#))
                .then(ok(7, r#"[["w","/t/a",1]]"#))
                .record_event(Type::Invoke, "x", "list", r#"{"prefix":"/s/"}"#)
                .record_event(Type::Ok, "x", "list", &value);
            let mut history = made.history();
            history.lines.last_mut().expect("a line").rev = Some(at);
            check(&history, &replay::check(&history).order).len()
        };
        assert_eq!(violations(6, r#"[["/s/a",2,6],["/s/b",2,6]]"#), 0);
        let torn = violations(6, r#"[["/s/a",1,5],["/s/b",2,6]]"#);
        assert_eq!(torn, 1, "half of a transaction");
        let stale = violations(5, r#"[["/s/a",1,5],["/s/b",1,5]]"#);
        assert_eq!(stale, 1, "a stale snapshot");
    }

    #[test]
    fn listing_includes_a_commit_that_a_later_write_overtook() {
        let violations = |items: &str| {
            let value = format!(r#"{{"prefix":"/s/","directory":true,"items":{items}}}"#);
            let made = HistoryBuilder::new()
                .record_event(Type::Invoke, "x", "list", r#"{"prefix":"/s/"}"#)
                .open(ok(8, r#"[["w","/s/t",1],["w","/t/t",1]]"#))
                .then(ok(9, r#"[["w","/s/w",1]]"#))
                .close();
            at_nine(made.record_event(Type::Ok, "x", "list", &value))
        };
        assert_eq!(violations(r#"[["/s/t",1,8],["/s/w",1,9]]"#), 0);
        assert_eq!(violations(r#"[["/s/w",1,9]]"#), 1);
    }

    #[test]
    fn listings_match_the_state_at_their_revision() {
        assert_eq!(listed(6, r#"[["/s/a",1,5],["/s/b",1,6]]"#), 0);
        assert_eq!(listed(7, r#"[["/s/a",1,5],["/s/b",1,6]]"#), 0);
        for (at, bad) in [
            (6, r#"[["/s/a",1,5]]"#),
            (6, r#"[["/s/a",1,5],["/s/b",1,6],["/t/a",1,5]]"#),
            (6, r#"[["/s/a",1,5],["/s/b",1,5]]"#),
            (5, r#"[["/s/a",1,5]]"#),
            (8, r#"[["/s/a",2,8],["/s/b",1,6]]"#),
            (9, r#"[["/s/a",2,8],["/s/b",1,6]]"#),
        ] {
            assert_ne!(listed(at, bad), 0, "{at}: {bad}");
        }
    }
}
