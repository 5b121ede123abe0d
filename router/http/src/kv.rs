//! Single-key operations: `/v1/kv/{key}` and `/v1/kv?key64=`.

use bytes::Bytes;
use caucus_api::limits::VALUE_BYTES_MAX;
use caucus_api::shard::{Condition, Delete, Outcome, Put, Record, Write};
use caucus_api::{OutcomeKind, WriteAction};
use caucus_http_types::kv::{self as shown, KeyDeleteBody, WasDeleted, WasPut};
use caucus_ring::Revision;
use caucus_router::Reason;
use http::header::CONTENT_SECURITY_POLICY;
use http::{HeaderValue, Method, StatusCode};
use tokio::time::Instant;

use super::call::HttpCall;
use super::condition::{self, PreconditionResult, ReadConditions};
use super::json::{self, ObjectWriter};
use super::openapi::{self, Operation};
use super::params::Params;
use super::problem::{Code, Problem};
use super::reply::{self, FullResponse};
use super::route::KEY_PREFIX;
use super::{change, history, key, media, missing_key, serializable};

pub(super) const METHODS: &str = "GET, HEAD, PUT, DELETE";
const READ_PARAMS: &[&str] = &["raw", "consistency", "revision", "timeout", "key64"];
const DELETE_PARAMS: &[&str] = &["timeout", "key64"];
const PUT_PARAMS: &[&str] = &["timeout", "lease", "key64"];

pub(super) fn operations() -> Vec<Operation> {
    const KEY: &str = "/v1/kv/{key}";
    let put = |id, path, summary| {
        openapi::put(id, path, summary)
            .query(PUT_PARAMS)
            .takes_value()
            .conditional()
            .stores_idempotency_key()
            .returns::<WasPut>(200)
            .returns::<WasPut>(201)
            .fails(&[Code::LeaseNotFound])
    };
    let delete = |id, path, summary| {
        openapi::delete(id, path, summary)
            .query(DELETE_PARAMS)
            .accepts::<KeyDeleteBody>()
            .conditional()
            .stores_idempotency_key()
            .returns::<WasDeleted>(200)
    };
    vec![
        openapi::get("get_key", KEY, "Reads a key")
            .more(
                "With `raw`, the response is the bare value with its media type. With `history`, it lists \
                 the key's `changes`, newest first and at most `limit` (up to 1000) per page. The response's `below` \
                 is the parameter for the next page.",
            )
            .query(READ_PARAMS)
            .without(&["raw", "key64"])
            .conditional()
            .returns::<shown::Record>(200)
            .fails(&[Code::KeyNotFound, Code::Compacted, Code::FutureRevision]),
        put("put_key", KEY, "Sets a key").without(&["key64"]),
        delete("delete_key", KEY, "Deletes a key").without(&["key64"]),
        put("put_key64", "/v1/kv", "Sets a binary key")
            .needs("key64")
            .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
        delete("delete_key64", "/v1/kv", "Deletes a binary key")
            .needs("key64")
            .fails(&[Code::KeyEmpty, Code::KeyTooLong]),
    ]
}

/// Handles a single-key request. The key is the part of the path after `/v1/kv/`, or else in `key64`.
pub(super) async fn handle(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let path_key = call.parts.uri.path().strip_prefix(KEY_PREFIX);
    match call.parts.method {
        Method::GET if call.query.selects("history") => history::handle(&call, path_key).await,
        Method::GET => get(&call, path_key, false).await,
        Method::POST => change::handle(call, path_key).await,
        Method::HEAD => get(&call, path_key, true).await,
        Method::PUT => put(call, path_key).await.map_err(Problem::of_write),
        Method::DELETE => delete(call, path_key).await.map_err(Problem::of_write),
        _ => Err(Problem::method_not_allowed(METHODS)),
    }
}

