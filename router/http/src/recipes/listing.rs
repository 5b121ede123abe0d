//! Lists the names of all recipe objects of one kind.

use caucus_http_types::names::NameListing;
use caucus_recipes::names;

use crate::call::HttpCall;
use crate::openapi::{self, Operation};
use crate::problem::Problem;
use crate::reply::{self, Reply};
use crate::serializable::freshness;

/// The maximum number of names per page.
const NAMES_MAX: usize = 10_000;
const NAMES_DEFAULT: usize = 1_000;

/// Returns the parameters of a kind's listing. Applications need services and configuration to start, even without a quorum.
pub(super) fn params_of(kind: &str) -> &'static [&'static str] {
    match kind {
        "service" | "config" => &["timeout", "limit", "after", "consistency"],
        _ => &["timeout", "limit", "after"],
    }
}

/// Declares the operation that lists the names of one kind.
pub(super) fn operation<T: NameListing>(
    id: &'static str,
    path: &'static str,
    kind: &'static str,
) -> Operation {
    let mut operation = openapi::get(id, path, "Lists the names in use")
        .query(params_of(kind))
        .unparsed()
        .limit(NAMES_MAX, "names per page")
        .returns::<T>(200);
    operation.serving.handler = Some(Box::new(move |call, _| {
        Box::pin(async move { Ok(reply::whole(page::<T>(call, kind).await?.into())) })
    }));
    operation
}

/// Returns one page of the names of one kind.
pub(super) async fn page<T: NameListing>(
    call: HttpCall<'_>,
    kind: &str,
) -> Result<Reply<T>, Problem> {
    let (params, deadline) = call.query(params_of(kind))?;
    let limit = params.number("limit", 1..=NAMES_MAX)?;
    let (limit, after) = (limit.unwrap_or(NAMES_DEFAULT), params.text("after")?);
    let freshness = freshness(&params)?;
    let page = names::list(call.accessor, kind, after, limit, freshness, deadline).await?;
    Ok(Reply::at(page.revision, &T::new(page.names, page.has_more)))
}
