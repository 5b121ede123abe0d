//! The phase Following: applies the source's changes in batches.

use std::convert::Infallible;

use caucus_api::forks::SKIP_MIN;
use caucus_api::shard::{Record, SourceChange};
use caucus_api::source::admit_changes;
use caucus_ring::Revision;
use caucus_router::Reason;
use futures::{FutureExt as _, StreamExt as _};
use metrics::counter;
use prost::Message;

use super::skips::skips_in;
use super::{RECOVERED, Work};
use crate::error::{FollowResult, refused};
use crate::follower::deadline;
use crate::metrics::CHANGES;
use crate::skipped::add_gap;
use crate::state::RESTORED_SOURCE;
use crate::{ChangeBatch, FollowError, Phase, SkippedKeys, SourceError, SourceKind, SourceStream};

/// The size at which a batch takes no further revisions.
const BATCH_BYTES: usize = 2 << 20;
/// The number of the frontier's changes that are compared with the source when a stream starts.
const COMPARED_MAX: usize = 16;

impl Work<'_> {
    pub(super) async fn follow(self) -> FollowResult {
        self.head().await?;
        if self.has_recovered() || !self.task.is_complete {
            return match self.task.source_kind() == Some(SourceKind::Etcd) {
                true => Box::pin(self.copy_again(RECOVERED)).await,
                // The ID of a Caucus source reveals its restores.
                false => self.update(|state| state.enter(Phase::Copying)).await,
            };
        }
        let Err(error) = tokio::select! {
            biased;
            ended = self.replicate() => ended,
            ended = self.monitor() => ended,
        };
        match error {
            FollowError::Source(
                cause @ (SourceError::Compacted
                | SourceError::TooFarBehind
                | SourceError::OversizedRevision(_)),
            ) if self.task.source_kind() == Some(SourceKind::Etcd) => {
                Box::pin(self.copy_again(&cause.to_string())).await
            }
            error => Err(error),
        }
    }

    /// Applies changes until an error. The source's stream is read only as fast as the groups apply it.
    pub(super) async fn replicate(self) -> FollowResult<Infallible> {
        if self.has_recovered() {
            return refused(RECOVERED);
        }
        let frontier = self.frontier().await;
        let mut skipped = self.follower.current_state().await?.skipped.clone();
        let (mut stream, mut batch) = self.resume(frontier, &skipped).await?;
        // Another cluster may have taken the source's address before the stream was opened.
        self.head().await?;
        self.is_compared.send_replace(true);
        loop {
            let mut bytes = size(&batch);
            while bytes < BATCH_BYTES
                && let Some(ready) = next(&mut stream).now_or_never()
            {
                let ready = ready?;
                bytes += size(&ready);
                batch.through = batch.through.max(ready.through);
                batch.changes.extend(ready.changes);
                for gap in ready.gaps {
                    add_gap(&mut batch.gaps, gap);
                }
            }
            // The lineage must name a forced promotion of the source before the frontier passes it.
            if batch.through.saturating_sub(self.frontier().await) >= SKIP_MIN {
                self.head().await?;
            }
            self.apply(batch, &mut skipped).await?;
            batch = match next(&mut stream).now_or_never() {
                Some(ready) => ready?,
                None => {
                    self.driver.groups.lock().await.ingester.commit().await?;
                    next(&mut stream).await?
                }
            };
        }
    }

    /// Opens the stream one revision early if that is possible, and compares that revision with the copy. A restored
    /// source may have its old ID and may have passed the frontier again.
    async fn resume(
        self,
        frontier: u64,
        skipped: &SkippedKeys,
    ) -> FollowResult<(SourceStream<ChangeBatch>, ChangeBatch)> {
        let source = self.source()?;
        let mut stream = source.changes(frontier.saturating_sub(1).max(1));
        // The copy has the frontier's revision, so a stream that cannot deliver it only prevents the comparison.
        let unreadable = [
            SourceError::Compacted,
            SourceError::OversizedRevision(frontier),
        ];
        let mut batch = loop {
            match next(&mut stream).await {
                Err(FollowError::Source(error)) if unreadable.contains(&error) => {
                    return Ok((source.changes(frontier), ChangeBatch::default()));
                }
                // A progress notification may precede the frontier's changes.
                Ok(batch) if batch.through < frontier => {}
                batch => break batch?,
            }
        };
        let later = batch
            .changes
            .partition_point(|change| change.revision <= frontier);
        let known: Vec<SourceChange> = batch.changes.drain(..later).collect();
        for change in known
            .iter()
            .take(COMPARED_MAX)
            .filter(|_| skipped.is_empty())
        {
            // An interrupted batch may already have removed an oversized key from `skipped`.
            if SkippedKeys::default().admit(&change.key, change.record.as_ref())
                && (!self.has(change).await? || self.deletes_unknown_key(change).await?)
            {
                return Err(FollowError::Diverged(format!(
                    "{RESTORED_SOURCE}: its revision {frontier} differs from this cluster's"
                )));
            }
        }
        Ok((stream, batch))
    }

    /// Whether the copy reflects a change, or has compacted the evidence.
    async fn has(self, change: &SourceChange) -> FollowResult<bool> {
        let at = Some(Revision(change.revision));
        let read =
            self.follower
                .router
                .get_at(change.key.clone(), false, at, Revision(0), deadline());
        let contents = |it: &Record| (it.mod_revision, it.create_revision, it.value.clone());
        match read.await {
            Ok(read) => {
                Ok(read.record.as_ref().map(contents) == change.record.as_ref().map(contents))
            }
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    async fn apply(self, mut batch: ChangeBatch, skipped: &mut SkippedKeys) -> FollowResult {
        let before = skipped.clone();
        let mut gaps = std::mem::take(&mut batch.gaps);
        // The source repeats a gap until the stream has passed it.
        gaps.retain(|gap| !self.follower.state().gaps.contains(gap));
        gaps.extend(skipped.reduce(&mut batch.changes));
        // A key is recorded before the frontier passes it.
        if *skipped != before || !gaps.is_empty() {
            self.update(|state| {
                state.skipped = skipped.clone();
                for gap in &gaps {
                    add_gap(&mut state.gaps, gap.clone());
                }
            })
            .await?;
        }
        let mut groups = self.driver.groups.lock().await;
        caucus_sync::invariant!(
            groups.has_begun,
            "a driver must fence its predecessors before it stages a batch (router/protocols/follower-mode.md)"
        );
        let frontier = groups.ingester.frontier();
        admit_changes(&mut batch.changes, frontier, batch.through)?;
        if batch.through > frontier {
            // The collector must know of a skip before the frontier passes it.
            for skipped in skips_in(frontier, &batch) {
                self.follower
                    .router
                    .record_skip(skipped, deadline())
                    .await?;
            }
            counter!(CHANGES).increment(batch.changes.len() as u64);
            groups.ingester.apply(batch).await?;
        }
        Ok(())
    }
}

async fn next(stream: &mut SourceStream<ChangeBatch>) -> FollowResult<ChangeBatch> {
    let ended = || SourceError::Unavailable("it has closed the stream of changes".to_owned());
    Ok(stream.next().await.ok_or_else(ended)??)
}

fn size(batch: &ChangeBatch) -> usize {
    batch
        .changes
        .iter()
        .map(Message::encoded_len)
        .sum::<usize>()
        + 1
}
