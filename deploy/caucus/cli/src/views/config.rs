//! Views of application configuration.

use caucus_http_types::config::{
    ConfigDifferences, ConfigEffective, ConfigHistory, ConfigLayered, ConfigMessage, ConfigPaths,
    ConfigPublished, ConfigSchema, ConfigSchemaDeleted, ConfigSchemaRevision, ConfigSchemas,
    ConfigValidated, ConfigValue, ConfigValues, ConfigVersion, PublicationResult, PublishedVersion,
};

use super::keys::{assignment, change_prefix};
use super::view::{CommandView, Renderer};
use crate::terminal::CellFormat::{Age, Data, Name, Note};
use crate::terminal::{Column, Tone, cell, data_cell, units};

pub(super) const VIEWS: &[(&str, Renderer)] = &[
    ("config get", |v| v.show(get)),
    ("config set", |v| v.show(set)),
    ("config delete", |v| v.show(delete)),
    ("config rollback", |v| v.show(rollback)),
    ("config publish", |v| v.show(publish)),
    ("config list", |v| v.show(list)),
    ("config history", |v| v.show(history)),
    ("config search", |v| v.show(search)),
    ("config effective", |v| match v.has("watch") {
        true => v.show(watch),
        false => v.show(effective),
    }),
    ("config diff", |v| v.show(diff)),
    ("config watch", |v| v.show(watch)),
    ("config schema set", |v| v.show(set_schema)),
    ("config schema get", |v| v.show(get_schema)),
    ("config schema list", |v| v.show(list_schemas)),
    ("config schema delete", |v| v.show(delete_schema)),
    ("config schema check", |v| v.show(check)),
];

const DETAILS: &[Column<ConfigValue>] = &[
    ("Path", |it| cell(&it.path), Name),
    ("Version", |it| cell(it.meta.version), Name),
    ("Age", |it| cell(it.meta.time_ms), Age),
    ("Author", |it| cell(&it.meta.author), Name),
    ("User", |it| cell(&it.meta.user), Name),
    ("Comment", |it| cell(&it.meta.comment), Name),
    ("Deleted", |it| cell(it.meta.deleted), Name),
    ("Content type", |it| cell(&it.content_type), Name),
];

const ENTRY: &[Column<ConfigValue>] = &[
    ("Path", |it| cell(&it.path), Name),
    ("Version", |it| cell(it.meta.version), Name),
    ("Age", |it| cell(it.meta.time_ms), Age),
    ("Author", |it| cell(&it.meta.author), Note),
    ("User", |it| cell(&it.meta.user), Name),
    ("Value", |it| data_cell(&it.value, &it.value64), Data),
];

const PATH: &[Column<String>] = &[("Path", |it| cell(it), Name)];

const PUBLISHED: &[Column<PublishedVersion>] = &[
    ("Path", |it| cell(&it.path), Name),
    ("Version", |it| cell(it.version), Name),
];

const VERSION: &[Column<ConfigVersion>] = &[
    ("Version", |it| cell(it.version), Name),
    ("Age", |it| cell(it.time_ms), Age),
    ("Author", |it| cell(&it.author), Note),
    ("User", |it| cell(&it.user), Name),
    ("Comment", |it| cell(&it.comment), Note),
    ("Deleted", |it| cell(it.deleted), Name),
];

const EFFECTIVE: &[Column<ConfigLayered>] = &[
    ("Name", |it| cell(&it.name), Name),
    ("Source", |it| cell(&it.path), Name),
    ("Value", |it| data_cell(&it.value, &it.value64), Data),
];

const SCHEMA: &[Column<ConfigSchemaRevision>] = &[
    ("Path", |it| cell(&it.path), Name),
    ("Revision", |it| cell(it.revision), Name),
];

/// A `ConfigDeletion` parses as a value without content.
fn get(v: &mut CommandView<'_>, entry: &ConfigValue) {
    v.screen.fields(entry, DETAILS);
    v.document(&entry.value, &entry.value64);
}

fn set(v: &mut CommandView<'_>, ConfigPublished { path, version, .. }: &ConfigPublished) {
    v.say_text(format!("Version {version} of {path} was published."));
}

fn delete(v: &mut CommandView<'_>, ConfigPublished { path, .. }: &ConfigPublished) {
    v.say_text(format!(
        "The value of {path} was deleted. Its versions are retained."
    ));
}

