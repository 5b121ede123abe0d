//! The check before an automatic new copy. A restored etcd may look like one that has only compacted its history.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::range::successor;
use caucus_api::shard::{Item, Record};
use futures::StreamExt as _;

use super::Work;
use crate::error::FollowResult;
use crate::losses::quoted;
use crate::state::RESTORED_SOURCE;
use crate::{FollowError, Phase, SkippedKeys, SourceError};

impl Work<'_> {
    /// Starts a new copy because the stream cannot continue, unless the source has lost a write of this copy.
    pub(super) async fn copy_again(self, cause: &str) -> FollowResult {
        self.driver.groups.lock().await.ingester.commit().await?;
        let now_ms = self.follower.now_ms();
        let is_outdated = self.has_recovered() || !self.task.is_complete;
        self.update(|state| {
            state.set_problem(cause.to_owned(), now_ms);
            // Clients must not read the groups that a recovery has set back.
            state.is_complete &= !is_outdated;
        })
        .await?;
        let reverted = tokio::select! {
            biased;
            found = self.find_reverted_key(is_outdated) => found,
            never = self.poll_accounts() => match never {},
        };
        let reverted = match reverted {
            // A recovered group may be unable to serve the frontier until it has a new copy.
            Err(FollowError::Unavailable(error)) if is_outdated => {
                tracing::warn!(%error, "cannot compare the recovered copy with the source");
                None
            }
            found => found?,
        };
        let head = self.head().await?;
        // A recovery during the comparison may have set back the copy itself.
        if self.has_recovered() && !is_outdated {
            return Err(FollowError::Superseded);
        }
        if let Some(key) = reverted {
            let why = format!(
                "{RESTORED_SOURCE}: it lacks this cluster's last change of the key {}",
                quoted(&key)
            );
            self.update(|state| state.rival_revision = state.rival_revision.max(head.revision))
                .await?;
            return Err(FollowError::Diverged(why));
        }
        tracing::warn!(%cause, "the follower replaces its copy");
        self.update(|state| {
            state.enter(Phase::Copying);
            state.set_problem(cause.to_owned(), now_ms);
        })
        .await
    }

    /// Returns a key of the source that does not descend from the copy. An outdated copy may lack changes below its frontier.
    async fn find_reverted_key(self, is_outdated: bool) -> FollowResult<Option<Bytes>> {
        let (source, mut start) = (self.source()?, Bytes::new());
        let state = self.follower.current_state().await?;
        let mut revision = self.head().await?.revision;
        let mut pages = source.read_revisions(revision, start.clone());
        while let Some(page) = pages.next().await {
            // Each key is judged alone, so a compaction need not restart the comparison.
            if matches!(page, Err(SourceError::Compacted)) {
                let current = self.head().await?.revision;
                if current > revision {
                    revision = current;
                    pages = source.read_revisions(revision, start.clone());
                    continue;
                }
            }
            let page = page?;
            let Some(end) = page.last().map(|last| successor(&last.key)) else {
                continue;
            };
            let range = (std::mem::replace(&mut start, end.clone()), end);
            if let Some(key) = self
                .find_in_page(range, page, &state.skipped, is_outdated)
                .await?
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    async fn find_in_page(
        self,
        range: (Bytes, Bytes),
        page: Vec<Item>,
        skipped: &SkippedKeys,
        is_outdated: bool,
    ) -> FollowResult<Option<Bytes>> {
        let (frontier, mut reverted) = (self.frontier().await, None);
        let mut unmatched: BTreeMap<Bytes, Record> = page
            .into_iter()
            .map(|it| (it.key, it.record.unwrap_or_default()))
            .collect();
        let compare = |own: Item| {
            let known = own.record.unwrap_or_default();
            let current_at = if is_outdated {
                known.mod_revision
            } else {
                frontier
            };
            if let Some(record) = unmatched.remove(&own.key)
                && !descends(&record, &known, current_at)
            {
                reverted = Some(own.key);
            }
        };
        self.follower
            .visit_keys(frontier, range, true, compare)
            .await?;
        let undeleted = unmatched.into_iter().find(|(key, record)| {
            !is_outdated && record.mod_revision <= frontier && !skipped.may_include(key)
        });
        Ok(reverted.or(undeleted.map(|(key, _)| key)))
    }
}

/// Whether changes above the frontier can have turned the copy's record into the source's.
fn descends(source: &Record, own: &Record, frontier: u64) -> bool {
    let is_continued = match source.mod_revision > frontier {
        true => source.version > own.version,
        false => (source.mod_revision, source.version) == (own.mod_revision, own.version),
    };
    source.create_revision > frontier
        || source.create_revision == own.create_revision && is_continued
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_descends_only_through_changes_above_the_frontier() {
        let record = |[create_revision, mod_revision, version]: [u64; 3]| Record {
            create_revision,
            mod_revision,
            version,
            ..Record::default()
        };
        let check = |source| descends(&record(source), &record([4, 8, 3]), 10);
        for later in [[4, 8, 3], [4, 11, 4], [12, 12, 1]] {
            assert!(check(later), "{later:?}");
        }
        for restored in [[4, 6, 2], [4, 10, 4], [4, 11, 3], [2, 11, 9], [10, 10, 1]] {
            assert!(!check(restored), "{restored:?}");
        }
    }
}
