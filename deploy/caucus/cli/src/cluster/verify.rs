//! `caucus group verify`: compares the data of a group's replicas.

use hyper::Method;
use serde_json::{Value, json};

use super::POLL_INTERVAL;
use super::progress::MoveProgressBar;
use crate::client_args::ClientArgs;
use crate::endpoints::Ask;
use crate::fatal::Fatal;
use crate::request::get;
use crate::terminal::items;

/// The number of consecutive polls without a running check or a new result after which the check counts as interrupted.
const IDLE_POLLS_MAX: u32 = 20;

/// Options of `caucus group verify`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  caucus group verify\n  caucus group verify 3 -o json")]
pub struct VerifyArgs {
    /// The group ID; 0 for the placement group. By default, all groups are checked in turn.
    group: Option<u32>,
}

/// A row of the output.
#[derive(serde::Serialize)]
struct VerifiedGroup {
    group: u64,
    result: Value,
    index: Value,
    detail: Value,
}

/// Prints one result for each group, and fails unless all are consistent.
pub(super) async fn run(args: VerifyArgs, target: &ClientArgs) -> Result<(), Fatal> {
    let groups: Vec<u64> = match args.group {
        Some(group) => vec![group.into()],
        None => {
            let listed = target.fetch(&get("/v1/groups")).await?;
            let listed = listed.as_array().into_iter().flatten();
            let ids = listed.filter_map(|group| group["group"].as_u64());
            std::iter::once(0).chain(ids).collect()
        }
    };
    let mut progress = MoveProgressBar::of("groups");
    let mut results = Vec::new();
    for &group in &groups {
        progress.show((groups.len() - results.len()) as u64, &Value::Null);
        let check = verify(target, group).await?;
        results.push(VerifiedGroup {
            group,
            result: check["result"].clone(),
            index: check["index"].clone(),
            detail: check["detail"].clone(),
        });
    }
    drop(progress);
    let failed = results.iter().filter(|it| it.result != "consistent");
    let failed = failed.count();
    target.output.print(&results)?;
    match failed {
        0 => Ok(()),
        _ => Err(Fatal::failed(format!(
            "{failed} of {} groups did not pass the check",
            groups.len()
        ))),
    }
}

/// Starts a check and waits for its result.
async fn verify(target: &ClientArgs, group: u64) -> Result<Value, Fatal> {
    let endpoints = target.cluster.connect()?;
    let incomplete = |detail: String| json!({ "result": "incomplete", "detail": detail });
    let start = Ask::new(Method::POST, format!("/v1/groups/{group}/verify")).repeatable();
    let before = match endpoints.send_for_json(&start).await {
        Ok(before) => before,
        Err(error) if error.is_retryable() => return Ok(incomplete(error.to_string())),
        Err(error) => return Err(error.into()),
    };
    let (status, mut idle_polls) = (get(format!("/v1/groups/{group}/consistency")), 0);
    while idle_polls < IDLE_POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        idle_polls += 1;
        match endpoints.send_for_json(&status).await {
            Ok(now) if now["running"] == true => idle_polls = 0,
            Ok(now) => {
                if let Some(check) = new_result(&now, &before) {
                    return Ok(check.clone());
                }
            }
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(incomplete(
        "the group's leader stopped during the check".to_owned(),
    ))
}

/// Returns the result of the check that the response `started` has accepted. Only the nodes that run the check count,
/// because another replica can have the result of an earlier check that the leader has missed.
fn new_result<'a>(now: &'a Value, started: &Value) -> Option<&'a Value> {
    if !(now["nodes"].is_array() && started["nodes"].is_array()) {
        // An earlier release reports only the latest result of all nodes.
        return Some(&now["last"]).filter(|check| is_later(check, &started["last"]));
    }
    let is_new = |node: &&Value| {
        let mut leaders = items(&started["nodes"]).iter();
        leaders.any(|it| it["node"] == node["node"] && is_later(&node["last"], &it["last"]))
    };
    let nodes = items(&now["nodes"]).iter().filter(is_new);
    let checks = nodes.map(|node| &node["last"]);
    checks.max_by_key(|check| (check["index"].as_u64(), check["time_ms"].as_u64()))
}

/// Whether a check follows another. Without the leader, a poll can return an older result. Either field suffices, because a
/// recovery can lower the index, and clocks differ.
fn is_later(check: &Value, previous: &Value) -> bool {
    let has_grown = |name: &str| check[name].as_u64() > previous[name].as_u64();
    has_grown("index") || has_grown("time_ms")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_result_does_not_end_the_check() {
        let check = |index: u64, time_ms: u64| json!({ "index": index, "time_ms": time_ms });
        for old in [Value::Null, check(4, 4), check(5, 5)] {
            assert!(!is_later(&old, &check(5, 5)), "{old}");
        }
        for new in [check(6, 4), check(0, 6)] {
            assert!(is_later(&new, &check(5, 5)), "{new}");
            assert!(is_later(&new, &Value::Null), "{new}");
        }
    }
}
