//! The followed etcd, and the waits of a call around a promotion.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::Accessor;
use caucus_etcd_wire::Refusal;
use caucus_follow::etcd::EtcdConnection;
use caucus_follow::{FollowError, FollowState, Follower, FollowerSlot, Source};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use super::rules::{CallTarget, is_foreign_alarm, is_switching};
use crate::reply::{refused, unexpected_response};

/// The maximum number of calls that wait on one node for the outcome of a promotion.
const HELD_MAX: usize = 16_384;
/// The pause between two attempts to read the current state.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The node's places for held calls.
struct HeldCalls(Semaphore);

impl Default for HeldCalls {
    fn default() -> HeldCalls {
        HeldCalls(Semaphore::new(HELD_MAX))
    }
}

fn hold(accessor: &Accessor) -> Result<SemaphorePermit<'_>, Status> {
    let place = accessor.extension::<HeldCalls>().0.try_acquire();
    place.map_err(|_| Refusal::TooManyRequests.into())
}

/// Returns the node's follower, if the server has one.
pub(super) fn follower(accessor: &Accessor) -> Option<&Follower> {
    accessor.extension::<FollowerSlot>().0.get()
}

/// Converts the failure of a request to this cluster.
pub(super) fn unavailable(error: FollowError) -> Status {
    Status::unavailable(format!("caucus: {error}"))
}

/// The followed etcd, for one attempt of a call.
pub(super) struct FollowedEtcd<'a> {
    accessor: &'a Accessor,
    pub(super) follower: &'a Follower,
    /// The state that this node knew before the attempt.
    pub(super) state: Arc<FollowState>,
    source: Arc<dyn Source>,
    deadline: Instant,
}

impl<'a> FollowedEtcd<'a> {
    /// Returns the followed etcd, or `None` if this cluster serves the call.
    pub(super) async fn find(
        accessor: &'a Accessor,
        deadline: Instant,
    ) -> Result<Option<FollowedEtcd<'a>>, Status> {
        let Some(follower) = follower(accessor) else {
            return Ok(None);
        };
        loop {
            let state = follower.state();
            let target = CallTarget::of(&state);
            match target {
                CallTarget::Local => return Ok(None),
                CallTarget::Etcd => {
                    let source = follower.source(&state).map_err(unavailable)?;
                    return Ok(Some(FollowedEtcd {
                        accessor,
                        follower,
                        state,
                        source,
                        deadline,
                    }));
                }
                // The check passes only if the state has just changed.
                CallTarget::Closed => accessor.check_readable().map_err(refused)?,
                CallTarget::Pending => {}
            }
            let _place = hold(accessor)?;
            let changed = follower.wait_for(|state| CallTarget::of(state) != target);
            timeout_at(deadline, changed)
                .await
                .or(Err(Refusal::NoLeader))?;
        }
    }

    pub(super) fn connection(&self) -> Result<&EtcdConnection, Status> {
        self.source.etcd().ok_or_else(unexpected_response)
    }

    /// Runs work that this cluster can repeat. Returns `None` as soon as this node learns that the cluster has taken over.
    pub(super) async fn until_promoted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = self.follower.wait_for(|state| state.phase().accepts_writes()) => None,
        }
    }

    /// Returns etcd's result if the cluster has not taken over by now, and `None` otherwise. A fenced etcd still serves
    /// reads and acknowledges keepalives, and a stopped one fails them.
    pub(super) async fn confirm<T>(&self, result: Result<T, Status>) -> Result<Option<T>, Status> {
        match self.current_state().await {
            Ok(state) if state.phase().accepts_writes() => Ok(None),
            Ok(_) => result.map(Some),
            Err(unconfirmed) => result.and(Err(unconfirmed)),
        }
    }

    /// Holds a call that etcd's alarm has rejected, until another attempt is worthwhile. Fails with `rejection` unless the
    /// alarm is the fence of this cluster.
    pub(super) async fn await_outcome(&self, rejection: Status) -> Result<(), Status> {
        let _place = hold(self.accessor)?;
        let now = self.current_state().await?;
        if is_foreign_alarm(&self.state, &now) {
            return Err(rejection);
        }
        let is_over = |state: &FollowState| !is_switching(state) || state.attempt != now.attempt;
        let over = timeout_at(self.deadline, self.follower.wait_for(is_over)).await;
        over.map(drop).map_err(|_| Refusal::NoLeader.into())
    }

    /// Returns the state as of this call, and waits for an election in the placement group.
    async fn current_state(&self) -> Result<Arc<FollowState>, Status> {
        let reading = async {
            loop {
                match self.follower.current_state().await {
                    Ok(state) => return state,
                    // The node report shows that the placement group is unavailable.
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        };
        let read = timeout_at(self.deadline, reading).await;
        read.map_err(|_| Refusal::NoLeader.into())
    }
}
