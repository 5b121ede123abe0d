//! Lets the retry of a cross-group transaction wait for the driver that is still running for its request (shard/protocols/transactions.md).
//!
//! A router repeats a slow request. A second driver would conflict with the first one in every participant, and would then
//! prepare the whole transaction again, only to find it committed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::MutexGuard;

use caucus_api::Failure;
use caucus_api::shard::{RequestId, TxnDone};
use caucus_sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::attempt::AttemptOutcome;
use super::deferred::DrivenRequest;

/// The session, the sequence number, the stamp and the fingerprint of a request.
type RequestIdentity = [u64; 4];
/// Receives the result of a commit, and the cost of its reads.
type WaitingRetry = oneshot::Sender<(TxnDone, u64)>;
type WaitingRetries = BTreeMap<RequestIdentity, Vec<WaitingRetry>>;

/// The requests that have a driver, each with its waiting retries. A retry holds a driver's permit, which bounds their number.
#[derive(Default)]
pub(super) struct RunningRequests(Mutex<WaitingRetries>);

/// The right to drive a request. Its end lets the next retry drive.
pub(super) struct DriverTurn<'a>(&'a RunningRequests, Option<RequestIdentity>);

impl RunningRequests {
    fn lock(&self) -> MutexGuard<'_, WaitingRetries> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Waits until the request has no other driver. Returns the outcome and its read cost instead, if that driver commits or
    /// outlasts `deadline`.
    pub(super) async fn turn(
        &self,
        DrivenRequest { write, readers }: DrivenRequest<'_>,
        deadline: Instant,
    ) -> Result<DriverTurn<'_>, (AttemptOutcome, u64)> {
        // After a move, only the retry may know the group that can serve a deferred read.
        let id = write.id.filter(|id| *id != RequestId::default());
        let Some(id) = id.filter(|_| readers.is_empty()) else {
            return Ok(DriverTurn(self, None));
        };
        let identity = [id.session, id.sequence, id.stamp, write.fingerprint];
        loop {
            let committed = match self.lock().entry(identity) {
                Entry::Vacant(entry) => {
                    entry.insert(Vec::new());
                    return Ok(DriverTurn(self, Some(identity)));
                }
                Entry::Occupied(mut entry) => {
                    let (sender, receiver) = oneshot::channel();
                    entry.get_mut().retain(|it| !it.is_closed());
                    entry.get_mut().push(sender);
                    receiver
                }
            };
            match timeout_at(deadline, committed).await {
                Ok(Ok((done, cost))) => return Err((AttemptOutcome::Response(done), cost)),
                Ok(Err(_)) => {}
                Err(_) => {
                    return Err((AttemptOutcome::Lost(Failure::Deadline { unknown: true }), 0));
                }
            }
        }
    }
}

impl DriverTurn<'_> {
    /// Ends the turn. Only a commit with its results is shared, because any other outcome may be outdated for a later retry.
    pub(super) fn finish(mut self, end: Option<&AttemptOutcome>, cost: u64) {
        let retries = self.release();
        if let Some(AttemptOutcome::Response(done)) = end
            && done.problem.is_none()
            && !done.forgotten
        {
            for retry in retries {
                _ = retry.send((done.clone(), cost));
            }
        }
    }

    fn release(&mut self) -> Vec<WaitingRetry> {
        let identity = self.1.take();
        let retries = identity.and_then(|it| self.0.lock().remove(&it));
        retries.unwrap_or_default()
    }
}

impl Drop for DriverTurn<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use caucus_api::shard::Write;

    use super::*;

    fn driven(write: &Write) -> DrivenRequest<'_> {
        DrivenRequest {
            write,
            readers: &[],
        }
    }

    fn write(fingerprint: u64) -> Write {
        let id = RequestId {
            session: 1,
            ..RequestId::default()
        };
        Write {
            id: Some(id),
            fingerprint,
            ..Write::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_retry_shares_a_commit_and_drives_after_any_other_outcome() {
        let (running, request) = (RunningRequests::default(), write(0));
        let deadline = Instant::now() + Duration::from_secs(1);
        let retry_after = async |end| {
            let first = running.turn(driven(&request), deadline).await.ok().unwrap();
            let ends = async { first.finish(Some(&end), 9) };
            tokio::join!(biased; running.turn(driven(&request), deadline), ends).0
        };
        let shared = retry_after(AttemptOutcome::Response(TxnDone::default())).await;
        assert!(matches!(shared, Err((AttemptOutcome::Response(_), 9))));
        let driving = retry_after(AttemptOutcome::Failed(Failure::Conflict)).await;
        assert!(driving.is_ok());
        assert!(running.turn(driven(&write(7)), deadline).await.is_ok());
        let late = running.turn(driven(&request), deadline).await;
        assert!(matches!(late, Err((AttemptOutcome::Lost(_), 0))));
        drop(driving);
        assert!(running.lock().is_empty());
    }
}
