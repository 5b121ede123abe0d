//! `POST /v1/kv/{key}/increment` and `/append`: atomic read-modify-write of a value.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::TxnOpAnswer;
use caucus_api::shard::Record;
use caucus_api::shard::change::By;
use caucus_api::txn::TxnBuilder;
use http::StatusCode;
use http::request::Parts;
use tokio::time::Instant;

use super::call::TIMEOUT;
use super::openapi::{self, Operation};
use super::params::Params;
use super::payload::Payload;
use super::problem::{Code, Problem};
use super::reply::{self, Answer};
use super::{body, idempotency, key, kv, txn};

/// The kind of in-place update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UpdateKind {
    Increment,
    Append,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct IncrementBody {
    /// The amount to add. Defaults to 1.
    #[serde(default)]
    by: Option<i64>,
}

pub(super) fn operations() -> Vec<Operation> {
    let change = |id, path, summary| {
        openapi::post(id, path, summary)
            .query(TIMEOUT)
            .named()
            .gives(200, kv::record())
            .fails(&[Code::Impossible])
    };
    let (increment, append) = ("/v1/kv/{key}/increment", "/v1/kv/{key}/append");
    vec![
        change("increment_key", increment, "Increments an integer value").takes::<IncrementBody>(),
        change("append_to_key", append, "Appends the body to a value").takes_value(),
    ]
}

/// Handles an in-place update. `path` is the part after `/v1/kv/`.
pub(super) async fn handle(
    frontend: &Frontend,
    parts: &Parts,
    path: Option<&str>,
    payload: &mut Payload,
) -> Result<Answer, Problem> {
    let (path, how) = split(path.unwrap_or_default())?;
    let changed = change(frontend, parts, path, how, payload);
    changed.await.map_err(Problem::of_write)
}

async fn change(
    frontend: &Frontend,
    parts: &Parts,
    path: &str,
    how: UpdateKind,
    payload: &mut Payload,
) -> Result<Answer, Problem> {
    let params = Params::parse(parts.uri.query(), TIMEOUT)?;
    let key = key::from_path(path)?;
    let timeout = params.timeout(parts, frontend.options())?;
    let body = payload.read().await?;
    let scope: [&[u8]; 2] = [how.word().as_bytes(), &key];
    let name = idempotency::name(parts, &scope, &[&body])?;
    let txn = TxnBuilder::new().change(&key, by(how, body)?).build();
    let deadline = Instant::now() + timeout;
    let transacted = frontend.txn(txn, name, deadline).await?;
    let done = transacted.done;
    if let Some(problem) = &done.problem {
        return Err(txn::impossible(problem));
    }
    let changed = match done.answers.into_iter().next().and_then(|did| did.answer) {
        Some(TxnOpAnswer::Changed(changed)) => changed.record,
        Some(_) | None => None,
    };
    // On a late retry the resulting record may be compacted. The update was still applied.
    let record = changed.unwrap_or_else(|| Record {
        mod_revision: done.revision,
        ..Record::default()
    });
    let mut out = Vec::new();
    kv::write_record(&mut out, &key, &record);
    let mut answer = reply::json(StatusCode::OK, out);
    reply::set_etag(answer.headers_mut(), record.mod_revision);
    reply::set_revision(answer.headers_mut(), transacted.revision);
    Ok(answer)
}

impl UpdateKind {
    fn word(self) -> &'static str {
        match self {
            UpdateKind::Increment => "increment",
            UpdateKind::Append => "append",
        }
    }
}

fn split(path: &str) -> Result<(&str, UpdateKind), Problem> {
    for how in [UpdateKind::Increment, UpdateKind::Append] {
        let key = path.strip_suffix(how.word());
        if let Some(key) = key.and_then(|key| key.strip_suffix('/')) {
            return Ok((key, how));
        }
    }
    Err(Problem::method_not_allowed(kv::METHODS))
}

fn by(how: UpdateKind, body: Bytes) -> Result<By, Problem> {
    match how {
        UpdateKind::Append => Ok(By::Append(body)),
        UpdateKind::Increment => {
            let requested: IncrementBody = body::parse_any(&body)?;
            Ok(By::Add(requested.by.unwrap_or(1)))
        }
    }
}
