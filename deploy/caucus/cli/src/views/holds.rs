//! Views of history holds.

use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Name, Seconds};
use crate::terminal::Column;

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("hold list", list),
    ("hold take", |v| {
        v.say("Hold {name} keeps the history from revision {held_revision}.")
    }),
    ("hold release", |v| v.say("Hold {$name} is released.")),
    ("hold enable", |v| v.say("History holds are enabled.")),
    ("hold disable", |v| v.say("History holds are disabled.")),
];

const HOLD: &[Column] = &[
    ("Hold", "name", Name),
    ("Revision", "held_revision", Name),
    ("TTL", "ttl", Seconds),
    ("Remaining", "rest", Seconds),
    ("Broken", "broken", Name),
];

fn list(v: &mut CommandView<'_>) {
    if v.response["enabled"] != true {
        return v.say("History holds are disabled. `caucus hold enable` enables them.");
    }
    v.list("holds", HOLD, "No holds exist.");
    v.hint("Clients can read from revision {floor}, and backups from revision {oldest_revision}.");
    if v.response["overridden"] == true {
        v.say("A nearly full disk overrides the holds.");
    }
}
