//! Encodes the messages of a watch.

use std::sync::Arc;

use caucus_router::watch::{End, Event};
use caucus_router::{Error, Outcome, Reason};

use crate::frames::Frames;
use crate::json::{self, ObjectWriter};
use crate::problem::{Code, Problem, invalid};

/// Selects the fields of a change to include.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChangeFields {
    pub(super) keys_only: bool,
    pub(super) previous: bool,
}

/// Writes the final message of a watch.
pub(super) fn end(frames: &mut Frames, end: End) {
    let (problem, field) = match end {
        End::Compacted { revision } => {
            let detail = format!("the history before revision {revision} is compacted");
            let problem = Problem::new(Code::Compacted, detail);
            (problem, Some(("compact_revision", revision)))
        }
        End::Lagging { resume } => {
            let detail = "the client read too slowly or a group is not responding; watch again from `resume` to miss no events";
            let problem = Problem::new(Code::Lagging, detail);
            (problem, Some(("resume", resume)))
        }
        End::Stalled => {
            let detail = "a group of the watch makes no progress; watch again after the last revision, preferably on another node";
            (Problem::new(Code::Unavailable, detail), None)
        }
        End::Denied(denial) => {
            let (reason, outcome) = (Reason::Denied(denial), Outcome::Read);
            (Error { reason, outcome }.into(), None)
        }
        End::Refused(why) => (invalid(why), None),
    };
    frames.end(&problem, |object| {
        if let Some((name, revision)) = field {
            object.number(name, revision);
        }
    });
}

/// Returns the number of events that reach `bytes_max`, and whether more events follow.
pub(super) fn fragment<'a>(
    events: impl Iterator<Item = &'a Arc<Event>>,
    bytes_max: usize,
) -> (usize, bool) {
    // An allowance for the field names and numbers of a change.
    const FIELDS_BYTES: usize = 64;
    let (mut count, mut bytes) = (0, 0);
    for event in events {
        if bytes >= bytes_max {
            return (count, true);
        }
        let records = event.record.iter().chain(&event.previous);
        let values = records.map(|record| record.value.len() + record.content_type.len());
        bytes += FIELDS_BYTES + event.key.len() + values.sum::<usize>();
        count += 1;
    }
    (count, false)
}

pub(super) fn changes_head(
    object: &mut ObjectWriter<'_>,
    revision: u64,
    group: Option<u64>,
    has_more: bool,
) {
    object.number("revision", revision);
    if let Some(group) = group {
        object.number("group", group);
    }
    if has_more {
        object.boolean("more", true);
    }
}

/// The Rust client joins fragments as text, so this field must be the last of its message.
pub(super) fn changes<'a>(
    object: &mut ObjectWriter<'_>,
    events: impl Iterator<Item = &'a Arc<Event>>,
    show: ChangeFields,
) {
    object.objects("changes", events, |object, event| {
        change(object, event, show)
    });
}

fn change(object: &mut ObjectWriter<'_>, event: &Event, show: ChangeFields) {
    match &event.record {
        Some(record) => {
            object.text("type", "put");
            object.record(&event.key, record, show.keys_only);
        }
        None => {
            object.text("type", "delete");
            object.key(&event.key);
            object.number("revision", event.revision);
        }
    }
    if let Some(previous) = event.previous.as_ref().filter(|_| show.previous) {
        json::object(object.field("previous"), |before| {
            if !show.keys_only {
                before.value(previous);
            }
            before.revisions(
                previous.mod_revision,
                previous.create_revision,
                previous.version,
            );
        });
    }
}

#[cfg(test)]
mod tests {
    use caucus_http_types::problem::{self as shown, MessageHead};
    use caucus_http_types::watch::WatchMessage;

    use super::*;
    use crate::frames::Framing;
    use crate::round_trip::{items, parsed, records};

    fn line(write: impl FnOnce(&mut Frames)) -> Vec<u8> {
        let mut frames = Frames::new(Framing::Lines);
        write(&mut frames);
        frames.take().trim_ascii_end().to_vec()
    }

    #[test]
    fn changes_match_their_type() {
        let events = items().into_iter().map(|item| Event {
            key: item.key,
            revision: 5,
            previous: item.record.clone(),
            event_order: 0,
            record: item.record,
        });
        let events: Vec<_> = events.map(Arc::new).collect();
        for (keys_only, previous) in [(false, false), (false, true), (true, true)] {
            let json = line(|frames| {
                frames.message("changes", None, |object| {
                    changes_head(object, 5, previous.then_some(2), previous);
                    changes(
                        object,
                        events.iter(),
                        ChangeFields {
                            keys_only,
                            previous,
                        },
                    );
                });
            });
            parsed::<WatchMessage>(&json);
            let head: MessageHead = serde_json::from_slice(&json).unwrap();
            assert_eq!((head.revision, head.more), (Some(5), previous));
        }
    }

    #[test]
    fn the_state_and_the_end_match_their_types() {
        for (key, record) in records() {
            let state = |object: &mut ObjectWriter<'_>| object.record(&key, &record, false);
            parsed::<WatchMessage>(&line(|frames| frames.message("state", None, state)));
        }
        for reason in [End::Compacted { revision: 5 }, End::Lagging { resume: 5 }] {
            parsed::<shown::StreamEnd>(&line(|frames| end(frames, reason)));
        }
    }
}
