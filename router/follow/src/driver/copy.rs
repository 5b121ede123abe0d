//! The phase Copying: replaces all keys with a snapshot of the source.

use bytes::Bytes;
use caucus_api::source::check_copied;
use futures::StreamExt as _;
use futures::future::join;
use metrics::counter;
use tokio::time::Instant;

use super::Work;
use crate::error::FollowResult;
use crate::leases::LeaseCopy;
use crate::metrics::CHANGES;
use crate::{Phase, SkippedKeys};

impl Work<'_> {
    pub(super) async fn copy(self) -> FollowResult {
        let (source, started) = (self.source()?, Instant::now());
        let own = self.follower.own_history();
        let lost_nodes = self.follower.router.lost_node_count() as u64;
        let head = self.head().await?;
        if self.follower.current_state().await?.may_have_keys {
            self.follower.check_empty().await?;
            self.update(|state| state.may_have_keys = false).await?;
        }
        source
            .retain(self.follower.id(), Some(head.revision))
            .await?;
        let _changes = source.prefetch(head.revision);
        // The permissions must be in force before any key is readable.
        self.copy_accounts().await?;
        tracing::info!(revision = head.revision, "copying the source");

        let mut groups = self.driver.groups.lock().await;
        caucus_sync::invariant!(
            groups.has_begun && !groups.has_cleared,
            "each copy requires a driver of its own (router/protocols/follower-mode.md)"
        );
        (groups.has_cleared, groups.leases) = (true, LeaseCopy::default());
        groups.ingester.clear(head.revision).await?;
        let (mut pages, mut skipped) = (
            source.read(head.revision, Bytes::new()),
            SkippedKeys::default(),
        );
        let mut next = pages.next().await;
        while let Some(mut page) = next.transpose()? {
            page.retain(|item| skipped.admit(&item.key, item.record.as_ref()));
            for record in page.iter().flat_map(|item| &item.record) {
                check_copied(record, head.revision)?;
            }
            counter!(CHANGES).increment(page.len() as u64);
            let loaded;
            (loaded, next) = join(groups.ingester.load(page), pages.next()).await;
            loaded?;
        }
        groups.ingester.complete_copy(head.revision).await?;
        drop(groups);

        if head.standing.staleness().is_none() {
            self.current_at.send_replace(started);
        }
        self.update(|state| {
            state.enter(Phase::Following);
            (state.is_complete, state.skipped) = (true, skipped.clone());
            (state.lost_nodes, state.diverged_at) = (lost_nodes, 0);
            state.adopt_lineage(&head, own);
        })
        .await
    }
}
