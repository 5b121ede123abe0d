//! `caucus follow promote`: describes the promotion, asks for confirmation, and requests it exactly once.

use std::time::Duration;

use caucus_http_types::follow::{FollowPhase, FollowSourceKind, FollowStatus, PromotionBody};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, SERVER_WAIT, send_for_status, status_request};
use crate::client_args::ClientArgs;
use crate::endpoints::{ApiRequest, Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::notice;
use crate::output::{OutputFormat, print_preview};
use crate::request::{body, post};
use crate::terminal::{progress, prompt};

/// The phases in which the outcome of a promotion is open.
const RUNNING: [FollowPhase; 4] = [
    FollowPhase::Promoting,
    FollowPhase::Aborting,
    FollowPhase::Forcing,
    FollowPhase::Opening,
];
/// The longest wait without an explicit timeout. The server's own limit of one hour restarts with each placement leader.
const WAIT_MAX: Duration = Duration::from_secs(2 * 3600);

/// Options of `caucus follow promote`.
#[derive(Debug, clap::Args)]
pub struct PromoteArgs {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Take over without the source, and fence it as soon as it responds. The changes that this cluster lacks are lost.
    #[arg(long)]
    force: bool,
    /// Proceed although clients are connected to etcd. Their writes fail afterwards, and their reads are stale.
    #[arg(long)]
    ignore_clients: bool,
}

pub(super) async fn run(args: PromoteArgs, target: &ClientArgs) -> Result<(), Fatal> {
    let endpoints = target.cluster.connect()?;
    let before = follower_status(&endpoints, !args.yes).await?;
    if before.kind == Some(FollowSourceKind::Caucus) {
        notice!(
            "A promotion drops the primary's history holds and ZooKeeper sessions, and a forced one also its idempotency keys."
        );
    }
    if !args.yes || args.force {
        notice!("{}", plan(&before, args.force));
    }
    if !args.yes {
        confirm(&endpoints, &before, "confirm the promotion with --yes").await?;
    }
    let options = PromotionBody {
        force: Some(args.force),
        ignore_clients: Some(args.ignore_clients),
    };
    let wait = PromotionWait::new(&target.cluster, &before);
    let promoting = take_over(&endpoints, post("/v1/follow/promote", body(&options)), wait);
    let (after, json) = progress::during("promoting", promoting).await?;
    target.output.print(&json)?;
    notice!("{}", advice(&before, &after));
    Ok(())
}

/// Returns the status, and prints it for a preview. Fails on a primary.
pub(super) async fn follower_status(
    endpoints: &Endpoints,
    is_preview: bool,
) -> Result<FollowStatus, Fatal> {
    let request = status_request();
    let (status, json) =
        progress::during("checking the source", send_for_status(endpoints, &request)).await?;
    if status.phase == FollowPhase::Primary {
        return Err(Fatal::failed("this cluster is already a primary"));
    }
    if is_preview {
        print_preview(&json, &OutputFormat::Table.text(&json))?;
    } else {
        super::print_warnings(&status);
    }
    Ok(status)
}

/// Asks for confirmation of a preview. The prompt has no time limit, so the status is read again after it.
pub(super) async fn confirm(
    endpoints: &Endpoints,
    preview: &FollowStatus,
    refusal: &str,
) -> Result<(), Fatal> {
    if prompt("Type `yes` to continue:", refusal)? != "yes" {
        return Err(Fatal::failed("nothing was changed"));
    }
    let request = status_request();
    let status = progress::during("checking the source", endpoints.send_for(&request)).await?;
    match has_same_roles(preview, &status) {
        true => Ok(()),
        false => Err(Fatal::failed(
            "the preview is outdated: this cluster has another source or role now; nothing was changed",
        )),
    }
}

/// Whether two statuses name the same source and successor, with no promotion between them.
fn has_same_roles(before: &FollowStatus, after: &FollowStatus) -> bool {
    before.kind == after.kind
        && before.endpoints == after.endpoints
        && before.successor == after.successor
        && before.promotions == after.promotions
}

/// The wait for the outcome of a promotion, which each sign of progress extends.
pub(super) struct PromotionWait {
    /// The time from the request to the end of the wait.
    duration: Duration,
    duration_max: Duration,
    /// The revision and the copied records in the last status.
    progress: (u64, Option<u64>),
}

impl PromotionWait {
    pub(super) fn new(cluster: &Cluster, before: &FollowStatus) -> PromotionWait {
        PromotionWait {
            duration: SERVER_WAIT,
            duration_max: match cluster.has_explicit_timeout {
                true => cluster.timeout.max(SERVER_WAIT),
                false => WAIT_MAX,
            },
            progress: (before.revision, before.copied_records),
        }
    }

    /// Only the phase `promoting` counts, because no other phase copies data.
    fn observe(&mut self, status: &FollowStatus, elapsed: Duration) {
        let progress = (status.revision, status.copied_records);
        if status.phase == FollowPhase::Promoting && progress != self.progress {
            self.progress = progress;
            self.duration = (elapsed + SERVER_WAIT).min(self.duration_max);
        }
    }
}

/// Sends one request. A second one could start another attempt after an abort, so only the status is read again.
pub(super) async fn take_over(
    endpoints: &Endpoints,
    request: ApiRequest,
    mut wait: PromotionWait,
) -> Result<(FollowStatus, Box<RawValue>), Fatal> {
    let request = request.wait(SERVER_WAIT);
    let started = Instant::now();
    let error = match send_for_status(endpoints, &request).await {
        Ok(status) => return Ok(status),
        Err(error @ Error::NoAnswer { unsent: true, .. }) => return Err(error.into()),
        Err(error) if !error.is_retryable() => return Err(error.into()),
        Err(error) => error,
    };
    loop {
        match send_for_status(endpoints, &status_request()).await {
            Ok((status, json)) if status.phase == FollowPhase::Primary => {
                return Ok((status, json));
            }
            Ok((status, _)) if !RUNNING.contains(&status.phase) => {
                let cause = match status.abort_reason {
                    Some(reason) => format!("the last promotion was aborted: {reason}"),
                    None => error.to_string(),
                };
                return Err(Fatal::failed(format!(
                    "{cause}; the cluster is {}: check `caucus follow status` before another attempt",
                    status.phase
                )));
            }
            Ok((status, _)) => wait.observe(&status, started.elapsed()),
            // The next read may succeed, and the first error describes the promotion.
            Err(_) => {}
        }
        if started.elapsed() >= wait.duration {
            return Err(Fatal::failed(format!(
                "{error}; the promotion was not cancelled, and may still complete"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes what a promotion does, and what it may lose.
fn plan(status: &FollowStatus, is_forced: bool) -> String {
    let (revision, since) = (status.revision, &status.problem_since);
    let effect = match (is_forced, status.kind == Some(FollowSourceKind::Etcd)) {
        (false, true) => "The promotion fences etcd against writes, applies its last changes, and makes this cluster the primary.".to_owned(),
        (false, false) => "The promotion pauses writes, applies the primary's last changes, and reverses the roles.".to_owned(),
        (true, _) => {
            let contact = match (status.source_revision, since) {
                (Some(head), _) => format!("The source still responds, at revision {head}; a planned promotion would lose nothing."),
                (None, None) => "The source's current revision is unknown.".to_owned(),
                (None, Some(since)) => format!("Replication from the source has been failing since {since}."),
            };
            format!("warning: a forced promotion may lose the source's writes after revision {revision}. {contact} {}", effect_on_source(status))
        }
    };
    format!("{effect} Interrupting this command does not cancel the promotion.")
}

/// Describes what a forced promotion does to the other store.
fn effect_on_source(status: &FollowStatus) -> String {
    let urls = status.endpoints.join(", ");
    let action = match status.kind {
        Some(FollowSourceKind::Etcd) => format!("fences etcd at {urls} with the CORRUPT alarm"),
        Some(_) => format!("deposes the primary at {urls}"),
        None if status.phase == FollowPhase::Deposed => {
            return "This cluster deposes its successor at their next contact. If the failover preceded either \
                    cluster's finalized upgrade to 0.5.0, both accept writes. To keep the successor in service, run \
                    `caucus follow detach` instead."
                .to_owned();
        }
        None => {
            return "This cluster deposes the standby that has demoted it at their next contact. If the demotion preceded \
                    either cluster's finalized upgrade to 0.6.0, both may accept writes."
                .to_owned();
        }
    };
    format!(
        "At its next contact, this cluster {action}, unless an unrelated store has replaced it. The source then rejects all \
         writes. To keep the source in service, run `caucus follow detach` instead."
    )
}

/// Returns the next step after a promotion. The new primary may already have discarded its source.
fn advice(before: &FollowStatus, after: &FollowStatus) -> String {
    match (after.diverged_at, before.kind == Some(FollowSourceKind::Etcd)) {
        (None, true) => "Stop all etcd members now, and keep them stopped: etcd rejects writes, but still serves stale reads.".to_owned(),
        (None, false) => "Send writes to this cluster. The former primary becomes its standby.".to_owned(),
        (Some(revision), true) => format!(
            "This cluster has etcd's writes up to revision {revision}. Stop all etcd members now, and keep them stopped: \
             a member that this cluster cannot reach still accepts writes."
        ),
        (Some(revision), false) => format!(
            "This cluster has the former primary's writes up to revision {revision}. Keep clients away from that cluster, \
             which accepts writes until this one reaches it. Then run `caucus follow lost-writes` there, and \
             `caucus follow caucus --discard` to make it a standby."
        ),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use serde_json::{Value, json};

    use super::*;

    fn parsed(status: Value) -> FollowStatus {
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn progress_extends_the_wait_up_to_an_explicit_timeout() {
        for (option, phase, revision, copied, expected_s) in [
            (None, "promoting", 7, Some(4000), 560),
            (None, "promoting", 8, None, 560),
            (None, "promoting", 7, None, 60),
            (None, "opening", 8, None, 60),
            (Some("--timeout=1h"), "promoting", 7, Some(4000), 560),
            (Some("--timeout=9m"), "promoting", 7, Some(4000), 540),
            (Some("--timeout=10s"), "promoting", 7, Some(4000), 60),
        ] {
            let line = ["promote", "--endpoints=http://a:1"]
                .into_iter()
                .chain(option);
            let matches =
                Cluster::augment_args(clap::Command::new("promote")).get_matches_from(line);
            let cluster = Cluster::from_arg_matches(&matches).unwrap();
            let mut wait = PromotionWait::new(&cluster, &parsed(json!({ "revision": 7 })));
            let status =
                parsed(json!({ "phase": phase, "revision": revision, "copied_records": copied }));
            // The repetition of a status is no progress.
            for elapsed in [500, 530].map(Duration::from_secs) {
                wait.observe(&status, elapsed);
            }
            assert_eq!(wait.duration.as_secs(), expected_s, "{option:?} {status:?}");
        }
    }

    #[test]
    fn a_copy_that_keeps_restarting_does_not_extend_the_wait_forever() {
        let command = Cluster::augment_args(clap::Command::new("promote"));
        let matches = command.get_matches_from(["promote", "--endpoints=http://a:1"]);
        let cluster = Cluster::from_arg_matches(&matches).unwrap();
        let mut wait = PromotionWait::new(&cluster, &parsed(json!({})));
        for minute in 0..180_u64 {
            let status = parsed(json!({ "phase": "promoting", "copied_records": minute % 10 }));
            wait.observe(&status, Duration::from_secs(60 * minute));
        }
        assert_eq!(wait.duration, WAIT_MAX);
    }

    #[test]
    fn every_preview_names_the_effect_on_the_source() {
        for (kind, is_forced, effect) in [
            (Some("etcd"), false, "fences etcd"),
            (Some("etcd"), true, "fences etcd at http://a:1"),
            (Some("caucus"), false, "reverses the roles"),
            (Some("caucus"), true, "deposes the primary at http://a:1"),
            (None, true, "both may accept writes"),
        ] {
            let text = plan(
                &parsed(json!({ "kind": kind, "endpoints": ["http://a:1"] })),
                is_forced,
            );
            assert!(text.contains(effect), "{text}");
        }
    }

    #[test]
    fn a_forced_promotion_names_what_may_be_lost() {
        let before = parsed(
            json!({ "kind": "caucus", "revision": 7, "problem_since": "2026-01-02T03:04:05Z" }),
        );
        let plan = plan(&before, true);
        assert!(
            plan.contains("after revision 7") && plan.contains("since 2026-01-02T03:04:05Z"),
            "{plan}"
        );
        let advice = advice(&before, &parsed(json!({ "diverged_at": 9 })));
        assert!(
            advice.contains("up to revision 9") && advice.contains("lost-writes"),
            "{advice}"
        );
    }

    #[test]
    fn a_confirmation_covers_only_the_previewed_source() {
        let preview = json!({ "kind": "caucus", "endpoints": ["http://a:1"], "promotions": 0 });
        for (field, value, is_covered) in [
            ("revision", json!(9), true),
            ("kind", json!("etcd"), false),
            ("endpoints", json!(["http://b:1"]), false),
            ("successor", json!(["b:1"]), false),
            ("promotions", json!(1), false),
        ] {
            let mut status = preview.clone();
            status[field] = value;
            let (preview, status) = (parsed(preview.clone()), parsed(status));
            assert_eq!(has_same_roles(&preview, &status), is_covered, "{field}");
        }
    }
}
