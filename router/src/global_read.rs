//! Strictly serializable reads of one key (shard/protocols/reads.md).
//!
//! ```text
//!  in sequence   last granted revision R ─▶ read at or above R
//!  overlapped    predict R ─┬▶ read at or above the prediction ─┬▶ the response proves the prediction: done
//!                           └▶ last granted revision R ─────────┴▶ otherwise: read at or above R
//! ```
//!
//! Each step takes one round trip if the node has a replica of the key's group. The read takes none if that replica has
//! resolved R.

use bytes::Bytes;
use caucus_api::RequestBody;
use caucus_api::shard::{Get, ReadMode};
use caucus_planted as planted;
use caucus_ring::Revision;
use caucus_sync::atomic::Ordering;
use tokio::time::Instant;

use crate::state::OracleRevision;
use crate::{Error, Read, Router};

impl Router {
    /// Reads a key at a revision that is at or above all writes that were acknowledged before this call, in any group.
    /// With `head`, the record is returned without its value.
    pub async fn get_global(
        &self,
        key: Bytes,
        head: bool,
        deadline: Instant,
    ) -> Result<Read, Error> {
        let body = RequestBody::Get(Get {
            key: key.clone(),
            head,
            ..Get::default()
        });
        let read_at_least = async |revision| {
            let reply = self.send_get(&key, &body, ReadMode::Global, revision, deadline);
            crate::get::read(reply.await?)
        };
        let (predicted, query) = (self.predict_granted(), self.query_granted());
        let last = match predicted {
            None => query.response(deadline).await?,
            Some(predicted) => {
                // A response that arrives during the read needs neither a timer nor a wake-up of this task.
                let read = read_at_least(predicted.revision).await;
                let last = query.response(deadline).await?;
                if proves(last, predicted) || planted::is(planted::PREDICTION_NOT_CHECKED) {
                    return read;
                }
                last
            }
        };
        read_at_least(last.revision).await
    }

    /// Returns a granted revision that the oracle's next response is likely to prove current. A wrong prediction costs
    /// a second read, so there is none while other routers write.
    fn predict_granted(&self) -> Option<OracleRevision> {
        if let Some((term, revision)) = self.shared.placement.unconfirmed_last_granted() {
            let revision = Revision(revision);
            return Some(OracleRevision { revision, term });
        }
        let is_quiet = !self.shared.granted.was_news.load(Ordering::Relaxed);
        is_quiet.then(|| OracleRevision {
            revision: self.highest(),
            term: 0,
        })
    }
}

/// Whether the oracle's response proves that no revision above the prediction was granted before the read arrived: either
/// none has been granted since, or the prediction came from the oracle itself, which still led afterwards.
fn proves(last: OracleRevision, predicted: OracleRevision) -> bool {
    last.revision <= predicted.revision || predicted.term != 0 && last.term == predicted.term
}
