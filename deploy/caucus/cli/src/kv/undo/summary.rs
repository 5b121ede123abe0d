//! The output of an undo: the number of keys for each action, and the first keys of each.

use std::collections::BTreeMap;

use caucus_http_types::Key;
use caucus_http_types::undo::UndoAction::{
    self, Conflict, Delete, Recreate, Revert, SkipEndedLease, SkipReserved,
};
use caucus_http_types::undo::UndoPage;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::fatal::Fatal;
use crate::notice;

const ACTIONS: [UndoAction; 6] = [
    Recreate,
    Revert,
    Delete,
    SkipEndedLease,
    SkipReserved,
    Conflict,
];

/// The action for one key, with the action as the first column.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct KeyChange {
    pub(crate) action: UndoAction,
    #[serde(flatten)]
    pub(crate) key: Key,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<String>,
    /// The fields that only a newer server knows.
    #[serde(flatten)]
    unknown: BTreeMap<String, serde_json::Value>,
}

/// A preview or a result. Its size does not depend on the number of keys.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct UndoSummary {
    pub(crate) applied: bool,
    pub(crate) to_revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) to_time: Option<String>,
    pub(crate) preview_revision: u64,
    #[serde(flatten)]
    counts: BTreeMap<String, u64>,
    pub(crate) changes: Vec<KeyChange>,
    #[serde(skip)]
    shown_max: u64,
    #[serde(skip)]
    keep_revisions: Option<u64>,
}

impl UndoSummary {
    /// Starts a preview that lists up to `shown_max` keys for each action.
    pub(super) fn new(shown_max: u64) -> UndoSummary {
        UndoSummary {
            counts: ACTIONS.map(|action| (action.to_string(), 0)).into(),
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

    pub(super) fn add(&mut self, page: UndoPage<KeyChange>) {
        (self.to_revision, self.preview_revision) = (page.to_revision, page.revision);
        self.to_time = page.to_time.or(self.to_time.take());
        self.keep_revisions = page.keep_revisions;
        for change in page.changes {
            let count = self.counts.entry(change.action.to_string()).or_default();
            *count += 1;
            if *count <= self.shown_max {
                self.changes.push(change);
            }
        }
    }

    fn count(&self, action: &UndoAction) -> u64 {
        self.counts.get(action.as_str()).copied().unwrap_or(0)
    }

    /// Returns the actions that apply to any key, each with its number of keys.
    pub(crate) fn totals(&self) -> Vec<(UndoAction, u64)> {
        let totals = ACTIONS.map(|action| (action.clone(), self.count(&action)));
        totals.into_iter().filter(|(_, keys)| *keys > 0).collect()
    }

    /// Returns the number of keys that are written or deleted.
    pub(super) fn writes(&self) -> u64 {
        self.count(&Recreate) + self.count(&Revert) + self.count(&Delete)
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
        self.count(&Conflict)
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
        if self.count(&SkipEndedLease) > 0 {
            notice!(
                "note: keys whose lease has ended are skipped; --detach-ended-leases restores them as permanent keys"
            );
        }
        if self.count(&SkipReserved) > 0 {
            notice!("note: keys under /@ belong to recipes and ZooKeeper trees, and are skipped");
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_http_types::undo::UndoChange;

    use super::*;

    #[test]
    fn a_change_keeps_its_known_and_unknown_fields() {
        let sent = UndoChange {
            key: Key::of(b"/a"),
            action: Revert,
            lease: Some("7".to_owned()),
        };
        let mut json = serde_json::to_value(sent).unwrap();
        json["extra"] = 1.into();
        let change: KeyChange = serde_json::from_value(json).unwrap();
        assert_eq!(
            serde_json::to_string(&change).unwrap(),
            r#"{"action":"revert","key":"/a","lease":"7","extra":1}"#
        );
    }
}
