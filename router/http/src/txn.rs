//! Transactions: `POST /v1/txn`. The `then` operations are executed if all compares succeed, and the `else` operations
//! otherwise. They are applied atomically at one revision, except for a lone prefix deletion that exceeds the limits.

mod assertion;

use bytes::Bytes;
use caucus_api::holders::{reads_latest, returns_leased_key};
use caucus_api::limits::TXN_OPERATIONS_MAX;
use caucus_api::range::prefix_end;
use caucus_api::shard::change::By;
use caucus_api::shard::compare::{Relation, Target};
use caucus_api::shard::{
    self, Change, Compare, Operation, Place, RangeRead, Remove, Span, Txn, TxnDone,
};
use caucus_api::{ProblemKind, TxnOp, TxnOpResponse};
use caucus_http_types::txn::{
    self as shown, Is, Txn as TxnBody, TxnCompare, TxnNumber, TxnOperation, TxnPut, TxnSpan,
};
use caucus_router::{NODE_OF_TREE, Transacted, smallest_key};
use tokio::time::Instant;

use super::batch::key_of;
use super::call::{HttpCall, TIMEOUT};
use super::json::{self, ObjectWriter};
use super::lease;
use super::openapi::{self, Operation as Route};
use super::problem::{Code, Problem, invalid};
use super::reply::{self, FullResponse};
use super::{body, kv, media, value};

pub(super) fn operations() -> Vec<Route> {
    let summary = "Evaluates compares and executes operations atomically";
    vec![
        openapi::post("transact", "/v1/txn", summary)
            .query(TIMEOUT)
            .takes::<TxnBody<'_>>()
            .example(serde_json::json!({
                "if": [{ "key": "/stock/apples", "version": 0 }],
                "then": [{ "put": { "key": "/stock/apples", "value": 7 } }],
                "else": [
                    { "increment": { "key": "/stock/apples", "by": -1 } },
                    { "get": { "prefix": "/stock/" } },
                ],
            }))
            .stores_idempotency_key()
            .returns::<shown::TxnDone>(200)
            .fails(&[Code::Impossible, Code::KeyEmpty, Code::KeyTooLong])
            .fails(&[Code::ConditionFailed, Code::Compacted, Code::FutureRevision])
            .fails(&[Code::LeaseNotFound, Code::TooManyOperations]),
    ]
}

/// Handles `POST /v1/txn`.
pub(super) async fn handle(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    call.only("POST")?;
    let timeout = call.checked_query(TIMEOUT).and_then(|it| call.timeout(&it));
    let timeout = timeout.map_err(Problem::of_write)?;
    let body = call.payload.read().await.map_err(Problem::of_write)?;
    let mut txn = parse(&body).map_err(Problem::of_write)?;
    let smallest = smallest_key(&mut txn);
    let name = call.idempotency_key_in(&[b"txn", &smallest], call.params, Some(&body))?;
    let deadline = Instant::now() + timeout;
    let transacted = call.accessor.txn(txn.clone(), name, deadline).await;
    let transacted = transacted.or_else(Transacted::branches_only)?;
    if caucus_api::txn::reads_only(&txn) {
        call.accessor.check_comparable(&txn, deadline).await?;
        if reads_latest(&txn) && returns_leased_key(&transacted.done) {
            call.accessor.check_current(deadline).await?;
        }
    }
    if let Some(problem) = &transacted.done.problem {
        return Err(assertion::rejection(&mut txn, *problem).of_write());
    }
    let mut response = reply::object_at(transacted.revision, |object| {
        write_done(object, &txn, &transacted.done);
    });
    reply::set_position(response.headers_mut(), transacted.position);
    Ok(response)
}

fn parse(body: &Bytes) -> Result<Txn, Problem> {
    let parsed: TxnBody<'_> = body::parse(body)?;
    let mut count = 0;
    let txn = txn_of(parsed, body, &mut count)?;
    if count == 0 {
        return Err(invalid("the transaction is empty"));
    }
    Ok(txn)
}

