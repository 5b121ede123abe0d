//! Reads with `consistency=serializable`, which nearby replicas serve without a quorum.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::Span;
use caucus_recipes::Freshness;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Read, Reason};
use tokio::time::Instant;

use crate::params::Params;
use crate::problem::Problem;

/// Parses the `consistency` of a recipe's read. The default is linearizable, and so satisfies `global`.
pub(crate) fn freshness(params: &Params<'_>) -> Result<Freshness, Problem> {
    params.wants_global()?;
    Ok(match params.wants_serializable() {
        true => Freshness::Serializable,
        false => Freshness::Latest,
    })
}

/// Reads a key at the revision `at`, or at the latest revision that the nearby replicas have.
pub(super) async fn get(
    accessor: &Accessor,
    key: Bytes,
    head: bool,
    at: Option<Revision>,
    deadline: Instant,
) -> Result<Read, Error> {
    let span = Span {
        start: key.clone(),
        ..Span::default()
    };
    match get_once(accessor, (key.clone(), span), head, at, deadline).await {
        // A compaction has passed the revision that this node chose.
        Err(error) if at.is_none() && matches!(error.reason, Reason::Compacted { .. }) => {
            Box::pin(accessor.get_at(key, head, None, Revision(0), deadline)).await
        }
        read => read,
    }
}

async fn get_once(
    accessor: &Accessor,
    (key, span): (Bytes, Span),
    head: bool,
    at: Option<Revision>,
    deadline: Instant,
) -> Result<Read, Error> {
    match common_revision(accessor, span, at, deadline).await? {
        Some((revision, true)) => {
            let at = (revision, at.is_none());
            accessor.get_local(key, head, at, deadline).await
        }
        Some((revision, false)) => {
            let read = accessor.get_at(key, head, Some(revision), revision, deadline);
            Ok(Read {
                revision,
                ..read.await?
            })
        }
        None => accessor.get_at(key, head, at, Revision(0), deadline).await,
    }
}

/// Gives a listing one revision, and directs it to the nearby replicas if they have that revision.
pub(super) async fn choose_revision(
    accessor: &Accessor,
    listing: &mut Listing,
    deadline: Instant,
) -> Result<(), Error> {
    let span = Span {
        start: listing.start.clone(),
        end: listing.end.clone(),
        range: true,
        ..Span::default()
    };
    let found = common_revision(accessor, span, listing.revision, deadline).await?;
    listing.prefers_local = found.is_some_and(|(_, prefers_local)| prefers_local);
    match (listing.revision, found) {
        (Some(_), _) => {}
        (None, Some((revision, _))) => listing.read_at(accessor.pin(revision)),
        (None, None) => listing.read_at(accessor.pin_latest(deadline).await?),
    }
    Ok(())
}

/// Returns the revision to read at and whether nearby replicas can serve it, or `None` if `wanted` is newer.
async fn common_revision(
    accessor: &Accessor,
    span: Span,
    wanted: Option<Revision>,
    deadline: Instant,
) -> Result<Option<(Revision, bool)>, Error> {
    let (latest, prefers_local) = accessor.common_revision(&[span], deadline).await?;
    let is_known = latest.0 > 0 && Some(latest) >= wanted;
    Ok(is_known.then(|| (wanted.unwrap_or(latest), prefers_local)))
}
