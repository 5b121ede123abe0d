//! `caucus follow verify`: compares all keys with the source's, in parts, at one revision.

use std::time::Duration;

use caucus_http_types::follow::{ComparedPart, FollowDifference};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::client_args::ClientArgs;
use crate::fatal::Fatal;
use crate::request::{Query, get};
use crate::terminal::progress;

/// The time that a part may take beyond the request timeout.
const PART_WAIT: Duration = Duration::from_secs(120);
/// The maximum number of differences that the result lists.
const LISTED_MAX: usize = 100;

/// The output: the sum of all parts. The command uses `Value` for `D`, which keeps unknown fields.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Comparison<D = FollowDifference> {
    pub(crate) differences: Vec<D>,
    pub(crate) different: u64,
    pub(crate) keys: u64,
    pub(crate) revision: u64,
    pub(crate) warnings: Vec<String>,
}

pub(super) async fn run(target: &ClientArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let bar = progress::start("{spinner} comparing, {human_pos} keys, {elapsed}", None);
    let (mut revision, mut cursor): (Option<u64>, Option<String>) = (None, None);
    let mut total = Comparison::<Value>::default();
    loop {
        let query = Query("/v1/follow/verify".to_owned()).with("revision", revision);
        let request = get(query.with("cursor", cursor).0).wait(PART_WAIT);
        let part: ComparedPart<Value> = endpoints.read(&endpoints.send(&request).await?)?;
        total.keys += part.keys;
        total.different += part.different;
        total.differences.extend(part.differences);
        total.differences.truncate(LISTED_MAX);
        (total.revision, total.warnings) = (part.revision, part.warnings);
        bar.set_position(total.keys);
        (revision, cursor) = (Some(part.revision), part.cursor);
        if cursor.is_none() {
            break;
        }
    }
    drop(bar);
    target.output.print(&total)?;
    (total.different == 0).then_some(()).ok_or(Fatal::silent(1))
}