fn txn_of(parsed: TxnBody<'_>, body: &Bytes, count: &mut usize) -> Result<Txn, Problem> {
    let compares = parsed
        .compares
        .into_iter()
        .map(|compare| compare_of(compare, body));
    let compares = compares.collect::<Result<Vec<_>, _>>()?;
    *count += compares.len();
    let mut branch = |operations: Vec<TxnOperation<'_>>| {
        let mut conditions = Vec::new();
        let operations = operations.into_iter();
        let operations = operations.map(|op| op_of(op, body, count, &mut conditions));
        let mut operations = operations.collect::<Result<Vec<_>, Problem>>()?;
        if let Some(assertion) = assertion::of(conditions) {
            operations.insert(0, assertion);
        }
        Ok::<_, Problem>(operations)
    };
    let then = branch(parsed.then)?;
    let otherwise = branch(parsed.otherwise)?;
    if *count > TXN_OPERATIONS_MAX {
        return Err(Problem::new(
            Code::TooManyOperations,
            format!("a transaction may have at most {TXN_OPERATIONS_MAX} operations and compares"),
        ));
    }
    Ok(Txn {
        compares,
        then,
        otherwise,
    })
}

fn span_of(span: TxnSpan<'_>, body: &Bytes) -> Result<Span, Problem> {
    let Some(prefix) = span.prefix else {
        return Ok(Span {
            start: key_of(span.key, span.key64, body)?,
            ..Span::default()
        });
    };
    if span.key.is_some() || span.key64.is_some() {
        return Err(Problem::new(
            Code::KeyEmpty,
            "`key` and `prefix` are mutually exclusive",
        ));
    }
    let start = value::bytes(prefix, body);
    Ok(Span {
        end: prefix_end(&start).unwrap_or_default(),
        start,
        range: true,
        ..Span::default()
    })
}

fn compare_of(compare: TxnCompare<'_>, body: &Bytes) -> Result<Compare, Problem> {
    let span = span_of(
        TxnSpan {
            key: compare.key,
            key64: compare.key64,
            prefix: compare.prefix,
            ..TxnSpan::default()
        },
        body,
    )?;
    let is = compare.is.unwrap_or(Is::Equal);
    let targets = [
        compare.version.map(Target::Version),
        compare.create_revision.map(Target::CreateRevision),
        compare.revision.map(Target::ModRevision),
        compare.number.map(Target::Number),
        compare.count.map(Target::Count),
    ];
    let mut targets: Vec<Target> = targets.into_iter().flatten().collect();
    // If another target is given, `null` means that `value` is omitted.
    let value = compare.value.as_deref();
    let value = value.filter(|value| targets.is_empty() || value.get() != "null");
    if value.is_some() || compare.value64.is_some() {
        let named = compare.content_type.as_ref().map(|text| &*text.0);
        let is_exact = compare.value64.is_some() || matches!(is, Is::Less | Is::Greater);
        let (value, content_type) = value::of((value, compare.value64), named, body)?;
        let is_json = !is_exact && media::kind(content_type) == media::MediaKind::Json;
        targets.push(match is_json {
            true => Target::Json(value),
            false => Target::Value(value),
        });
    }
    let mut targets = targets.into_iter();
    let (Some(target), None) = (targets.next(), targets.next()) else {
        return Err(invalid(
            "a compare needs exactly one of version, revision, create_revision, number, count and value",
        ));
    };
    let relation = match is {
        Is::Equal => Relation::Equal,
        Is::NotEqual => Relation::NotEqual,
        Is::Less => Relation::Less,
        Is::Greater => Relation::Greater,
    };
    Ok(Compare {
        span: Some(span),
        relation: relation as i32,
        target: Some(target),
    })
}

/// Returns the span of an operation, and adds the operation's conditions to those of its branch.
fn conditional_span(
    given: TxnSpan<'_>,
    body: &Bytes,
    conditions: &mut Vec<Compare>,
) -> Result<Span, Problem> {
    let not_newer = |at: i64| (Relation::Less, Target::ModRevision(at.saturating_add(1)));
    let equal = |target: Target| (Relation::Equal, target);
    let wanted = [
        given.revision.filter(|at| *at > 0).map(not_newer),
        given.if_revision.map(|at| match given.prefix.is_some() {
            true => not_newer(at),
            false => equal(Target::ModRevision(at)),
        }),
        given.if_version.map(Target::Version).map(equal),
        (given.if_absent == Some(true)).then_some(equal(Target::Count(0))),
    ];
    let span = span_of(given, body)?;
    for (relation, target) in wanted.into_iter().flatten() {
        conditions.push(Compare {
            span: Some(span.clone()),
            relation: relation as i32,
            target: Some(target),
        });
    }
    Ok(span)
}

