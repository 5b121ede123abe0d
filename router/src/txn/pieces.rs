//! Chunked deletion of ranges that are too large for one transaction (`router/protocols/large-deletions.md`).
//!
//! A transaction may touch only a bounded number of keys and bytes, because every replica holds it in memory at once. A
//! task deletes a larger range in chunks, in key order, and outlives its request. The task lists only the keys that were
//! created up to its *start revision*, so it ends under steady writers. A task that may run late or twice spares all
//! newer keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::limits::KEY_BYTES_MAX;
use caucus_api::range::successor;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{
    Compare, Filter, Item, NoOpMode, OpResponse, Remove, Removed, Span, Txn, TxnDone,
};
use caucus_api::txn::{TxnBuilder, only};
use caucus_api::{ProblemKind, TxnOp, TxnOpResponse};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use caucus_sync::Backoff;
use futures::future::BoxFuture;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{DeadlineFn, Transacted, smallest_key};
use crate::router::{LARGE_DELETIONS_MAX, unexpected_reply};
use crate::{Error, IdempotencyKey, Listing, Outcome, Reason, Router, authorization};

/// The initial number of keys per chunk, which is halved if a chunk is too large.
const PIECE_KEYS: usize = 5000;
/// The number of keys per chunk where newer keys lie between them, so that each needs its own comparison.
const SINGLE_KEYS: usize = 256;
/// The maximum size of the deleted keys and values in one response.
const PREVIOUS_BYTES_MAX: usize = 256 << 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);

tokio::task_local! {
    static DELETION_SHARE: Arc<Semaphore>;
}

/// Makes a large deletion in `work` hold a permit of `share` until it ends, which can be after its request.
pub fn with_deletion_share<F: Future>(
    share: Arc<Semaphore>,
    work: F,
) -> impl Future<Output = F::Output> {
    DELETION_SHARE.scope(share, work)
}

/// A range deletion that is the only operation of its transaction.
pub(super) struct LoneRemoval {
    span: Span,
    previous: bool,
    /// The transaction's home, whose group stores the idempotency key.
    home: Bytes,
}

pub(super) fn lone_removal(txn: &mut Txn) -> Option<LoneRemoval> {
    let ([], [operation]) = (&txn.compares[..], &txn.then[..]) else {
        return None;
    };
    match &operation.operation {
        Some(TxnOp::Remove(remove)) if remove.lease == 0 => Some(LoneRemoval {
            span: remove.span.as_ref().filter(|span| span.range)?.clone(),
            previous: remove.previous,
            home: smallest_key(txn),
        }),
        Some(_) | None => None,
    }
}

/// Returns whether a deletion is too large, or may repeat one that was.
pub(super) fn needs_chunks(whole: &Result<Transacted, Error>) -> bool {
    match whole {
        Ok(transacted) => exceeds_txn_limits(&transacted.done),
        Err(error) => error.reason == Reason::IdempotencyKeyReused,
    }
}

fn exceeds_txn_limits(done: &TxnDone) -> bool {
    let kind = done.problem.map(|problem| problem.kind());
    matches!(
        kind,
        Some(ProblemKind::TooManyKeys | ProblemKind::TooManyBytes)
    )
}

