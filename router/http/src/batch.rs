//! `POST /v1/batch`: many independent operations in one request, each with its own result.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;
use std::vec;

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::limits::BATCH_OPERATIONS_MAX;
use caucus_http_types::Text;
use caucus_http_types::batch::{BatchDone, BatchOperation, BatchPut, BatchRequest};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Error, HistoryPin, Op};
use futures::future::join_all;
use futures::{StreamExt, stream};
use http::StatusCode;
use tokio::time::Instant;

use super::call::{HttpCall, TIMEOUT};
use super::handler::Handled;
use super::json::{self, ObjectWriter};
use super::openapi::{self, Operation};
use super::problem::{Code, Problem};
use super::{body, condition, key, kv, reply, value};

/// The size at which a chunk of the response ends. A response of one chunk has a `Content-Length`.
const CHUNK_BYTES: usize = 4 << 20;
/// The reads of a batch divide this size equally. A value above its share is fetched when the response reaches it.
const VALUES_BYTES_MAX: usize = 32 << 20;
const RESULTS_START: &[u8] = br#"{"results":["#;

/// The details of an operation that are needed to format its result.
struct BatchOpContext {
    key: Bytes,
    is_put: bool,
}

impl BatchOpContext {
    fn other(key: &Bytes) -> BatchOpContext {
        BatchOpContext {
            key: key.clone(),
            is_put: false,
        }
    }
}

pub(super) fn operations() -> Vec<Operation> {
    let summary = "Executes many independent operations";
    vec![
        openapi::post("batch", "/v1/batch", summary)
            .idempotency(openapi::IdempotencyUse::Refused)
            .query(TIMEOUT)
            .takes::<BatchRequest<'_>>()
            .example(serde_json::json!({ "operations": [
                { "put": { "key": "/a", "value": "text" } },
                { "get": { "key": "/a" } },
                { "delete": { "key": "/c" } },
            ] }))
            .returns::<BatchDone>(200)
            .fails(&[Code::TooManyOperations]),
    ]
}

/// Handles `POST /v1/batch`.
pub(crate) async fn handle(call: HttpCall<'_>) -> Handled {
    call.only("POST")?;
    let accessor = call.accessor;
    let timeout = call.checked_query(TIMEOUT).and_then(|it| call.timeout(&it));
    let timeout = timeout.map_err(Problem::of_write)?;
    let body = call.payload.read().await.map_err(Problem::of_write)?;
    let operations = parse(&body).map_err(Problem::of_write)?;

    let mut plan: Vec<Result<BatchOpContext, Problem>> = Vec::with_capacity(operations.len());
    let mut ops = Vec::with_capacity(operations.len());
    let reads = operations
        .iter()
        .filter(|it| matches!(it, BatchOperation::Get(_)));
    let value_bytes_max = (VALUES_BYTES_MAX / reads.count().max(1)) as u32;
    for operation in operations {
        plan.push(
            op_of(operation, &body, value_bytes_max).map(|(context, op)| {
                ops.push(op);
                context
            }),
        );
    }
    let deadline = Instant::now() + timeout;
    let mut responses = accessor.batch(ops, deadline).await;
    if responses.iter().any(is_leased_read)
        && let Err(error) = accessor.check_current(deadline).await
    {
        for response in responses.iter_mut().filter(|it| is_leased_read(it)) {
            *response = Err(error.clone());
        }
    }
    let revisions = responses.iter().filter_map(|response| match response {
        Ok(BatchOpResponse::Partial(read)) => Some(read.head().revision),
        Ok(BatchOpResponse::Read(_) | BatchOpResponse::Written(_)) | Err(_) => None,
    });
    let pin = revisions.min().map(|revision| accessor.pin(revision));
    let mut encoder = BatchEncoder {
        plan: plan.into_iter(),
        responses: responses.into(),
        highest: accessor.highest(),
        accessor: accessor.clone(),
        timeout,
        _pin: pin,
    };
    let first = encoder.chunk(RESULTS_START).await;
    if encoder.is_done() {
        return Ok(reply::whole(reply::json(StatusCode::OK, first)));
    }
    let rest = stream::unfold(encoder, |mut encoder| async move {
        if encoder.is_done() {
            return None;
        }
        Some((encoder.chunk(b"").await, encoder))
    });
    let chunks = stream::iter([first]).chain(rest).map(Ok::<_, Infallible>);
    let stream = axum::body::Body::from_stream(chunks);
    Ok(reply::streamed(
        reply::json(StatusCode::OK, Vec::new()).map(|_| stream),
    ))
}

