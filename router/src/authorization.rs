//! The version of the accounts that has authorized a client's change (router/protocols/revocation.md).

use std::time::Duration;

use caucus_api::placement::LastGranted;
use caucus_api::{PlacementRequestBody, RequestBody};
use caucus_node_client::PlacementError;
use tokio::time::{Instant, sleep};

use crate::{Denial, Router};

/// The pause of a request to the placement group while the node loads newer accounts.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(5);

tokio::task_local! {
    static AUTHORIZATION: Authorization;
}

/// The last permission check of an operation. A group rejects the operation's changes if it knows of newer accounts, and the
/// router then retries until the check has been repeated.
#[derive(Debug, Clone)]
pub struct Authorization {
    /// The last version of the accounts that has allowed the operation.
    pub version: u64,
    /// Set if a later version has denied the operation, which then fails at its next rejection.
    pub denial: Option<Denial>,
}

impl Authorization {
    /// Applies the authorization to the requests that `poll` sends.
    #[inline]
    pub fn scope<T>(&self, poll: impl FnOnce() -> T) -> T {
        AUTHORIZATION.sync_scope(self.clone(), poll)
    }
}

fn current_auth_version() -> u64 {
    AUTHORIZATION.try_with(|it| it.version + 1).unwrap_or(0)
}

/// Returns the `auth_version` of a request. Reads have none, because clients share them.
pub(crate) fn auth_version(body: &RequestBody) -> u64 {
    match body {
        RequestBody::Write(_)
        | RequestBody::Lease(_)
        | RequestBody::Compact(_)
        | RequestBody::TransferLead(_) => current_auth_version(),
        _ => 0,
    }
}

/// Returns the denial of the current operation, if it has lost its permission.
pub(crate) fn denial() -> Option<Denial> {
    AUTHORIZATION.try_with(|it| it.denial.clone()).ok()?
}

impl Router {
    /// Waits until the placement leader's accounts have allowed the current operation, if it has an authorization.
    pub(crate) async fn confirm_authorization(
        &self,
        deadline: Instant,
    ) -> Result<(), PlacementError> {
        let placement = &self.shared.placement;
        while current_auth_version() != 0 {
            if let Some(denial) = denial() {
                return Err(PlacementError::NotSent(denial.to_string()));
            }
            // The response raises this node's floor to the leader's.
            let probe = PlacementRequestBody::LastGranted(LastGranted::default());
            placement.call(probe, deadline).await?;
            if !placement.is_outdated(current_auth_version()) {
                break;
            }
            if Instant::now() >= deadline {
                let why = "this node has not received the latest users and roles";
                return Err(PlacementError::NotSent(why.to_owned()));
            }
            sleep(CATCH_UP_PAUSE).await;
        }
        Ok(())
    }
}
