//! The progress of requests in each group, from which the health model learns of failures that it cannot explain.

use std::time::Duration;

use caucus_api::Failure;
use caucus_node_client::CallError;
use tokio::time::Instant;

use super::Sent;
use crate::Router;
use crate::failure_streak::TrackedKind;
use crate::retry::AttemptError;

/// A shorter timeout is the client's choice, and says nothing about the group.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The IDs of the groups in which the requests of this router make no progress.
#[derive(Debug, Default)]
pub struct FailingGroups {
    /// Gets and lease calls fail.
    pub reads: Vec<u32>,
    /// Writes fail.
    pub writes: Vec<u32>,
    /// Watches stall.
    pub watches: Vec<u32>,
}

impl Router {
    /// Returns the groups in which requests make no progress.
    pub fn failing_groups(&self) -> FailingGroups {
        let (table, now_ms) = (self.table(), self.age_ms(Instant::now()));
        let failing = |kind| {
            let groups = table.iter().flat_map(|table| table.groups());
            let groups = groups.filter(|group| group.streak(kind).is_long(now_ms));
            groups.map(|group| group.id().0).collect()
        };
        let stalled = self.shared.followers.stalled.borrow();
        FailingGroups {
            reads: failing(TrackedKind::Read),
            writes: failing(TrackedKind::Write),
            watches: stalled.iter().map(|group| group.0).collect(),
        }
    }

    /// Records the result of an attempt that was sent at `sent_at`.
    pub(crate) fn note_progress(
        &self,
        sent: &Sent,
        error: Option<&AttemptError>,
        sent_at: Instant,
    ) {
        let Some((kind, group)) = sent.kind.zip(sent.table.group(sent.group)) else {
            return;
        };
        match error {
            None => group.streak(kind).end(),
            Some(error) if is_outage(error, sent_at.elapsed()) => {
                group.streak(kind).extend(self.age_ms(Instant::now()));
            }
            Some(_) => {}
        }
    }
}

/// Whether an error shows that the group does not serve. A rejection or an overload does not.
fn is_outage(error: &AttemptError, took: Duration) -> bool {
    match error {
        AttemptError::NoAnswer | AttemptError::Failure(Failure::Deadline { .. }) => {
            took >= TIMEOUT_MIN
        }
        AttemptError::Call(error) => !matches!(error, CallError::Busy { .. }),
        AttemptError::Failure(failure) => matches!(
            failure,
            Failure::NotLeader { .. }
                | Failure::Unavailable { .. }
                | Failure::NoReplica
                | Failure::Internal(_)
        ),
        AttemptError::NoGroup => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_timeout_of_a_client_is_no_outage() {
        assert!(!is_outage(&AttemptError::NoAnswer, TIMEOUT_MIN / 2));
        assert!(is_outage(&AttemptError::NoAnswer, TIMEOUT_MIN));
    }
}