/// Encodes results as the client reads them. JSON escapes can make a value six times as large.
struct BatchEncoder {
    plan: vec::IntoIter<Result<BatchOpContext, Problem>>,
    responses: VecDeque<Result<BatchOpResponse, Error>>,
    highest: Revision,
    accessor: Accessor,
    /// The timeout of each fetch. The request's own deadline would expire while a slow client reads.
    timeout: Duration,
    /// Keeps the omitted values that later writes replace.
    _pin: Option<HistoryPin>,
}

impl BatchEncoder {
    fn is_done(&self) -> bool {
        self.plan.as_slice().is_empty()
    }

    /// Fetches the next omitted values concurrently, until they fill a chunk.
    async fn fetch_omitted(&mut self) {
        let (accessor, deadline) = (&self.accessor, Instant::now() + self.timeout);
        let (mut fetches, mut bytes) = (Vec::new(), 0);
        for (at, response) in self.responses.iter().enumerate() {
            if bytes < CHUNK_BYTES
                && let Ok(BatchOpResponse::Partial(read)) = response
            {
                bytes += read.value_bytes();
                fetches.push(async move { (at, accessor.complete_read(read, deadline).await) });
            }
        }
        let fetched = join_all(fetches).await;
        for (at, read) in fetched {
            self.responses[at] = read.map(BatchOpResponse::Read);
        }
    }

    /// Returns `start` and the next results. The last chunk also ends the document.
    async fn chunk(&mut self, start: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.plan.len() * 96);
        out.extend_from_slice(start);
        while out.len() < CHUNK_BYTES
            && let Some(context) = self.plan.next()
        {
            if matches!(
                self.responses.front(),
                Some(Ok(BatchOpResponse::Partial(_)))
            ) {
                self.fetch_omitted().await;
            }
            let written = context.and_then(|context| match self.responses.pop_front() {
                Some(response) => write_response(&mut out, &context, response?, &mut self.highest),
                None => Err(Problem::new(
                    Code::Unavailable,
                    "the operation returned no result",
                )),
            });
            if let Err(problem) = written {
                write_error(&mut out, &problem);
            }
            if !self.is_done() {
                out.push(b',');
            }
        }
        if self.is_done() {
            write_end(&mut out, self.highest);
        }
        out
    }
}

/// Whether a result may confirm the holder of a lock.
fn is_leased_read(response: &Result<BatchOpResponse, Error>) -> bool {
    let read = match response {
        Ok(BatchOpResponse::Read(read)) => read,
        Ok(BatchOpResponse::Partial(read)) => read.head(),
        Ok(BatchOpResponse::Written(_)) | Err(_) => return false,
    };
    read.record.as_ref().is_some_and(|it| it.lease != 0)
}

fn parse(body: &Bytes) -> Result<Vec<BatchOperation<'_>>, Problem> {
    let parsed: BatchRequest<'_> = body::parse(body)?;
    if parsed.operations.len() > BATCH_OPERATIONS_MAX {
        return Err(Problem::new(
            Code::TooManyOperations,
            format!("a batch is limited to {BATCH_OPERATIONS_MAX} operations"),
        ));
    }
    Ok(parsed.operations)
}

fn op_of(
    operation: BatchOperation<'_>,
    body: &Bytes,
    value_bytes_max: u32,
) -> Result<(BatchOpContext, Op), Problem> {
    match operation {
        BatchOperation::Put(put) => put_of(put, body).map_err(Problem::of_write),
        BatchOperation::Get(get) => {
            let key = key_of(get.key, get.key64, body)?;
            let context = BatchOpContext::other(&key);
            Ok((
                context,
                Op::GetUpTo {
                    key,
                    value_bytes_max,
                },
            ))
        }
        BatchOperation::Delete(delete) => {
            let key = key_of(delete.key, delete.key64, body).map_err(Problem::of_write)?;
            let condition = delete.if_revision.map(|at| condition::unchanged(Some(at)));
            let context = BatchOpContext::other(&key);
            Ok((context, Op::Write(kv::delete_of(key, condition))))
        }
    }
}

