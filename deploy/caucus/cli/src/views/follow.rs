//! Views of follower mode.

use caucus_http_types::follow::{FollowDifference, FollowPhase, FollowStatus, FollowSummary};

use super::health::{bullet, remedy};
use super::view::{CommandView, Renderer};
use crate::follow::Comparison;
use crate::terminal::CellFormat::{Age, Latency, Name};
use crate::terminal::{Column, Tone, cell, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("follow etcd", |v| v.show(status)),
    ("follow caucus", |v| v.show(status)),
    ("follow status", |v| v.show(status)),
    ("follow promote", |v| v.show(status)),
    ("follow stop", |v| v.show(status)),
    ("follow detach", |v| v.show(status)),
    ("follow verify", |v| v.show(verify)),
];

const STATUS: &[Column<FollowStatus>] = &[
    ("Phase", |it| cell(&it.phase), Name),
    ("Source", |it| cell(&it.kind), Name),
    ("Source URLs", |it| cell(&it.endpoints), Name),
    ("Revision", |it| cell(it.revision), Name),
    ("Source revision", |it| cell(it.source_revision), Name),
    ("Lag", |it| cell(it.lag_ms), Latency),
    ("Recovery point age", |it| cell(it.recovery_lag_ms), Latency),
    (
        "Idempotency records copied",
        |it| cell(it.copied_records),
        Name,
    ),
    ("Successor", |it| cell(&it.successor), Name),
    ("Last shared revision", |it| cell(it.diverged_at), Name),
    ("Failing for", |it| cell(&it.problem_since), Age),
];

const DIFFERENCE: &[Column<FollowDifference>] = &[
    ("Key", |it| cell(it.key.to_string()), Name),
    ("Difference", |it| cell(&it.what), Name),
];

/// Returns the meaning of a phase, with the next step.
fn meaning(status: &FollowStatus) -> &'static str {
    match status.phase {
        FollowPhase::Primary if status.kind.is_none() => {
            "This cluster is a primary, and follows no store."
        }
        FollowPhase::Primary => {
            "This cluster is a primary, and is reporting that to its former source."
        }
        FollowPhase::Copying => "This cluster is copying its source, and serves no keys yet.",
        FollowPhase::Following if status.problem.is_some() => {
            "This follower may lack recent changes."
        }
        FollowPhase::Following if !status.blockers.is_empty() => "This cluster follows its source.",
        FollowPhase::Following => {
            "This cluster follows its source. `caucus follow promote` makes it the primary."
        }
        FollowPhase::Promoting | FollowPhase::Forcing | FollowPhase::Opening => {
            "This cluster is becoming the primary."
        }
        FollowPhase::Aborting => {
            "The promotion has failed, and this cluster is lifting the fence from its source."
        }
        FollowPhase::Stopped if status.divergence.is_some() => {
            "This cluster has diverged from its source, and may hold the only copy of some writes."
        }
        FollowPhase::Stopped => "This cluster has stopped following.",
        FollowPhase::Demoting | FollowPhase::Demoted => {
            "This cluster rejects writes while its standby is being promoted."
        }
        FollowPhase::Deposed => {
            "A standby has replaced this primary. `caucus follow lost-writes` lists the writes that it lacks."
        }
        FollowPhase::Other(_) => "A later release has added this phase.",
    }
}

fn status(v: &mut CommandView<'_>, status: &FollowStatus) {
    v.say_text(meaning(status));
    v.screen.gap();
    v.screen.fields(status, STATUS);
    if status.phase == FollowPhase::Following
        && status.problem.is_none()
        && status.lag_ms.is_none()
        && status.source_revision.is_some()
    {
        v.say_as(Tone::Warning, "The lag exceeds one second.");
    }
    if let Some(problem) = &status.problem {
        v.screen.gap();
        v.screen
            .paragraph(Tone::Bad, &format!("Problem: {problem}"));
    }
    if let Some(advice) = &status.advice {
        remedy(v, 0, advice);
    }
    if let Some(reason) = &status.abort_reason {
        v.screen.gap();
        let text = format!("The last promotion was aborted: {reason}");
        v.screen.paragraph(Tone::Warning, &text);
    }
    warnings(v, &status.warnings);
    if !status.blockers.is_empty() {
        v.screen.gap();
        v.say_as(Tone::Warning, "These conditions block a planned promotion:");
    }
    for blocker in &status.blockers {
        bullet(v, blocker);
    }
}

fn warnings(v: &mut CommandView<'_>, warnings: &[String]) {
    for warning in warnings {
        v.screen.gap();
        v.screen
            .paragraph(Tone::Warning, &format!("Warning: {warning}"));
    }
}

fn verify(v: &mut CommandView<'_>, result: &Comparison) {
    let (tone, verdict, keys) = match result.different {
        0 => (Tone::Good, "Both stores have the same", result.keys),
        different => (Tone::Bad, "The stores differ in", different),
    };
    let (keys, revision) = (units::counted(keys, "key"), result.revision);
    v.screen
        .paragraph(tone, &format!("{verdict} {keys} at revision {revision}."));
    v.screen
        .section("First differences", &result.differences, DIFFERENCE);
    warnings(v, &result.warnings);
}

/// Returns the line of `caucus cluster status` for a cluster that is not a primary.
pub(crate) fn summary(follow: &FollowSummary) -> String {
    let source = match &follow.kind {
        Some(kind) => format!(", source {kind} at {}", follow.endpoints.join(", ")),
        None => String::new(),
    };
    let phase = &follow.phase;
    format!("This cluster is not a primary (phase {phase}{source}); see `caucus follow status`.")
}
