//! Backup creation.

use std::cmp::Ordering;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_api::placement::TimeMark;
use caucus_api::range::successor;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::attempt::BackupAttempt;
use crate::claim::{Claim, Interrupted, PartialBackup};
use crate::manifest::{self, FORMAT, Manifest};
use crate::splitter::PartSplitter;
use crate::{
    BackupName, BackupTimes, Chain, Destination, Error, Inventory, Key, Kind, RestorePoint,
    plaintext,
};

/// Higher than any revision: no change follows it, so a read returns little but the cluster's ID.
const LAST_REVISION: u64 = u64::MAX >> 1;

/// A request to read a cluster's keys or changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceRequest {
    /// The revision to read at; `None` for the current revision.
    pub revision: Option<u64>,
    /// If set, only the changes after this revision are read.
    pub after: Option<u64>,
    /// The first key to read; empty for all keys.
    pub from: Bytes,
    /// The generation that the cluster's history must have; `None` if it is unknown.
    pub generation: Option<u64>,
}

/// A cluster's response to a read.
pub struct Contents {
    /// The cluster's ID.
    pub cluster: String,
    /// The generation of the cluster's history; `None` if the source does not report it.
    pub generation: Option<u64>,
    /// The revision of the contents.
    pub revision: u64,
    /// Encoded entries in chunks with arbitrary boundaries. The last entry reports whether the stream is complete.
    pub entries: BoxStream<'static, Result<Bytes, String>>,
}

/// The reason that a cluster rejected a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceError {
    /// The requested revision has been compacted, or the requested generation has ended.
    Compacted,
    /// A restore or an import is unfinished. The text is the cluster's.
    RestoreUnfinished(String),
    /// Any other failure.
    Other(String),
}

/// The cluster to back up.
pub trait BackupSource: Send + Sync {
    /// Starts a read.
    fn read(&self, request: SourceRequest) -> BoxFuture<'_, Result<Contents, SourceError>>;

    /// Returns one page of the time marks above a revision. The page is empty if the source records no times.
    fn time_marks(&self, _after: u64) -> BoxFuture<'_, Result<Vec<TimeMark>, String>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// The options for creating a backup.
#[derive(Debug, Clone)]
pub struct BackupOptions {
    /// Whether to create a full backup even if an incremental one would suffice.
    pub full: bool,
    /// The encryption key.
    pub key: Option<Arc<Key>>,
    /// Whether a backup without a key may follow an encrypted one, or start a new S3 destination.
    pub unencrypted: bool,
    /// The release that creates the backup.
    pub release: String,
    /// Returns the current time, in milliseconds of Unix time.
    pub now_ms: fn() -> u64,
}

impl BackupOptions {
    fn lacks_key_and_consent(&self) -> bool {
        self.key.is_none() && !self.unencrypted
    }
}

/// The result of [`create`].
#[derive(Debug, Default)]
pub struct Created {
    /// The new backups; none if nothing has changed.
    pub backups: Vec<Manifest>,
    /// Findings that the operator should see, one line each.
    pub warnings: Vec<String>,
}

/// Completes an interrupted backup, and then makes an incremental one. The backup is a full one if the cluster has no intact chain
/// with the same key and generation in the destination, or has compacted the changes since its last backup.
///
/// # Errors
///
/// See [`Error`]. The next call resumes from the parts that were written.
pub async fn create(
    place: &Destination,
    source: &dyn BackupSource,
    backup_options: &BackupOptions,
) -> Result<Created, Error> {
    let attempt = BackupAttempt::new(place)?;
    // The first read precedes the claim, so that a refusal leaves the state of an interrupted backup alone.
    let nothing = SourceRequest {
        after: Some(LAST_REVISION),
        ..SourceRequest::default()
    };
    let Contents {
        cluster,
        generation,
        ..
    } = source.read(nothing).await.map_err(refused)?;
    if backup_options.lacks_key_and_consent() {
        plaintext::check_plaintext(place, &cluster).await?;
    }
    let destination = (place, backup_options.key.as_deref());
    let mut claim = Claim::take(destination, attempt.id.clone(), (backup_options.now_ms)()).await?;
    let mut backup_writer = BackupWriter {
        place,
        attempt,
        source,
        backup_options,
        cluster,
        generation,
        inventory: Inventory::default(),
        begun: None,
    };
    match backup_writer.all(&mut claim).await {
        Ok(made) => {
            claim.end().await?;
            Ok(made)
        }
        Err(error) => {
            // The original error is more useful than a failure to release the claim.
            _ = claim.abandon(backup_writer.begun).await;
            Err(error)
        }
    }
}

struct BackupWriter<'a> {
    place: &'a Destination,
    attempt: BackupAttempt<'a>,
    source: &'a dyn BackupSource,
    backup_options: &'a BackupOptions,
    /// The ID of the source.
    cluster: String,
    /// The generation of the source at the start. All backups of this run belong to it.
    generation: Option<u64>,
    inventory: Inventory,
    /// The progress of the current backup.
    begun: Option<PartialBackup>,
}

