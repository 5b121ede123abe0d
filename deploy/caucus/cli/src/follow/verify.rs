//! `caucus follow verify`: compares all keys with the source's, in parts, at one revision.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{Query, get};
use crate::terminal::progress;

/// The time that a part may take beyond the request timeout.
const PART_WAIT: Duration = Duration::from_secs(120);
/// The maximum number of differences that the result lists.
const LISTED_MAX: usize = 100;

#[derive(Deserialize)]
struct ComparedPart {
    revision: u64,
    keys: u64,
    different: u64,
    differences: Vec<Value>,
    cursor: Option<String>,
    /// Release 0.4.0 lacks this field.
    #[serde(default)]
    warnings: Vec<String>,
}

pub(super) async fn run(target: &ClientArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let bar = progress::start("{spinner} comparing, {human_pos} keys, {elapsed}", None);
    let (mut revision, mut cursor): (Option<u64>, Option<String>) = (None, None);
    let (mut keys, mut different, mut differences) = (0, 0, Vec::new());
    let warnings = loop {
        let query = Query("/v1/follow/verify".to_owned()).with("revision", revision);
        let request = get(query.with("cursor", cursor).0).wait(PART_WAIT);
        let part = serde_json::from_value::<ComparedPart>(endpoints.send_for_json(&request).await?);
        let part =
            part.map_err(|error| Fatal::failed(format!("the response is invalid: {error}")))?;
        (keys, different) = (keys + part.keys, different + part.different);
        differences.extend(part.differences);
        differences.truncate(LISTED_MAX);
        bar.set_position(keys);
        (revision, cursor) = (Some(part.revision), part.cursor);
        if cursor.is_none() {
            break part.warnings;
        }
    };
    drop(bar);
    let result = json!({ "revision": revision, "keys": keys, "different": different, "differences": differences, "warnings": warnings });
    target.output.print(&result)?;
    (different == 0).then_some(()).ok_or(Fatal::silent(1))
}
