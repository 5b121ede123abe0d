//! Applies operators' changes to users and roles, and propagates them to all nodes.

use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::ChangeEnvelope;
use caucus_api::PlacementResponseBody;
use caucus_api::limits::ACCOUNTS_ACK_TIMEOUT;
use caucus_api::placement::{AccountsSince, Error, OperationResult};
use caucus_ring::{FormatLevel, NodeId};
use prost::Message;
use tokio::time::{sleep, timeout};

use super::OperatorResult;
use crate::catalog::{Command, CommandOutput};
use crate::responses::{Handled, invalid, unavailable, unexpected_output};
use crate::service::Placement;

/// The maximum time that a request waits for an accounts change.
const ACCOUNTS_WAIT_MAX: Duration = Duration::from_secs(10);
/// A change does not wait for a node that the health model counts as silent.
const AWAITED_SILENCE_MAX: Duration = Duration::from_secs(2);
const SILENCE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(1);
const APPLY_TIMEOUT: Duration = Duration::from_millis(250);

impl Placement {
    /// Applies an accounts change and returns the new version once every live node enforces it. A silent node learns of
    /// the version from its next contact with any other node (router/protocols/revocation.md).
    pub(super) async fn change_accounts(&self, request: &Bytes) -> OperatorResult {
        let envelope = ChangeEnvelope::decode(request.clone()).ok();
        let change = envelope.and_then(|envelope| envelope.change);
        let change = change.ok_or_else(|| invalid("unknown change to users or roles"))?;
        let has_level = self
            .view
            .catalog()
            .pending()
            .supports(FormatLevel::Release0_7);
        if change.requires_release_0_7() && !has_level {
            return Err(invalid("this change to a user requires format level 15").into());
        }
        let output = self.try_propose(&Command::ChangeAccounts(change)).await??;
        let CommandOutput::Accounts { version } = output else {
            return Err(unexpected_output().into());
        };
        self.wait_for_acks(version).await;
        Ok(OperationResult {
            change: version,
            ..OperationResult::default()
        })
    }

    pub(super) async fn wait_for_acks(&self, version: u64) {
        let (catalog, term) = (self.view.catalog(), self.group.leadership().term);
        let mut awaited: Vec<NodeId> = catalog.nodes().map(|record| record.node.id).collect();
        let mut acked_versions = self.acked_versions.subscribe();
        let all = async {
            loop {
                awaited.retain(|node| self.reports.silence(term, *node) < AWAITED_SILENCE_MAX);
                awaited.retain(|node| acked_versions.borrow().get(node) < Some(&version));
                if awaited.is_empty() {
                    return;
                }
                _ = timeout(SILENCE_POLL_INTERVAL, acked_versions.changed()).await;
            }
        };
        if timeout(ACCOUNTS_ACK_TIMEOUT, all).await.is_err() {
            tracing::warn!(
                version,
                "timed out waiting for all nodes to acknowledge a change to users or roles"
            );
        }
    }

    /// Waits until the leader has applied the accounts that a follower has already announced. A node concludes from an older
    /// response that a recovery has lost them.
    async fn apply_announced_accounts(&self) -> Result<(), Error> {
        if !self.view.lacks_announced_accounts() {
            return Ok(());
        }
        let last = self.group.progress().last;
        let applied = async {
            while self.group.progress().applied < last {
                sleep(APPLY_POLL_INTERVAL).await;
            }
        };
        let applied = timeout(APPLY_TIMEOUT, applied).await;
        applied.map_err(|_| unavailable("the leader has not applied the latest users and roles"))
    }

    /// Returns the accounts changes since a version. Only a confirmed leader is sure to have every acknowledged change.
    pub(crate) async fn accounts_since(&self, since: AccountsSince) -> Handled {
        self.leading_term()?;
        self.confirm().await?;
        self.apply_announced_accounts().await?;
        if since.node != 0 {
            let node = NodeId(since.node);
            self.acked_versions.send_if_modified(|acked_versions| {
                acked_versions.insert(node, since.version) != Some(since.version)
            });
        }
        let wait = Duration::from_millis(since.wait_ms.into()).min(ACCOUNTS_WAIT_MAX);
        let mut accounts = self.view.watch_accounts();
        let newer = accounts.wait_for(|accounts| accounts.version() > since.version);
        // After a timeout, the response reports no changes.
        _ = timeout(wait, newer).await;
        let delta = self.view.accounts().delta(since.version);
        Ok(PlacementResponseBody::Accounts(
            delta.encode_to_vec().into(),
        ))
    }
}
