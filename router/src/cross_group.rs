//! Requests from one data group to another, for cross-group transactions.

use caucus_api::shard::{Reply, Txn, TxnDone};
use caucus_api::{Failure, RequestBody};
use caucus_ring::GroupId;
use tokio::time::Instant;

use crate::attempt::{RequestError, RouteTarget};
use crate::retry::Retry;
use crate::{Error, Outcome, Reason, Router, Transacted};

impl Router {
    /// Sends a request to a group's leader and retries until a response or the deadline. The request is sent unchanged:
    /// it may be delivered twice, and the sender is responsible for any vnodes that it names.
    pub async fn call_group(
        &self,
        group: u32,
        body: &RequestBody,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        let table = self.table().ok_or_else(|| Failure::Unavailable {
            reason: "there is no cluster map yet".to_owned(),
            unknown: false,
        })?;
        let is_write = matches!(body, RequestBody::Write(_));
        let retry = Retry::new(is_write, u64::from(group)).with_queueing(is_write);
        let target = RouteTarget::Group(&table, GroupId(group));
        match self
            .run_target(target, body, 0, retry, deadline, None)
            .await
        {
            Ok(reply) => Ok(reply),
            Err(RequestError::Stale { .. }) => Err(Failure::Moved { epoch: 0 }),
            Err(RequestError::Failed(error)) => Err(failure(error)),
        }
    }

    /// Executes a transaction on behalf of a group, which must not depend on its results.
    pub async fn transact_for_group(
        &self,
        txn: Txn,
        deadline: Instant,
    ) -> Result<TxnDone, Failure> {
        let transacted = self.txn(txn, None, deadline).await;
        let transacted = transacted.or_else(Transacted::revision_only);
        Ok(transacted.map_err(failure)?.done)
    }
}

fn failure(error: Error) -> Failure {
    let unknown = error.outcome == Outcome::Unknown;
    match error.reason {
        // Internal requests are not subject to permissions or limits.
        Reason::Denied(denial) => Failure::Invalid(denial.to_string()),
        Reason::Limited(why) => Failure::Invalid(why),
        reason @ (Reason::Alarm(_) | Reason::AuditFailing) => Failure::Invalid(reason.to_string()),
        Reason::NoSpace(nodes) => Failure::NoSpace(nodes),
        Reason::Expired | Reason::ResultsForgotten { .. } => Failure::Expired,
        Reason::FutureRevision => Failure::FutureRevision,
        Reason::Compacted { revision } => Failure::Compacted { revision },
        Reason::LeaseNotFound => Failure::Invalid("lease not found".to_owned()),
        Reason::Conflict => Failure::Conflict,
        Reason::IdempotencyKeyReused => Failure::IdempotencyKeyReused,
        Reason::Invalid(why) => Failure::Invalid(why),
        Reason::Busy(what) => Failure::Busy(what),
        Reason::Unavailable(reason) | Reason::Following(reason) => {
            Failure::Unavailable { reason, unknown }
        }
        Reason::Deadline => Failure::Deadline { unknown },
    }
}
