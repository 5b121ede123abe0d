//! Views of application configuration.

use super::keys::{assignment, change_kind, change_prefix};
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Age, Data, Name, Note};
use crate::terminal::{Column, Tone};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("config get", get),
    ("config set", |v| {
        v.say("Version {version} of {path} was published.")
    }),
    ("config delete", |v| {
        v.say("The value of {path} was deleted. Its versions are retained.")
    }),
    ("config rollback", |v| {
        v.say("Version {$version} of {path} was republished as version {version}.")
    }),
    ("config publish", publish),
    ("config list", |v| {
        v.list("entries", ENTRY, "No values exist below {$path}.")
    }),
    ("config history", |v| {
        v.list("versions", VERSION, "The path {$path} has no versions.")
    }),
    ("config effective", |v| {
        v.list("entries", EFFECTIVE, "The layers have no values.")
    }),
    ("config diff", diff),
    ("config watch", watch),
    ("config schema set", |v| {
        v.say("The schema of {path} was set.")
    }),
    ("config schema get", |v| v.value("schema")),
    ("config schema list", |v| {
        v.list(
            "schemas",
            &[("Path", "path", Name), ("Revision", "revision", Name)],
            "No schemas are set.",
        )
    }),
    ("config schema delete", |v| {
        match v.response["deleted"] == false {
            true => v.say("The path {path} has no schema."),
            false => v.say("The schema of {path} was deleted."),
        }
    }),
    ("config schema check", |v| {
        match v.response["schemas"] == 0 {
            true => v.say("No schema applies to {path}."),
            false => v.say("The value satisfies {schemas schema} of {path}."),
        }
    }),
];

const ENTRY: &[Column] = &[
    ("Path", "path", Name),
    ("Version", "version", Name),
    ("Age", "time_ms", Age),
    ("Author", "author", Note),
    ("Value", "value", Data),
];

const VERSION: &[Column] = &[
    ("Version", "version", Name),
    ("Age", "time_ms", Age),
    ("Author", "author", Note),
    ("Comment", "comment", Note),
    ("Deleted", "deleted", Name),
    ("Value", "value", Data),
];

const EFFECTIVE: &[Column] = &[
    ("Name", "name", Name),
    ("Source", "path", Name),
    ("Value", "value", Data),
];

fn get(v: &mut CommandView<'_>) {
    v.fields(&[
        ("Path", "path", Name),
        ("Version", "version", Name),
        ("Age", "time_ms", Age),
        ("Author", "author", Name),
        ("Comment", "comment", Name),
        ("Deleted", "deleted", Name),
        ("Content type", "content_type", Name),
    ]);
    v.value("value");
}

fn publish(v: &mut CommandView<'_>) {
    v.say("The command published {published change} at revision {revision}.");
    v.screen.table(v.rows("published"), ENTRY);
}

fn diff(v: &mut CommandView<'_>) {
    let unified = v.response["unified"].as_str().unwrap_or_default();
    for line in unified.lines() {
        let tone = match line.chars().next() {
            Some('+') => Tone::Good,
            Some('-') => Tone::Bad,
            Some('@') => Tone::Faint,
            _ => Tone::Normal,
        };
        v.screen.line(tone, line);
    }
    for change in v.rows("changes") {
        let at = change["at"].as_str().filter(|at| !at.is_empty());
        v.screen.line(Tone::Title, at.unwrap_or("(whole value)"));
        for (side, sign, tone) in [("from", '-', Tone::Bad), ("to", '+', Tone::Good)] {
            if let Some(json) = change[side].as_str() {
                v.screen
                    .line(tone, &format!("{sign} {}", crate::json::one_line(json)));
            }
        }
    }
    if v.response["more"] == true {
        v.hint("More differences exist than are shown.");
    } else if v.response["same"] == false {
        v.say("Versions {from} and {to} have different binary values.");
    } else if v.screen.text().is_empty() {
        v.say("Versions {from} and {to} have the same value.");
    }
}

fn watch(v: &mut CommandView<'_>) {
    let state = v.rows("entries").iter().map(|it| ("state".to_owned(), it));
    let changes = v.rows("changes").iter().map(|it| (change_kind(it), it));
    for (kind, entry) in state.chain(changes) {
        change_prefix(v, &kind);
        v.screen.line(Tone::Normal, &assignment(entry, "path"));
    }
    if v.response["event"] == "state" && v.rows("entries").is_empty() {
        v.hint("The watch is up to date at revision {revision}.");
    }
}
