//! `POST /v1/batch`: many independent operations in one request, each with its own result.

use std::borrow::Cow;
use std::convert::Infallible;
use std::{iter, vec};

use bytes::Bytes;
use caucus_api::limits::BATCH_OPERATIONS_MAX;
use caucus_ring::Revision;
use caucus_router::{Error, Op, OpAnswer};
use http::StatusCode;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::call::{HttpCall, TIMEOUT};
use super::handler::Handled;
use super::json::{self, ObjectWriter};
use super::openapi::{self, Operation, fields};
use super::problem::{Code, Problem};
use super::value::{self, given};
use super::{body, condition, key, kv, reply};

/// The size at which a chunk of the response ends. A response of one chunk has a `Content-Length`.
const CHUNK_BYTES: usize = 4 << 20;

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Batch")]
struct BatchBody<'a> {
    #[serde(borrow)]
    operations: Vec<OpBody<'a>>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "BatchOperation")]
enum OpBody<'a> {
    Put(#[serde(borrow)] PutBody<'a>),
    Get(#[serde(borrow)] GetBody<'a>),
    Delete(#[serde(borrow)] DeleteBody<'a>),
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "BatchPut")]
struct PutBody<'a> {
    key: Option<Text<'a>>,
    key64: Option<Text<'a>>,
    /// The value. `null` is a valid value.
    #[serde(borrow, deserialize_with = "given")]
    value: Option<&'a RawValue>,
    value64: Option<Text<'a>>,
    content_type: Option<Text<'a>>,
    if_revision: Option<u64>,
    if_absent: Option<bool>,
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "BatchGet")]
struct GetBody<'a> {
    #[serde(borrow)]
    key: Option<Text<'a>>,
    key64: Option<Text<'a>>,
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "BatchDelete")]
struct DeleteBody<'a> {
    #[serde(borrow)]
    key: Option<Text<'a>>,
    key64: Option<Text<'a>>,
    if_revision: Option<u64>,
}

// A string that borrows from the request buffer unless it contains escapes. (`Option<Cow<str>>` always copies.) A doc
// comment would become the description of every such field in the OpenAPI document.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
pub(crate) struct Text<'a>(#[serde(borrow)] pub(crate) Cow<'a, str>);

impl Text<'_> {
    /// Converts to `Bytes`. A borrowed string shares `body`, the buffer that it was parsed from.
    pub(crate) fn bytes(self, body: &Bytes) -> Bytes {
        match self.0 {
            Cow::Borrowed(text) => body.slice_ref(text.as_bytes()),
            Cow::Owned(text) => Bytes::from(text.into_bytes()),
        }
    }
}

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
    let result = fields()
        .has("put?", kv::was_put())
        .has("get?", kv::record())
        .has("delete?", kv::was_deleted())
        .has("error?", openapi::refer("Problem"));
    let done = fields()
        .list("results", result.named("BatchResult"))
        .numbers("revision");
    let summary = "Executes many independent operations";
    vec![
        openapi::post("batch", "/v1/batch", summary)
            .idempotency(openapi::IdempotencyUse::Refused)
            .query(TIMEOUT)
            .takes::<BatchBody<'_>>()
            .example(serde_json::json!({ "operations": [
                { "put": { "key": "/a", "value": "text" } },
                { "get": { "key": "/a" } },
                { "delete": { "key": "/c" } },
            ] }))
            .gives(200, done.named("BatchDone"))
            .fails(&[Code::TooManyOperations]),
    ]
}

