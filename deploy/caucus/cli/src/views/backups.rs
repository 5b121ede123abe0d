//! Views of backups, restores and imports.

use caucus_http_types::backup::{Backup, RestoreStateChanged};

use super::view::{CommandView, Renderer};
use crate::backup::RestoreSummary;
use crate::terminal::CellFormat::{Age, Bytes, Count, Name};
use crate::terminal::{Column, cell};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("backup create", |v| {
        v.show(|v, all: &Vec<_>| created(v, all))
    }),
    ("backup list", |v| v.show(|v, all: &Vec<_>| list(v, all))),
    ("restore", |v| match v.has("abandon") {
        true => v.show(abandoned),
        false => v.show(restore),
    }),
    ("import etcd", |v| v.show(import)),
    ("import zookeeper", |v| v.show(import)),
];

/// The name of a backup contains its revision and kind.
const BACKUP: &[Column<Backup>] = &[
    ("Backup", |it| cell(&it.backup), Name),
    ("Age", |it| cell(&it.time), Age),
    ("Entries", |it| cell(it.entries), Count),
    ("Stored", |it| cell(it.stored_bytes), Bytes),
    ("Encrypted", |it| cell(it.encrypted), Name),
];

const SUMMARY: &[Column<RestoreSummary>] = &[
    ("Backup", |it| cell(&it.backup), Name),
    ("Source cluster", |it| cell(&it.cluster), Name),
    ("Backup time", |it| cell(&it.time), Name),
    ("Point in time", |it| cell(&it.to_time), Name),
    ("Source revision", |it| cell(it.revision), Name),
    ("Keys", |it| cell(it.keys), Count),
    ("Znodes", |it| cell(it.nodes), Count),
    ("Copied", |it| cell(it.copied), Count),
    ("Failed", |it| cell(it.failed), Count),
    ("Keys with a lease", |it| cell(it.with_lease), Count),
    ("Ephemeral, skipped", |it| cell(it.left_out), Count),
    ("Passes", |it| cell(it.passes), Count),
    ("Keys in the cluster", |it| cell(it.keys_in_cluster), Count),
    ("Leases", |it| cell(it.leases), Count),
    ("Users", |it| cell(it.users), Count),
    ("Roles", |it| cell(it.roles), Count),
    ("Quotas", |it| cell(it.quotas), Count),
    ("Routing rules", |it| cell(it.routing_rules), Count),
    ("Authentication", |it| cell(it.auth_enabled), Name),
    ("New revisions from", |it| cell(it.revisions_from), Name),
];

fn created(v: &mut CommandView<'_>, backups: &[Backup]) {
    if !backups.is_empty() {
        v.say("The backup is complete.");
        v.screen.table(backups, BACKUP);
    }
}

fn list(v: &mut CommandView<'_>, all: &[Backup]) {
    if all.is_empty() {
        v.say("The destination contains no backups.");
    }
    for backups in all.chunk_by(|a, b| a.cluster == b.cluster) {
        let cluster = backups[0].cluster.as_deref().unwrap_or_default();
        v.screen
            .section(&format!("Cluster {cluster}"), backups, BACKUP);
    }
}

fn abandoned(v: &mut CommandView<'_>, change: &RestoreStateChanged) {
    let prefixes = &change.prefixes;
    match (prefixes.is_empty(), v.has("dry_run")) {
        (true, _) => v.say("No matching restore or import is unfinished."),
        (false, true) => v.say("The restores or imports into these prefixes are unfinished:"),
        (false, false) => v.say(
            "The restores or imports into these prefixes were abandoned, and their keys remain:",
        ),
    }
    for prefix in prefixes {
        // The quotes of JSON show the empty prefix.
        v.screen.document(&cell(prefix).to_string());
    }
}

fn restore(v: &mut CommandView<'_>, summary: &RestoreSummary) {
    match v.has("dry_run") {
        true => v.say("The backup can be restored. The dry run changed nothing."),
        false => v.say("The restore is complete."),
    }
    v.screen.fields(summary, SUMMARY);
}

fn import(v: &mut CommandView<'_>, summary: &RestoreSummary) {
    if v.has("dry_run") {
        v.say("The dry run changed nothing.");
    } else if summary.complete == Some(false) || summary.failed > Some(0) {
        v.say("The import is incomplete.");
    } else {
        v.say("The import has copied the data.");
    }
    v.screen.fields(summary, SUMMARY);
}
