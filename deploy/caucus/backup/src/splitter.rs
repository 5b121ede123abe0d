//! Splitting a backup stream into parts.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use caucus_api::backup::{self, Entry, Kind as EntryKind, MetadataReader};
use futures::StreamExt as _;
use tokio::task::JoinHandle;

use crate::claim::PartialBackup;
use crate::manifest::BackupPart;
use crate::{Contents, Error, Key, Kind, MetadataSummary, part};

/// Splits the incoming stream into parts. One part is packed while the next one is received.
pub(crate) struct PartSplitter {
    contents: Contents,
    key: Option<Arc<Key>>,
    pub(crate) begun: PartialBackup,
    arrived: BytesMut,
    /// The complete entries that are not packed yet.
    entries: BytesMut,
    /// The number of entries in `entries`.
    count: u64,
    last_key: Bytes,
    last_revision: u64,
    reader: MetadataReader,
    /// The last complete metadata that was received.
    metadata: Option<MetadataSummary>,
    packing: Option<JoinHandle<Result<File, Error>>>,
    /// The number in the name of the last part that is packed or being packed.
    parts: usize,
    has_ended: bool,
}

/// A packed part that is ready to be written.
pub(crate) struct File {
    pub(crate) part: BackupPart,
    pub(crate) bytes: Vec<u8>,
    /// The number of entries and their uncompressed size in bytes.
    entries: (u64, u64),
    /// The value of [`PartialBackup::last`] once this part is written.
    last: String,
    /// The metadata that is complete once this part is written.
    metadata: Option<MetadataSummary>,
}

impl PartSplitter {
    pub(crate) fn new(
        contents: Contents,
        key: Option<Arc<Key>>,
        begun: PartialBackup,
    ) -> PartSplitter {
        PartSplitter {
            contents,
            key,
            parts: begun.manifest.parts.len(),
            reader: MetadataReader::default(),
            metadata: begun.manifest.metadata,
            begun,
            arrived: BytesMut::new(),
            entries: BytesMut::new(),
            count: 0,
            last_key: Bytes::new(),
            last_revision: 0,
            packing: None,
            has_ended: false,
        }
    }

    /// Adds an offset to the numbers of the new parts.
    pub(crate) fn with_offset(mut self, offset: usize) -> PartSplitter {
        self.parts += offset;
        self
    }

    /// Records that a part has been written to the destination.
    pub(crate) fn written(&mut self, file: File) {
        let manifest = &mut self.begun.manifest;
        manifest.entries += file.entries.0;
        manifest.bytes += file.entries.1;
        manifest.parts.push(file.part);
        manifest.metadata = file.metadata;
        self.begun.last = file.last;
    }

    /// Returns the next part to write.
    pub(crate) async fn next(&mut self) -> Result<Option<File>, Error> {
        loop {
            if !self.has_ended {
                self.fill().await?;
            }
            let next = match self.entries.is_empty() {
                true => None,
                false => Some(self.pack()),
            };
            let done = std::mem::replace(&mut self.packing, next);
            match done {
                Some(done) => {
                    let packed = done.await.map_err(Error::internal)?;
                    return packed.map(Some);
                }
                None if self.packing.is_none() => return Ok(None),
                None => {}
            }
        }
    }

    /// Reads the stream to its end, discards the entries, and returns the summary of its metadata.
    pub(crate) async fn skim(mut self) -> Result<Option<MetadataSummary>, Error> {
        while !self.has_ended {
            self.fill().await?;
            self.entries.clear();
        }
        Ok(self.metadata)
    }

    fn pack(&mut self) -> JoinHandle<Result<File, Error>> {
        let entries = std::mem::take(&mut self.entries);
        let (id, key) = (self.begun.manifest.id.clone(), self.key.clone());
        let last = match self.begun.manifest.kind {
            Kind::Full => BASE64_STANDARD.encode(&self.last_key),
            Kind::Changes => self.last_revision.to_string(),
        };
        let count = (std::mem::take(&mut self.count), entries.len() as u64);
        self.parts += 1;
        let (number, metadata) = (self.parts, self.metadata);
        tokio::task::spawn_blocking(move || {
            let (part, bytes) = part::pack((&id, number), &entries, key.as_deref())?;
            Ok(File {
                part,
                bytes,
                entries: count,
                last,
                metadata,
            })
        })
    }

    /// Buffers entries until the part is full or the stream ends. One chunk can fill several parts.
    async fn fill(&mut self) -> Result<(), Error> {
        let cut =
            || Error::Cluster("the backup stream from the cluster ended prematurely".to_owned());
        let bad = |error: backup::BadEntry| Error::Cluster(error.to_string());
        while self.entries.len() < part::BYTES {
            let Some(length) = backup::first(&self.arrived).map_err(bad)? else {
                let arrived = self.contents.entries.next().await.ok_or_else(cut)?;
                self.arrived
                    .extend_from_slice(&arrived.map_err(Error::Cluster)?);
                continue;
            };
            let whole = self.arrived.split_to(length).freeze();
            match Entry::read(whole.clone()).map_err(bad)?.kind {
                Some(EntryKind::End(end)) if end.revision == self.begun.manifest.revision => {
                    self.has_ended = true;
                    return Ok(());
                }
                Some(EntryKind::End(_)) => return Err(cut()),
                Some(EntryKind::Failed(why)) => return Err(Error::Cluster(why)),
                Some(EntryKind::Key(item)) => {
                    self.last_revision = item.record.map_or(0, |record| record.mod_revision);
                    self.last_key = item.key;
                }
                Some(EntryKind::Deleted(deleted)) => self.last_revision = deleted.revision,
                Some(EntryKind::Lease(_)) => {}
                Some(EntryKind::Metadata(chunk)) => {
                    if let Some(metadata) = self.reader.push(&chunk).map_err(bad)? {
                        self.metadata = Some(MetadataSummary::of(&metadata));
                    }
                }
                None => {
                    let why = "the nodes run a later release than this binary: use their release";
                    return Err(Error::Cluster(why.to_owned()));
                }
            }
            self.count += 1;
            self.entries.extend_from_slice(&whole);
        }
        Ok(())
    }
}
