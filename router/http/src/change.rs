//! `POST /v1/kv/{key}/increment` and `/append`: atomic read-modify-write of a value.

use caucus_access::ExecutedTxn;
use caucus_api::TxnOpResponse;
use caucus_api::shard::change::By;
use caucus_api::txn::TxnBuilder;
use caucus_http_types::kv::{IncrementBody, Record};
use http::StatusCode;
use tokio::time::Instant;

use super::call::{HttpCall, TIMEOUT};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem};
use super::reply::{self, FullResponse};
use super::{body, condition, key, kv, txn};

pub(super) fn operations() -> Vec<Operation> {
    let change = |id, path, summary| {
        openapi::post(id, path, summary)
            .query(TIMEOUT)
            .conditional()
            .stores_idempotency_key()
            .returns::<Record>(200)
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
    call: HttpCall<'_>,
    path: Option<&str>,
) -> Result<FullResponse, Problem> {
    match path.and_then(|path| path.rsplit_once('/')) {
        Some((path, how @ ("increment" | "append"))) => {
            change(call, path, how).await.map_err(Problem::of_write)
        }
        Some(_) | None => Err(Problem::method_not_allowed(kv::METHODS)),
    }
}

async fn change(call: HttpCall<'_>, path: &str, how: &str) -> Result<FullResponse, Problem> {
    let params = call.checked_query(TIMEOUT)?;
    let key = key::from_path(path)?;
    let condition = condition::of_write(&call.parts.headers)?;
    let is_conditional = condition.is_some();
    let timeout = call.timeout(&params)?;
    let body = call.payload.read().await?;
    let scope: [&[u8]; 2] = [how.as_bytes(), &key];
    let name = call.idempotency_key_in(&scope, &params, Some(&body))?;
    let by = match how {
        "append" => By::Append(body),
        _ => By::Add(body::parse_any::<IncrementBody>(&body)?.by.unwrap_or(1)),
    };
    let txn = TxnBuilder::new().change(&key, by);
    let txn = txn.provided(&key, condition).build();
    let deadline = Instant::now() + timeout;
    let transacted = call.accessor.txn(txn, name, deadline).await?;
    if is_conditional
        && let Some(found) = ExecutedTxn::new(transacted.clone(), name.is_some())?.unmet_at()
    {
        return Err(Problem::condition_failed(found));
    }
    let done = transacted.done;
    if let Some(problem) = &done.problem {
        return Err(txn::impossible(problem));
    }
    let changed = match done
        .responses
        .into_iter()
        .next()
        .and_then(|did| did.response)
    {
        Some(TxnOpResponse::Changed(changed)) => changed.record,
        Some(_) | None => None,
    };
    let record = changed.ok_or_else(kv::unexpected_outcome)?;
    let mut out = Vec::new();
    kv::write_record(&mut out, &key, &record);
    let mut response = reply::json(StatusCode::OK, out);
    reply::set_etag(response.headers_mut(), record.mod_revision);
    reply::set_revision(response.headers_mut(), transacted.revision);
    reply::set_hint(response.headers_mut(), call.accessor.node_hint(&key));
    Ok(response)
}
