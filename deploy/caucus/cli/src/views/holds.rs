//! Views of history holds.

use caucus_http_types::holds::{HistoryHold, HistoryHolds};

use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Name, Seconds};
use crate::terminal::{Column, cell};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("hold list", |v| v.show(list)),
    ("hold take", |v| v.show(take)),
    ("hold release", |v| v.say("Hold {$name} is released.")),
    ("hold enable", |v| v.say("History holds are enabled.")),
    ("hold disable", |v| v.say("History holds are disabled.")),
];

const HOLD: &[Column<HistoryHold>] = &[
    ("Hold", |it| cell(&it.name), Name),
    ("Revision", |it| cell(it.held_revision), Name),
    ("TTL", |it| cell(it.ttl), Seconds),
    ("Remaining", |it| cell(it.rest), Seconds),
    ("Broken", |it| cell(it.broken), Name),
];

fn take(v: &mut CommandView<'_>, hold: &HistoryHold) {
    let (name, revision) = (&hold.name, hold.held_revision);
    v.say_text(format!(
        "Hold {name} keeps the history from revision {revision}."
    ));
}

fn list(v: &mut CommandView<'_>, state: &HistoryHolds) {
    if !state.enabled {
        return v.say("History holds are disabled. `caucus hold enable` enables them.");
    }
    v.list(&state.holds, HOLD, "No holds exist.");
    v.hint_text(format!(
        "Clients can read from revision {}, and backups from revision {}.",
        state.floor, state.oldest_revision
    ));
    if state.overridden {
        v.say("A nearly full disk overrides the holds.");
    }
}