/// Returns the key from the path or from `key64`; exactly one must be given. `allowed` lists all parameters, with
/// `key64` last.
pub(super) fn key_of(
    path_key: Option<&str>,
    params: &Params<'_>,
    allowed: &[&'static str],
) -> Result<Bytes, Problem> {
    match (path_key, params.get("key64")) {
        (Some(path_key), None) => key::from_path(path_key),
        (None, Some(encoded)) => key::from_base64(encoded),
        (None, None) => Err(Problem::new(Code::KeyEmpty, "missing key")),
        (Some(_), Some(_)) => Err(Problem::new(
            Code::UnknownQueryParameter,
            format!(
                "`key64` is not allowed when the path contains the key; allowed parameters: {}",
                allowed[..allowed.len() - 1].join(", ")
            ),
        )),
    }
}

async fn get(
    call: &HttpCall<'_>,
    path_key: Option<&str>,
    head: bool,
) -> Result<FullResponse, Problem> {
    let (accessor, params) = (call.accessor, call.checked_query(READ_PARAMS)?);
    let key = key_of(path_key, &params, READ_PARAMS)?;
    let condition = ReadConditions::parse(&call.parts.headers)?;
    let raw = params.flag("raw")?;
    let deadline = call.deadline_of(&params)?;
    let (is_global, at) = (params.wants_global()?, params.revision()?);
    let read = if params.wants_serializable() {
        Box::pin(serializable::get(accessor, key.clone(), head, at, deadline)).await?
    } else if is_global && at.is_none() {
        Box::pin(accessor.get_global(key.clone(), head, deadline)).await?
    } else {
        let at_least = match is_global {
            true => accessor.granted(deadline).await?,
            false => Revision(0),
        };
        let read = accessor.get_at(key.clone(), head, at, at_least, deadline);
        read.await?
    };
    let is_leased = read.record.as_ref().is_some_and(|it| it.lease != 0);
    if is_leased && at.is_none() && !params.wants_serializable() {
        accessor.check_current(deadline).await?;
    }
    let hint = accessor.node_hint(&key);
    let found = read.record.as_ref().map(|record| record.mod_revision);
    let mut response = match (condition.judge(found), read.record) {
        (PreconditionResult::Failed, _) => {
            return Err(Problem::condition_failed(found.unwrap_or(0)));
        }
        (_, None) => {
            // `HEAD` has no body, and a serializable read must not wait for a quorum.
            let problem = match head || key.starts_with(b"/") || params.wants_serializable() {
                true => None,
                false => Box::pin(missing_key::suggestion(call, &key, at, deadline)).await,
            };
            let mut missing = problem.unwrap_or_else(missing_key::plain).into_response();
            reply::set_revision(missing.headers_mut(), read.revision);
            reply::set_hint(missing.headers_mut(), hint);
            return Ok(missing);
        }
        (PreconditionResult::NotModified, Some(_)) => reply::empty(StatusCode::NOT_MODIFIED),
        (PreconditionResult::Response, Some(record)) if raw || head => raw_record(record, head),
        (PreconditionResult::Response, Some(record)) => {
            let mut out = Vec::with_capacity(key.len() + record.value.len() + 192);
            write_record(&mut out, &key, &record);
            reply::json(StatusCode::OK, out)
        }
    };
    let headers = response.headers_mut();
    reply::set_revision(headers, read.revision);
    reply::set_position(headers, read.position);
    reply::set_hint(headers, hint);
    if let Some(found) = found {
        reply::set_etag(headers, found);
    }
    Ok(response)
}

/// Returns the bare value with its media type.
pub(crate) fn raw_record(mut record: Record, head: bool) -> FullResponse {
    // `HEAD` does not read the value.
    if !head
        && let Some(Err(media::JsonFault::Malformed(_))) =
            media::check_typed(&record.content_type, &record.value)
    {
        record.content_type.clear();
    }
    let content_type = HeaderValue::from_bytes(media::name(&record.content_type).as_bytes())
        .unwrap_or_else(|_| HeaderValue::from_static(media::BYTES));
    let is_plain = matches!(
        &record.content_type[..],
        "" | media::BYTES | media::TEXT | media::JSON
    );
    let mut response = reply::typed(StatusCode::OK, content_type, record.value);
    if !is_plain {
        // The value may be HTML. Sandbox it, or its scripts would run with a console user's session.
        let policy = HeaderValue::from_static("sandbox");
        response
            .headers_mut()
            .insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

/// Writes a key and its record. Listings and batches use the same format.
pub(super) fn write_record(out: &mut Vec<u8>, key: &[u8], record: &Record) {
    json::object(out, |object| object.record(key, record, false));
}

async fn put(call: HttpCall<'_>, path_key: Option<&str>) -> Result<FullResponse, Problem> {
    let params = call.checked_query(PUT_PARAMS)?;
    let key = key_of(path_key, &params, PUT_PARAMS)?;
    let condition = condition::of_write(&call.parts.headers)?;
    let timeout = call.timeout(&params)?;
    let content_type = call.content_type()?;
    let value = call.payload.read().await?;
    let name = call.idempotency_key_in(&[b"put", &key], &params, Some(&value))?;
    let value = media::checked(content_type, value)?;
    let mut write = put_of(key.clone(), value, content_type, condition)?;
    if let Some(WriteAction::Put(put)) = &mut write.action {
        put.lease = params.lease()?.unwrap_or(0);
    }
    let deadline = Instant::now() + timeout;
    let written = call.accessor.write(write, name, deadline).await?;
    let mut body = Vec::with_capacity(key.len() + 96);
    write_put(&mut body, &key, &written.outcome)?;
    let status = if written.outcome.version == 1 {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let mut response = reply::json(status, body);
    reply::set_etag(response.headers_mut(), written.outcome.revision);
    reply::set_hint(response.headers_mut(), call.accessor.node_hint(&key));
    reply::set_revision(response.headers_mut(), written.revision);
    reply::set_position(response.headers_mut(), written.position);
    Ok(response)
}

/// Checks the size of a value.
pub(super) fn check_size(value: &[u8], most: usize) -> Result<(), Problem> {
    if value.len() > most {
        let why = format!("a value may have at most {most} bytes");
        return Err(Problem::new(Code::ValueTooLarge, why));
    }
    Ok(())
}

/// Checks the size of a value and builds a put. The value must already match its media type.
pub(super) fn put_of(
    key: Bytes,
    value: Bytes,
    content_type: &str,
    condition: Option<Condition>,
) -> Result<Write, Problem> {
    check_size(&value, VALUE_BYTES_MAX)?;
    let put = Put {
        value,
        content_type: content_type.to_owned(),
        ..Put::default()
    };
    Ok(write_of(key, condition, WriteAction::Put(put)))
}

/// Builds a delete.
pub(super) fn delete_of(key: Bytes, condition: Option<Condition>) -> Write {
    write_of(key, condition, WriteAction::Delete(Delete {}))
}

pub(super) fn write_of(key: Bytes, condition: Option<Condition>, action: WriteAction) -> Write {
    Write {
        key,
        condition,
        action: Some(action),
        ..Write::default()
    }
}

/// Writes the result of a put, or returns an error if its condition failed.
pub(super) fn write_put(out: &mut Vec<u8>, key: &[u8], outcome: &Outcome) -> Result<(), Problem> {
    match outcome.kind() {
        OutcomeKind::Put => {
            let mut object = ObjectWriter::begin(out);
            object.key(key);
            object.revisions(outcome.revision, outcome.create_revision, outcome.version);
            object.end();
            Ok(())
        }
        OutcomeKind::ConditionFailed => Err(Problem::condition_failed(outcome.found_revision)),
        OutcomeKind::None | OutcomeKind::Deleted | OutcomeKind::Absent | OutcomeKind::Txn => {
            Err(unexpected_outcome())
        }
    }
}

/// Returns the condition in the body of a delete. A body that is not a JSON object has none.
fn if_revision(body: &[u8]) -> Result<Option<u64>, Problem> {
    let json = crate::body::strip_bom(body).trim_ascii_start();
    match json.starts_with(b"{") && media::check_json(json).is_ok() {
        true => Ok(crate::body::parse::<KeyDeleteBody>(json)?.if_revision),
        false => Ok(None),
    }
}

async fn delete(call: HttpCall<'_>, path_key: Option<&str>) -> Result<FullResponse, Problem> {
    let params = call.checked_query(DELETE_PARAMS)?;
    let key = key_of(path_key, &params, DELETE_PARAMS)?;
    let mut condition = condition::of_write(&call.parts.headers)?;
    let deadline = call.deadline_of(&params)?;
    let body = match call.payload.read().await {
        // A body above the size limit is not examined, because no condition is this large.
        Err(problem) if problem.code == Code::BodyTooLarge => Bytes::new(),
        read => read?,
    };
    let mut content = None;
    if let Some(revision) = if_revision(&body)? {
        let wanted = condition::unchanged(Some(revision));
        if condition.is_some_and(|given| given != wanted) {
            let why = "`if_revision` and the conditional header differ";
            return Err(Problem::new(Code::MalformedIfMatch, why));
        }
        condition = Some(wanted);
        content = Some(&body[..]);
    }
    let name = call.idempotency_key_in(&[b"delete", &key], &params, content)?;
    let delete = delete_of(key.clone(), condition);
    let written = call.accessor.write(delete, name, deadline).await?;
    let mut body = Vec::with_capacity(48);
    write_deleted(&mut body, &written.outcome)?;
    let mut response = reply::json(StatusCode::OK, body);
    reply::set_hint(response.headers_mut(), call.accessor.node_hint(&key));
    reply::set_revision(response.headers_mut(), written.revision);
    reply::set_position(response.headers_mut(), written.position);
    Ok(response)
}

/// Writes the result of a delete, or returns an error if its condition failed.
pub(super) fn write_deleted(out: &mut Vec<u8>, outcome: &Outcome) -> Result<(), Problem> {
    let deleted = match outcome.kind() {
        OutcomeKind::Deleted => 1,
        OutcomeKind::Absent => 0,
        OutcomeKind::ConditionFailed => {
            return Err(Problem::condition_failed(outcome.found_revision));
        }
        OutcomeKind::None | OutcomeKind::Put | OutcomeKind::Txn => return Err(unexpected_outcome()),
    };
    let mut object = ObjectWriter::begin(out);
    object.number("deleted", deleted);
    object.number("revision", outcome.revision);
    object.end();
    Ok(())
}

pub(super) fn unexpected_outcome() -> Problem {
    caucus_router::Error {
        reason: Reason::Unavailable("a node returned an unexpected response type".to_owned()),
        outcome: caucus_router::Outcome::Unknown,
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::round_trip::{parsed, records};

    #[test]
    fn responses_match_their_types() {
        let outcome = |kind: OutcomeKind| Outcome {
            kind: kind as i32,
            revision: 5,
            create_revision: 3,
            version: 2,
            ..Outcome::default()
        };
        for (key, record) in records() {
            let [mut read, mut put, mut deleted] = [const { Vec::new() }; 3];
            write_record(&mut read, &key, &record);
            parsed::<shown::Record>(&read);
            write_put(&mut put, &key, &outcome(OutcomeKind::Put)).unwrap();
            parsed::<WasPut>(&put);
            write_deleted(&mut deleted, &outcome(OutcomeKind::Deleted)).unwrap();
            parsed::<WasDeleted>(&deleted);
        }
    }
}
