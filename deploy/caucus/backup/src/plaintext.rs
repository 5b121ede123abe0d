//! Decides whether a backup without a key needs the operator's consent.

use crate::{Destination, Error, Inventory, Manifest, claim};

/// Checks that a destination accepts a backup of `cluster` that has no key and no [consent](crate::BackupOptions::unencrypted).
///
/// # Errors
///
/// [`Error::PlaintextRefused`], or the destination cannot be read.
pub async fn check_plaintext(place: &Destination, cluster: &str) -> Result<(), Error> {
    check_inventory(place, &place.list().await?, cluster)?;
    if claim::is_encrypted(place).await? {
        return Err(Error::PlaintextRefused(
            "an unfinished backup in the destination is encrypted",
        ));
    }
    Ok(())
}

/// The cluster's last backup decides. A cluster without one, such as the successor of a lost cluster, follows the others.
pub(crate) fn check_inventory(
    place: &Destination,
    inventory: &Inventory,
    cluster: &str,
) -> Result<(), Error> {
    let ends_encrypted =
        |backups: &[Manifest]| backups.last().is_some_and(|last| last.key.is_some());
    let is_encrypted = match inventory.of(cluster) {
        [] => inventory.clusters().any(ends_encrypted),
        own => ends_encrypted(own),
    };
    if is_encrypted {
        Err(Error::PlaintextRefused(
            "the previous backup in the destination is encrypted",
        ))
    } else if inventory.backups().is_empty() && !place.is_folder() {
        Err(Error::PlaintextRefused(
            "a new S3 destination is encrypted by default",
        ))
    } else {
        Ok(())
    }
}
