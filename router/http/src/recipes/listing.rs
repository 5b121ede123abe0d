//! Lists the names of all recipe objects of one kind.

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_ring::Revision;
use caucus_router::Listing;

use crate::call::HttpCall;
use crate::json;
use crate::openapi::{self, ObjectSchema, Operation, fields, text};
use crate::problem::Problem;
use crate::reply::{self, Answer};

/// The maximum number of names per page.
const NAMES_MAX: usize = 10_000;
const NAMES_DEFAULT: usize = 1_000;

pub(super) const PARAMS: &[&str] = &["timeout", "limit", "after"];

/// Declares the operation that lists the names of one kind in the response field `field`.
pub(super) fn operation(
    id: &'static str,
    path: &'static str,
    kind: &'static str,
    field: &'static str,
) -> Operation {
    let mut operation = openapi::get(id, path, "Lists the names in use")
        .query(PARAMS)
        .unparsed()
        .limit(NAMES_MAX, "names per page")
        .gives(200, listed(field));
    operation.serving.handler = Some(Box::new(move |call, _| {
        Box::pin(async move { page(call, kind, field).await.map(reply::whole) })
    }));
    operation
}

/// Returns the schema of the response of [`page`].
pub(super) fn listed(field: &str) -> ObjectSchema {
    fields().list(field, text()).booleans("more")
}

/// Returns one page of the names of objects that have keys, in key order, starting after the name `after`.
pub(super) async fn page(call: HttpCall<'_>, kind: &str, field: &str) -> Result<Answer, Problem> {
    let (params, deadline) = call.query(PARAMS)?;
    let limit = params.number("limit", 1..=NAMES_MAX)?;
    let all: Bytes = format!("/@{kind}/").into();
    let start = match params.text("after")? {
        Some(after) => {
            let last = caucus_recipes::directory(kind, after);
            prefix_end(&last).unwrap_or_default()
        }
        None => all.clone(),
    };
    let limit = limit.unwrap_or(NAMES_DEFAULT);
    let deleted = match kind {
        "topic" => caucus_recipes::topics::deleted(call.frontend, deadline).await?,
        _ => Vec::new(),
    };
    let mut listing = Listing {
        start,
        end: prefix_end(&all).unwrap_or_default(),
        limit: NAMES_MAX.min(limit + 1),
        keys_only: true,
        delimiter: Bytes::from_static(b"/"),
        prefix_length: all.len(),
        ..Listing::default()
    };
    let name_of = |key: &[u8]| {
        let segment = key.strip_prefix(&all[..])?.strip_suffix(b"/")?;
        let name = caucus_recipes::name_of_segment(std::str::from_utf8(segment).ok()?)?;
        (!name.is_empty() && !deleted.contains(&name)).then_some(name)
    };
    let (mut names, mut revision) = (Vec::new(), Revision(u64::MAX));
    // Other keys must not fill the page, because the client needs a name to continue.
    loop {
        let page = call.frontend.list(&listing, Revision(0), deadline).await?;
        revision = revision.min(page.revision);
        names.extend(page.items.iter().filter_map(|item| name_of(&item.key)));
        match page.next {
            Some(next) if names.len() <= limit => listing.start = next,
            Some(_) | None => break,
        }
        listing.limit = NAMES_DEFAULT;
    }
    let has_more = names.len() > limit;
    names.truncate(limit);
    Ok(reply::object_at(revision, |object| {
        json::array(object.field(field), names, |out, name| {
            json::text(out, &name);
        });
        object.boolean("more", has_more);
    }))
}