impl BackupWriter<'_> {
    async fn all(&mut self, claim: &mut Claim<'_>) -> Result<Created, Error> {
        let mut made = Created::default();
        self.inventory = self.place.list().await?;
        // Another writer may have finished a backup between the first check and the claim.
        if self.backup_options.lacks_key_and_consent() {
            plaintext::check_inventory(self.place, &self.inventory, &self.cluster)?;
        }
        // The writer may have stopped between writing the manifest and releasing the claim.
        let is_unfinished = |one: &Interrupted| !self.inventory.contains(&one.begun.manifest.id);
        if let Some(interrupted) = claim.interrupted().filter(is_unfinished)
            && let Some(resumed) = self.resume(claim, interrupted, &mut made.warnings).await?
        {
            self.report(resumed, &mut made).await?;
        }
        let unreadable = self.inventory.unreadable().iter();
        made.warnings
            .extend(unreadable.map(|one| one.error.to_string()));
        let (mut revision, mut needs_full) = (None, self.backup_options.full);
        if let Some(base) = self.base(&mut made.warnings).await {
            match self.changes(claim, &base).await? {
                IncrementalOutcome::Made(changes) => {
                    revision = self.report(*changes, &mut made).await?;
                }
                IncrementalOutcome::Nothing => {
                    revision = Some(base.revision);
                    if needs_full && base.kind == Kind::Full {
                        needs_full = !self.is_intact(&base, &mut made.warnings).await;
                    }
                }
                // New metadata alone requires a full backup: an incremental backup without changes would
                // sort before its base, and no chain would include it.
                IncrementalOutcome::OnlyMetadata | IncrementalOutcome::BaseCompacted => {}
            }
        }
        if revision.is_none() || needs_full {
            let request = SourceRequest {
                revision,
                ..SourceRequest::default()
            };
            let contents = self.read(request).await.map_err(refused)?;
            let full = self.write(claim, Kind::Full, None, contents).await?;
            made.backups.push(full);
        }
        Ok(made)
    }

    /// Reads all parts of a backup that would take the place of a requested full backup.
    async fn is_intact(&self, backup: &Manifest, warnings: &mut Vec<String>) -> bool {
        let (shared, key) = (Arc::new(backup.clone()), self.backup_options.key.as_ref());
        for part in &backup.parts {
            if let Err(error) = crate::verify::read(self.place, shared.clone(), part, key).await {
                warnings.push(format!("a full backup is required: {error}"));
                return false;
            }
        }
        true
    }

    /// Adds a new backup to the result and returns its revision, unless a backup of its chain was deleted meanwhile.
    async fn report(&mut self, backup: Manifest, made: &mut Created) -> Result<Option<u64>, Error> {
        self.inventory = self.place.list().await?;
        // The listings of some stores lag behind their writes.
        if self.inventory.contains(&backup.id)
            && let Err(error) = self.inventory.chain_to(&backup.id)
        {
            made.warnings
                .push(format!("{} cannot be restored: {error}", backup.id));
            return Ok(None);
        }
        let revision = backup.revision;
        made.backups.push(backup);
        Ok(Some(revision))
    }

    /// Deletes the parts of a backup that cannot be resumed. A superseded run leaves them to its successor.
    async fn discard(&self, claim: &Claim<'_>, backup: &str) -> Result<(), Error> {
        claim.check().await?;
        self.attempt.discard(backup).await
    }

    /// Reads from the cluster and the generation at which this run started.
    async fn read(&self, request: SourceRequest) -> Result<Contents, SourceError> {
        let generation = self.generation;
        let request = SourceRequest {
            generation,
            ..request
        };
        let contents = self.source.read(request).await?;
        if contents.cluster != self.cluster {
            let why = "the endpoints belong to different clusters";
            return Err(SourceError::Other(why.to_owned()));
        }
        match contents.generation.unwrap_or(0) == generation.unwrap_or(0) {
            true => Ok(contents),
            false => Err(SourceError::Compacted),
        }
    }

    /// The cluster's last backup, if an incremental backup that builds on it can be restored with the current key.
    async fn base(&self, warnings: &mut Vec<String>) -> Option<Manifest> {
        let (last, chain) = self.last_chain(warnings)?;
        if let Err(error) = self.place.check_chain(chain.links()).await {
            warnings.push(format!("a full backup is required: {error}"));
            return None;
        }
        Some(last)
    }

    /// The cluster's last backup and its chain, if their manifests have the current key and generation.
    fn last_chain(&self, warnings: &mut Vec<String>) -> Option<(Manifest, Chain)> {
        let own = self.inventory.of(&self.cluster);
        let Some(last) = own.last() else {
            if !self.inventory.backups().is_empty() {
                warnings.push(
                    "the destination contains backups of another cluster: a restore now requires --cluster or a backup's name"
                        .to_owned(),
                );
            }
            return None;
        };
        let key = self.backup_options.key.as_deref();
        let has_same_key = |link: &Manifest| match key {
            Some(key) => link.is_signed_by(key),
            None => link.key.is_none(),
        };
        let why = match (
            Chain::to(own, RestorePoint::Latest),
            last.key.as_deref(),
            key,
        ) {
            (Ok(chain), ..) if chain.links().iter().all(has_same_key) => {
                if chain.links()[0].is_of(self.generation) {
                    return Some((last.clone(), chain));
                }
                "precedes a group recovery, restore or import"
            }
            (_, Some(_), None) => "is encrypted, but no key was given: this one is NOT encrypted",
            (_, Some(mark), Some(key)) if mark != key.mark() => {
                "uses a different key: keep that key for the earlier backups"
            }
            (Err(_), ..) => "builds on a missing or corrupt backup",
            (Ok(_), ..) => return None,
        };
        warnings.push(format!(
            "a full backup is required because the previous backup {why}"
        ));
        None
    }

    /// Completes an interrupted backup, or deletes its parts if that is impossible.
    async fn resume(
        &mut self,
        claim: &mut Claim<'_>,
        interrupted: Interrupted,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Manifest>, Error> {
        let PartialBackup { manifest, last } = &interrupted.begun;
        let mut request = SourceRequest {
            revision: Some(manifest.revision),
            ..SourceRequest::default()
        };
        let position = match manifest.kind {
            Kind::Full => BASE64_STANDARD
                .decode(last)
                .ok()
                .map(|key| request.from = successor(&key)),
            // Some changes of the last revision may be missing.
            Kind::Changes => last
                .parse()
                .ok()
                .map(|last: u64| request.after = Some(last.saturating_sub(1))),
        };
        if position.is_some()
            && interrupted.has_same_key
            && manifest.format <= FORMAT
            && manifest.cluster == self.cluster
            && manifest.is_of(self.generation)
            && self.attempt.can_complete(manifest).await?
            && let Ok(contents) = self.read(request).await
        {
            return self
                .continue_backup(claim, interrupted.begun, contents)
                .await
                .map(Some);
        }
        match self.discard(claim, &manifest.id).await {
            Ok(()) => {}
            Err(error @ Error::InProgress { .. }) => return Err(error),
            // A bucket policy may allow the writer to delete only the claim. The new backup uses another folder.
            Err(error) => warnings.push(format!("cannot delete an unfinished backup: {error}")),
        }
        Ok(None)
    }

    async fn changes(
        &mut self,
        claim: &mut Claim<'_>,
        base: &Manifest,
    ) -> Result<IncrementalOutcome, Error> {
        let request = SourceRequest {
            after: Some(base.revision),
            ..SourceRequest::default()
        };
        let contents = match self.read(request).await {
            Ok(contents) => contents,
            Err(SourceError::Compacted) => return Ok(IncrementalOutcome::BaseCompacted),
            Err(error) => return Err(refused(error)),
        };
        match contents.revision.cmp(&base.revision) {
            Ordering::Less => Err(Error::Cluster(format!(
                "the cluster is at revision {}, behind its backup {}: if its disks were rolled back, use a new destination",
                contents.revision, base.id
            ))),
            Ordering::Equal => {
                let begun = begin(Kind::Changes, None, &contents, self.backup_options);
                let parts = PartSplitter::new(contents, None, begun);
                Ok(match parts.skim().await? {
                    Some(now) if now.adds_to(base.metadata) => IncrementalOutcome::OnlyMetadata,
                    Some(_) | None => IncrementalOutcome::Nothing,
                })
            }
            Ordering::Greater => {
                let after = Some(base.revision);
                let made = self.write(claim, Kind::Changes, after, contents).await?;
                Ok(IncrementalOutcome::Made(Box::new(made)))
            }
        }
    }

    async fn write(
        &mut self,
        claim: &mut Claim<'_>,
        kind: Kind,
        after: Option<u64>,
        contents: Contents,
    ) -> Result<Manifest, Error> {
        let mut name = BackupName::new(kind, contents.revision, &contents.cluster);
        // A stalled writer may still use an existing folder. The new backup sorts after it.
        name.number = self.inventory.next_number(&name);
        let mut begun = begin(kind, after, &contents, self.backup_options);
        begun.manifest.id = name.to_string();
        self.continue_backup(claim, begun, contents).await
    }

    async fn continue_backup(
        &mut self,
        claim: &mut Claim<'_>,
        begun: PartialBackup,
        contents: Contents,
    ) -> Result<Manifest, Error> {
        let parts = PartSplitter::new(contents, self.backup_options.key.clone(), begun);
        let mut parts = parts.with_offset(self.attempt.part_offset);
        let before = parts.begun.manifest.parts.len();
        let written = self.write_parts(claim, &mut parts).await;
        self.begun = (parts.begun.manifest.parts.len() > before).then(|| parts.begun.clone());
        if written.is_err() && self.begun.is_none() {
            // No run resumes a backup that made no progress. If this cleanup fails, pruning repeats it.
            _ = self.discard(claim, &parts.begun.manifest.id).await;
        }
        written?;
        let mut manifest = parts.begun.manifest;
        let file = finish(&mut manifest, self.source, self.backup_options).await?;
        self.attempt.publish(claim, &manifest, file).await?;
        self.begun = None;
        Ok(manifest)
    }

    async fn write_parts(
        &self,
        claim: &mut Claim<'_>,
        parts: &mut PartSplitter,
    ) -> Result<(), Error> {
        while let Some(mut file) = parts.next().await? {
            let name = parts.begun.manifest.path(&file.part.file);
            let bytes = std::mem::take(&mut file.bytes);
            self.place.put(&name, bytes).await?;
            parts.written(file);
            claim
                .heartbeat(&parts.begun, (self.backup_options.now_ms)())
                .await?;
        }
        Ok(())
    }
}

