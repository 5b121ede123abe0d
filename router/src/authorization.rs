//! The version of the accounts that has authorized a client's change (router/protocols/revocation.md).

use std::time::Duration;

use caucus_api::placement::LastGranted;
use caucus_api::{PlacementRequestBody, RequestBody};
use caucus_node_client::{PlacementClient, PlacementError};
use tokio::time::{Instant, sleep_until};

use crate::{Error, Outcome, Reason};

/// The interval at which an operation looks for newer accounts. Each poll can repeat its permission check.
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
    pub denial: Option<Reason>,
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

/// Returns the reason why the current operation must end, if it has lost its permission.
pub(crate) fn denial() -> Option<Reason> {
    AUTHORIZATION.try_with(|it| it.denial.clone()).ok()?
}

/// Whether the node has heard of a revocation that the current operation's last successful check did not cover.
pub(crate) fn is_outdated(placement: &PlacementClient) -> bool {
    placement.is_outdated(current_auth_version())
}

/// Waits until the current operation has been checked under the accounts that the node has heard of, or until the deadline.
pub(crate) async fn await_check(placement: &PlacementClient, deadline: Instant) {
    while is_outdated(placement) && denial().is_none() && Instant::now() < deadline {
        sleep_until(deadline.min(Instant::now() + CATCH_UP_PAUSE)).await;
    }
}

/// Waits until the placement leader's accounts have allowed the current operation, if it has an authorization.
pub(crate) async fn confirm(
    placement: &PlacementClient,
    deadline: Instant,
) -> Result<(), PlacementError> {
    if current_auth_version() == 0 {
        return Ok(());
    }
    if denial().is_none() {
        // The response raises this node's floor to the leader's.
        let probe = PlacementRequestBody::LastGranted(LastGranted::default());
        placement.call(probe, deadline).await?;
        await_check(placement, deadline).await;
    }
    let why = match denial() {
        Some(reason) => reason.to_string(),
        None if is_outdated(placement) => {
            "this node has not received the latest users and roles".to_owned()
        }
        None => return Ok(()),
    };
    Err(PlacementError::NotSent(why))
}

/// Converts the error of [`confirm`], or of a request that begins with it. `outcome` is that of a request that was sent.
pub(crate) fn placement_failure(error: PlacementError, outcome: Outcome) -> Error {
    match (&error, denial()) {
        (PlacementError::NotSent(_), Some(reason)) => match outcome {
            Outcome::Read => Error::new(reason, outcome),
            Outcome::NotApplied | Outcome::Unknown => Error::new(reason, Outcome::NotApplied),
        },
        _ => Error::unavailable(error, outcome),
    }
}
