//! One watch of a crowd, and its lines in the history.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use caucus_api::txn::below;
use caucus_history::history::Type;
use caucus_ring::Revision;
use caucus_router::watch::{End, WatchSpec, WatchUpdate};
use serde_json::{Value, json};

use crate::clients::LAST_KEY;
use crate::plan::SimPlan;
use crate::scene::Scene;
use crate::watchers::shown;

pub(super) struct CrowdWatch {
    number: u64,
    /// The start of the watch. Of the keys that clients write, the watch covers exactly those with this prefix.
    prefix: String,
    end: Option<Bytes>,
    /// The number of restarts. The history has a separate watch for each.
    restarts: u64,
    from: u64,
    /// The revision up to which the watch has received all events.
    through: u64,
    /// The events that the history does not have yet.
    events: Vec<Value>,
}

impl CrowdWatch {
    /// Draws the watched keys. Most watches are narrow or idle, because delivered events dominate the cost of a run.
    pub(super) fn draw(number: u64, plan: &SimPlan, random: &mut fastrand::Rng) -> CrowdWatch {
        let directory = random.u64(..plan.directories);
        let (prefix, is_range) = match random.u8(..25) {
            0 | 1 => ("/p/".to_owned(), true),
            2 | 3 => (format!("/p/{directory}/"), true),
            4..8 => (format!("/p/{directory}/r0"), true),
            // In an even directory, no name extends another.
            8..14 => (format!("/p/{}/r{}", directory & !1, random.u8(..2)), false),
            14 => (format!("/idle{number}/"), true),
            _ => (format!("/p/{directory}/idle{number}"), random.bool()),
        };
        let end = match random.bool() {
            true => below(&prefix.clone().into()).end,
            // No text contains this byte, so the range is distinct and has the same keys.
            false => Bytes::from([prefix.as_bytes(), &[0xff], &number.to_be_bytes()].concat()),
        };
        CrowdWatch {
            number,
            prefix,
            end: is_range.then_some(end),
            restarts: 0,
            from: 1,
            through: 0,
            events: Vec::new(),
        }
    }

    pub(super) fn spec(&self) -> WatchSpec {
        WatchSpec {
            start: self.prefix.clone().into(),
            end: self.end.clone(),
            from: Some(Revision(self.through + 1)),
            strict: self.number.is_multiple_of(2),
            previous: self.number.is_multiple_of(3),
            ..WatchSpec::default()
        }
    }

    fn name(&self) -> String {
        format!("crowd-{}-{}", self.number, self.restarts)
    }

    pub(super) fn covers_last_write(&self) -> bool {
        LAST_KEY.starts_with(&self.prefix)
    }

    /// Describes the watch if it has not reached a revision.
    pub(super) fn lag(&self, revision: u64) -> Option<String> {
        (self.through < revision)
            .then(|| format!("{} is below {revision}: {:?}", self.name(), self.spec()))
    }

    /// Continues as a new watch after a revision.
    pub(super) fn restart(&mut self, scene: &Scene, after: u64) {
        self.flush(scene);
        self.restarts += 1;
        (self.from, self.through) = (after + 1, after);
    }

    /// Records the messages since the last flush as one line.
    pub(super) fn flush(&mut self, scene: &Scene) {
        let mut line = json!({
            "watch": self.name(), "prefix": self.prefix, "from": self.from, "through": self.through,
        });
        line["events"] = Value::Array(std::mem::take(&mut self.events));
        scene
            .recorder
            .record_event(Type::Ok, &self.name(), "watch", line);
    }

    /// Returns `false` if the watch has ended.
    pub(super) fn receive(&mut self, scene: &Scene, update: WatchUpdate) -> bool {
        match update {
            WatchUpdate::Events { events, through } => {
                // Merged messages keep the history small. A message that overlaps its neighbors keeps its own line, so
                // that the checker sees the overlap.
                let expected = self.through + 1..=through;
                let overlaps = through < self.through
                    || events.iter().any(|it| !expected.contains(&it.revision));
                if overlaps {
                    self.flush(scene);
                }
                self.events.extend(events.iter().filter_map(|it| shown(it)));
                self.through = through;
                if overlaps {
                    self.flush(scene);
                }
                return true;
            }
            WatchUpdate::Ended(End::Compacted { revision }) => {
                scene.check_compacted_watch(&self.name(), self.through, revision);
                scene.crowds.compacted.fetch_add(1, Relaxed);
                self.restart(scene, revision - 1);
            }
            WatchUpdate::Ended(
                End::Lagging { .. } | End::Stalled | End::Refused(_) | End::Denied(_),
            ) => {}
        }
        false
    }
}