enum IncrementalOutcome {
    Made(Box<Manifest>),
    Nothing,
    /// No key has changed, but the cluster metadata has.
    OnlyMetadata,
    BaseCompacted,
}

fn refused(refused: SourceError) -> Error {
    match refused {
        SourceError::Compacted => Error::Cluster(
            "the history of this backup has been compacted or replaced: try again".to_owned(),
        ),
        SourceError::RestoreUnfinished(why) => Error::RestoreUnfinished(why),
        SourceError::Other(why) => Error::Cluster(why),
    }
}

fn begin(
    kind: Kind,
    after: Option<u64>,
    contents: &Contents,
    backup_options: &BackupOptions,
) -> PartialBackup {
    let manifest = Manifest {
        id: BackupName::new(kind, contents.revision, &contents.cluster).to_string(),
        format: FORMAT,
        cluster: contents.cluster.clone(),
        generation: contents.generation,
        kind,
        after,
        revision: contents.revision,
        time_ms: (backup_options.now_ms)(),
        release: backup_options.release.clone(),
        entries: 0,
        bytes: 0,
        key: backup_options.key.as_ref().map(|key| key.mark().to_owned()),
        metadata: None,
        times: None,
        parts: Vec::new(),
        mac: None,
    };
    let last = String::new();
    PartialBackup { manifest, last }
}

