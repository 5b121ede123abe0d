//! Follower mode on this node: its handle, its driver, and its events.

use std::sync::Arc;
use std::time::Duration;

use caucus_activity::Activity;
use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use caucus_follow::{FollowState, Follower, NetworkConnector, Phase, SignInMethods};
use caucus_frontend::access::AuthCache;
use caucus_metrics::BackgroundTask;
use caucus_node::Serving;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::config::ValidatedConfig;

/// The pause after a failure to read the first state.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Creates the node's only handle, whose clones share the client of the source.
pub(super) fn follower(config: &ValidatedConfig, roles: &Serving) -> Follower {
    let scratch = config.node.data_dir.clone();
    let connector = Arc::new(NetworkConnector { scratch });
    let sign_in = SignInMethods {
        accepts_certificates: !config.tls.client_ca.as_os_str().is_empty()
            || config.security.secret().is_some(),
        is_verifiable: caucus_frontend::access::is_verifiable,
    };
    Follower::new(roles.router.clone(), roles.auth_cache.clone(), connector)
        .with_sign_in(sign_in)
        .with_required_credentials(config.requires_credentials())
}

/// Runs the driver and records events, until shutdown.
pub(super) async fn run(
    follower: &Follower,
    roles: &Serving,
    activity: &Activity,
    shutdown: &CancellationToken,
) {
    // A task of its own keeps the driver's batches from delaying new connections.
    let driving = follower.clone().drive(activity.settings().node);
    let driving = tokio::spawn(shutdown.clone().run_until_cancelled_owned(driving));
    let recording = record_events(follower, &roles.auth_cache, activity);
    let (driven, _) = tokio::join!(driving, shutdown.run_until_cancelled(recording));
    if let Err(error) = driven {
        tracing::error!(%error, "the driver of follower mode has failed");
    }
}

/// Every member of the placement group records the changes, and the serial numbers of the states identify the duplicates.
async fn record_events(follower: &Follower, accounts: &AuthCache, activity: &Activity) {
    let serial = || {
        let known = accounts.now().clone();
        known.map_or(0, |known| known.accounts().following().serial)
    };
    let mut before = loop {
        match follower.current_state().await {
            Ok(state) => break state,
            Err(error) => {
                BackgroundTask::Follower.retries(error);
                sleep(RETRY_AFTER).await;
            }
        }
    };
    let mut first = serial();
    loop {
        let differs = |it: &FollowState| it.phase != before.phase || it.problem != before.problem;
        let after = follower.wait_for(differs).await;
        let last = serial();
        if activity.is_collector() {
            for (kind, subject, message) in changes(&before, &after) {
                let event = ClusterEvent::new(kind, message);
                activity.record(event.between(subject, first.min(last)..=last));
            }
        }
        (before, first) = (after, last + 1);
    }
}

/// Returns the kind, the subject and the message of each event between two states.
fn changes(
    before: &FollowState,
    after: &FollowState,
) -> Vec<(ClusterEventKind, &'static str, String)> {
    use ClusterEventKind::{FollowChanged, FollowProblem};
    let mut events = Vec::new();
    let has_new_phase = before.phase != after.phase;
    if has_new_phase {
        let is_failure = matches!(after.phase(), Phase::Aborting | Phase::Deposed);
        let kind = if is_failure {
            FollowProblem
        } else {
            FollowChanged
        };
        events.push((kind, after.phase().name(), describe(after)));
    }
    if !after.problem.is_empty() && after.problem != before.problem {
        // Quoted text may name keys, which the readers of events may not see.
        let cause = after.problem.split('"').next().unwrap_or_default();
        let message = format!("Follower mode has a problem: {cause}");
        events.push((FollowProblem, "problem", message));
    } else if after.problem.is_empty() && !has_new_phase {
        let message = "The problem of follower mode has ended".to_owned();
        events.push((FollowChanged, "resolved", message));
    }
    events
}

/// Describes a phase. The reason for an abort may name keys, so only the status shows it.
fn describe(state: &FollowState) -> String {
    let urls = state.source.as_ref().map(|it| it.endpoints.join(","));
    let (urls, revision) = (urls.unwrap_or_default(), state.diverged_at);
    match state.phase() {
        Phase::Primary => "The cluster is a primary".to_owned(),
        Phase::Copying => format!("The cluster began to copy the store at {urls}"),
        Phase::Following => format!("The cluster follows the store at {urls}"),
        Phase::Promoting => "A planned promotion began".to_owned(),
        Phase::Aborting => {
            "The promotion failed; `caucus follow status` shows the reason".to_owned()
        }
        Phase::Forcing => "A forced promotion began".to_owned(),
        Phase::Opening => "The cluster began to accept writes".to_owned(),
        Phase::Stopped => format!("The cluster does not apply the changes of the store at {urls}"),
        Phase::Demoting => {
            "The cluster began to reject writes for a standby's promotion".to_owned()
        }
        Phase::Demoted => "The cluster awaits the outcome of a standby's promotion".to_owned(),
        Phase::Deposed => format!(
            "A standby replaced this primary, and lacks its writes after revision {revision}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subjects(before: (Phase, &str), after: (Phase, &str)) -> Vec<String> {
        let state = |(phase, problem): (Phase, &str)| FollowState {
            phase: phase.into(),
            problem: problem.to_owned(),
            ..FollowState::default()
        };
        let events = changes(&state(before), &state(after)).into_iter();
        events
            .map(|(kind, subject, _)| format!("{} {subject}", kind.name()))
            .collect()
    }

    #[test]
    fn phases_and_problems_become_events() {
        use Phase::{Aborting, Following, Promoting, Stopped};
        assert_eq!(
            subjects((Following, "a"), (Promoting, "")),
            ["follow_changed promoting"]
        );
        assert_eq!(
            subjects((Promoting, ""), (Aborting, "")),
            ["follow_problem aborting"]
        );
        assert_eq!(
            subjects((Following, "a"), (Following, "")),
            ["follow_changed resolved"]
        );
        assert_eq!(
            subjects((Following, ""), (Stopped, "a")),
            ["follow_changed stopped", "follow_problem problem"]
        );
    }
}
