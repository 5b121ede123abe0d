//! Views of backups, restores and imports.

use serde_json::Value;

use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Age, Bytes, Count, Name};
use crate::terminal::Column;

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("backup create", created),
    ("backup list", list),
    ("restore", restore),
    ("import etcd", import),
    ("import zookeeper", import),
];

/// The name of a backup contains its revision and kind.
const BACKUP: &[Column] = &[
    ("Backup", "backup", Name),
    ("Age", "time", Age),
    ("Entries", "entries", Count),
    ("Stored", "stored_bytes", Bytes),
    ("Encrypted", "encrypted", Name),
];

const SUMMARY: &[Column] = &[
    ("Backup", "backup", Name),
    ("Source cluster", "cluster", Name),
    ("Backup time", "time", Name),
    ("Point in time", "to_time", Name),
    ("Source revision", "revision", Name),
    ("Keys", "keys", Count),
    ("Znodes", "nodes", Count),
    ("Copied", "copied", Count),
    ("Failed", "failed", Count),
    ("Keys with a lease", "with_lease", Count),
    ("Ephemeral, skipped", "left_out", Count),
    ("Passes", "passes", Count),
    ("Keys in the cluster", "keys_in_cluster", Count),
    ("Leases", "leases", Count),
    ("Users", "users", Count),
    ("Roles", "roles", Count),
    ("Quotas", "quotas", Count),
    ("Routing rules", "routing_rules", Count),
    ("Authentication", "auth_enabled", Name),
    ("New revisions from", "revisions_from", Name),
];

fn created(v: &mut CommandView<'_>) {
    if !v.rows("").is_empty() {
        v.say("The backup is complete.");
        v.screen.table(v.rows(""), BACKUP);
    }
}

fn list(v: &mut CommandView<'_>) {
    if v.rows("").is_empty() {
        v.say("The destination contains no backups.");
    }
    for backups in v
        .rows("")
        .chunk_by(|a: &Value, b| a["cluster"] == b["cluster"])
    {
        let caption = format!("Cluster {}", Name.text(&backups[0], "cluster", 0));
        v.screen.section(&caption, backups, BACKUP);
    }
}

fn abandoned(v: &mut CommandView<'_>) {
    let prefixes = v.rows("prefixes");
    match (prefixes.is_empty(), v.has("dry_run")) {
        (true, _) => v.say("No matching restore or import is unfinished."),
        (false, true) => v.say("The restores or imports into these prefixes are unfinished:"),
        (false, false) => v.say(
            "The restores or imports into these prefixes were abandoned, and their keys remain:",
        ),
    }
    for prefix in prefixes {
        // The quotes of JSON show the empty prefix.
        v.screen.document(&prefix.to_string());
    }
}

fn restore(v: &mut CommandView<'_>) {
    if v.has("abandon") {
        return abandoned(v);
    }
    match v.has("dry_run") {
        true => v.say("The backup can be restored. The dry run changed nothing."),
        false => v.say("The restore is complete."),
    }
    v.fields(SUMMARY);
}

fn import(v: &mut CommandView<'_>) {
    if v.has("dry_run") {
        v.say("The dry run changed nothing.");
    } else if v.response["complete"] == false || v.response["failed"].as_u64() > Some(0) {
        v.say("The import is incomplete.");
    } else {
        v.say("The import has copied the data.");
    }
    v.fields(SUMMARY);
}
