//! Views of keys, transactions, watches and compaction.

use std::fmt::Display;

use caucus_http_types::Json;
use caucus_http_types::kv::{Compaction, History, HistoryChange, Page, Record, WasDeleted, WasPut};
use caucus_http_types::txn::{TxnDone, TxnResult};
use caucus_http_types::undo::UndoAction;
use caucus_http_types::watch::{WatchChanges, WatchMessage};
use serde_json::Value;

use super::view::{CommandView, Renderer};
use crate::kv::{ImportCounts, KeyChange, UndoSummary};
use crate::terminal::CellFormat::{Age, Count, Data, Name, Seconds, Status};
use crate::terminal::{Column, Screen, Tone, cell, data_cell, plain, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("kv put", |v| v.show(put)),
    ("kv get", |v| v.show(get)),
    ("kv del", |v| v.show(delete)),
    ("kv increment", |v| v.show(increment)),
    ("kv append", |v| v.show(append)),
    ("kv list", |v| v.show(list)),
    ("kv history", |v| v.show(history)),
    ("kv undo", |v| v.show(undo)),
    ("kv import", |v| v.show(import)),
    ("txn", |v| v.show(txn)),
    ("watch", |v| v.show(watch)),
    ("compact", |v| v.show(compact)),
];

const KEYS: &[Column<Record>] = &[
    ("Key", |it| cell(it.key.to_string()), Name),
    ("Revision", |it| cell(it.revision), Name),
    ("Lease", |it| cell(&it.lease), Name),
    ("Value", value_cell, Data),
];

const RECORD: &[Column<Record>] = &[
    ("Key", |it| cell(it.key.to_string()), Name),
    ("Revision", |it| cell(it.revision), Name),
    ("Create revision", |it| cell(it.create_revision), Name),
    ("Version", |it| cell(it.version), Name),
    ("Lease", |it| cell(&it.lease), Name),
    ("Content type", |it| cell(&it.content_type), Name),
];

const HISTORY: &[Column<HistoryChange>] = &[
    ("Revision", |it| cell(it.revision()), Name),
    ("Time", |it| cell(&it.times().time), Name),
    ("Not before", |it| cell(&it.times().earliest_time), Name),
    ("Age", |it| cell(&it.times().time), Age),
    (
        "Change",
        |it| cell(it.record().map_or("delete", |_| "put")),
        Name,
    ),
    ("Lease", |it| cell(it.record().map(|it| &it.lease)), Name),
    ("Value", |it| cell(it.record().map(value_cell)), Data),
];

const UNDO_TOTALS: &[Column<(UndoAction, u64)>] = &[
    ("Action", |(action, _)| cell(action), Status),
    ("Keys", |(_, keys)| cell(keys), Count),
];

const UNDO_KEYS: &[Column<KeyChange>] = &[
    ("Action", |it| cell(&it.action), Status),
    ("Key", |it| cell(it.key.to_string()), Name),
    ("Lease", |it| cell(&it.lease), Name),
];

const IMPORT: &[Column<ImportCounts>] = &[
    ("Imported", |it| cell(it.imported), Count),
    ("Failed", |it| cell(it.failed), Count),
];

fn value_cell(record: &Record) -> Value {
    data_cell(&record.value, &record.value64)
}

fn put(v: &mut CommandView<'_>, put: &WasPut) {
    let (key, revision) = (v.argument("key"), put.revision);
    v.say_text(format!("Key {key} was written at revision {revision}."));
}

fn get(v: &mut CommandView<'_>, record: &Record) {
    v.screen.fields(record, RECORD);
    v.document(&record.value, &record.value64);
}

fn delete(v: &mut CommandView<'_>, &WasDeleted { deleted, revision }: &WasDeleted) {
    let (key, keys) = (v.argument("key"), units::counted(deleted, "key"));
    match (v.has("prefix"), deleted) {
        (true, 0) => v.say("No keys have the prefix {$prefix}."),
        (true, _) => v.say_text(format!(
            "The command deleted {keys} at revision {revision}."
        )),
        (false, 0) => v.say("Key {$key} does not exist."),
        (false, _) => v.say_text(format!("Key {key} was deleted at revision {revision}.")),
    }
}

fn increment(v: &mut CommandView<'_>, record: &Record) {
    let (key, revision) = (v.argument("key"), record.revision);
    let value = plain(&value_cell(record));
    v.say_text(format!("Key {key} is {value} at revision {revision}."));
}

fn append(v: &mut CommandView<'_>, record: &Record) {
    let (key, revision) = (v.argument("key"), record.revision);
    v.say_text(format!(
        "The data was appended to {key} at revision {revision}."
    ));
}

/// A limit of 0 reads no page.
fn list(v: &mut CommandView<'_>, page: &Option<Page>) {
    let Some(page) = page else {
        return v.say("No keys match.");
    };
    let binary = page.prefixes64.iter().map(|it| format!("base64:{it}"));
    let prefixes: Vec<String> = page.prefixes.iter().cloned().chain(binary).collect();
    v.screen
        .table(&prefixes, &[("Prefix", |it| cell(it), Name)]);
    if !page.items.is_empty() {
        v.screen.gap();
        v.screen.table(&page.items, KEYS);
        let keys = units::counted(page.items.len() as u64, "key");
        v.hint_text(format!(
            "The listing has {keys} at revision {}.",
            page.revision
        ));
    } else if prefixes.is_empty() {
        v.say("No keys match.");
    }
}

