//! The field `about` of an audit line: the keys, ranges and leases of a request, within a size limit.

use std::slice::Iter;

use caucus_api::limits::KEY_BYTES_MAX;
use caucus_api::shard::{OpResponse, Span, Txn, TxnDone, Znodes, ZnodesDone};
use caucus_api::{TxnOp, TxnOpResponse, ZnodeStepKind, znode};
use serde_json::{Value, json};

use crate::json::name;

/// The maximum size of a line's subjects, unless it has only one. The longest subject takes about 48 KiB.
const PART_BYTES_MAX: usize = 16 << 10;
/// The maximum number of subjects of a request that changed nothing.
const SUMMARY_SUBJECTS_MAX: usize = 20;
/// The maximum length of each name of a request that changed nothing.
const SUMMARY_NAME_BYTES_MAX: usize = 256;

/// Returns keys as JSON.
pub(crate) fn keys<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Value {
    keys.map(key).collect()
}

/// Sets a field to a name. Only a name that is too long for a key is truncated.
fn set_name(subject: &mut Value, field: &str, bytes: &[u8]) {
    name(subject, field, &bytes[..bytes.len().min(KEY_BYTES_MAX)]);
    if bytes.len() > KEY_BYTES_MAX {
        subject["truncated"] = true.into();
    }
}

fn key(key: &[u8]) -> Value {
    let mut named = json!({});
    set_name(&mut named, "key", key);
    named
}

pub(super) fn range(start: &[u8], end: &[u8]) -> Value {
    let mut named = json!({});
    set_name(&mut named, "from", start);
    if !end.is_empty() {
        set_name(&mut named, "to", end);
    }
    named
}

fn span(span: &Span) -> Value {
    match span.range {
        true => range(&span.start, &span.end),
        false => key(&span.start),
    }
}

/// Returns the subjects that any branch of a transaction may write, or null if there are none.
pub(crate) fn written(txn: &Txn) -> Value {
    let mut found = Vec::new();
    collect(txn, &mut [].iter(), &mut [].iter(), &mut found);
    match found.is_empty() {
        true => Value::Null,
        false => found.into(),
    }
}

/// Returns the subjects of the executed writes.
pub(super) fn executed(txn: &Txn, done: &TxnDone) -> Value {
    let mut found = Vec::new();
    collect(
        txn,
        &mut done.path.iter(),
        &mut done.responses.iter(),
        &mut found,
    );
    found.into()
}

/// Follows `path`, or takes both branches if it is empty.
fn collect(
    txn: &Txn,
    path: &mut Iter<'_, bool>,
    responses: &mut Iter<'_, OpResponse>,
    found: &mut Vec<Value>,
) {
    let held = path.next().copied();
    let then = txn.then.iter().filter(|_| held != Some(false));
    let otherwise = txn.otherwise.iter().filter(|_| held != Some(true));
    for operation in then.chain(otherwise) {
        let response = match &operation.operation {
            Some(TxnOp::Txn(_)) => None,
            Some(_) | None => responses.next().and_then(|it| it.response.as_ref()),
        };
        match (&operation.operation, response) {
            (Some(TxnOp::Place(place)), _) => found.push(key(&place.key)),
            (Some(TxnOp::Change(change)), _) => found.push(key(&change.key)),
            (Some(TxnOp::Sequence(next)), Some(TxnOpResponse::Sequenced(done))) => {
                found.extend([key(&done.key), key(&next.counter)]);
            }
            (Some(TxnOp::Sequence(next)), _) => {
                found.extend([key(&next.prefix), key(&next.counter)])
            }
            (Some(TxnOp::Remove(remove)), _) => found.extend(remove.span.as_ref().map(span)),
            (Some(TxnOp::Znodes(request)), Some(TxnOpResponse::Znodes(done))) => {
                znodes(request, done, found)
            }
            (Some(TxnOp::Znodes(request)), _) => znodes(request, &ZnodesDone::default(), found),
            (Some(TxnOp::Lease(step)), _) => found.push(json!({ "lease": step.id.to_string() })),
            (Some(TxnOp::Txn(inner)), _) => collect(inner, path, responses, found),
            (Some(TxnOp::Range(_)) | None, _) => {}
        }
    }
}

/// A refused request has written nothing, so only the step that caused the refusal is listed.
fn znodes(request: &Znodes, done: &ZnodesDone, found: &mut Vec<Value>) {
    for (at, step) in request.steps.iter().enumerate() {
        let mut subject = match done.done.get(at).filter(|did| !did.path.is_empty()) {
            Some(created) => key(&znode::key(&request.root, &created.path)),
            None => key(&znode::key_of_step(&request.root, step)),
        };
        if done.refusal == 0 && step.kind() != ZnodeStepKind::Check {
            found.push(subject);
        } else if done.refusal != 0 && at == done.refused as usize {
            subject["refused"] = true.into();
            found.push(subject);
        }
    }
}

