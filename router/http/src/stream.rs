//! Streams a whole listing: `GET /v1/kv` with `Accept: application/x-ndjson`.
//!
//! Each item is one line of JSON, and all are read at one revision. A final line marks the end; without it, the stream
//! was truncated. The next page is fetched only after the previous one is sent, so at most one page is in memory.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::holders::has_leased_key;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_http_types::kv::ListingEnd;
use caucus_ring::Revision;
use caucus_router::{Error, Listing, Page};
use futures::stream::{StreamExt as _, unfold};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response};
use tokio::time::Instant;

use super::call::HttpCall;
use super::json;
use super::listing;
use super::media::NDJSON;
use super::problem::Problem;
use super::reply;

/// Whether NDJSON is the first media type in the `Accept` header.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    let accepted = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let first = accepted.and_then(|accepted| accepted.split([',', ';']).next());
    first.is_some_and(|first| first.trim().eq_ignore_ascii_case(NDJSON))
}

/// Starts a stream. An invalid request or a failure of the first page returns an error response instead.
pub(crate) async fn begin(call: HttpCall<'_>) -> Result<Response<Body>, Problem> {
    let (accessor, params) = (call.accessor, call.checked_query(listing::PARAMS)?);
    let limit_max = usize::MAX >> 1;
    let limit = params.number("limit", 1..=limit_max)?;
    let mut listing = listing::listing(&params, limit_max)?;
    let timeout = call.timeout(&params)?;
    let deadline = Instant::now() + timeout;
    if params.wants_serializable() {
        super::serializable::choose_revision(accessor, &mut listing, deadline).await?;
    }
    if listing.revision.is_none() {
        listing.read_at(accessor.pin_latest(deadline).await?);
    }
    let mut rest = RemainingListing {
        accessor: accessor.clone(),
        timeout,
        listing,
        left: limit.unwrap_or(usize::MAX),
        sent: 0,
        wants_latest: listing::wants_latest(&params),
    };
    let first = rest.page(true, deadline).await?;
    let revision = first.revision;
    let stream = unfold(ListingStep::Page(first, rest), next);
    let mut response = Response::new(Body::from_stream(stream.map(Ok::<_, Infallible>)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    reply::set_revision(headers, revision);
    if params.wants_global().is_err() {
        let warning = "the value of `consistency` is unknown, and was treated as `global`";
        headers.append("caucus-warning", HeaderValue::from_static(warning));
    }
    Ok(response)
}

/// The remaining part of a listing.
struct RemainingListing {
    accessor: Accessor,
    /// The timeout per page.
    timeout: std::time::Duration,
    listing: Listing,
    left: usize,
    sent: usize,
    wants_latest: bool,
}

enum ListingStep {
    Page(Page, RemainingListing),
    ApiRequest(RemainingListing),
    Nothing,
}

impl RemainingListing {
    async fn page(&mut self, is_first: bool, deadline: Instant) -> Result<Page, Error> {
        self.listing.limit = self.left.min(PAGE_KEYS_MAX);
        let (accessor, listing) = (&self.accessor, &mut self.listing);
        let page = match is_first {
            true => accessor.list_first(listing, deadline).await?,
            false => accessor.list(listing, Revision(0), deadline).await?,
        };
        if self.wants_latest && has_leased_key(&page.items) {
            self.accessor.check_current(deadline).await?;
        }
        Ok(page)
    }
}

async fn next(state: ListingStep) -> Option<(Bytes, ListingStep)> {
    let (page, mut rest) = match state {
        ListingStep::Nothing => return None,
        ListingStep::Page(page, rest) => (page, rest),
        ListingStep::ApiRequest(mut rest) => {
            let deadline = Instant::now() + rest.timeout;
            match rest.page(false, deadline).await {
                Ok(page) => (page, rest),
                Err(error) => {
                    let mut line = Vec::new();
                    Problem::from(error).write_json(&mut line);
                    line.push(b'\n');
                    return Some((line.into(), ListingStep::Nothing));
                }
            }
        }
    };
    let mut out = Vec::with_capacity(page.items.len() * 128 + 64);
    for item in &page.items {
        let begin = out.len();
        listing::write_item(&mut out, item, rest.listing.keys_only);
        json::join_lines(&mut out[begin..]);
        out.push(b'\n');
    }
    rest.sent += page.items.len();
    rest.left -= page.items.len();
    match page.next {
        Some(start) if rest.left > 0 => {
            rest.listing.start = start;
            Some((out.into(), ListingStep::ApiRequest(rest)))
        }
        cut => {
            let end = ListingEnd {
                end: true,
                items: rest.sent as u64,
                revision: page.revision.0,
                cursor: cut.map(|start| listing::cursor(rest.listing.revision, &start)),
            };
            // Writing to a `Vec` cannot fail.
            let _ = serde_json::to_writer(&mut out, &end);
            out.push(b'\n');
            Some((out.into(), ListingStep::Nothing))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ndjson_is_selected_by_the_first_accepted_type() {
        for (accept, lines) in [
            ("application/x-ndjson", true),
            ("Application/X-NDJSON; q=0.9, */*", true),
            ("application/json, application/x-ndjson", false),
            ("*/*", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(is_requested(&headers), lines, "{accept}");
        }
    }
}