/// Handles `POST /v1/batch`.
pub(crate) async fn handle(call: HttpCall<'_>) -> Handled {
    call.only("POST")?;
    let frontend = call.frontend;
    let timeout = call.parse(TIMEOUT).and_then(|it| call.timeout(&it));
    let timeout = timeout.map_err(Problem::of_write)?;
    let body = call.payload.read().await.map_err(Problem::of_write)?;
    let operations = parse(&body).map_err(Problem::of_write)?;

    let mut plan: Vec<Result<BatchOpContext, Problem>> = Vec::with_capacity(operations.len());
    let mut ops = Vec::with_capacity(operations.len());
    for operation in operations {
        plan.push(op_of(operation, &body).map(|(context, op)| {
            ops.push(op);
            context
        }));
    }
    let deadline = Instant::now() + timeout;
    let mut answers = frontend.batch(ops, deadline).await;
    if answers.iter().any(is_leased_read)
        && let Err(error) = frontend.check_current(deadline).await
    {
        for answer in answers.iter_mut().filter(|it| is_leased_read(it)) {
            *answer = Err(error.clone());
        }
    }
    let mut encoder = BatchEncoder {
        plan: plan.into_iter(),
        answers: answers.into_iter(),
        highest: frontend.highest(),
    };
    let first = encoder.chunk(br#"{"results":["#);
    if encoder.is_done() {
        return Ok(reply::whole(reply::json(StatusCode::OK, first)));
    }
    let rest = iter::from_fn(move || (!encoder.is_done()).then(|| encoder.chunk(b"")));
    let chunks = iter::once(first).chain(rest).map(Ok::<_, Infallible>);
    let stream = axum::body::Body::from_stream(futures::stream::iter(chunks));
    Ok(reply::streamed(
        reply::json(StatusCode::OK, Vec::new()).map(|_| stream),
    ))
}

/// Encodes results as the client reads them. JSON escapes can make a value six times as large.
struct BatchEncoder {
    plan: vec::IntoIter<Result<BatchOpContext, Problem>>,
    answers: vec::IntoIter<Result<OpAnswer, Error>>,
    highest: Revision,
}

impl BatchEncoder {
    fn is_done(&self) -> bool {
        self.plan.as_slice().is_empty()
    }

    /// Returns `start` and the next results. The last chunk also ends the document.
    fn chunk(&mut self, start: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.plan.len() * 96);
        out.extend_from_slice(start);
        while out.len() < CHUNK_BYTES
            && let Some(context) = self.plan.next()
        {
            let written = context.and_then(|context| match self.answers.next() {
                Some(answer) => write_answer(&mut out, &context, answer?, &mut self.highest),
                None => Err(Problem::new(
                    Code::Unavailable,
                    "the operation returned no result",
                )),
            });
            if let Err(problem) = written {
                json::object(&mut out, |result| problem.write_json(result.field("error")));
            }
            if !self.is_done() {
                out.push(b',');
            }
        }
        if self.is_done() {
            out.extend_from_slice(format!(r#"],"revision":{}}}"#, self.highest.0).as_bytes());
        }
        out
    }
}

/// Whether a result may confirm the holder of a lock.
fn is_leased_read(answer: &Result<OpAnswer, Error>) -> bool {
    matches!(answer, Ok(OpAnswer::Read(read)) if read.record.as_ref().is_some_and(|it| it.lease != 0))
}

fn parse(body: &Bytes) -> Result<Vec<OpBody<'_>>, Problem> {
    let parsed: BatchBody<'_> = body::parse(body)?;
    if parsed.operations.len() > BATCH_OPERATIONS_MAX {
        return Err(Problem::new(
            Code::TooManyOperations,
            format!("a batch is limited to {BATCH_OPERATIONS_MAX} operations"),
        ));
    }
    Ok(parsed.operations)
}

fn op_of(operation: OpBody<'_>, body: &Bytes) -> Result<(BatchOpContext, Op), Problem> {
    match operation {
        OpBody::Put(put) => put_of(put, body).map_err(Problem::of_write),
        OpBody::Get(get) => {
            let key = key_of(get.key, get.key64, body)?;
            Ok((BatchOpContext::other(&key), Op::Get { key }))
        }
        OpBody::Delete(delete) => {
            let key = key_of(delete.key, delete.key64, body).map_err(Problem::of_write)?;
            let condition = delete.if_revision.map(|at| condition::unchanged(Some(at)));
            let context = BatchOpContext::other(&key);
            Ok((context, Op::Write(kv::delete_of(key, condition))))
        }
    }
}

fn put_of(put: PutBody<'_>, body: &Bytes) -> Result<(BatchOpContext, Op), Problem> {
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
        (Some(key), None) => key::checked(key.bytes(body)),
        (None, Some(key64)) => key::from_base64(key64.0.as_bytes()),
        (Some(_), Some(_)) | (None, None) => Err(Problem::new(
            Code::KeyEmpty,
            "an operation needs exactly one of `key` and `key64`",
        )),
    }
}

fn write_answer(
    out: &mut Vec<u8>,
    context: &BatchOpContext,
    answer: OpAnswer,
    highest: &mut Revision,
) -> Result<(), Problem> {
    let start = out.len();
    let mut result = ObjectWriter::begin(out);
    let wrote = match answer {
        OpAnswer::Written(written) => {
            *highest = (*highest).max(written.revision);
            if context.is_put {
                kv::write_put(result.field("put"), &context.key, &written.outcome)
            } else {
                kv::write_deleted(result.field("delete"), &written.outcome)
            }
        }
        OpAnswer::Read(read) => {
            *highest = (*highest).max(read.revision);
            match &read.record {
                Some(record) => {
                    kv::write_record(result.field("get"), &context.key, record);
                    Ok(())
                }
                None => Err(Problem::new(Code::KeyNotFound, "no such key")),
            }
        }
    };
    result.end();
    wrote.inspect_err(|_| out.truncate(start))
}
