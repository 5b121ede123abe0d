//! One run of a writer, and its two irreversible steps: publishing a manifest, and discarding an unfinished backup.
//!
//! A stalled run can continue after it has lost its claim, so the claim cannot keep these steps apart. Each step writes a marker
//! into the backup's folder and then looks for other markers. Of two overlapping steps, at least one sees the other and yields.

use std::collections::BTreeSet;

use aws_lc_rs::rand;

use crate::claim::Claim;
use crate::manifest::{self, sha256};
use crate::{Destination, Error, Manifest, part};

const PUBLISHING: &str = ".publishing";
const DISCARDING: &str = ".discarding";
/// The marker of the deletion of a complete backup. Its name is fixed, so that denied deletions do not accumulate markers.
pub(crate) const DELETION_MARKER: &str = "0.discarding";

/// Whether a file is a marker.
pub(crate) fn is_marker(name: &str) -> bool {
    name.ends_with(PUBLISHING) || name.ends_with(DISCARDING)
}

/// One run of a writer.
pub(crate) struct BackupAttempt<'a> {
    place: &'a Destination,
    /// A random ID.
    pub(crate) id: String,
    /// A random offset for the numbers of parts. Earlier releases delete only parts whose name is a 32-bit number.
    pub(crate) part_offset: usize,
}

impl<'a> BackupAttempt<'a> {
    pub(crate) fn new(place: &'a Destination) -> Result<BackupAttempt<'a>, Error> {
        let mut random = [0; 16];
        let failed = |_| Error::Cluster("the system's random number generator failed".to_owned());
        rand::fill(&mut random).map_err(failed)?;
        Ok(BackupAttempt {
            place,
            id: sha256(&random),
            part_offset: (1_000_000_000 + u128::from_le_bytes(random) % 3_000_000_000) as usize,
        })
    }

    /// The name starts with a zero, as the narrow listing of a bucket requires.
    fn marker(&self, backup: &str, step: &str) -> String {
        format!("{backup}/0{}{step}", self.id)
    }

    /// Returns the files of a folder; `None` if it has a manifest, or a conflicting marker of another attempt.
    async fn uncontested(
        &self,
        backup: &str,
        conflicts: fn(&str) -> bool,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        let names = self.place.names(backup).await?;
        if names
            .iter()
            .any(|name| conflicts(name) && !name.contains(&self.id))
        {
            return Ok(None);
        }
        // A listing is not atomic: the first one can miss both the marker and the result of a step that has just ended.
        let names = self.place.names(backup).await?;
        Ok((!names.contains(manifest::FILE)).then_some(names))
    }

    /// Whether an unfinished backup has all the parts that it lists, and no other attempt publishes or discards it.
    pub(crate) async fn can_complete(&self, backup: &Manifest) -> Result<bool, Error> {
        let Some(names) = self.uncontested(&backup.id, is_marker).await? else {
            return Ok(false);
        };
        self.place.has_parts(backup, &names).await
    }

    /// Creates the manifest, which completes the backup.
    pub(crate) async fn publish(
        &self,
        claim: &Claim<'_>,
        backup: &Manifest,
        file: Vec<u8>,
    ) -> Result<(), Error> {
        // The marker of a superseded attempt would obstruct its successor.
        claim.check().await?;
        let marker = self.marker(&backup.id, PUBLISHING);
        self.place.put(&marker, Vec::new()).await?;
        let mut is_published = match claim.check().await {
            Ok(()) => self.can_complete(backup).await,
            Err(error) => Err(error),
        };
        if matches!(is_published, Ok(true)) {
            is_published = match self
                .place
                .put_once(&backup.path(manifest::FILE), file)
                .await
            {
                // A bucket may still execute a failed request, so the marker stays.
                Err(error) if !self.place.is_folder() => return Err(error),
                created => created,
            };
        }
        // A remaining marker does not affect a complete backup, and only makes the next attempt use another folder.
        _ = self.place.delete(&marker).await;
        is_published?
            .then_some(())
            .ok_or(Error::InProgress { ago_s: 0 })
    }

    /// Deletes the parts of an unfinished backup, unless another attempt may still publish them.
    pub(crate) async fn discard(&self, backup: &str) -> Result<(), Error> {
        let names = self.place.names(backup).await?;
        if names.iter().any(|name| part::is_file_name(name)) {
            let marker = self.marker(backup, DISCARDING);
            self.place.put(&marker, Vec::new()).await?;
            let deleted = self.delete_parts(backup).await;
            deleted.and(self.place.delete(&marker).await)?;
        }
        self.place.delete_in(backup, BTreeSet::new()).await
    }

    async fn delete_parts(&self, backup: &str) -> Result<(), Error> {
        let names = self.uncontested(backup, |name| name.ends_with(PUBLISHING));
        let mut names = names.await?.unwrap_or_default();
        names.retain(|name| part::is_file_name(name));
        self.place.delete_in(backup, names).await
    }
}