fn rollback(v: &mut CommandView<'_>, ConfigPublished { path, version, .. }: &ConfigPublished) {
    let old = v.argument("version");
    v.say_text(format!(
        "Version {old} of {path} was republished as version {version}."
    ));
}

fn publish(v: &mut CommandView<'_>, result: &PublicationResult) {
    let changes = units::counted(result.published.len() as u64, "change");
    let revision = result.revision;
    v.say_text(format!(
        "The command published {changes} at revision {revision}."
    ));
    v.screen.table(&result.published, PUBLISHED);
}

fn list(v: &mut CommandView<'_>, page: &ConfigValues) {
    v.list(&page.entries, ENTRY, "No values exist below {$path}.");
    v.more(page.more);
}

fn search(v: &mut CommandView<'_>, found: &ConfigPaths) {
    v.list(&found.paths, PATH, "No path below {$path} matches.");
}

fn history(v: &mut CommandView<'_>, page: &ConfigHistory) {
    v.list(&page.versions, VERSION, "The path {$path} has no versions.");
    v.more(page.more);
}

fn effective(v: &mut CommandView<'_>, merged: &ConfigEffective) {
    v.list(&merged.entries, EFFECTIVE, "The layers have no values.");
}

fn diff(v: &mut CommandView<'_>, diff: &ConfigDifferences) {
    for line in diff.unified.as_deref().unwrap_or_default().lines() {
        v.screen.line(Tone::of_diff_line(line), line);
    }
    for change in diff.changes.iter().flatten() {
        let at = Some(change.at.as_str()).filter(|at| !at.is_empty());
        v.screen.line(Tone::Title, at.unwrap_or("(whole value)"));
        for (side, sign, tone) in [
            (&change.from, '-', Tone::Bad),
            (&change.to, '+', Tone::Good),
        ] {
            if let Some(json) = side.get() {
                v.screen
                    .line(tone, &format!("{sign} {}", crate::json::one_line(json)));
            }
        }
    }
    let versions = format!("Versions {} and {}", diff.from, diff.to);
    if diff.more {
        v.hint("More differences exist than are shown.");
    } else if diff.same == Some(false) {
        v.say_text(format!("{versions} have different binary values."));
    } else if v.screen.text().is_empty() {
        v.say_text(format!("{versions} have the same value."));
    }
}

fn watch(v: &mut CommandView<'_>, message: &ConfigMessage) {
    match message {
        ConfigMessage::State(state) => {
            let revision = state.revision.map(|it| it.to_string()).unwrap_or_default();
            for it in &state.entries {
                change_prefix(v, &revision, "state");
                let name = it.name.as_ref().unwrap_or(&it.path);
                v.screen
                    .line(Tone::Normal, &assignment(name, &it.value, &it.value64));
            }
            if state.entries.is_empty() {
                v.hint_text(format!("The watch is up to date at revision {revision}."));
            }
        }
        ConfigMessage::Published(published) => {
            for it in &published.changes {
                let is_deleted = it.meta.deleted == Some(true);
                change_prefix(
                    v,
                    published.revision,
                    if is_deleted { "delete" } else { "put" },
                );
                let name = it.name.as_ref().unwrap_or(&it.path);
                v.screen
                    .line(Tone::Normal, &assignment(name, &it.value, &it.value64));
            }
        }
    }
}

fn set_schema(v: &mut CommandView<'_>, ConfigSchemaRevision { path, .. }: &ConfigSchemaRevision) {
    v.say_text(format!("The schema of {path} was set."));
}

fn get_schema(v: &mut CommandView<'_>, found: &ConfigSchema) {
    v.document(&found.schema, &None);
}

fn list_schemas(v: &mut CommandView<'_>, page: &ConfigSchemas) {
    v.list(&page.schemas, SCHEMA, "No schemas are set.");
    v.more(page.more);
}

fn delete_schema(v: &mut CommandView<'_>, result: &ConfigSchemaDeleted) {
    v.say_text(match result.deleted {
        true => format!("The schema of {} was deleted.", result.path),
        false => format!("The path {} has no schema.", result.path),
    });
}

fn check(v: &mut CommandView<'_>, ConfigValidated { path, schemas, .. }: &ConfigValidated) {
    let count = units::counted(*schemas, "schema");
    v.say_text(match schemas {
        0 => format!("No schema applies to {path}."),
        _ => format!("The value satisfies {count} of {path}."),
    });
}
