//! The interface through which a group calls other groups.

use caucus_api::shard::{Reply, Txn, TxnDone};
use caucus_api::{Failure, RequestBody};
use futures::future::BoxFuture;
use tokio::time::Instant;

/// A client for the leaders of other groups.
pub trait OtherGroups: Send + Sync + 'static {
    /// Sends a request to a group's leader, retrying until it gets a response or the deadline passes. The request must
    /// be idempotent.
    fn call_leader(
        &self,
        group: u32,
        body: RequestBody,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Reply, Failure>>;

    /// Whether a group was emptied and permanently removed. Also `false` if this node does not know of the removal yet.
    fn is_gone(&self, group: u32) -> bool;

    /// Executes a transaction as a client would, across all groups that own its keys.
    fn transact(&self, txn: Txn, deadline: Instant)
    -> BoxFuture<'static, Result<TxnDone, Failure>>;
}
