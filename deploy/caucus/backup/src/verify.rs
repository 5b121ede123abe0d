//! Reading and verifying backups.

use std::sync::Arc;

use caucus_api::backup::Entry;
use futures::{Stream, StreamExt as _, TryStreamExt as _};

use crate::manifest::{self, BackupPart};
use crate::{Destination, Error, Key, Keyring, Manifest, part};

/// The number of parts that are read and unpacked concurrently while an earlier part is processed.
const READS: usize = 3;

/// Reads and verifies one part, and returns its entries.
pub(crate) async fn read(
    place: &Destination,
    of: Arc<Manifest>,
    part: &BackupPart,
    key: Option<&Arc<Key>>,
) -> Result<Vec<Entry>, Error> {
    let found = place.get(&of.path(&part.file)).await?;
    let found = found.ok_or_else(|| Error::corrupt(&of.id, &part.file, "is missing"))?;
    let (part, key) = (part.clone(), key.cloned());
    let unpack = move || part::unpack(&of, &part, found.into(), key.as_deref());
    let unpacked = tokio::task::spawn_blocking(unpack).await;
    unpacked.map_err(Error::internal)?
}

/// Returns the verified entries of the backups, part by part. All keys and manifests are checked before the first part
/// is read.
pub(crate) fn entries<'a>(
    place: &'a Destination,
    backups: &'a [Manifest],
    keys: &'a Keyring,
) -> Result<impl Stream<Item = Result<Vec<Entry>, Error>> + 'a, Error> {
    // `None` marks the end of a backup.
    let mut steps = Vec::new();
    for backup in backups {
        let key = keys.key_of(backup)?;
        let parts = backup.parts.iter().map(Some).chain([None]);
        let backup = Arc::new(backup.clone());
        steps.extend(parts.map(|part| (backup.clone(), part, key)));
    }
    let reads = futures::stream::iter(steps).map(move |(backup, part, key)| async move {
        match part {
            Some(part) => Ok((backup.clone(), Some(read(place, backup, part, key).await?))),
            None => Ok::<_, Error>((backup, None)),
        }
    });
    let mut count = 0;
    Ok(reads.buffered(READS).map(move |step| match step? {
        (_, Some(entries)) => {
            count += entries.len() as u64;
            Ok(entries)
        }
        (backup, None) => match std::mem::take(&mut count) {
            found if found == backup.entries => Ok(Vec::new()),
            found => {
                let listed = backup.entries;
                let why = format!("lists {listed} entries, but the parts contain {found}");
                Err(Error::corrupt(&backup.id, manifest::FILE, why))
            }
        },
    }))
}

/// Reads and verifies the backups in full, and discards their entries.
///
/// # Errors
///
/// The error of the first backup that cannot be restored.
pub async fn verify(
    place: &Destination,
    backups: &[Manifest],
    keys: &Keyring,
) -> Result<(), Error> {
    let entries = entries(place, backups, keys)?;
    entries.try_for_each(|_| async { Ok(()) }).await
}