/// Completes the manifest once all parts are written, and returns its file.
async fn finish(
    manifest: &mut Manifest,
    source: &dyn BackupSource,
    backup_options: &BackupOptions,
) -> Result<Vec<u8>, Error> {
    manifest.settle_format();
    manifest.times = BackupTimes::read(source, manifest).await?;
    let file = manifest.finish(backup_options.key.as_deref());
    file.map_err(Error::internal)
}

/// Writes a full backup as a `tar` archive. The unpacked archive is a destination that contains this backup.
///
/// # Errors
///
/// See [`Error`]. After an error, the output is not a valid backup.
pub async fn write_tar(
    out: impl std::io::Write,
    source: &dyn BackupSource,
    backup_options: &BackupOptions,
) -> Result<Manifest, Error> {
    let contents = source
        .read(SourceRequest::default())
        .await
        .map_err(refused)?;
    let begun = begin(Kind::Full, None, &contents, backup_options);
    let time_ms = begun.manifest.time_ms;
    let mut parts = PartSplitter::new(contents, backup_options.key.clone(), begun);
    let mut archive = tar::Builder::new(out);
    let output = |error: std::io::Error| Error::Output(error.to_string());
    let mut append = |name: String, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(time_ms / 1000);
        archive
            .append_data(&mut header, name, bytes)
            .map_err(output)
    };
    while let Some(file) = parts.next().await? {
        append(parts.begun.manifest.path(&file.part.file), &file.bytes)?;
        parts.written(file);
    }
    let mut manifest = parts.begun.manifest;
    let file = finish(&mut manifest, source, backup_options).await?;
    append(manifest.path(manifest::FILE), &file)?;
    let mut out = archive.into_inner().map_err(output)?;
    out.flush().map_err(output)?;
    Ok(manifest)
}
