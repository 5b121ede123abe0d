//! The watch checker. A watch must deliver every change in its range exactly once and in order, with all events of a
//! revision in one message. Its progress notifications must never skip an event, and never lie below an earlier event, an
//! earlier notification, or the start revision minus one. All watches must see the events of a revision in one order.
//!
//! A `watch` line is one message: `{"watch": "w1", "prefix": "/a/", "from": 17, "events": [[rev, key, value], …],
//! "through": 20}`. A resumed watch keeps its name, and must neither miss nor repeat events. `through` is the progress
//! revision, which defaults to the last revision in the message.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::Violation;
use crate::history::{History, Line};
use crate::replay::Order;

const NAME: &str = "watched";

struct WatchLog {
    prefix: String,
    from: u64,
    /// The progress revision. No event at or below it may follow.
    through: u64,
    last: u64,
    events: BTreeMap<u64, BTreeMap<String, Value>>,
}

/// Checks the watches of a history.
pub fn check(history: &History, order: &Order) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut watches: BTreeMap<String, WatchLog> = BTreeMap::new();
    for line in history.of("watch") {
        let text = |name: &str| line.value[name].as_str().unwrap_or_default().to_owned();
        let from = line.value["from"].as_u64().unwrap_or(1);
        let watch_log = watches.entry(text("watch")).or_insert_with(|| WatchLog {
            prefix: text("prefix"),
            from,
            through: from.saturating_sub(1),
            last: 0,
            events: BTreeMap::new(),
        });
        watch_log.take(line, &mut found);
    }
    for watch_log in watches.values() {
        watch_log.compare(order, &mut found);
    }
    check_event_order(history, &mut found);
    found
}

/// Checks that any two messages have their common keys of a revision in the same order.
fn check_event_order(history: &History, found: &mut Vec<Violation>) {
    // The distinct key sequences of each revision, each with the first line that has it.
    let mut sequences: BTreeMap<u64, Vec<(u64, Vec<&str>)>> = BTreeMap::new();
    for line in history.of("watch") {
        let events = line.value["events"].as_array();
        let events = events.map_or(&[][..], Vec::as_slice);
        for together in events.chunk_by(|a, b| a[0] == b[0]) {
            let Some(revision) = together[0][0].as_u64().filter(|_| together.len() > 1) else {
                continue;
            };
            let keys: Vec<&str> = together.iter().filter_map(|it| it[1].as_str()).collect();
            let known = sequences.entry(revision).or_default();
            if known.iter().any(|(_, other)| *other == keys) {
                continue;
            }
            let differs = |other: &[&str]| {
                let here = keys.iter().filter(|key| other.contains(key));
                !here.eq(other.iter().filter(|key| keys.contains(key)))
            };
            if let Some((index, other)) = known.iter().find(|(_, other)| differs(other)) {
                let why = format!(
                    "revision {revision} has its events in the order {keys:?}, but {other:?} in line {index}"
                );
                found.push(Violation::new(NAME, line.index, why));
            }
            known.push((line.index, keys));
        }
    }
}

impl WatchLog {
    fn take(&mut self, line: &Line, found: &mut Vec<Violation>) {
        let mut violation = |why: String| found.push(Violation::new(NAME, line.index, why));
        self.last = line.index;
        let events = line.value["events"]
            .as_array()
            .map_or(&[][..], |events| events);
        let mut highest = self.through;
        for event in events {
            let (Some(revision), Some(key)) = (event[0].as_u64(), event[1].as_str()) else {
                violation(format!("malformed event: {event}"));
                continue;
            };
            if !key.starts_with(&self.prefix) {
                violation(format!("{key} is outside the watched prefix"));
            }
            if revision <= self.through {
                violation(format!(
                    "event {revision} of {key} comes after all up to revision {} were reported as delivered",
                    self.through
                ));
            } else if revision < highest {
                violation(format!(
                    "event {revision} of {key} comes after revision {highest}"
                ));
            }
            highest = highest.max(revision);
            let before = self
                .events
                .entry(revision)
                .or_default()
                .insert(key.to_owned(), event[2].clone());
            if before.is_some() {
                violation(format!("duplicate event for {key} at revision {revision}"));
            }
        }
        // All events of a revision must arrive in one message, so an event counts as progress too.
        let through = line.value["through"].as_u64().unwrap_or(highest);
        if through < highest {
            violation(format!(
                "progress revision {through} is below revision {highest}, which the watch had reached"
            ));
        }
        self.through = highest.max(through);
    }

