//! The listing of backups, as `caucus backup list` and `GET /v1/backups` show it.

use serde_json::{Value, json};

use crate::Manifest;

/// Returns the listing of backups as JSON.
pub fn shown(backups: &[Manifest]) -> Value {
    let one = |backup: &Manifest| {
        let mut row = columns(backup);
        row["cluster"] = backup.cluster.clone().into();
        row["has_users"] = backup
            .metadata
            .is_some_and(|saved| !saved.users_omitted)
            .into();
        row
    };
    backups.iter().map(one).collect()
}

/// Returns the fields that a piped table sorts by name.
pub fn columns(backup: &Manifest) -> Value {
    let stored = backup.parts.iter().map(|part| part.bytes);
    json!({
        "backup": backup.id,
        "time": backup.time(),
        "kind": backup.kind.as_str(),
        "revision": backup.revision,
        "entries": backup.entries,
        "bytes": backup.bytes,
        "stored_bytes": stored.fold(0, u64::saturating_add),
        "encrypted": backup.key.is_some(),
    })
}