fn op_of(
    op: TxnOperation<'_>,
    body: &Bytes,
    count: &mut usize,
    conditions: &mut Vec<Compare>,
) -> Result<Operation, Problem> {
    *count += 1;
    let kind = match op {
        TxnOperation::Put(put) => TxnOp::Place(place_of(put, body)?),
        TxnOperation::Get(mut span) => {
            let revision = span.revision.take().unwrap_or(0);
            TxnOp::Range(RangeRead {
                span: Some(conditional_span(span, body, conditions)?),
                revision: revision.clamp(0, assertion::NEVER - 1),
                ..RangeRead::default()
            })
        }
        TxnOperation::Delete(span) => TxnOp::Remove(Remove {
            span: Some(conditional_span(span, body, conditions)?),
            ..Remove::default()
        }),
        TxnOperation::Increment(change) => number_of(change, By::Add, body)?,
        TxnOperation::Min(change) => number_of(change, By::Min, body)?,
        TxnOperation::Max(change) => number_of(change, By::Max, body)?,
        TxnOperation::Append(append) => TxnOp::Change(Change {
            key: key_of(append.key, append.key64, body)?,
            previous: false,
            by: Some(By::Append(value::bytes(append.text, body))),
        }),
        TxnOperation::Txn(inner) => TxnOp::Txn(txn_of(inner, body, count)?),
    };
    Ok(kind.into())
}

fn number_of(change: TxnNumber<'_>, by: fn(i64) -> By, body: &Bytes) -> Result<TxnOp, Problem> {
    Ok(TxnOp::Change(Change {
        key: key_of(change.key, change.key64, body)?,
        previous: false,
        by: Some(by(change.by)),
    }))
}

fn place_of(put: TxnPut<'_>, body: &Bytes) -> Result<Place, Problem> {
    let key = key_of(put.key, put.key64, body)?;
    let named = put.content_type.as_ref().map(|text| &*text.0);
    let (value, content_type) = value::of((put.value.as_deref(), put.value64), named, body)?;
    let lease = put.lease.as_ref().map(|text| lease::id(&text.0));
    Ok(Place {
        key,
        put: Some(shard::Put {
            value,
            content_type: content_type.to_owned(),
            lease: lease.transpose()?.unwrap_or(0),
            ..shard::Put::default()
        }),
        ..Place::default()
    })
}

pub(super) fn impossible(problem: &shard::Problem) -> Problem {
    let why = match problem.kind() {
        ProblemKind::None => "the operation cannot be executed",
        ProblemKind::KeyNotFound => "the key does not exist",
        ProblemKind::NotAnInteger => "the value is not a decimal 64-bit integer",
        ProblemKind::Overflow => "the result overflows a 64-bit integer",
        ProblemKind::TooLarge => "the resulting value is too large",
        ProblemKind::Compacted => "the revision is compacted",
        ProblemKind::FutureRevision => "the revision has not been granted yet",
        ProblemKind::LeaseNotFound | ProblemKind::LeaseNotOpen => "the lease does not exist",
        ProblemKind::LeaseExists => "the lease already exists",
        ProblemKind::LeaseHasKeys => "the lease has other keys",
        ProblemKind::TooManyKeys => "the operation touches too many keys",
        ProblemKind::TooManyBytes => {
            "the transaction reads and replaces too many bytes; the limit is lower while a disk is nearly full"
        }
        ProblemKind::Znode => NODE_OF_TREE,
        ProblemKind::DependsOnWay => {
            "the operation depends on a write in a nested transaction, which is not supported across groups"
        }
    };
    let code = match problem.kind() {
        ProblemKind::LeaseNotFound | ProblemKind::LeaseNotOpen => Code::LeaseNotFound,
        ProblemKind::Compacted => Code::Compacted,
        ProblemKind::FutureRevision => Code::FutureRevision,
        _ => Code::Impossible,
    };
    Problem::new(code, format!("operation {}: {why}", problem.operation))
}

fn write_done(object: &mut ObjectWriter<'_>, txn: &Txn, done: &TxnDone) {
    let mut path = done.path.iter().copied();
    let mut responses = done.responses.iter();
    write_branch(object, txn, done.revision, &mut path, &mut responses);
    object.number("revision", done.revision);
    if done.forgotten {
        object.boolean("results_forgotten", true);
    }
}

type OpResults<'a> = std::slice::Iter<'a, shard::OpResponse>;

