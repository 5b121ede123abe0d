//! Views of keys, transactions, watches and compaction.

use serde_json::{Value, json};

use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Age, Count, Data, Name, Seconds, Status, With};
use crate::terminal::{Column, Screen, Tone, items, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("kv put", |v| {
        v.say("Key {$key} was written at revision {revision}.")
    }),
    ("kv get", get),
    ("kv del", delete),
    ("kv increment", |v| {
        v.say("Key {$key} is {value} at revision {revision}.")
    }),
    ("kv append", |v| {
        v.say("The data was appended to {$key} at revision {revision}.")
    }),
    ("kv list", list),
    ("kv history", history),
    ("kv undo", undo),
    ("kv import", |v| {
        v.fields(&[("Imported", "imported", Count), ("Failed", "failed", Count)])
    }),
    ("txn", txn),
    ("watch", watch),
    ("compact", compact),
];

const KEYS: &[Column] = &[
    ("Key", "key", Name),
    ("Revision", "revision", Name),
    ("Lease", "lease", Name),
    ("Value", "value", Data),
];

fn get(v: &mut CommandView<'_>) {
    v.fields(&[
        ("Key", "key", Name),
        ("Revision", "revision", Name),
        ("Create revision", "create_revision", Name),
        ("Version", "version", Name),
        ("Lease", "lease", Name),
        ("Content type", "content_type", Name),
    ]);
    v.value("value");
}

fn delete(v: &mut CommandView<'_>) {
    let deleted = &v.response["deleted"];
    v.say(
        match (v.has("prefix"), *deleted == 0 || *deleted == false) {
            (true, true) => "No keys have the prefix {$prefix}.",
            (true, false) => "The command deleted {deleted key} at revision {revision}.",
            (false, true) => "Key {$key} does not exist.",
            (false, false) => "Key {$key} was deleted at revision {revision}.",
        },
    );
}

fn list(v: &mut CommandView<'_>) {
    let text = v.rows("prefixes").iter().map(|it| json!({ "key": it }));
    let binary = v.rows("prefixes64").iter().map(|it| json!({ "key64": it }));
    let prefixes: Vec<Value> = text.chain(binary).collect();
    v.screen.table(&prefixes, &[("Prefix", "key", Name)]);
    if !v.rows("items").is_empty() {
        v.screen.gap();
        v.screen.table(v.rows("items"), KEYS);
        v.hint("The listing has {items key} at revision {revision}.");
    } else if prefixes.is_empty() {
        v.say("No keys match.");
    }
}

fn history(v: &mut CommandView<'_>) {
    let columns = [
        ("Revision", "revision", Name),
        ("Time", "time", Name),
        ("Not before", "earliest_time", Name),
        ("Age", "time", Age),
        ("Change", "", With(change_kind)),
        ("Lease", "lease", Name),
        ("Value", "value", Data),
    ];
    v.list("changes", &columns, "Key {$key} has no retained history.");
    if v.response["below"].is_number() {
        v.hint("The option --below {below} shows older changes.");
    }
}

pub(super) fn change_kind(change: &Value) -> String {
    let kind = if change["deleted"] == true {
        "delete"
    } else {
        "put"
    };
    kind.to_owned()
}

fn undo(v: &mut CommandView<'_>) {
    let actions = [
        "recreate",
        "revert",
        "delete",
        "skip_ended_lease",
        "skip_reserved",
        "conflict",
    ];
    let counts = actions.into_iter().filter(|action| v.response[action] != 0);
    let counts: Vec<Value> = counts
        .map(|action| json!({ "action": action, "keys": v.response[action] }))
        .collect();
    v.say(match v.response["applied"] == true {
        true => "The undo to revision {to_revision} was applied.",
        false if counts.is_empty() => "No keys differ from revision {to_revision}.",
        false => "This preview compares revision {preview_revision} with revision {to_revision}.",
    });
    v.fields(&[("Target time", "to_time", Name)]);
    let action = ("Action", "action", Status);
    v.screen
        .section("Totals", &counts, &[action, ("Keys", "keys", Count)]);
    v.section(
        "First keys of each action",
        "changes",
        &[action, ("Key", "key", Name), ("Lease", "lease", Name)],
    );
}

fn txn(v: &mut CommandView<'_>) {
    match v.response["succeeded"] == true {
        true => v.say("The transaction succeeded at revision {revision}."),
        false => v.say_as(
            Tone::Warning,
            "A condition was false, so the else branch ran at revision {revision}.",
        ),
    }
    if v.response["results_forgotten"] == true {
        v.hint("The transaction ran earlier, and its results are no longer stored.");
    }
    txn_results(&mut v.screen, v.response, "  ");
}

fn txn_results(screen: &mut Screen, branch: &Value, indent: &str) {
    let results = items(&branch["results"])
        .iter()
        .filter_map(Value::as_object);
    let inner = format!("{indent}  ");
    for (operation, result) in results.flatten() {
        let keys = |name: &str| units::counted(result[name].as_u64().unwrap_or(0), "key");
        let outcome = match operation.as_str() {
            "get" => keys("count"),
            "delete" => keys("deleted"),
            "txn" if result["succeeded"] == true => "then branch".to_owned(),
            "txn" => "else branch".to_owned(),
            _ => assignment(result, "key"),
        };
        screen.span(Tone::Title, &format!("{indent}{operation:8}"));
        screen.line(Tone::Normal, &outcome);
        for item in items(&result["items"]) {
            screen.line(Tone::Normal, &format!("{inner}{}", assignment(item, "key")));
        }
        txn_results(screen, result, &inner);
    }
}

/// Formats a record as `NAME = VALUE`, or as its name alone if it has no value.
pub(super) fn assignment(record: &Value, name: &str) -> String {
    let name = Name.text(record, name, 0);
    match Data.text(record, "value", 0).as_str() {
        "" => name,
        value => format!("{name} = {value}"),
    }
}

fn watch(v: &mut CommandView<'_>) {
    let changes = match v.response["event"].as_str() {
        Some("changes") => v.rows("changes"),
        Some("state") => std::slice::from_ref(v.response),
        Some("reset") => return v.hint("The connection broke, so the state is listed again."),
        _ => return v.hint("The watch is up to date at revision {revision}."),
    };
    for change in changes {
        change_prefix(v, change["type"].as_str().unwrap_or("state"));
        v.screen.span(Tone::Normal, &assignment(change, "key"));
        match Data.text(change, "previous.value", 0).as_str() {
            "" => v.screen.line(Tone::Normal, ""),
            previous => v.screen.line(Tone::Faint, &format!("  (was {previous})")),
        }
    }
}

/// Starts the line of a change with its revision and kind.
pub(super) fn change_prefix(v: &mut CommandView<'_>, kind: &str) {
    v.screen.span(
        Tone::Faint,
        &format!("{:6}  ", plain(&v.response["revision"])),
    );
    v.screen.span(Tone::of_status(kind), &format!("{kind:8}"));
}

fn compact(v: &mut CommandView<'_>) {
    match v.response["advanced"] == false {
        true => v.say("History was already compacted up to revision {compacted}."),
        false => v.say("History is compacted up to revision {compacted}."),
    }
    v.fields(&[("Retained", "kept_seconds", Seconds)]);
}
