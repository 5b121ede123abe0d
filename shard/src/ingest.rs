//! The leader's side of following another store: proposes the steps of the driver (router/protocols/follower-mode.md).

use std::sync::Arc;

use caucus_api::shard::{Ingest, Ingested, MovedLease, RequestCursor};
use caucus_api::{CommandBody, Failure, IngestStep, ReplyBody};
use caucus_state::idempotency::list_requests;
use caucus_state::values::pack_record;
use tokio::time::{Instant, timeout_at};

use crate::moves::stepped;
use crate::replica::LocalReplica;
use crate::replica::inflight::Settled;

/// Refuses a new step that would change a resolved revision. A recovery can leave the frontier below that revision.
fn check_unresolved(replica: &LocalReplica, ingest: &Ingest) -> Result<(), Failure> {
    let view = replica.published.view();
    let resolved = view.resolved;
    let is_stale = match &ingest.step {
        Some(IngestStep::Stage(part)) => part.changes.iter().any(|it| it.revision <= resolved),
        Some(IngestStep::Clear(revision)) => *revision < resolved,
        _ => false,
    };
    if is_stale && (ingest.driver, ingest.number) > view.last_ingest {
        return Err(Failure::Invalid(format!(
            "the follower is behind revision {resolved}, which the group has already resolved"
        )));
    }
    Ok(())
}

/// Proposes a step, and returns its result once it is applied. A repetition has no further effect.
pub(crate) async fn propose(
    replica: Arc<LocalReplica>,
    term: u64,
    mut ingest: Ingest,
    deadline: Instant,
) -> Result<ReplyBody, Failure> {
    check_unresolved(&replica, &ingest)?;
    let leases = replica.published.leases();
    let lists_leases = ingest.lists_leases;
    let proposing = async {
        if matches!(
            ingest.step,
            Some(IngestStep::Stage(_) | IngestStep::Load(_))
        ) {
            replica.check_space()?;
        }
        if let Some(IngestStep::Load(copied)) = &mut ingest.step
            && replica.published.view().separates_values
        {
            copied.items.iter_mut().for_each(pack_record);
        }
        if let Some(IngestStep::Requests(copied)) = &mut ingest.step {
            // Only disk space bounds the records.
            if !copied.requests.is_empty() {
                replica.check_space()?;
            }
            (copied.time_ms, _) = replica.idempotency_time(term);
        }
        let is_begin = matches!(ingest.step, Some(IngestStep::Begin(_)));
        let frontier = ingest.frontier;
        let applied = replica.propose(term, CommandBody::Ingest(ingest)).await?;
        // The oracle grants nothing more, so no write of a client follows those that are in flight now. The wait comes second,
        // because only Begin ends the writes that wait for a revision and delay the aborts of transactions.
        if is_begin && replica.inflight.up_to(frontier).over().await == Settled::Lost {
            return Err(Failure::NotLeader { leader: None });
        }
        Ok(applied)
    };
    let late = Failure::Deadline { unknown: true };
    let applied = timeout_at(deadline, proposing).await.or(Err(late))??;
    let mut ingested = Ingested {
        result: stepped(applied.take()).into(),
        ..Ingested::default()
    };
    if lists_leases {
        let listed = |(id, lease)| MovedLease {
            id,
            lease: Some(lease),
        };
        ingested.leases = leases.all().into_iter().map(listed).collect();
        ingested.attached = leases.with_keys();
    }
    Ok(ReplyBody::Ingested(ingested))
}

/// Returns a page of the idempotency records, for a standby that takes over.
pub(crate) async fn requests(
    replica: Arc<LocalReplica>,
    cursor: RequestCursor,
) -> Result<ReplyBody, Failure> {
    let term = replica.confirm().await?;
    let (_, expired_before) = replica.idempotency_time(term);
    let published = replica.published.clone();
    let reading =
        replica.blocking(move |_| list_requests(&published.view(), cursor, term, expired_before));
    let page = reading.await?;
    let page = page.map_err(|error| Failure::Internal(error.to_string()))?;
    Ok(ReplyBody::RequestPage(Box::new(page)))
}
