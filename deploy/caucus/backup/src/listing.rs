//! The listing of backups, as `caucus backup list` and `GET /v1/backups` show it.

use caucus_http_types::backup::Backup;

use crate::Manifest;

/// Returns a backup's row in the listing.
pub fn shown(backup: &Manifest) -> Backup {
    let stored = backup.parts.iter().map(|part| part.bytes);
    Backup {
        backup: backup.id.clone(),
        bytes: backup.bytes,
        cluster: Some(backup.cluster.clone()),
        encrypted: backup.key.is_some(),
        entries: backup.entries,
        has_users: Some(backup.metadata.is_some_and(|saved| !saved.users_omitted)),
        kind: backup.kind.as_str().to_owned(),
        revision: backup.revision,
        stored_bytes: stored.fold(0, u64::saturating_add),
        time: backup.time(),
    }
}