impl Router {
    /// Deletes a range of any size. `next` returns the time until which the caller waits for the next step.
    ///
    /// # Errors
    ///
    /// Fails with [`Reason::Invalid`] before deleting anything if the previous records are requested and too large for
    /// one response. After a transient error, the deletion usually continues.
    pub(super) fn remove_in_pieces<'a>(
        &'a self,
        removal: LoneRemoval,
        name: Option<IdempotencyKey>,
        next: DeadlineFn<'a>,
    ) -> BoxFuture<'a, Result<Transacted, Error>> {
        Box::pin(async move {
            // The user's share comes first, so a user at its limit is not in the node's queue.
            let permit = async {
                let own = match DELETION_SHARE.try_with(Arc::clone) {
                    Ok(share) => Some(share.acquire_owned().await?),
                    Err(_) => None,
                };
                let of_node = self.shared.large_deletions.clone().acquire_owned().await;
                of_node.map(|of_node| (own, of_node))
            };
            // An earlier request with the same key may have started.
            let outcome = name.map_or(Outcome::NotApplied, |_| Outcome::Unknown);
            let Ok(Ok(permit)) = timeout_at(next(), permit).await else {
                let why = format!(
                    "this node already runs {LARGE_DELETIONS_MAX} large deletions, or the user's share"
                );
                return Err(Error {
                    reason: Reason::Busy(why),
                    outcome,
                });
            };
            // The task outlives the request, and with it the request's permission checks.
            let (placement, returns_values) = (&self.shared.placement, removal.previous);
            let confirmed = authorization::confirm(placement, next()).await;
            confirmed.map_err(|error| authorization::placement_failure(error, outcome))?;
            let progress = Arc::new(Notify::new());
            self.shared.metrics.large_deletions.increment(1.0);
            let (caller, mut response) = oneshot::channel();
            let deletion = LargeDeletion {
                router: self.clone(),
                removal,
                name,
                progress: progress.clone(),
                caller: Some(caller),
                start: None,
                has_deleted: false,
                result: Some(Removed::default()),
                scanned_bytes: 0,
                _permit: permit,
            };
            tokio::spawn(deletion.run());
            let stopped = |_| Error::unavailable("the node is stopping", Outcome::Unknown);
            loop {
                tokio::select! {
                    biased;
                    done = &mut response => {
                        // A chunk can delete a value that was written after a revocation.
                        if returns_values && authorization::is_outdated(placement) {
                            let confirmed = authorization::confirm(placement, next()).await;
                            confirmed.map_err(|it| Error::unavailable(it, Outcome::Unknown))?;
                        }
                        return done.map_err(stopped)?;
                    }
                    () = sleep_until(next()) => break,
                    () = progress.notified() => {}
                }
            }
            Err(Error {
                reason: Reason::Deadline,
                outcome: Outcome::Unknown,
            })
        })
    }
}

/// The task of one large deletion.
struct LargeDeletion {
    router: Router,
    removal: LoneRemoval,
    name: Option<IdempotencyKey>,
    progress: Arc<Notify>,
    /// `None` once the caller has received its response.
    caller: Option<oneshot::Sender<Result<Transacted, Error>>>,
    start: Option<Revision>,
    has_deleted: bool,
    /// `None` if a compaction has removed a part of the result, or if no caller needs it.
    result: Option<Removed>,
    scanned_bytes: u64,
    _permit: (Option<OwnedSemaphorePermit>, OwnedSemaphorePermit),
}

impl Drop for LargeDeletion {
    fn drop(&mut self) {
        self.router.shared.metrics.large_deletions.decrement(1.0);
    }
}

impl LargeDeletion {
    /// Responds after the first attempt. Once the start revision is fixed, the task outlasts any outage of a group.
    async fn run(mut self) {
        loop {
            let done = self.execute().await;
            let failure = done.as_ref().err();
            let outage = failure.filter(|error| self.start.is_some() && error.is_transient());
            let continues = outage.is_some();
            if let Some(error) = outage {
                BackgroundTask::Cleanup.retries(error);
            }
            let response = self.response(done, continues);
            if let Some(caller) = self.caller.take() {
                // The client may have left.
                _ = caller.send(response);
            }
            if !continues {
                return;
            }
            self.result = None;
            sleep(Backoff::jitter(RETRY_DELAY)).await;
        }
    }

    fn has_caller(&self) -> bool {
        self.caller.as_ref().is_some_and(|it| !it.is_closed())
    }

    fn response(&self, done: Result<TxnDone, Error>, continues: bool) -> Result<Transacted, Error> {
        let mut error = match done {
            Ok(TxnDone {
                problem: Some(problem),
                ..
            }) if self.has_deleted => {
                let why = format!("a chunk of the deletion failed: {:?}", problem.kind());
                match problem.kind() == ProblemKind::Znode {
                    // A retry would stop at the same tree.
                    true => Error {
                        outcome: Outcome::Unknown,
                        ..Error::node_of_tree()
                    },
                    false => Error::unavailable(why, Outcome::Unknown),
                }
            }
            Ok(done) => {
                return Ok(Transacted {
                    revision: self.router.highest().max(Revision(done.revision)),
                    done,
                    // The deletion spans several log entries.
                    position: None,
                    scanned_bytes: self.scanned_bytes,
                });
            }
            Err(error) => error,
        };
        let is_refusal = matches!(
            error.reason,
            Reason::Invalid(_) | Reason::IdempotencyKeyReused
        );
        if continues || self.has_deleted || (self.name.is_some() && !is_refusal) {
            error.outcome = Outcome::Unknown;
        }
        if !continues && (error.outcome == Outcome::Unknown || !self.has_caller()) {
            tracing::warn!(%error, "a large deletion has stopped and must be repeated");
        }
        Err(error)
    }

