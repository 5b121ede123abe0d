//! Listings: `GET /v1/kv`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use caucus_api::holders::has_leased_key;
use caucus_api::limits::{PAGE_KEYS_DEFAULT, PAGE_KEYS_MAX};
use caucus_api::shard::Item;
use caucus_http_types::kv::{self as shown, ListingLine};
use caucus_ring::Revision;
use caucus_router::{Listing, Page};
use http::{Method, StatusCode};

use super::call::HttpCall;
use super::json::{self, ObjectWriter};
use super::openapi::{self, Operation};
use super::params::{Params, impossible};
use super::problem::{Code, Problem};
use super::reply::{self, FullResponse};
use caucus_api::range::prefix_end;

pub(super) const PARAMS: &[&str] = &[
    "prefix",
    "start",
    "end",
    "limit",
    "cursor",
    "keys_only",
    "delimiter",
    "revision",
    "consistency",
    "timeout",
];
/// `PUT` and `DELETE` apply to a single key, given in `key64`.
const METHODS: &str = "GET, PUT, DELETE";
/// The format byte of a cursor. It is followed by the listing's revision (0 for none) and the start key of the next
/// page.
const CURSOR_FORM: u8 = 1;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        openapi::get("list_keys", "/v1/kv", "Lists keys across all groups, in order")
            .more(
                "With `Accept: application/x-ndjson`, the whole listing is streamed as lines of JSON at \
                 one revision. With `key64`, the request reads that key, like `/v1/kv/{key}`.",
            )
            .query(PARAMS)
            .limit(PAGE_KEYS_MAX, "keys per page")
            .header("Caucus-Complete", "`true` fails the request instead of omitting a znode whose ACL forbids reading")
            .returns::<shown::Page>(200)
            .returns_as::<ListingLine>(200, super::media::NDJSON)
            .fails(&[Code::Compacted, Code::FutureRevision, Code::InvalidCursor]),
    ]
}

/// Handles `GET /v1/kv`.
pub(super) async fn handle(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    if call.method() != Method::GET {
        return Err(Problem::method_not_allowed(METHODS));
    }
    let (accessor, params) = (call.accessor, call.checked_query(PARAMS)?);
    let mut listing = listing(&params, PAGE_KEYS_MAX)?;
    let deadline = call.deadline_of(&params)?;
    // Read all groups, and all following pages, at one revision.
    if params.wants_global()? && listing.revision.is_none() {
        listing.read_at(accessor.pin_latest(deadline).await?);
    }
    if params.wants_serializable() {
        super::serializable::choose_revision(accessor, &mut listing, deadline).await?;
    }
    let page = accessor.list_first(&mut listing, deadline).await?;
    if has_leased_key(&page.items) && wants_latest(&params) {
        accessor.check_current(deadline).await?;
    }
    let mut response = reply::json(StatusCode::OK, page_json(&page, &listing));
    reply::set_revision(response.headers_mut(), page.revision);
    Ok(response)
}

/// Whether the client expects current keys.
pub(super) fn wants_latest(params: &Params<'_>) -> bool {
    params.get("revision").is_none() && !params.wants_serializable()
}

/// Parses the listing parameters, allowing a `limit` of up to `limit_max`.
pub(super) fn listing(params: &Params<'_>, limit_max: usize) -> Result<Listing, Problem> {
    let bytes = |name| Bytes::copy_from_slice(params.get(name).unwrap_or(b""));
    let prefix = bytes("prefix");
    let delimiter = bytes("delimiter");
    if params.get("delimiter").is_some() && delimiter.is_empty() {
        return Err(impossible("delimiter", "at least one byte"));
    }
    let mut start = bytes("start").max(prefix.clone());
    let prefix_end = prefix_end(&prefix).unwrap_or_default();
    let end = match (params.get("end"), prefix_end.is_empty()) {
        (None | Some(b""), _) => prefix_end,
        (Some(end), true) => Bytes::copy_from_slice(end),
        (Some(end), false) => Bytes::copy_from_slice(end).min(prefix_end),
    };
    let mut revision = params.revision()?;
    if let Some(cursor) = params.get("cursor") {
        let inside = |key: &Bytes| *key >= start && (end.is_empty() || *key < end);
        let same = |before: Option<Revision>| revision.is_none() || revision == before;
        let position = position(cursor);
        let position = position.filter(|(before, key)| inside(key) && same(*before));
        (revision, start) = position.ok_or_else(|| {
            Problem::new(
                Code::InvalidCursor,
                "the cursor must come from a previous page of the same listing",
            )
        })?;
    }
    Ok(Listing {
        start,
        end,
        limit: params
            .number("limit", 1..=limit_max)?
            .unwrap_or(PAGE_KEYS_DEFAULT),
        keys_only: params.flag("keys_only")?,
        delimiter,
        prefix_length: prefix.len(),
        revision,
        ..Listing::default()
    })
}

/// Decodes a cursor into the listing's revision and the page's start key.
fn position(cursor: &[u8]) -> Option<(Option<Revision>, Bytes)> {
    let decoded = URL_SAFE_NO_PAD.decode(cursor).ok()?;
    let (form, rest) = decoded.split_first()?;
    let (revision, key) = rest.split_first_chunk()?;
    let revision = match u64::from_be_bytes(*revision) {
        0 => None,
        revision => Some(Revision(revision)),
    };
    (*form == CURSOR_FORM).then(|| (revision, Bytes::copy_from_slice(key)))
}

