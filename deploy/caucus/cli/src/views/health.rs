//! Views of health checks, diagnostics and group recovery.

use serde_json::Value;

use super::cluster::group_name;
use super::view::{CommandView, Renderer};
use crate::cluster::recover::{recovery_notes, set_aside_notes};
use crate::terminal::CellFormat::{Name, Status, With};
use crate::terminal::{Tone, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("doctor", doctor),
    ("node safe-to-stop", safe_to_stop),
    ("group verify", verify),
    ("group recover", recover),
];

pub(super) fn status(v: &mut CommandView<'_>) {
    let tone = Tone::of_status(&plain(&v.response["status"]));
    v.say_as(tone, "The cluster is {status}.");
    match &v.response["tolerates"] {
        Value::Null => {}
        it if it["zones"].is_null() => {
            v.hint("It tolerates the failure of {tolerates.nodes node}.")
        }
        _ => {
            v.hint("It tolerates the failure of {tolerates.nodes node} or {tolerates.zones zone}.")
        }
    }
    if v.response["watch_lag"].is_object() {
        v.hint("Lagging watches: {watch_lag.behind}, the oldest for {watch_lag.oldest_ms} ms.");
    }
    if let Some(line) = super::follow::summary(v.response) {
        v.screen.paragraph(Tone::Warning, &line);
    }
    for problem in v.rows("problems").iter().chain(v.rows("warnings")) {
        v.screen.gap();
        bullet(v, &problem["problem"]);
        remedy(v, 2, &problem["advice"]);
    }
}

pub(super) fn bullet(v: &mut CommandView<'_>, text: &Value) {
    v.screen.span(Tone::Faint, "• ");
    v.screen.paragraph(Tone::Normal, &plain(text));
}

pub(super) fn remedy(v: &mut CommandView<'_>, indent: usize, text: &Value) {
    if let Some(text) = text.as_str() {
        v.screen.span(Tone::Faint, &format!("{:indent$}→ ", ""));
        v.screen.paragraph(Tone::Normal, text);
    }
}

fn safe_to_stop(v: &mut CommandView<'_>) {
    match v.response["safe"] == true {
        true => v.say_as(Tone::Good, "Node {$node} is safe to stop."),
        false => v.say_as(Tone::Bad, "Node {$node} is not safe to stop."),
    }
    if v.response["safe"] == true && v.has("reserve") {
        v.hint("No other node passes the check until this one has restarted, or for {$reserve} s.");
    }
    for reason in v.rows("reasons") {
        bullet(v, reason);
    }
}

fn doctor(v: &mut CommandView<'_>) {
    let findings = v.rows("findings");
    let width = |name| {
        findings
            .iter()
            .map(|it| plain(&it[name]).len() + 2)
            .max()
            .unwrap_or(0)
    };
    let (first, second) = (width("severity"), width("what"));
    for finding in findings {
        let [severity, what, why] = ["severity", "what", "why"].map(|name| plain(&finding[name]));
        v.screen
            .span(Tone::of_status(&severity), &format!("{severity:first$}"));
        v.screen.span(Tone::Title, &format!("{what:second$}"));
        v.screen.paragraph(Tone::Normal, &why);
        remedy(v, first + second, &finding["remedy"]);
    }
    let problems = findings.iter().filter(|it| it["severity"] != "ok").count();
    let summary = match problems {
        0 => "All checks passed.".to_owned(),
        _ => format!(
            "The checks found {}.",
            units::counted(problems as u64, "problem")
        ),
    };
    v.screen.gap();
    v.screen
        .line(Tone::of_status(&plain(&v.response["status"])), &summary);
}

fn verify(v: &mut CommandView<'_>) {
    let columns = [
        ("Group", "group", With(group_name)),
        ("Result", "result", Status),
        ("Log index", "index", Name),
        ("Detail", "detail", Name),
    ];
    v.screen.table(v.rows(""), &columns);
}

fn recover(v: &mut CommandView<'_>) {
    let is_done = v.response["recovered"] == true;
    match is_done {
        true => v.say_as(Tone::Good, "The recovery is complete."),
        false => v.say_as(Tone::Title, "Recovery plan"),
    }
    match (v.rows("lost_nodes"), is_done) {
        ([], _) => v.say("No node is lost."),
        (_, true) => v.say("These lost nodes are now fenced: {lost_nodes}."),
        (_, false) => v.say_as(
            Tone::Bad,
            "These lost nodes will be fenced permanently: {lost_nodes}.",
        ),
    }
    let columns = [
        ("Group", "group", With(group_name)),
        ("From node", "node", Name),
        ("Possible loss", "", With(loss)),
    ];
    v.screen.gap();
    v.screen.table(v.rows("groups"), &columns);
    v.screen.gap();
    for note in set_aside_notes(v.response) {
        v.screen.paragraph(Tone::Warning, note.trim_start());
    }
    for note in recovery_notes(v.response) {
        v.screen.paragraph(Tone::Normal, note.trim_start());
    }
}

fn loss(group: &Value) -> String {
    match group["complete_revision"].as_u64() {
        Some(revision) => format!("writes after revision {revision}"),
        None => "node and user changes that no running node has seen".to_owned(),
    }
}