/// Shortens the line of a request that changed nothing.
pub(super) fn summarize(line: &mut Value) {
    truncate(line, SUMMARY_SUBJECTS_MAX, SUMMARY_NAME_BYTES_MAX);
}

fn truncate(line: &mut Value, items_max: usize, bytes_max: usize) {
    if line
        .get_mut("about")
        .is_some_and(|about| shorten(about, items_max, bytes_max))
    {
        line["truncated"] = true.into();
    }
}

/// Returns whether anything was removed.
fn shorten(value: &mut Value, items_max: usize, bytes_max: usize) -> bool {
    let mut is_cut = false;
    match value {
        Value::String(text) => {
            is_cut = text.len() > bytes_max;
            text.truncate(text_prefix(text, bytes_max).len());
        }
        Value::Array(items) => {
            is_cut = items.len() > items_max;
            items.truncate(items_max);
            for item in items {
                is_cut |= shorten(item, items_max, bytes_max);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                is_cut |= shorten(field, items_max, bytes_max);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    is_cut
}

/// Returns the whole characters among the first bytes of a text.
pub(crate) fn text_prefix(text: &str, bytes_max: usize) -> &str {
    let mut ends = (0..=bytes_max.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Distributes the subjects of a change over as many lines as they need.
pub(super) fn split(mut line: Value) -> Vec<Value> {
    let Some(Value::Array(subjects)) = line.get_mut("about") else {
        truncate(&mut line, 1000, 2 * KEY_BYTES_MAX);
        return vec![line];
    };
    if subjects.len() <= 1 {
        return vec![line];
    }
    let (mut parts, mut bytes) = (Vec::<Vec<Value>>::new(), 0);
    for subject in std::mem::take(subjects) {
        let more = subject.to_string().len() + 1;
        bytes += more;
        match parts.last_mut() {
            Some(part) if bytes <= PART_BYTES_MAX => part.push(subject),
            Some(_) | None => {
                bytes = more;
                parts.push(vec![subject]);
            }
        }
    }
    let count = parts.len();
    let lines = parts.into_iter().enumerate().map(|(at, part)| {
        let mut line = line.clone();
        line["about"] = part.into();
        if count > 1 {
            line["part"] = (at + 1).into();
            line["parts"] = count.into();
        }
        line
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use caucus_api::ZnodeRefusal;
    use caucus_api::shard::{Sequence, Sequenced, ZnodeDone, ZnodeStep};
    use caucus_api::txn::TxnBuilder;

    use super::*;

    #[test]
    fn only_executed_writes_are_listed_with_their_real_keys() {
        let create = TxnOp::Znodes(Znodes {
            root: znode::root("t"),
            steps: vec![ZnodeStep {
                kind: ZnodeStepKind::Create as i32,
                path: "/q".into(),
                ..ZnodeStep::default()
            }],
            ..Znodes::default()
        });
        let sequence = Sequence {
            counter: "/n".into(),
            ..Sequence::default()
        };
        let inner = TxnBuilder::new()
            .sequence(sequence)
            .otherwise()
            .remove(&"/b".into());
        let txn = TxnBuilder::new()
            .remove(&"/a".into())
            .otherwise()
            .operation(TxnOp::Txn(inner.build()));
        let txn = txn.operation(create.clone()).operation(create).grant(7, 1);
        let created = ZnodeDone {
            path: "/q1".into(),
            ..ZnodeDone::default()
        };
        let responses = [
            TxnOpResponse::Sequenced(Sequenced {
                key: "/m5".into(),
                first: 5,
            }),
            TxnOpResponse::Znodes(ZnodesDone {
                done: vec![created],
                ..ZnodesDone::default()
            }),
            TxnOpResponse::Znodes(ZnodesDone {
                refusal: ZnodeRefusal::NoRight as i32,
                ..ZnodesDone::default()
            }),
        ];
        let done = TxnDone {
            path: vec![false, true],
            responses: responses.map(|it| OpResponse { response: Some(it) }).into(),
            ..TxnDone::default()
        };
        let expected = json!([
            { "key": "/m5" },
            { "key": "/n" },
            { "key": "/@zk/t/q1" },
            { "key": "/@zk/t/q", "refused": true },
            { "lease": "7" },
        ]);
        assert_eq!(executed(&txn.build(), &done), expected);
    }

    #[test]
    fn lines_are_bounded_and_a_change_keeps_all_keys() {
        let long = vec![1; 100_000];
        let mut all = vec![range(&long, &long)];
        all.extend((0..3000).map(|number: u32| key(number.to_string().as_bytes())));
        let lines = split(json!({ "about": all }));
        assert!(lines.iter().all(|line| line.to_string().len() < 64 << 10));
        assert!(
            lines
                .iter()
                .flat_map(|line| line["about"].as_array().unwrap())
                .eq(&all)
        );
        for about in [json!(all), json!("€".repeat(10_000))] {
            let mut line = json!({ "about": about });
            summarize(&mut line);
            assert!(line.to_string().len() < 4 << 10);
            assert_eq!(line["truncated"], true);
        }
    }
}
