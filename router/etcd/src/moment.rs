//! Chooses the revision of a read.
//!
//! A `serializable` read needs no quorum: nearby replicas serve it at the latest revision up to which they have all
//! changes (`Router::common_revision`). Any other read first queries the oracle.

use caucus_api::shard::Span;
use caucus_etcd_wire::Refusal;
use caucus_ring::Revision;
use caucus_router::{Error, HistoryPin};
use tokio::time::Instant;
use tonic::Status;

use super::reply::refused;
use super::{CallDeadlines, EtcdServices};

/// The revision and consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReadPoint {
    /// The revision in the request, or 0 for the latest.
    pub(super) at: u64,
    /// The current revision, which the response header reports.
    pub(super) current: Revision,
    /// Whether any replica may serve the read.
    pub(super) prefers_local: bool,
}

impl ReadPoint {
    /// Returns the explicit revision to read at.
    pub(super) fn revision(&self) -> Revision {
        match self.at {
            0 => self.current,
            at => Revision(at),
        }
    }

    /// Fixes the read at the revision in a request, or else to the current one, instead of the latest at execution time.
    pub(super) fn fixed(mut self, at: i64) -> Result<ReadPoint, Status> {
        self.at = named_revision(at, self.current)?;
        self.at = self.revision().0;
        Ok(self)
    }
}

impl EtcdServices {
    /// Chooses the revision for a read of `spans`. `at` is the revision in the request.
    pub(super) async fn moment(
        &self,
        spans: &[Span],
        (at, serializable): (i64, bool),
        deadline: Instant,
    ) -> Result<ReadPoint, Status> {
        if serializable {
            let found = self.accessor.common_revision(spans, deadline).await;
            let (current, prefers_local) = found.map_err(refused)?;
            let current = current.max(EMPTY);
            // The client may have seen a newer revision through another node than the nearby replicas have.
            if at <= current.0 as i64 || !self.accessor.had_oracle().await {
                let at = named_revision(at, current)?;
                return Ok(ReadPoint {
                    at,
                    current,
                    prefers_local,
                });
            }
        }
        let current = self.accessor.granted(deadline).await.map_err(refused)?;
        let (at, prefers_local) = (named_revision(at, current)?, false);
        Ok(ReadPoint {
            at,
            current,
            prefers_local,
        })
    }

    /// Chooses a revision like [`moment`](Self::moment), and runs a read that has sent nothing when it fails.
    pub(super) async fn read_at_moment<T, F: Future<Output = Result<T, Status>>>(
        &self,
        spans: &[Span],
        mode: (i64, bool),
        deadlines: CallDeadlines,
        read: impl Fn(ReadPoint) -> F,
    ) -> Result<T, Status> {
        let mut moment = self.moment(spans, mode, deadlines.next()).await?;
        let mut may_fall_back = true;
        loop {
            let status = match read(moment).await {
                Ok(result) => return Ok(result),
                Err(status) => status,
            };
            // The fallback comes first, because it needs no quorum, and a restart needs the oracle.
            if std::mem::take(&mut may_fall_back)
                && let Some(older) = Box::pin(self.older(spans, moment, deadlines.next())).await
            {
                moment = older;
            } else if moment.at == 0 && is_compacted(&status) {
                return Box::pin(self.restart_read(deadlines, read)).await;
            } else {
                return Err(status);
            }
        }
    }

    /// Restarts a read whose pin is broken at the latest revision, which the nearby replicas may not have.
    async fn restart_read<T, F: Future<Output = Result<T, Status>>>(
        &self,
        deadlines: CallDeadlines,
        read: impl Fn(ReadPoint) -> F,
    ) -> Result<T, Status> {
        let attempt = move |pin: HistoryPin| {
            let (at, current, prefers_local) = (0, pin.revision(), false);
            let reading = read(ReadPoint {
                at,
                current,
                prefers_local,
            });
            async move {
                match reading.await {
                    Err(status) if is_compacted(&status) => Err(Error::compacted(pin.revision().0)),
                    result => Ok(result),
                }
            }
        };
        let deadline = deadlines.next();
        let pin = self.accessor.pin_latest(deadline).await.map_err(refused)?;
        let result = self.accessor.read_pinned(pin, deadline, attempt).await;
        result.map_err(refused)?
    }

    /// Returns a fallback for a failed serializable read: the latest revision that all replicas have.
    async fn older(
        &self,
        spans: &[Span],
        moment: ReadPoint,
        deadline: Instant,
    ) -> Option<ReadPoint> {
        if !moment.prefers_local || moment.at > 0 {
            return None;
        }
        let current = self
            .accessor
            .lowest_revision(spans, deadline)
            .await
            .ok()?
            .max(EMPTY);
        (current != moment.current).then_some(ReadPoint { current, ..moment })
    }
}

pub(super) fn is_compacted(status: &Status) -> bool {
    status.message() == Refusal::Compacted.to_string()
}

/// The revision of an empty store. No header reports a lower one.
const EMPTY: Revision = Revision(1);

/// Converts the revision in a request. A revision in the future is an error.
fn named_revision(at: i64, current: Revision) -> Result<u64, Status> {
    // Zero or a negative revision means the latest.
    let at = u64::try_from(at).unwrap_or(0);
    match at > current.0 {
        true => Err(Refusal::FutureRevision.into()),
        false => Ok(at),
    }
}
