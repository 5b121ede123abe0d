//! Views of follower mode.

use serde_json::Value;

use super::health::{bullet, remedy};
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Age, Latency, Name};
use crate::terminal::{Column, Tone, plain};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("follow etcd", status),
    ("follow caucus", status),
    ("follow status", status),
    ("follow promote", status),
    ("follow stop", status),
    ("follow detach", status),
    ("follow verify", verify),
];

const STATUS: &[Column] = &[
    ("Phase", "phase", Name),
    ("Source", "kind", Name),
    ("Source URLs", "endpoints", Name),
    ("Revision", "revision", Name),
    ("Source revision", "source_revision", Name),
    ("Lag", "lag_ms", Latency),
    ("Recovery point age", "recovery_lag_ms", Latency),
    ("Successor", "successor", Name),
    ("Last shared revision", "diverged_at", Name),
    ("Failing for", "problem_since", Age),
];

/// Returns the meaning of a phase, with the next step.
fn meaning(status: &Value) -> &'static str {
    let has_blockers = status["blockers"]
        .as_array()
        .is_some_and(|it| !it.is_empty());
    match status["phase"].as_str().unwrap_or_default() {
        "primary" if status["kind"].is_null() => "This cluster is a primary, and follows no store.",
        "primary" => "This cluster is a primary, and is reporting that to its former source.",
        "copying" => "This cluster is copying its source, and serves no keys yet.",
        "following" if !status["problem"].is_null() => "This follower may lack recent changes.",
        "following" if has_blockers => "This cluster follows its source.",
        "following" => {
            "This cluster follows its source. `caucus follow promote` makes it the primary."
        }
        "promoting" | "forcing" | "opening" => "This cluster is becoming the primary.",
        "aborting" => {
            "The promotion has failed, and this cluster is lifting the fence from its source."
        }
        "stopped" if !status["divergence"].is_null() => {
            "This cluster has diverged from its source, and may hold the only copy of some writes."
        }
        "stopped" => "This cluster has stopped following.",
        "demoting" | "demoted" => {
            "This cluster rejects writes while its standby is being promoted."
        }
        "deposed" => {
            "A standby has replaced this primary. `caucus follow lost-writes` lists the writes that it lacks."
        }
        _ => "A later release has added this phase.",
    }
}

fn status(v: &mut CommandView<'_>) {
    let status = v.response;
    v.screen.paragraph(Tone::Normal, meaning(status));
    v.screen.gap();
    v.fields(STATUS);
    if status["phase"] == "following"
        && status["problem"].is_null()
        && status["lag_ms"].is_null()
        && !status["source_revision"].is_null()
    {
        v.say_as(Tone::Warning, "The lag exceeds one second.");
    }
    if !status["problem"].is_null() {
        v.screen.gap();
        v.say_as(Tone::Bad, "Problem: {problem}");
    }
    remedy(v, 0, &status["advice"]);
    if !status["abort_reason"].is_null() {
        v.screen.gap();
        v.say_as(
            Tone::Warning,
            "The last promotion was aborted: {abort_reason}",
        );
    }
    warnings(v);
    if !v.rows("blockers").is_empty() {
        v.screen.gap();
        v.say_as(Tone::Warning, "These conditions block a planned promotion:");
    }
    for blocker in v.rows("blockers") {
        bullet(v, blocker);
    }
}

fn warnings(v: &mut CommandView<'_>) {
    for warning in v.rows("warnings") {
        v.screen.gap();
        v.screen
            .paragraph(Tone::Warning, &format!("Warning: {}", plain(warning)));
    }
}

fn verify(v: &mut CommandView<'_>) {
    compared_keys(v);
    warnings(v);
}

fn compared_keys(v: &mut CommandView<'_>) {
    if v.response["different"] == 0 {
        return v.say_as(
            Tone::Good,
            "Both stores have the same {keys key} at revision {revision}.",
        );
    }
    v.say_as(
        Tone::Bad,
        "The stores differ in {different key} at revision {revision}.",
    );
    v.section(
        "First differences",
        "differences",
        &[("Key", "key", Name), ("Difference", "what", Name)],
    );
}

/// Returns the line of `caucus cluster status` for a cluster that is not a primary.
pub(crate) fn summary(cluster: &Value) -> Option<String> {
    let follow = &cluster["follow"];
    let phase = follow["phase"].as_str()?;
    let source = match follow["kind"].as_str() {
        Some(kind) => format!(", source {kind} at {}", plain(&follow["endpoints"])),
        None => String::new(),
    };
    Some(format!(
        "This cluster is not a primary (phase {phase}{source}); see `caucus follow status`."
    ))
}
