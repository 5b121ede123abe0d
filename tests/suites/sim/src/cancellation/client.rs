//! The steps that the cases share.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::WriteAction;
use caucus_api::shard::{Put, Write};
use caucus_cancellation::{CancellationTrial, TrialError, TrialResult};
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;

use crate::scene::{deadline, put};

/// No lease expires during a trial.
pub(super) const TTL_S: u64 = 600;
/// A wait that includes one keepalive.
pub(super) const WAIT: Duration = Duration::from_millis(400);

pub(super) struct TrialClient {
    pub(super) accessor: Accessor,
    pub(super) trial: Arc<CancellationTrial>,
}

impl TrialClient {
    /// Returns the first two arguments of every recipe.
    pub(super) fn object(&self) -> (&Accessor, &str) {
        (&self.accessor, &self.trial.name)
    }

    pub(super) fn idempotency_key(&self) -> Option<IdempotencyKey> {
        Some(IdempotencyKey::new(&[], self.trial.name.as_bytes(), &[]))
    }

    /// Returns one key of each of two groups. Their directories are the same in every trial.
    pub(super) fn keys(&self) -> [Bytes; 2] {
        let map = self.accessor.map().expect("the node is serving");
        let key = |number: u32| Bytes::from(format!("/k/{number}/{}", self.trial.name));
        let first = map.locate(&key(0)).1;
        let other = (1..1000).map(key).find(|key| map.locate(key).1 != first);
        [key(0), other.expect("the cluster has two groups")]
    }

    /// Returns an unused lease id whose home is not the group of a key.
    pub(super) async fn remote_id(&self, key: &Bytes) -> TrialResult<u64> {
        let map = self.accessor.map().expect("the node is serving");
        let [first, second] = self.keys();
        let is_first = map.locate(&first).1 == map.locate(key).1;
        let home = if is_first { second } else { first };
        Ok(self.accessor.draw_for_key(&home, None, deadline()).await?)
    }

    /// Grants a lease that the group of a key must open before it attaches the key.
    pub(super) async fn remote_lease(&self, key: &Bytes) -> TrialResult<u64> {
        let id = Some(self.remote_id(key).await?);
        Ok(self.accessor.grant(id, TTL_S, None, deadline()).await?.id)
    }

    pub(super) async fn put(&self, key: &Bytes, lease: u64) -> TrialResult<Revision> {
        let written = self.accessor.write(write(key, lease), None, deadline());
        Ok(written.await?.revision)
    }

    /// Puts both keys, and returns the last revision.
    pub(super) async fn put_both(&self, lease: u64) -> TrialResult<Revision> {
        let [first, second] = self.keys();
        self.put(&first, lease).await?;
        self.put(&second, lease).await
    }
}

pub(super) fn write(key: &Bytes, lease: u64) -> Write {
    Write {
        key: key.clone(),
        action: Some(WriteAction::Put(Put { lease, ..put(1) })),
        ..Write::default()
    }
}

pub(super) fn ensure(holds: bool, failure: &str) -> TrialResult {
    match holds {
        true => Ok(()),
        false => Err(TrialError(failure.to_owned())),
    }
}

/// Requires that an operation was cancelled or has succeeded.
pub(super) fn succeeded<T, E: Into<TrialError>>(result: Option<Result<T, E>>) -> TrialResult {
    result.transpose().map(drop).map_err(Into::into)
}

/// Requires that an operation was cancelled or refused.
pub(super) fn refused<T, E>(result: Option<Result<T, E>>) -> TrialResult {
    ensure(
        result.is_none_or(|it| it.is_err()),
        "the request was not refused",
    )
}
