//! The destination of backups: a folder, or a prefix in a bucket.

use std::collections::BTreeSet;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures::StreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};

use crate::address::Address;
use crate::attempt::{BackupAttempt, DELETION_MARKER, is_marker};
use crate::bucket::Bucket;
use crate::inventory::{Inventory, Unreadable};
use crate::manifest::{self, Manifest};
use crate::{BackupName, Error, folder, part, s3};

/// The maximum number of backups that are read concurrently.
const READS: usize = 16;

/// A destination. Only folders directly below it that have a backup's name belong to it; all other files are ignored.
#[derive(Clone)]
pub struct Destination {
    store: Arc<dyn ObjectStore>,
    /// The store, if it is an S3 bucket.
    bucket: Option<Arc<Bucket>>,
    root: Path,
    /// The percent-encoded form of the prefix, if it differs. Earlier releases stored backups there.
    encoded_root: Option<Path>,
    /// The folder, unless the destination is a bucket.
    folder: Option<PathBuf>,
    /// The address as it was given.
    name: Arc<str>,
}

impl fmt::Debug for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.store, self.root)
    }
}

impl Destination {
    /// Checks an address without any I/O. Returns the folder, or `None` for a bucket.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidDestination`].
    pub fn check(place: &str) -> Result<Option<PathBuf>, Error> {
        Ok(match Address::parse(place)? {
            Address::Folder(folder) => Some(folder),
            Address::Bucket { .. } => None,
        })
    }