/// Encodes the cursor of the next page.
pub(super) fn cursor(revision: Option<Revision>, start: &[u8]) -> String {
    let revision = revision.map_or(0, |revision| revision.0);
    let mut bytes = Vec::with_capacity(9 + start.len());
    bytes.push(CURSOR_FORM);
    bytes.extend_from_slice(&revision.to_be_bytes());
    bytes.extend_from_slice(start);
    URL_SAFE_NO_PAD.encode(bytes)
}

fn page_json(page: &Page, listing: &Listing) -> Vec<u8> {
    let mut out = Vec::with_capacity(64 + page.items.len() * 128);
    let mut object = ObjectWriter::begin(&mut out);
    let records = page
        .items
        .iter()
        .filter_map(|item| item.record.as_ref().map(|record| (&item.key, record)));
    object.objects("items", records, |object, (key, record)| {
        object.record(key, record, listing.keys_only);
    });
    let folded = || page.items.iter().filter(|item| item.record.is_none());
    let text = |item: &Item| std::str::from_utf8(&item.key).is_ok();
    let texts = folded().filter(|item| text(item));
    json::array(object.field("prefixes"), texts, |out, item| {
        json::text(out, std::str::from_utf8(&item.key).unwrap_or_default());
    });
    if folded().any(|item| !text(item)) {
        let others = folded().filter(|item| !text(item));
        json::array(object.field("prefixes64"), others, |out, item| {
            let encoded = base64::engine::general_purpose::STANDARD.encode(&item.key);
            json::text(out, &encoded);
        });
    }
    if let Some(next) = &page.next {
        object.text("cursor", &cursor(listing.revision, next));
    }
    object.number("revision", page.revision.0);
    object.end();
    out
}

/// Writes one item: a record or a common prefix.
pub(super) fn write_item(out: &mut Vec<u8>, item: &Item, keys_only: bool) {
    json::object(out, |object| match &item.record {
        Some(record) => object.record(&item.key, record, keys_only),
        None => object.bytes("prefix", "prefix64", &item.key),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::Query;
    use crate::round_trip::{items, parsed};

    fn query_of(query: &str) -> Query {
        Query::parse(&format!("/?{query}").parse().unwrap())
    }

    fn range(query: &str) -> Result<(String, String), Code> {
        let query = query_of(query);
        let params = query.check(PARAMS).unwrap();
        let text = |bytes: Bytes| bytes.escape_ascii().to_string();
        listing(&params, PAGE_KEYS_MAX)
            .map(|listing| (text(listing.start), text(listing.end)))
            .map_err(|problem| problem.code)
    }

    #[test]
    fn parameters_determine_the_key_range() {
        let ok = |start: &str, end: &str| Ok((start.to_owned(), end.to_owned()));
        assert_eq!(range(""), ok("", ""));
        assert_eq!(range("prefix=/a/"), ok("/a/", "/a0"));
        assert_eq!(range("prefix=/a/&start=/a/c"), ok("/a/c", "/a0"));
        assert_eq!(range("prefix=/a/&start=/"), ok("/a/", "/a0"));
        assert_eq!(range("prefix=/a/&end=/a/c"), ok("/a/", "/a/c"));
        assert_eq!(range("start=b&end=d"), ok("b", "d"));
        assert_eq!(range("limit=0"), Err(Code::BadQueryValue));
        assert_eq!(range("limit=10001"), Err(Code::BadQueryValue));
        assert_eq!(range("delimiter="), Err(Code::BadQueryValue));
    }

    #[test]
    fn a_cursor_is_valid_only_for_its_listing() {
        let here = cursor(None, b"/a/c");
        let with = |query: &str, cursor: &str| range(&format!("{query}&cursor={cursor}"));
        assert_eq!(with("prefix=/a/", &here).unwrap().0, "/a/c");
        assert_eq!(with("prefix=/b/", &here), Err(Code::InvalidCursor));
        assert_eq!(with("prefix=/a/", "!"), Err(Code::InvalidCursor));
        assert_eq!(with("prefix=/a/", ""), Err(Code::InvalidCursor));
        assert_eq!(with("prefix=/a/", "AmE"), Err(Code::InvalidCursor));
        let then = cursor(Some(Revision(7)), b"/a/c");
        assert_eq!(with("prefix=/a/&revision=7", &then).unwrap().0, "/a/c");
        assert_eq!(
            with("prefix=/a/&revision=8", &then),
            Err(Code::InvalidCursor)
        );
        assert_eq!(
            with("prefix=/a/&revision=7", &here),
            Err(Code::InvalidCursor)
        );
        let query = query_of(&format!("prefix=/a/&cursor={then}"));
        let params = query.check(PARAMS).unwrap();
        let listing = listing(&params, PAGE_KEYS_MAX).unwrap();
        assert_eq!(listing.revision, Some(Revision(7)));
    }

    #[test]
    fn pages_and_lines_match_their_types() {
        for keys_only in [false, true] {
            let page = Page {
                items: items(),
                next: keys_only.then(|| Bytes::from_static(b"/next")),
                revision: Revision(9),
                count: 0,
                bytes: 0,
                metadata_bytes: 0,
                hash: 0,
                compacted: Revision(0),
                beside: None,
                scanned_bytes: 0,
            };
            let listing = Listing {
                keys_only,
                ..Listing::default()
            };
            parsed::<shown::Page>(&page_json(&page, &listing));
            for item in &page.items {
                let mut line = Vec::new();
                write_item(&mut line, item, keys_only);
                match item.record {
                    Some(_) => _ = parsed::<shown::Record>(&line),
                    None => _ = parsed::<shown::FoldedPrefix>(&line),
                }
            }
        }
    }
}
