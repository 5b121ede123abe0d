//! Unfinished restores and imports.

use super::{HealthProblem, Kind, Status, View};

impl View<'_> {
    /// Adds the number of unfinished restores and imports to the view.
    #[must_use]
    pub fn with_unfinished_restores(mut self, count: usize) -> Self {
        self.unfinished_restores = count;
        self
    }

    /// The text names no prefix, because the `status` privilege does not include the names of keys.
    pub(super) fn unfinished_restore(&self) -> Option<HealthProblem> {
        (self.unfinished_restores > 0).then(|| HealthProblem {
            status: Status::Degraded,
            kind: Kind::RestoreUnfinished,
            problem: "a restore or import is unfinished: keys may be missing, standbys receive no changes, and the cluster \
                      takes no backups"
                .to_owned(),
            advice: "wait for the command; if it was interrupted, repeat it, or accept the current keys with \
                     `caucus restore --abandon`"
                .to_owned(),
        })
    }
}
