//! `GET /v1/kv/{key}?history`: the changes of one key that are not compacted, newest first.
//!
//! `GET /v1/kv/{key}/history` is the older way. If there is a key of that very name it means that one, as it does for
//! writes; else the history of the key before `/history`. With `limit` or `below` it is always the history, with
//! a parameter of reads, such as `raw`, always the key.

use caucus_access::Frontend;
use caucus_api::shard::Changes;
use http::StatusCode;
use http::request::Parts;
use tokio::time::Instant;

use super::json::{self, Object};
use super::kv;
use super::openapi::{self, Operation, either, fields};
use super::params::Params;
use super::problem::Problem;
use super::reply::{self, Answer};

/// Changes of a page.
const LIMIT_MAX: usize = 1000;
const LIMIT_DEFAULT: usize = 100;
const PARAMS: &[&str] = &["history", "limit", "below", "timeout", "key64"];

pub(super) fn operations() -> Vec<Operation> {
    let gone = fields()
        .key()
        .has("deleted", serde_json::json!({ "const": true }))
        .numbers("revision");
    let page = fields()
        .list("changes", either([kv::record(), gone.named("Deletion")]))
        .numbers("below?");
    let path = "/v1/kv/{key}/history";
    vec![
        openapi::get("key_history", path, "The changes of a key, newest first")
            .more(
                "The same as the parameter `history` at the path of the key itself. Without `limit` and `below` this \
                path means a key of that very name, if there is one.",
            )
            .query(PARAMS)
            .without(&["history", "key64"])
            .param("limit", openapi::range(1..=LIMIT_MAX), "changes of a page")
            .gives(200, page.named("History")),
    ]
}

/// The key's part of a path that ends in `/history`.
pub(super) fn of(path: &str) -> Option<&str> {
    path.strip_suffix("/history").filter(|key| !key.is_empty())
}

/// Whether a request says that it wants a history.
pub(super) fn is_asked_for(parts: &Parts) -> bool {
    let mut pairs = parts.uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| pair.split('=').next() == Some("history"))
}

/// Answers with a page; `below` is where the next one goes on. `path` as of [`kv::handle`].
pub(super) async fn handle(
    router: &Frontend,
    parts: &Parts,
    path: Option<&str>,
) -> Result<Answer, Problem> {
    let params = Params::parse(parts.uri.query(), PARAMS)?;
    let key = kv::key_of(path, &params, PARAMS)?;
    let limit = params.number("limit", 1..=LIMIT_MAX)?;
    let below = params.number("below", 1..=usize::MAX >> 1)?;
    let deadline = Instant::now() + params.timeout(parts, router.options())?;
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    let below = below.map_or(0, |below| below as u64);
    let (changes, revision) = router.history(key.clone(), below, limit, deadline).await?;
    let mut answer = reply::json(StatusCode::OK, page(&key, &changes));
    reply::set_revision(answer.headers_mut(), revision);
    Ok(answer)
}

fn page(key: &[u8], changes: &Changes) -> Vec<u8> {
    let mut out = Vec::new();
    let mut object = Object::begin(&mut out);
    json::array(
        object.field("changes"),
        &changes.changes,
        |out, change| match &change.record {
            Some(record) => kv::write_record(out, key, record),
            None => {
                let mut gone = Object::begin(out);
                gone.key(key);
                gone.boolean("deleted", true);
                gone.number("revision", change.revision);
                gone.end();
            }
        },
    );
    if let (true, Some(last)) = (changes.more, changes.changes.last()) {
        object.number("below", last.revision);
    }
    object.end();
    out
}
