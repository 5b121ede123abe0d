//! `caucus group verify`: compares the data of a group's replicas.

use caucus_http_types::cluster::{
    Consistency, ConsistencyCheck, ConsistencyResult, GroupInfo, NodeConsistency,
};
use hyper::Method;

use super::progress::MoveProgressBar;
use super::{POLL_INTERVAL, fetch};
use crate::client_args::ClientArgs;
use crate::endpoints::ApiRequest;
use crate::fatal::Fatal;
use crate::request::get;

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
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct VerifiedGroup {
    pub(crate) group: u32,
    pub(crate) result: ConsistencyResult,
    pub(crate) index: Option<u64>,
    pub(crate) detail: String,
}

/// Prints one result for each group, and fails unless all are consistent.
pub(super) async fn run(args: VerifyArgs, target: &ClientArgs) -> Result<(), Fatal> {
    let groups: Vec<u32> = match args.group {
        Some(group) => vec![group],
        None => {
            let listed: Vec<GroupInfo> = fetch(target, "/v1/groups").await?;
            let ids = listed.iter().map(|it| it.group);
            std::iter::once(0).chain(ids).collect()
        }
    };
    let mut progress = MoveProgressBar::of("groups");
    let mut results = Vec::new();
    for &group in &groups {
        progress.show((groups.len() - results.len()) as u64, None);
        results.push(verify(target, group).await?);
    }
    drop(progress);
    let failed = results
        .iter()
        .filter(|it| it.result != ConsistencyResult::Consistent);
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
async fn verify(target: &ClientArgs, group: u32) -> Result<VerifiedGroup, Fatal> {
    let endpoints = target.cluster.connect()?;
    let incomplete = |detail| VerifiedGroup {
        group,
        result: ConsistencyResult::Incomplete,
        index: None,
        detail,
    };
    let start = ApiRequest::new(Method::POST, format!("/v1/groups/{group}/verify")).repeatable();
    let before = match endpoints.send_for::<Consistency>(&start).await {
        Ok(before) => before,
        Err(error) if error.is_retryable() => return Ok(incomplete(error.to_string())),
        Err(error) => return Err(error.into()),
    };
    let (status, mut idle_polls) = (get(format!("/v1/groups/{group}/consistency")), 0);
    while idle_polls < IDLE_POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        idle_polls += 1;
        match endpoints.send_for::<Consistency>(&status).await {
            Ok(now) if now.running => idle_polls = 0,
            Ok(now) => {
                if let Some(check) = new_result(&now, &before).cloned() {
                    return Ok(VerifiedGroup {
                        group,
                        result: check.result,
                        index: Some(check.index),
                        detail: check.detail,
                    });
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
fn new_result<'a>(now: &'a Consistency, started: &Consistency) -> Option<&'a ConsistencyCheck> {
    let nodes = now.nodes.as_ref()?;
    let leaders = started.nodes.as_ref()?;
    let new_check = |node: &'a NodeConsistency| {
        let leader = leaders.iter().find(|it| it.node == node.node)?;
        node.last
            .as_ref()
            .filter(|check| is_later(check, leader.last.as_ref()))
    };
    let checks = nodes.iter().filter_map(new_check);
    checks.max_by_key(|check| (check.index, check.time_ms))
}

/// Whether a check follows another. Without the leader, a poll can return an older result. Either field suffices, because a
/// recovery can lower the index, and clocks differ.
fn is_later(check: &ConsistencyCheck, previous: Option<&ConsistencyCheck>) -> bool {
    previous.is_none_or(|previous| check.index > previous.index || check.time_ms > previous.time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_result_does_not_end_the_check() {
        let check = |index: u64, time_ms: u64| ConsistencyCheck {
            index,
            time_ms,
            ..ConsistencyCheck::default()
        };
        for old in [check(4, 4), check(5, 5)] {
            assert!(!is_later(&old, Some(&check(5, 5))), "{old:?}");
        }
        for new in [check(6, 4), check(0, 6)] {
            assert!(is_later(&new, Some(&check(5, 5))), "{new:?}");
            assert!(is_later(&new, None), "{new:?}");
        }
    }
}
