//! As of when a read is made.
//!
//! One that is `serializable` asks for no majority: replicas near here answer as of the last revision up to which they have
//! all (`Router::near_revision`). Any other asks the oracle first.

use caucus_api::shard::Span;
use caucus_etcd::Refusal;
use caucus_ring::Revision;
use tokio::time::Instant;
use tonic::Status;

use super::Etcd;
use super::reply::refused;

/// The moment of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Moment {
    /// The revision that the client names; 0: the present.
    pub(super) at: u64,
    /// The present, which the header tells.
    pub(super) current: Revision,
    /// Any replicas may answer.
    pub(super) near: bool,
}

impl Moment {
    /// As of what is read where a revision has to be named.
    pub(super) fn revision(&self) -> Revision {
        match self.at {
            0 => self.current,
            at => Revision(at),
        }
    }
}

impl Etcd {
    /// The moment of a read of some keys; `at`: as the client names it.
    pub(super) async fn moment(
        &self,
        spans: &[Span],
        (at, serializable): (i64, bool),
        deadline: Instant,
    ) -> Result<Moment, Status> {
        let near = match serializable {
            true => self.router.near_revision(spans, deadline).await,
            false => Ok(None),
        };
        let near = match near.map_err(refused)?.map(|current| current.max(EMPTY)) {
            // Its client has seen more through another node than the replicas near here have.
            Some(current) if at > current.0 as i64 && self.router.had_oracle().await => None,
            near => near,
        };
        let moment = match near {
            Some(current) => Moment {
                at: 0,
                current,
                near: true,
            },
            None => Moment {
                at: 0,
                current: self.router.granted(deadline).await.map_err(refused)?,
                near: false,
            },
        };
        moment.named(at)
    }

    /// Another moment for a read that any replicas may answer, and couldn't: the latest that all of them know.
    pub(super) async fn older(
        &self,
        spans: &[Span],
        moment: Moment,
        deadline: Instant,
    ) -> Option<Moment> {
        if !moment.near || moment.at > 0 {
            return None;
        }
        let current = self
            .router
            .lowest_revision(spans, deadline)
            .await
            .ok()?
            .max(EMPTY);
        (current != moment.current).then_some(Moment { current, ..moment })
    }
}

/// The revision of a store to which nothing was written yet; no header tells less.
const EMPTY: Revision = Revision(1);

impl Moment {
    /// As of a revision that the client names, or of the present.
    pub(super) fn named(self, at: i64) -> Result<Moment, Status> {
        // What isn't above 0 names none.
        let at = u64::try_from(at).unwrap_or(0);
        match at > self.current.0 {
            true => Err(Refusal::FutureRevision.into()),
            false => Ok(Moment { at, ..self }),
        }
    }

    /// Not the present, whatever it is when it is read.
    pub(super) fn fixed(self) -> Moment {
        Moment {
            at: self.revision().0,
            ..self
        }
    }
}
