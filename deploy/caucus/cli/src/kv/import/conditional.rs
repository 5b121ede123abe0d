//! The transactions that retry a line without overwriting another client's write. A batch takes no idempotency key.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::super::lines::ImportLine;
use crate::endpoints::Ask;
use crate::request::post;

const PATH: &str = "/v1/txn";

#[derive(Deserialize)]
struct PutLine {
    put: KeyFields,
}

#[derive(Deserialize, Serialize)]
struct KeyFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key64: Option<String>,
}

/// Returns a request whose `revision` is at least that of every completed write, and below that of every later one. The
/// request needs only the group of the line's key.
pub(super) fn read_revision(line: &ImportLine) -> Ask {
    post(PATH, json!({ "if": [is_older(line, 1)] })).repeatable()
}

/// Returns a request that writes the line unless its key was written after `revision`. Such a write is either an earlier
/// attempt for the line, or a concurrent write that counts as the later one. The line is complete in both cases.
pub(super) fn put_unless_written(line: &ImportLine, revision: u64) -> Ask {
    let (compare, put) = (is_older(line, revision.saturating_add(1)), &line.operation);
    post(PATH, format!("{{\"if\":[{compare}],\"then\":[{put}]}}"))
}

fn is_older(line: &ImportLine, revision: u64) -> Value {
    let operation: PutLine = serde_json::from_str(&line.operation).expect("a line is a put");
    let mut compare = json!(operation.put);
    (compare["is"], compare["revision"]) = ("<".into(), revision.into());
    compare
}