fn write_branch(
    object: &mut ObjectWriter<'_>,
    txn: &Txn,
    revision: u64,
    path: &mut dyn Iterator<Item = bool>,
    responses: &mut OpResults<'_>,
) {
    let succeeded = path.next().unwrap_or(false);
    object.boolean("succeeded", succeeded);
    let mut operations: &[Operation] = if succeeded { &txn.then } else { &txn.otherwise };
    if let Some(requested) = assertion::strip(operations) {
        operations = requested;
        path.next();
    }
    object.objects(
        "results",
        operations,
        |result, operation| match &operation.operation {
            Some(TxnOp::Txn(inner)) => json::object(result.field("txn"), |nested| {
                write_branch(nested, inner, revision, path, responses);
            }),
            Some(kind) => {
                let response = responses
                    .next()
                    .and_then(|response| response.response.as_ref());
                write_response(result, kind, response, revision);
            }
            None => {}
        },
    );
}

fn write_response(
    result: &mut ObjectWriter<'_>,
    requested: &TxnOp,
    did: Option<&TxnOpResponse>,
    revision: u64,
) {
    match (requested, did) {
        (TxnOp::Place(place), Some(TxnOpResponse::Placed(_))) => {
            let mut put = ObjectWriter::begin(result.field("put"));
            put.key(&place.key);
            put.number("revision", revision);
            put.end();
        }
        (_, Some(TxnOpResponse::Removed(removed))) => {
            let mut delete = ObjectWriter::begin(result.field("delete"));
            delete.number("deleted", removed.count);
            delete.end();
        }
        (_, Some(TxnOpResponse::Ranged(ranged))) => {
            let mut get = ObjectWriter::begin(result.field("get"));
            get.number("count", ranged.count);
            let items = ranged.items.iter();
            let items = items.filter_map(|item| Some((&item.key, item.record.as_ref()?)));
            json::array(get.field("items"), items, |out, (key, record)| {
                kv::write_record(out, key, record);
            });
            get.end();
        }
        (TxnOp::Change(change), Some(TxnOpResponse::Changed(changed))) => {
            if let Some(record) = &changed.record {
                kv::write_record(result.field("changed"), &change.key, record);
            }
        }
        (_, _) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::round_trip::{items, parsed};

    #[test]
    fn unknown_fields_of_nested_operations_are_named_or_refused() {
        let operation = operations().remove(0);
        let shapes = operation.serving.contract.body.expect("a span is open");
        for (operation, expected) in [
            (r#"{"put": {"value": {"dry_run": true}}}"#, Some("")),
            (r#"{"get": {"key": "a", "dry_run": true}}"#, Some("dry_run")),
            (
                r#"{"delete": {"dry_run": false, "a\n": 1}}"#,
                Some("dry_run a?"),
            ),
            (r#"{"delete": {"key": "a", "dry_run": true}}"#, None),
            (r#"{"delete": {"if_value": 0}}"#, None),
        ] {
            let body = format!(r#"{{"if": null, "else": [{{"txn": {{"then": [{operation}]}}}}]}}"#);
            let names = shapes.unknown_fields(body.as_bytes(), true).ok();
            let names = names.map(|names| names.join(" "));
            assert_eq!(names.as_deref(), expected, "{operation}");
        }
    }

    #[test]
    fn results_match_their_type() {
        let body = r#"{"then": [{"put": {"key": "a", "value": 1}}, {"delete": {"key": "b"}},
            {"txn": {"else": [{"get": {"prefix": ""}}, {"increment": {"key": "c", "by": 1}}]}}]}"#;
        let txn = parse(&Bytes::from(body)).expect("a transaction");
        let responses = [
            TxnOpResponse::Placed(shard::Placed::default()),
            TxnOpResponse::Removed(shard::Removed::default()),
            TxnOpResponse::Ranged(shard::Ranged {
                items: items(),
                ..shard::Ranged::default()
            }),
            TxnOpResponse::Changed(shard::Changed {
                record: items().remove(0).record,
                previous: None,
            }),
        ];
        let responses = responses.map(|it| shard::OpResponse { response: Some(it) });
        for (responses, forgotten) in [(Vec::from(responses), false), (Vec::new(), true)] {
            let done = TxnDone {
                path: vec![true, false],
                responses,
                forgotten,
                ..TxnDone::default()
            };
            let mut out = Vec::new();
            json::object(&mut out, |object| write_done(object, &txn, &done));
            let results = parsed::<shown::TxnDone>(&out).results;
            let nested = results[2].txn.as_ref().expect("a nested transaction");
            assert_eq!(nested.results[1].changed.is_none(), forgotten);
        }
    }
}