    fn compare(&self, order: &Order, found: &mut Vec<Violation>) {
        let mut violation = |why: String| found.push(Violation::new(NAME, self.last, why));
        if self.from > self.through {
            return;
        }
        for (revision, writes) in order.writes.range(self.from..=self.through) {
            let nothing = BTreeMap::new();
            let delivered = self.events.get(revision).unwrap_or(&nothing);
            for (key, value) in writes
                .iter()
                .filter(|(key, _)| key.starts_with(&self.prefix))
            {
                let value = value.clone().unwrap_or(Value::Null);
                match delivered.get(key) {
                    None => violation(format!("{key} at {revision} is missing")),
                    Some(delivered) if *delivered != value => {
                        violation(format!(
                            "{key} at revision {revision} is {value}, but the event has {delivered}"
                        ));
                    }
                    Some(_) => {}
                }
            }
        }
        for (revision, delivered) in &self.events {
            let writes = order.writes.get(revision);
            for key in delivered.keys() {
                if writes.is_none_or(|writes| !writes.contains_key(key)) {
                    violation(format!(
                        "event for {key} at revision {revision} matches no write"
                    ));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Type;
    use crate::replay;
    use crate::synthetic::{HistoryBuilder, ok, unknown};

    fn begin() -> HistoryBuilder {
        HistoryBuilder::new()
            .then(ok(5, r#"[["w","/a/1",1]]"#))
            .then(ok(6, r#"[["w","/a/1",2],["w","/a/2",1],["w","/b/1",1]]"#))
            .then(ok(7, r#"[["w","/b/1",2]]"#))
            .then(ok(8, r#"[["d","/a/1"]]"#))
    }

    fn violations_of(made: HistoryBuilder, messages: &[&str]) -> Vec<String> {
        let made = messages.iter().fold(made, |made, message| {
            let message = format!(r#"{{"watch":"w","prefix":"/a/","from":5,{message}}}"#);
            made.record_event(Type::Ok, "watcher", "watch", &message)
        });
        let history = made.history();
        let replayed = replay::check(&history);
        let found = check(&history, &replayed.order);
        found.into_iter().map(|v| v.why).collect()
    }

    #[test]
    fn complete_ordered_streams_pass() {
        let good = violations_of(
            begin(),
            &[
                r#""events":[[5,"/a/1",1]]"#,
                r#""events":[[6,"/a/1",2],[6,"/a/2",1]],"through":7"#,
                r#""events":[[8,"/a/1",null]],"through":8"#,
            ],
        );
        assert_eq!(good, Vec::<String>::new());
        let short = violations_of(begin(), &[r#""events":[[5,"/a/1",1]],"through":5"#]);
        assert_eq!(
            short,
            Vec::<String>::new(),
            "the remaining events are not due yet"
        );
        let unknown = begin().then(unknown(r#"[["w","/a/3",1]]"#));
        let placed = violations_of(
            unknown,
            &[r#""events":[[5,"/a/1",1],[6,"/a/1",2],[6,"/a/2",1],[8,"/a/1",null],[9,"/a/3",1]]"#],
        );
        assert_eq!(placed, Vec::<String>::new());
    }

    #[test]
    fn progress_never_goes_backwards() {
        let first = r#""events":[[5,"/a/1",1]]"#;
        let second = r#""events":[[6,"/a/1",2],[6,"/a/2",1]]"#;
        let progress = [3, 4, 5, 6, 7].map(|at| format!(r#""events":[],"through":{at}"#));
        let [three, four, five, six, seven] = progress.each_ref().map(String::as_str);
        let good = [four, four, first, five, second, six, seven, seven];
        assert_eq!(violations_of(begin(), &good), Vec::<String>::new());
        let with_events = format!(r#"{first},"through":4"#);
        let bad: [(&[&str], u64, u64); 4] = [
            (&[first, second, seven, six], 6, 7),
            (&[first, second, five], 5, 6),
            (&[&with_events], 4, 5),
            // The watch starts at revision 5.
            (&[three], 3, 4),
        ];
        for (messages, progress, reached) in bad {
            let expected = format!(
                "progress revision {progress} is below revision {reached}, which the watch had reached"
            );
            assert_eq!(violations_of(begin(), messages), [expected]);
        }
    }

    #[test]
    fn watches_agree_on_the_order_within_a_revision() {
        let violations = |narrow: &str| {
            let wide = r#"[6,"/a/2",1],[6,"/b/1",1],[6,"/a/1",2]"#;
            let watches = [("/", wide), ("/a/", narrow)];
            let made = watches.iter().fold(begin(), |made, (prefix, events)| {
                let message = format!(
                    r#"{{"watch":"{prefix}","prefix":"{prefix}","from":6,"events":[{events}]}}"#
                );
                made.record_event(Type::Ok, "watcher", "watch", &message)
            });
            let history = made.history();
            check(&history, &replay::check(&history).order)
        };
        assert_eq!(violations(r#"[6,"/a/2",1],[6,"/a/1",2]"#), []);
        let found = violations(r#"[6,"/a/1",2],[6,"/a/2",1]"#);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].why.contains("in the order"), "{found:?}");
    }

    #[test]
    fn invalid_streams_are_detected() {
        let first = r#""events":[[5,"/a/1",1]]"#;
        let bad: &[(&str, &[&str])] = &[
            ("a missing event", &[first, r#""events":[[8,"/a/1",null]]"#]),
            (
                "a missing deletion",
                &[first, r#""events":[[6,"/a/1",2],[6,"/a/2",1]],"through":8"#],
            ),
            (
                "an incomplete revision",
                &[first, r#""events":[[6,"/a/1",2]],"through":7"#],
            ),
            (
                "a revision in two messages",
                &[
                    first,
                    r#""events":[[6,"/a/1",2]]"#,
                    r#""events":[[6,"/a/2",1]]"#,
                ],
            ),
            ("a duplicate event", &[first, first]),
            (
                "a duplicate event within a message",
                &[r#""events":[[5,"/a/1",1],[5,"/a/1",1]]"#],
            ),
            (
                "events out of order",
                &[r#""events":[[6,"/a/1",2],[6,"/a/2",1],[5,"/a/1",1]]"#],
            ),
            (
                "a progress notification ahead of its events",
                &[r#""events":[],"through":6"#, first],
            ),
            ("a wrong value", &[r#""events":[[5,"/a/1",7]]"#]),
            (
                "another's key",
                &[
                    first,
                    r#""events":[[6,"/a/1",2],[6,"/a/2",1],[6,"/b/1",1]]"#,
                ],
            ),
            (
                "an event without a write",
                &[
                    first,
                    r#""events":[[6,"/a/1",2],[6,"/a/2",1],[7,"/a/2",null]]"#,
                ],
            ),
            (
                "an event before the start revision",
                &[r#""events":[[4,"/a/1",0]]"#],
            ),
        ];
        for (what, messages) in bad {
            assert_ne!(
                violations_of(begin(), messages),
                Vec::<String>::new(),
                "{what}"
            );
        }
    }
}
