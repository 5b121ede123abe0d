//! Reads with `consistency=serializable`, which nearby replicas serve without a quorum.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::Span;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Read};
use tokio::time::Instant;

/// Reads a key at the revision `at`, or at the latest revision that the nearby replicas have.
pub(super) async fn get(
    frontend: &Frontend,
    key: Bytes,
    head: bool,
    at: Option<Revision>,
    deadline: Instant,
) -> Result<Read, Error> {
    let span = Span {
        start: key.clone(),
        ..Span::default()
    };
    match near_revision(frontend, span, at, deadline).await? {
        Some(at) => frontend.get_near(key, head, at, deadline).await,
        None => frontend.get_at(key, head, at, Revision(0), deadline).await,
    }
}

/// Pins a listing to one revision, and directs it to the nearby replicas if they have that revision.
pub(super) async fn pin(
    frontend: &Frontend,
    listing: &mut Listing,
    deadline: Instant,
) -> Result<(), Error> {
    let span = Span {
        start: listing.start.clone(),
        end: listing.end.clone(),
        range: true,
        ..Span::default()
    };
    let near = near_revision(frontend, span, listing.revision, deadline).await?;
    listing.near = near.is_some();
    listing.revision = match near.or(listing.revision) {
        Some(revision) => Some(revision),
        None => Some(frontend.granted(deadline).await?),
    };
    Ok(())
}

/// Returns the revision to read at, or `None` if only a quorum can serve the read.
async fn near_revision(
    frontend: &Frontend,
    span: Span,
    wanted: Option<Revision>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let latest = frontend.near_revision(&[span], deadline).await?;
    let latest = latest.filter(|latest| latest.0 > 0 && Some(*latest) >= wanted);
    Ok(latest.map(|latest| wanted.unwrap_or(latest)))
}
