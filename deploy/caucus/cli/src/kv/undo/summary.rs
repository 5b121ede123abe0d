//! The output of an undo: the number of keys for each action, and the first keys of each.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::pages::UndoPage;
use crate::fatal::Fatal;
use crate::notice;

const WRITES: [&str; 3] = ["recreate", "revert", "delete"];
const ENDED_LEASE: &str = "skip_ended_lease";
const RESERVED: &str = "skip_reserved";
const CONFLICT: &str = "conflict";

/// The action for one key.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct KeyChange {
    action: String,
    /// The key, and its lease if it has one.
    #[serde(flatten)]
    fields: BTreeMap<String, serde_json::Value>,
}

/// A preview or a result. Its size does not depend on the number of keys.
#[derive(Debug, Default, Serialize)]
pub(super) struct UndoSummary {
    applied: bool,
    to_revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_time: Option<String>,
    preview_revision: u64,
    #[serde(flatten)]
    counts: BTreeMap<String, u64>,
    changes: Vec<KeyChange>,
    #[serde(skip)]
    shown_max: u64,
    #[serde(skip)]
    keep_revisions: Option<u64>,
}

impl UndoSummary {
    /// Starts a preview that lists up to `shown_max` keys for each action.
    pub(super) fn new(shown_max: u64) -> UndoSummary {
        let actions = WRITES.into_iter().chain([ENDED_LEASE, RESERVED, CONFLICT]);
        UndoSummary {
            counts: actions.map(|action| (action.to_owned(), 0)).collect(),
            shown_max,
            ..UndoSummary::default()
        }
    }

    /// Starts the result of applying this preview.
    pub(super) fn restarted(self) -> UndoSummary {
        UndoSummary {
            applied: true,
            to_time: self.to_time,
            ..UndoSummary::new(self.shown_max)
        }
    }

    pub(super) fn add(&mut self, page: UndoPage) {
        (self.to_revision, self.preview_revision) = (page.to_revision, page.revision);
        self.to_time = page.to_time.or(self.to_time.take());
        self.keep_revisions = page.keep_revisions;
        for change in page.changes {
            let count = self.counts.entry(change.action.clone()).or_default();
            *count += 1;
            if *count <= self.shown_max {
                self.changes.push(change);
            }
        }
    }

    /// Returns the number of keys that are written or deleted.
    pub(super) fn writes(&self) -> u64 {
        WRITES.iter().map(|action| self.counts[*action]).sum()
    }

    /// Rejects an undo whose own writes would cause the compaction of the history that it reads.
    pub(super) fn check_retention(&self) -> Result<(), Fatal> {
        let needed = self.preview_revision.saturating_sub(self.to_revision) + self.writes();
        match self.keep_revisions.filter(|kept| *kept < needed) {
            Some(kept) => Err(Fatal::setup(format!(
                "nothing was changed: the undo needs {needed} revisions of history, and `history.keep_revisions` is {kept}; \
                 stop all writers, raise that setting, restart the nodes one by one, and run the command again"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn conflicts(&self) -> u64 {
        self.counts[CONFLICT]
    }

    /// Explains on standard error what the undo leaves out.
    pub(super) fn warn(&self, requested_time: Option<&str>) {
        let second = |text: &str| {
            OffsetDateTime::parse(text, &Rfc3339)
                .ok()
                .map(OffsetDateTime::unix_timestamp)
        };
        if let (Some(requested), Some(time)) = (requested_time, &self.to_time)
            && second(requested) != second(time)
        {
            notice!("warning: the last known state before {requested} is that of {time}");
        }
        if self.counts[ENDED_LEASE] > 0 {
            notice!(
                "note: keys whose lease has ended are skipped; --detach-ended-leases restores them as permanent keys"
            );
        }
        if self.counts[RESERVED] > 0 {
            notice!("note: keys under /@ belong to recipes and ZooKeeper trees, and are skipped");
        }
    }
}