fn put_of(put: BatchPut<'_>, body: &Bytes) -> Result<(BatchOpContext, Op), Problem> {
    let key = key_of(put.key, put.key64, body)?;
    let condition = match (put.if_revision, put.if_absent.unwrap_or(false)) {
        (None, false) => None,
        (Some(revision), false) => Some(condition::unchanged(Some(revision))),
        (None, true) => Some(condition::unchanged(None)),
        (Some(_), true) => {
            return Err(Problem::new(
                Code::MalformedIfMatch,
                "`if_revision` and `if_absent` are mutually exclusive",
            ));
        }
    };
    let named = put.content_type.as_ref().map(|text| &*text.0);
    let (value, content_type) = value::of((put.value, put.value64), named, body)?;
    let write = kv::put_of(key.clone(), value, content_type, condition)?;
    Ok((BatchOpContext { key, is_put: true }, Op::Write(write)))
}

pub(crate) fn key_of(
    key: Option<Text<'_>>,
    key64: Option<Text<'_>>,
    body: &Bytes,
) -> Result<Bytes, Problem> {
    match (key, key64) {
        (Some(key), None) => key::checked(value::bytes(key, body)),
        (None, Some(key64)) => key::from_base64(key64.0.as_bytes()),
        (Some(_), Some(_)) | (None, None) => Err(Problem::new(
            Code::KeyEmpty,
            "an operation needs exactly one of `key` and `key64`",
        )),
    }
}

fn write_response(
    out: &mut Vec<u8>,
    context: &BatchOpContext,
    response: BatchOpResponse,
    highest: &mut Revision,
) -> Result<(), Problem> {
    let start = out.len();
    let mut result = ObjectWriter::begin(out);
    let wrote = match response {
        BatchOpResponse::Written(written) => {
            *highest = (*highest).max(written.revision);
            if context.is_put {
                kv::write_put(result.field("put"), &context.key, &written.outcome)
            } else {
                kv::write_deleted(result.field("delete"), &written.outcome)
            }
        }
        BatchOpResponse::Read(read) => {
            *highest = (*highest).max(read.revision);
            match &read.record {
                Some(record) => {
                    kv::write_record(result.field("get"), &context.key, record);
                    Ok(())
                }
                None => Err(Problem::new(Code::KeyNotFound, "no such key")),
            }
        }
        BatchOpResponse::Partial(_) => {
            Err(Problem::new(Code::Unavailable, "the value was not fetched"))
        }
    };
    result.end();
    wrote.inspect_err(|_| out.truncate(start))
}

fn write_error(out: &mut Vec<u8>, problem: &Problem) {
    json::object(out, |result| problem.write_json(result.field("error")));
}

fn write_end(out: &mut Vec<u8>, revision: Revision) {
    out.extend_from_slice(format!(r#"],"revision":{}}}"#, revision.0).as_bytes());
}

#[cfg(test)]
mod tests {
    use caucus_api::OutcomeKind;
    use caucus_api::shard::Outcome;
    use caucus_router::{Read, Written};

    use super::*;
    use crate::round_trip::{parsed, records};

    #[test]
    fn results_match_their_type() {
        let (mut out, mut revision) = (RESULTS_START.to_vec(), Revision(9));
        let written = |kind: OutcomeKind| {
            let outcome = Outcome {
                kind: kind as i32,
                ..Outcome::default()
            };
            BatchOpResponse::Written(Written {
                outcome,
                revision: Revision(9),
                position: None,
            })
        };
        for (key, record) in records() {
            let read = BatchOpResponse::Read(Read {
                record: Some(record),
                revision,
                position: None,
            });
            let (put, deleted) = (written(OutcomeKind::Put), written(OutcomeKind::Deleted));
            for (response, is_put) in [(put, true), (read, false), (deleted, false)] {
                let key = key.clone();
                let context = BatchOpContext { key, is_put };
                write_response(&mut out, &context, response, &mut revision).unwrap();
                out.push(b',');
            }
        }
        write_error(&mut out, &Problem::condition_failed(7));
        write_end(&mut out, revision);
        parsed::<BatchDone>(&out);
    }
}
