//! A destination that must exist already, because a command reads it.

use std::path::Path;

use caucus_backup::{BackupName, Destination, Inventory};

use crate::fatal::Fatal;
use crate::notice;

/// Opens a destination. Also returns the backup that the address ends with, if it has the form `DESTINATION/BACKUP`.
pub(super) fn open_existing(address: &str) -> Result<(Destination, Option<String>), Fatal> {
    let (place, backup) = match Destination::check(address)? {
        Some(folder) => split_folder(address, &folder)?,
        None => match address.trim_end_matches('/').rsplit_once('/') {
            Some((above, name)) if BackupName::parse(name).is_some() => {
                (above.to_owned(), Some(name.to_owned()))
            }
            _ => (address.to_owned(), None),
        },
    };
    Ok((Destination::open(&place)?, backup))
}

fn split_folder(address: &str, folder: &Path) -> Result<(String, Option<String>), Fatal> {
    let refused = |why: &str| Fatal::setup(format!("{address}: {why}"));
    let path = folder.canonicalize().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => refused("no such folder"),
        _ => refused(&error.to_string()),
    })?;
    if !path.is_dir() {
        return Err(refused(
            "this is a file, not a folder: unpack an archive with `tar -xf FILE -C FOLDER` and specify \
             the folder; for an etcd snapshot, use `caucus import etcd --snapshot`",
        ));
    }
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.filter(|name| BackupName::parse(name).is_some());
    Ok(match (path.parent(), name) {
        (Some(above), Some(name)) if path.join("manifest.json").exists() => {
            (above.display().to_string(), Some(name.to_owned()))
        }
        _ => (address.to_owned(), None),
    })
}

/// Prints a warning for each backup that is skipped because its manifest is unreadable.
pub(super) fn warn_of_unreadable(inventory: &Inventory) {
    for unreadable in inventory.unreadable() {
        notice!("warning: {}", unreadable.error);
    }
}