    async fn execute(&mut self) -> Result<TxnDone, Error> {
        let start = match (self.start, self.name) {
            (Some(start), _) => start,
            (None, Some(name)) => self.mark(name.step(0)).await?,
            (None, None) => self.router.granted(self.next_step()).await?,
        };
        self.start = Some(start);
        if self.name.is_some() && !self.has_deleted {
            // Repeated requests may share the chunks, so only the snapshot gives all of them the same result.
            self.result = match self.read(Some(start)).await {
                Ok(all) => Some(all),
                Err(error) => error.unless_compacted().map(|()| None)?,
            };
        } else if self.removal.previous && !self.has_deleted {
            self.read(None).await?;
        }
        let last = self.remove_all(start).await?;
        if last.problem.is_some() {
            return Ok(last);
        }
        let revision = match self.name {
            Some(name) => self.mark(name.step(1)).await?.0,
            None => last.revision,
        };
        let response = self.result.take().map(|all| OpResponse {
            response: Some(TxnOpResponse::Removed(all)),
        });
        Ok(TxnDone {
            revision,
            path: vec![true],
            forgotten: response.is_none(),
            responses: Vec::from_iter(response),
            ..TxnDone::default()
        })
    }

    /// Reports progress to the caller, and returns the deadline of a step.
    fn next_step(&self) -> Instant {
        self.progress.notify_one();
        Instant::now() + self.router.options().timeout_max
    }

    async fn send(&mut self, txn: Txn, name: Option<IdempotencyKey>) -> Result<TxnDone, Error> {
        let (router, deadline) = (&self.router, self.next_step());
        let sent = router.txn_whole(txn, name, NoOpMode::Execute, deadline);
        let sent = Box::pin(sent).await?;
        self.scanned_bytes += sent.scanned_bytes;
        Ok(sent.done)
    }

    /// Stores an idempotency key in the home group, and returns the revision of its first use.
    async fn mark(&mut self, name: IdempotencyKey) -> Result<Revision, Error> {
        let home = &self.removal.home;
        let mut span = only(home);
        // The start of a range need not be a valid key.
        if !(1..=KEY_BYTES_MAX).contains(&home.len()) {
            (span.range, span.end) = (true, successor(home));
        }
        let txn = if_created_by(span, Revision(0));
        let done = self.send(txn, Some(name)).await?;
        match done.problem {
            None => Ok(Revision(done.revision)),
            Some(_) => Err(unexpected_reply(Outcome::Unknown)),
        }
    }

    fn listing(&self) -> Listing {
        Listing {
            start: self.removal.span.start.clone(),
            end: self.removal.span.end.clone(),
            limit: PIECE_KEYS,
            ..Listing::default()
        }
    }

