//! Chunked deletion of ranges that are too large for one transaction.
//!
//! A transaction may touch only a bounded number of keys and bytes, because every replica holds it in memory at once. A
//! larger range is deleted in chunks in key order, each at its own revision. Every key that existed at the start is
//! deleted. Keys written concurrently into an already deleted chunk remain.

use bytes::Bytes;
use caucus_api::shard::{Answer, Item, NoOpMode, Remove, Removed, Span, Txn, TxnDone};
use caucus_api::txn::TxnBuilder;
use caucus_api::{ProblemKind, TxnOp, TxnOpAnswer};
use caucus_ring::Revision;
use tokio::time::Instant;

use super::{DeadlineFn, Transacted};
use crate::router::unexpected_reply;
use crate::{Error, Listing, Outcome, Reason, Router};

/// The initial number of keys per chunk, which is halved if a chunk is too large.
const PIECE_KEYS: usize = 5000;
/// The maximum size of the deleted keys and values in one response.
const PREVIOUS_BYTES_MAX: usize = 256 << 20;

/// Returns the range deletion if it is the transaction's only operation.
pub(super) fn lone_removal(txn: &Txn) -> Option<&Remove> {
    match (&txn.compares[..], &txn.then[..]) {
        ([], [only]) => match &only.operation {
            Some(TxnOp::Remove(remove)) if remove.lease == 0 => {
                let span = remove.span.as_ref()?;
                span.range.then_some(remove)
            }
            Some(_) | None => None,
        },
        _ => None,
    }
}

/// Returns whether a transaction was rejected for its size.
pub(super) fn exceeds_txn_limits(done: &TxnDone) -> bool {
    let kind = done.problem.map(|problem| problem.kind());
    matches!(
        kind,
        Some(ProblemKind::TooManyKeys | ProblemKind::TooManyBytes)
    )
}

impl Router {
    /// Deletes a range of any size and returns the exact count, with the revision of the last chunk. `next` returns the
    /// deadline for each step.
    ///
    /// # Errors
    ///
    /// Fails with [`Reason::Invalid`] before deleting anything if the previous records are requested and too large for
    /// one response. Any other error has an unknown outcome once a chunk has been deleted; a retry deletes the rest.
    pub(crate) async fn remove_in_pieces(
        &self,
        remove: Remove,
        next: DeadlineFn<'_>,
    ) -> Result<Transacted, Error> {
        if remove.previous {
            let span = remove.span.clone().unwrap_or_default();
            self.check_previous(&span, next).await?;
        }
        let mut all = Removed::default();
        let done = self.remove_each(remove, next, &mut all).await;
        match (done, all.count) {
            (Ok(mut transacted), _) if transacted.done.problem.is_none() => {
                let answer = Some(TxnOpAnswer::Removed(all));
                transacted.done.answers = vec![Answer { answer }];
                // The deletion spans several log entries.
                transacted.position = None;
                Ok(transacted)
            }
            (done, 0) => done,
            (Ok(_), _) => Err(unexpected_reply(Outcome::Unknown)),
            (Err(error), _) => Err(Error {
                outcome: Outcome::Unknown,
                ..error
            }),
        }
    }

    /// Deletes the chunks sequentially, accumulating results in `all`, and returns the result of the last chunk.
    async fn remove_each(
        &self,
        remove: Remove,
        next: DeadlineFn<'_>,
        all: &mut Removed,
    ) -> Result<Transacted, Error> {
        let span = remove.span.clone().unwrap_or_default();
        let (mut start, mut keys) = (span.start.clone(), PIECE_KEYS);
        loop {
            let end = self.piece_end(&start, &span.end, keys, next()).await?;
            let piece = Remove {
                span: Some(Span {
                    start: start.clone(),
                    end: end.clone().unwrap_or_else(|| span.end.clone()),
                    ..span.clone()
                }),
                ..remove.clone()
            };
            let txn = TxnBuilder::new().operation(TxnOp::Remove(piece));
            let mut transacted = self
                .txn_whole(txn.build(), None, NoOpMode::Execute, next())
                .await?;
            if exceeds_txn_limits(&transacted.done) && keys > 1 {
                keys /= 2;
                continue;
            }
            if transacted.done.problem.is_some() {
                return Ok(transacted);
            }
            let done = transacted.done.answers.pop().and_then(|did| did.answer);
            let Some(TxnOpAnswer::Removed(removed)) = done else {
                return Err(unexpected_reply(Outcome::Unknown));
            };
            all.count += removed.count;
            all.previous.extend(removed.previous);
            match end {
                Some(end) => start = end,
                None => return Ok(transacted),
            }
        }
    }

    /// Returns the key that follows the first `keys` keys from `start`, or `None` if there are no more.
    async fn piece_end(
        &self,
        start: &Bytes,
        end: &Bytes,
        keys: usize,
        deadline: Instant,
    ) -> Result<Option<Bytes>, Error> {
        let listing = Listing {
            start: start.clone(),
            end: end.clone(),
            limit: keys,
            keys_only: true,
            ..Listing::default()
        };
        Ok(self.list(&listing, Revision(0), deadline).await?.next)
    }

    /// Checks that the deleted records would fit in one response, before anything is deleted.
    async fn check_previous(&self, span: &Span, deadline: DeadlineFn<'_>) -> Result<(), Error> {
        let mut listing = Listing {
            start: span.start.clone(),
            end: span.end.clone(),
            limit: PIECE_KEYS,
            ..Listing::default()
        };
        let mut bytes = 0;
        loop {
            let page = self.list(&listing, Revision(0), deadline()).await?;
            bytes += page.items.iter().map(size).sum::<usize>();
            if bytes > PREVIOUS_BYTES_MAX {
                return Err(Error {
                    reason: Reason::Invalid(format!(
                        "the deleted records exceed {PREVIOUS_BYTES_MAX} bytes: retry without \
                         requesting the previous values"
                    )),
                    outcome: Outcome::NotApplied,
                });
            }
            match page.next {
                Some(next) => listing.start = next,
                None => return Ok(()),
            }
        }
    }
}

fn size(item: &Item) -> usize {
    let value = item.record.as_ref().map_or(0, |record| record.value.len());
    item.key.len() + value
}