    /// Opens a folder, which is created if necessary, or `s3://BUCKET/PREFIX` with the settings in the `AWS_*` environment
    /// variables. The call blocks on the file system.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidDestination`] or [`Error::Open`]. A missing bucket is only noticed by the first request.
    pub fn open(place: &str) -> Result<Destination, Error> {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into()))
        });
        Destination::open_with(place, variables)
    }

    pub(crate) fn open_with(
        place: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Destination, Error> {
        let failed = |why: String| Error::Open {
            place: place.to_owned(),
            why,
        };
        match Address::parse(place)? {
            Address::Bucket { bucket, prefix } => {
                let builder = s3::builder(variables).map_err(failed)?;
                let bucket = Bucket::new(builder.with_bucket_name(bucket));
                let bucket = bucket.map_err(|error| failed(explain(&error)))?;
                let store = Arc::new(bucket.client.clone());
                Ok(Destination {
                    bucket: Some(Arc::new(bucket)),
                    ..Destination::in_bucket(store, &prefix, place)
                })
            }
            Address::Folder(folder) => {
                folder::create(&folder).map_err(|error| failed(error.to_string()))?;
                let store = LocalFileSystem::new_with_prefix(&folder);
                let store = store.map_err(|error| failed(explain(&error)))?;
                Ok(Destination {
                    store: Arc::new(store.with_fsync(true)),
                    bucket: None,
                    root: Path::default(),
                    encoded_root: None,
                    folder: Some(folder),
                    name: place.into(),
                })
            }
        }
    }

    pub(crate) fn in_bucket(store: Arc<dyn ObjectStore>, prefix: &str, name: &str) -> Destination {
        let encoded = Path::from(prefix);
        let root = Path::parse(prefix).unwrap_or_else(|_| encoded.clone());
        Destination {
            store,
            bucket: None,
            encoded_root: (encoded != root).then_some(encoded),
            root,
            folder: None,
            name: name.into(),
        }
    }

    fn failed(&self, file: &str, error: &(dyn std::error::Error + 'static)) -> Error {
        Error::File {
            file: format!("{}/{file}", self.name.trim_end_matches('/')),
            why: explain(error),
        }
    }

    /// Runs a blocking operation on a path in the folder.
    async fn locally<T: Send + 'static>(
        &self,
        (folder, file): (&FilePath, &str),
        work: impl FnOnce(&FilePath) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = folder.join(file);
        let done = tokio::task::spawn_blocking(move || work(&path)).await;
        let done = done.unwrap_or_else(|error| Err(error.into()));
        done.map_err(|error| self.failed(file, &error))
    }

    async fn get_below(&self, root: &Path, file: &str) -> object_store::Result<Option<Bytes>> {
        match self.store.get(&join(root, file)).await {
            Ok(found) => found.bytes().await.map(Some),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn get(&self, file: &str) -> Result<Option<Bytes>, Error> {
        let found = match (self.get_below(&self.root, file).await, &self.encoded_root) {
            (Ok(None), Some(encoded)) => unless_denied(self.get_below(encoded, file).await),
            (found, _) => found,
        };
        found.map_err(|error| self.failed(file, &error))
    }

    async fn put_as(&self, path: &Path, bytes: Vec<u8>, mode: PutMode) -> object_store::Result<()> {
        let payload = PutPayload::from(bytes);
        let put = match &self.bucket {
            Some(bucket) => bucket.put(path, payload, mode).await,
            None => self.store.put_opts(path, payload, mode.into()).await,
        };
        put.map(drop)
    }

    /// Writes a file atomically.
    pub(crate) async fn put(&self, file: &str, bytes: Vec<u8>) -> Result<(), Error> {
        if let Some(folder) = &self.folder {
            let write = move |path: &FilePath| folder::write(path, &bytes, folder::replace);
            return self.locally((folder, file), write).await;
        }
        let path = join(&self.root, file);
        let put = self.put_as(&path, bytes, PutMode::Overwrite).await;
        put.map_err(|error| self.failed(file, &error))
    }

    /// Creates a file; `false` if it exists. In a folder, a reader can see the file before its content.
    pub(crate) async fn put_new(&self, file: &str, bytes: Vec<u8>) -> Result<bool, Error> {
        if let Some(folder) = &self.folder {
            let create = move |path: &FilePath| folder::create_new(path, &bytes);
            return self.locally((folder, file), create).await;
        }
        let path = join(&self.root, file);
        match self.put_as(&path, bytes.clone(), PutMode::Create).await {
            Ok(()) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            // Without conditional writes, two writers that start at the same moment can both succeed.
            Err(
                object_store::Error::NotImplemented { .. }
                | object_store::Error::NotSupported { .. },
            ) => match self.store.head(&path).await {
                Ok(_) => Ok(false),
                Err(object_store::Error::NotFound { .. }) => {
                    self.put(file, bytes).await.map(|()| true)
                }
                Err(error) => Err(self.failed(file, &error)),
            },
            Err(error) => Err(self.failed(file, &error)),
        }
    }

    /// Creates a file atomically; `false` if it exists with other content. Without conditional puts or hard links, the
    /// check and the write are separate steps, so the caller must exclude other writers.
    pub(crate) async fn put_once(&self, file: &str, bytes: Vec<u8>) -> Result<bool, Error> {
        let (copy, mut is_unsupported) = (bytes.clone(), true);
        let created = if let Some(folder) = &self.folder {
            // File systems without hard links return various errors, so each error counts as missing support.
            let write = move |path: &FilePath| folder::write(path, &copy, folder::link);
            self.locally((folder, file), write).await
        } else {
            let path = join(&self.root, file);
            let put = self.put_as(&path, copy, PutMode::Create).await;
            is_unsupported = matches!(
                put,
                Err(object_store::Error::NotImplemented { .. }
                    | object_store::Error::NotSupported { .. })
            );
            put.map_err(|error| self.failed(file, &error))
        };
        let Err(error) = created else {
            return Ok(true);
        };
        match self.get(file).await? {
            Some(found) if found != bytes => Ok(false),
            // This also repeats a write whose sync has failed.
            _ if is_unsupported => self.put(file, bytes).await.map(|()| true),
            // The S3 client repeats a request after a server error, and then conflicts with its own object.
            Some(_) => Ok(true),
            None => Err(error),
        }
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    async fn delete_below(&self, root: &Path, file: &str) -> object_store::Result<()> {
        match self.store.delete(&join(root, file)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => deleted,
        }
    }

    /// Deletes a file, if it exists.
    pub(crate) async fn delete(&self, file: &str) -> Result<(), Error> {
        let failed = |error| self.failed(file, &error);
        self.delete_below(&self.root, file).await.map_err(failed)?;
        match &self.encoded_root {
            Some(encoded) => unless_denied(self.delete_below(encoded, file).await).map_err(failed),
            None => Ok(()),
        }
    }

    async fn names_below(&self, root: &Path, below: &str) -> object_store::Result<Vec<String>> {
        let path = join(root, below);
        let prefix = Some(&path).filter(|path| !path.as_ref().is_empty());
        let paths = match (self.store.list_with_delimiter(prefix).await, &self.bucket) {
            (Ok(found), _) => {
                let files = found.objects.into_iter().map(|object| object.location);
                files.chain(found.common_prefixes).collect()
            }
            // The narrower listing is only a fallback, because a bucket policy may allow just the exact prefix.
            (Err(object_store::Error::InvalidPath { .. }), Some(bucket)) => {
                bucket.own_paths(&path).await?
            }
            (Err(error), _) => return Err(error),
        };
        let names = paths
            .iter()
            .filter_map(|path| path.filename().map(str::to_owned));
        Ok(names.collect())
    }

    /// Returns the names directly in a backup's folder, or in the destination if `below` is empty.
    pub(crate) async fn names(&self, below: &str) -> Result<BTreeSet<String>, Error> {
        if let Some(folder) = &self.folder {
            let names = self.locally((folder, below), folder::names).await?;
            return Ok(names.into_iter().collect());
        }
        let failed = |error| self.failed(below, &error);
        let mut names = self.names_below(&self.root, below).await.map_err(failed)?;
        if let Some(encoded) = &self.encoded_root {
            names.extend(unless_denied(self.names_below(encoded, below).await).map_err(failed)?);
        }
        Ok(names.into_iter().collect())
    }

    /// Whether all parts of a backup exist. `names` is the listing of its folder.
    pub(crate) async fn has_parts(
        &self,
        backup: &Manifest,
        names: &BTreeSet<String>,
    ) -> Result<bool, Error> {
        for part in &backup.parts {
            // The listings of some stores lag behind their writes.
            if !names.contains(&part.file) && self.get(&backup.path(&part.file)).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn check_parts(&self, backup: &Manifest) -> Result<(), Error> {
        let names = self.names(&backup.id).await?;
        match self.has_parts(backup, &names).await? {
            true => Ok(()),
            false => Err(Error::corrupt(
                &backup.id,
                manifest::FILE,
                "lists a missing part",
            )),
        }
    }

    /// Checks that all parts of a chain exist. Only `verify` checks their contents.
    pub(crate) async fn check_chain(&self, links: &[Manifest]) -> Result<(), Error> {
        let mut checks = Vec::new();
        for link in links {
            checks.push(self.check_parts(link));
        }
        let found: Vec<_> = futures::stream::iter(checks)
            .buffered(READS)
            .collect()
            .await;
        found.into_iter().collect()
    }

    /// Reads the manifest in a folder; `None` if the backup is unfinished or deleted.
    async fn manifest(&self, name: String) -> Option<Result<Manifest, Unreadable>> {
        let file = self.get(&format!("{name}/{}", manifest::FILE)).await;
        let read = file.transpose()?;
        let read = read.and_then(|file| Manifest::from_file(&name, &file));
        Some(read.map_err(|error| Unreadable { name, error }))
    }

    /// Reads all manifests.
    ///
    /// # Errors
    ///
    /// The destination cannot be listed. An unreadable manifest is not an error: the inventory reports it.
    pub async fn list(&self) -> Result<Inventory, Error> {
        let (mut reads, mut folders) = (Vec::new(), Vec::new());
        for name in self.names("").await? {
            if let Some(folder) = BackupName::parse(&name) {
                folders.push(folder);
                reads.push(self.manifest(name));
            }
        }
        let found: Vec<_> = futures::stream::iter(reads).buffered(READS).collect().await;
        Ok(Inventory::new(folders.into_iter().zip(found)))
    }

    /// Deletes a backup, even a corrupt one. The manifest is deleted first, so that an interruption leaves no partial
    /// backup.
    ///
    /// # Errors
    ///
    /// No backup has this name, or a file cannot be deleted.
    pub async fn remove(&self, backup: &str) -> Result<(), Error> {
        if BackupName::parse(backup).is_none() {
            return Err(Error::no_such_backup(backup));
        }
        // The listing comes first, so it contains no file of a later backup with this name.
        let files = self.names(backup).await?;
        if !files.contains(manifest::FILE) {
            return Err(Error::no_such_backup(backup));
        }
        let (parts, mut markers): (BTreeSet<String>, BTreeSet<String>) =
            files.into_iter().partition(|file| part::is_file_name(file));
        markers.retain(|file| is_marker(file));
        // A stale claim may name this backup, which looks resumable once its manifest is gone.
        let marker = format!("{backup}/{DELETION_MARKER}");
        // A deletion must work without the permission or the space to write a marker.
        if self.put(&marker, Vec::new()).await.is_ok() {
            markers.insert(DELETION_MARKER.to_owned());
        }
        self.delete(&format!("{backup}/{}", manifest::FILE)).await?;
        self.delete_in(backup, parts).await?;
        self.delete_in(backup, markers).await
    }

    /// Deletes a backup of the inventory if it still exists, and the unfinished backups that directly precede it.
    ///
    /// # Errors
    ///
    /// A file of the backup cannot be deleted.
    pub async fn prune(&self, inventory: &Inventory, backup: &Manifest) -> Result<(), Error> {
        match self.remove(&backup.id).await {
            Ok(()) | Err(Error::NoBackup(_)) => {}
            Err(error) => return Err(error),
        }
        let attempt = BackupAttempt::new(self)?;
        for name in inventory.unfinished_before(backup) {
            // Pruning must work without the permission or the space to write a marker. The next run tries again.
            _ = attempt.discard(&name).await;
        }
        Ok(())
    }

    /// Deletes files in a backup's folder, and the folder if it is empty then.
    pub(crate) async fn delete_in(
        &self,
        backup: &str,
        files: BTreeSet<String>,
    ) -> Result<(), Error> {
        if let Some(folder) = &self.folder {
            let remove = move |path: &FilePath| folder::remove(path, &files);
            return self.locally((folder, backup), remove).await;
        }
        for file in files {
            self.delete(&format!("{backup}/{file}")).await?;
        }
        Ok(())
    }
}

fn join(root: &Path, file: &str) -> Path {
    let parts = file.split('/').filter(|part| !part.is_empty());
    parts.fold(root.clone(), |path, part| path.join(part))
}

/// A bucket policy may allow only the prefix as it was given. The encoded prefix then counts as empty.
fn unless_denied<T: Default>(result: object_store::Result<T>) -> object_store::Result<T> {
    match result {
        Err(object_store::Error::PermissionDenied { .. }) => Ok(T::default()),
        // A denied listing has no error variant of its own.
        Err(error) if error.to_string().contains("403 Forbidden") => Ok(T::default()),
        result => result,
    }
}

/// Describes an error in one line: the message of an S3 error document, or else the error with all its causes.
fn explain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let message = text.split_once("<Message>");
    if let Some((message, _)) = message.and_then(|(_, rest)| rest.split_once("</Message>")) {
        text = message.to_owned();
    } else {
        for cause in std::iter::successors(error.source(), |cause| cause.source()) {
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
    }
    let prefixes = ["Generic S3 error: ", "Generic LocalFileSystem error: "];
    let bare = prefixes.iter().find_map(|prefix| text.strip_prefix(prefix));
    let words: Vec<&str> = bare.unwrap_or(&text).split_whitespace().collect();
    words.join(" ")
}