    /// Returns what a deletion at a revision would report. Fails if that does not fit in one response.
    async fn read(&mut self, revision: Option<Revision>) -> Result<Removed, Error> {
        let mut listing = Listing {
            revision,
            keys_only: !self.removal.previous,
            ..self.listing()
        };
        let (mut all, mut bytes) = (Removed::default(), 0);
        loop {
            let page = self.router.list(&listing, Revision(0), self.next_step());
            let page = page.await?;
            self.scanned_bytes += page.scanned_bytes;
            all.count += page.items.len() as u64;
            if self.removal.previous {
                bytes += page.items.iter().map(size).sum::<usize>();
                all.previous.extend(page.items);
            }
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
                None => return Ok(all),
            }
        }
    }

    /// Deletes the keys that were created up to `start`. Returns a problem, or a revision at which they are gone.
    async fn remove_all(&mut self, start: Revision) -> Result<TxnDone, Error> {
        let mut listing = Listing {
            keys_only: true,
            filter: Some(Filter {
                create_max: start.0,
                ..Filter::default()
            }),
            ..self.listing()
        };
        loop {
            let page = self.router.list(&listing, start, self.next_step()).await?;
            self.scanned_bytes += page.scanned_bytes;
            if page.items.is_empty() {
                return Ok(TxnDone {
                    revision: self.router.granted(self.next_step()).await?.0,
                    ..TxnDone::default()
                });
            }
            let span = Span {
                start: listing.start.clone(),
                end: page.next.clone().unwrap_or_else(|| listing.end.clone()),
                ..self.removal.span.clone()
            };
            let txn = self.guarded(span, start);
            let mut done = self.remove(txn).await?;
            let may_halve = page.items.len() > 1;
            let has_newer_keys = match done.problem {
                None => done.path.first() != Some(&true),
                Some(_) => exceeds_txn_limits(&done) && !may_halve,
            };
            if has_newer_keys {
                done = self.remove_singly(&page.items, start).await?;
                listing.limit = PIECE_KEYS.min(2 * listing.limit);
            }
            match page.next {
                _ if exceeds_txn_limits(&done) && may_halve => listing.limit = page.items.len() / 2,
                Some(next) if done.problem.is_none() => listing.start = next,
                Some(_) | None => return Ok(done),
            }
        }
    }

    async fn remove_singly(&mut self, items: &[Item], start: Revision) -> Result<TxnDone, Error> {
        let mut done = TxnDone::default();
        for chunk in items.chunks(SINGLE_KEYS) {
            let mut txn = TxnBuilder::new();
            for item in chunk {
                txn = txn.operation(TxnOp::Txn(self.guarded(only(&item.key), start)));
            }
            done = self.remove(txn.build()).await?;
            if done.problem.is_some() {
                break;
            }
        }
        Ok(done)
    }

    /// Returns a transaction that deletes a span, unless one of its keys was created after `start`.
    fn guarded(&self, span: Span, start: Revision) -> Txn {
        let remove = TxnOp::Remove(Remove {
            span: Some(span.clone()),
            previous: self.removal.previous && self.name.is_none(),
            ..Remove::default()
        });
        Txn {
            then: vec![remove.into()],
            ..if_created_by(span, start)
        }
    }

    /// While the only caller waits, a newer key is concurrent with the request, so a chunk needs no comparison. The
    /// retries of such a chunk must end with that wait.
    async fn send_chunk(&mut self, txn: Txn) -> Result<TxnDone, Error> {
        if self.name.is_none()
            && let Some(mut caller) = self.caller.take_if(|it| !it.is_closed())
        {
            let mut unguarded = txn.clone();
            unguarded.compares.clear();
            let sent = tokio::select! {
                biased;
                () = caller.closed() => None,
                sent = self.send(unguarded, None) => Some(sent),
            };
            self.caller = Some(caller);
            if let Some(sent) = sent {
                return sent;
            }
        }
        self.send(txn, None).await
    }

    /// Executes a chunk. Without an idempotency key, the chunks add up to the result.
    async fn remove(&mut self, txn: Txn) -> Result<TxnDone, Error> {
        let mut done = self.send_chunk(txn).await?;
        self.has_deleted |= done.forgotten || !done.responses.is_empty();
        if self.name.is_none() {
            if done.forgotten || !self.has_caller() {
                self.result = None;
            }
            for did in done.responses.drain(..) {
                if let Some(all) = &mut self.result
                    && let Some(TxnOpResponse::Removed(removed)) = did.response
                {
                    all.count += removed.count;
                    all.previous.extend(removed.previous);
                }
            }
        }
        Ok(done)
    }
}

/// Returns a transaction without operations that succeeds if no key of the span was created after a revision.
fn if_created_by(span: Span, revision: Revision) -> Txn {
    let after = 1_i64.saturating_add_unsigned(revision.0);
    Txn {
        compares: vec![Compare {
            span: Some(span),
            relation: Relation::Less as i32,
            target: Some(Target::CreateRevision(after)),
        }],
        ..Txn::default()
    }
}

fn size(item: &Item) -> usize {
    let value = item.record.as_ref().map_or(0, |record| record.value.len());
    item.key.len() + value
}
