//! Encodes the messages of a watch.

use std::sync::Arc;

use caucus_api::shard::Item;
use caucus_router::watch::{Event, WatchSpec};
use caucus_router::{Denial, Error, Outcome, Reason};

use crate::frames::Frames;
use crate::json::{self, ObjectWriter};
use crate::problem::{Code, Problem};

/// Writes watch messages into the stream's buffer.
pub(super) struct WatchMessageWriter<'a> {
    frames: &'a mut Frames,
    /// Whether messages carry their revision as an ID. A watch ordered by group cannot be resumed from a single
    /// revision.
    has_ids: bool,
}

/// Selects the fields of a change to include.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChangeFields {
    pub(super) keys_only: bool,
    pub(super) previous: bool,
}

impl<'f> WatchMessageWriter<'f> {
    pub(super) fn new(frames: &'f mut Frames, spec: &WatchSpec) -> WatchMessageWriter<'f> {
        WatchMessageWriter {
            frames,
            has_ids: !spec.by_group,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.frames.has_ended()
    }

    /// Writes a message with an event name, an ID and the given fields.
    fn message(&mut self, name: &str, id: Option<u64>, fields: impl FnOnce(&mut ObjectWriter<'_>)) {
        let id = id.filter(|_| self.has_ids);
        self.frames.message(name, id, fields);
    }

    /// Writes one message per key of the initial snapshot, and returns their number.
    pub(super) fn state<'a>(
        &mut self,
        items: impl Iterator<Item = &'a Item>,
        keys_only: bool,
    ) -> usize {
        let mut count = 0;
        for item in items {
            let Some(record) = &item.record else {
                continue;
            };
            count += 1;
            self.message("state", None, |object| {
                object.record(&item.key, record, keys_only);
            });
        }
        count
    }

    /// Marks the end of the initial snapshot.
    pub(super) fn synced(&mut self, revision: u64, items: usize) {
        self.message("synced", Some(revision), |object| {
            object.number("revision", revision);
            object.number("items", items as u64);
        });
    }

    /// Writes the changes of one revision, unless there are none.
    pub(super) fn changes<'a>(
        &mut self,
        revision: u64,
        group: Option<u32>,
        show: ChangeFields,
        changes: impl Iterator<Item = &'a Arc<Event>>,
    ) {
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return;
        }
        self.message("changes", Some(revision), |object| {
            object.number("revision", revision);
            if let Some(group) = group {
                object.number("group", u64::from(group));
            }
            json::array(object.field("changes"), changes, |out, event| {
                write_change(out, event, show);
            });
        });
    }

    /// Writes a progress notification: no more events follow at or below `revision`.
    pub(super) fn progress(&mut self, revision: u64) {
        self.message("progress", Some(revision), |object| {
            object.number("revision", revision);
        });
    }

    /// Ends the stream because the next events are compacted.
    pub(super) fn compacted(&mut self, revision: u64) {
        let detail = format!("the history before revision {revision} is compacted");
        let problem = Problem::new(Code::Compacted, detail);
        self.end(&problem, |object| {
            object.number("compact_revision", revision);
        });
    }

    /// Ends the stream because the client was too slow or a group is unreachable.
    pub(super) fn lagging(&mut self, resume: u64) {
        let detail = "the client read too slowly or a group is not responding; watch again from `resume` to miss no events";
        self.end(&Problem::new(Code::Lagging, detail), |object| {
            object.number("resume", resume);
        });
    }

    pub(super) fn stalled(&mut self) {
        let detail = "a group of the watch makes no progress; watch again after the last revision, preferably on another node";
        self.end(&Problem::new(Code::Unavailable, detail), |_| {});
    }

    pub(super) fn refused(&mut self, why: &str) {
        self.end(&Problem::new(Code::InvalidRequest, why.to_owned()), |_| {});
    }

    pub(super) fn denied(&mut self, denial: Denial) {
        let problem = Problem::from(Error {
            reason: Reason::Denied(denial),
            outcome: Outcome::Read,
        });
        self.end(&problem, |_| {});
    }

    fn end(&mut self, problem: &Problem, more: impl FnOnce(&mut ObjectWriter<'_>)) {
        self.frames.end(problem, more);
    }
}

fn write_change(out: &mut Vec<u8>, event: &Event, show: ChangeFields) {
    let mut object = ObjectWriter::begin(out);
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
        let mut before = ObjectWriter::begin(object.field("previous"));
        if !show.keys_only {
            before.value(previous);
        }
        before.revisions(
            previous.mod_revision,
            previous.create_revision,
            previous.version,
        );
        before.end();
    }
    object.end();
}