fn history(v: &mut CommandView<'_>, page: &History) {
    v.list(
        &page.changes,
        HISTORY,
        "Key {$key} has no retained history.",
    );
    if let Some(below) = page.below {
        v.hint_text(format!("The option --below {below} shows older changes."));
    }
}

fn undo(v: &mut CommandView<'_>, summary: &UndoSummary) {
    let (target, preview) = (summary.to_revision, summary.preview_revision);
    let totals = summary.totals();
    v.say_text(match summary.applied {
        true => format!("The undo to revision {target} was applied."),
        false if totals.is_empty() => format!("No keys differ from revision {target}."),
        false => format!("This preview compares revision {preview} with revision {target}."),
    });
    v.screen
        .fields(summary, &[("Target time", |it| cell(&it.to_time), Name)]);
    v.screen.section("Totals", &totals, UNDO_TOTALS);
    v.screen
        .section("First keys of each action", &summary.changes, UNDO_KEYS);
}

fn import(v: &mut CommandView<'_>, counts: &ImportCounts) {
    v.screen.fields(counts, IMPORT);
}

fn txn(v: &mut CommandView<'_>, done: &TxnDone) {
    let revision = done.revision;
    match done.succeeded {
        true => v.say_text(format!("The transaction succeeded at revision {revision}.")),
        false => v.screen.paragraph(
            Tone::Warning,
            &format!("A condition was false, so the else branch ran at revision {revision}."),
        ),
    }
    if done.results_forgotten {
        v.hint("The transaction ran earlier, and its results are no longer stored.");
    }
    for result in &done.results {
        txn_result(&mut v.screen, result, "  ");
    }
}

fn txn_result(screen: &mut Screen, result: &TxnResult, indent: &str) {
    let TxnResult {
        put,
        delete,
        get,
        changed,
        txn,
    } = result;
    let keys = |count| units::counted(count, "key");
    let branch = |succeeded| if succeeded { "then" } else { "else" };
    let outcomes = [
        ("put", put.as_ref().map(|it| it.key.to_string())),
        ("delete", delete.as_ref().map(|it| keys(it.deleted))),
        ("get", get.as_ref().map(|it| keys(it.count))),
        ("changed", changed.as_ref().map(record_text)),
        (
            "txn",
            txn.as_ref()
                .map(|it| format!("{} branch", branch(it.succeeded))),
        ),
    ];
    for (operation, outcome) in outcomes {
        if let Some(outcome) = outcome {
            screen.span(Tone::Title, &format!("{indent}{operation:8}"));
            screen.line(Tone::Normal, &outcome);
        }
    }
    let inner = format!("{indent}  ");
    for record in get.iter().flat_map(|it| &it.items) {
        screen.line(Tone::Normal, &format!("{inner}{}", record_text(record)));
    }
    for result in txn.iter().flat_map(|it| &it.results) {
        txn_result(screen, result, &inner);
    }
}

fn record_text(record: &Record) -> String {
    assignment(&record.key, &record.value, &record.value64)
}

/// Formats an entry as `NAME = VALUE`, or as its name alone if it has no value.
pub(super) fn assignment(name: &dyn Display, value: &Json, base64: &Option<String>) -> String {
    match Data.format(&data_cell(value, base64), 0).as_str() {
        "" => name.to_string(),
        value => format!("{name} = {value}"),
    }
}

fn watch(v: &mut CommandView<'_>, message: &WatchMessage) {
    let revision = match message {
        WatchMessage::Changes(changes) => return watch_changes(v, changes),
        WatchMessage::State { record } => {
            change_prefix(v, record.revision, "state");
            return v.screen.line(Tone::Normal, &record_text(record));
        }
        WatchMessage::Other(head) if head.event == "reset" => {
            return v.hint("The connection broke, so the state is listed again.");
        }
        WatchMessage::Other(head) => head.revision,
        WatchMessage::Synced(synced) => Some(synced.revision),
        WatchMessage::Progress { revision } => Some(*revision),
    };
    if let Some(revision) = revision {
        v.hint_text(format!("The watch is up to date at revision {revision}."));
    }
}

fn watch_changes(v: &mut CommandView<'_>, message: &WatchChanges) {
    for change in &message.changes {
        change_prefix(v, message.revision, change.kind.as_str());
        let text = assignment(&change.key, &change.value, &change.value64);
        v.screen.span(Tone::Normal, &text);
        let previous = change.previous.as_ref();
        let previous = previous.map(|it| data_cell(&it.value, &it.value64));
        match Data.format(&previous.unwrap_or_default(), 0).as_str() {
            "" => v.screen.line(Tone::Normal, ""),
            previous => v.screen.line(Tone::Faint, &format!("  (was {previous})")),
        }
    }
}

/// Starts the line of a change with its revision and kind.
pub(super) fn change_prefix(v: &mut CommandView<'_>, revision: impl Display, kind: &str) {
    v.screen.span(Tone::Faint, &format!("{revision:<6}  "));
    v.screen.span(Tone::of_status(kind), &format!("{kind:8}"));
}

fn compact(v: &mut CommandView<'_>, done: &Compaction) {
    let revision = done.compacted;
    v.say_text(match done.advanced {
        Some(false) => format!("History was already compacted up to revision {revision}."),
        Some(true) | None => format!("History is compacted up to revision {revision}."),
    });
    v.screen
        .fields(done, &[("Retained", |it| cell(it.kept_seconds), Seconds)]);
}
