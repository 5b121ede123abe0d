//! Exports the whole store as an etcd snapshot, for `etcdctl snapshot save` and `etcdutl snapshot restore`.
//!
//! ```text
//!  keys in key order ─▶ spool file and index ─▶ sorted by revision ─▶ bbolt database, streamed as it is built
//! ```
//!
//! etcd stores its keys in revision order, and Caucus does not. Values are therefore spooled to a file until they are
//! written, and only 24 bytes per key stay in memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt as _;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Bytes, BytesMut};
use caucus_access::BackupSelection;
use caucus_api::backup::{self, ClusterMetadata, Kind, MetadataReader};
use caucus_etcd_wire::bolt::{BoltLayout, Entries, LeaseRecord};
use caucus_etcd_wire::etcdserverpb::SnapshotResponse;
use futures::StreamExt as _;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::EtcdServices;
use super::maintenance::CLUSTER_VERSION;
use super::reply::key_value;
use super::snapshot_auth::AuthBuckets;

/// The payload size of one message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// The maximum number of messages queued for sending.
const WAITING: usize = 16;

/// The location of a key's value in the spool file, and the revision that etcd sorts it by.
#[derive(Clone, Copy)]
struct SpooledValue {
    revision: u64,
    at: u64,
    bytes: u32,
    /// The sub-revision: the key's position among the keys with the same revision.
    turn: u32,
}

/// The keys, sorted by revision.
struct SpooledKeys {
    places: Vec<SpooledValue>,
    values: File,
}

impl Entries for SpooledKeys {
    fn count(&self) -> usize {
        self.places.len()
    }

    fn key(&self, number: usize) -> Vec<u8> {
        let place = self.places[number];
        revision(place.revision, place.turn)
    }

    fn value_bytes(&self, number: usize) -> usize {
        self.places[number].bytes as usize
    }

    fn append_value(&self, number: usize, out: &mut Vec<u8>) -> io::Result<()> {
        let place = self.places[number];
        let from = out.len();
        out.resize(from + place.bytes as usize, 0);
        self.values.read_exact_at(&mut out[from..], place.at)
    }
}

/// Encodes a revision as etcd does, so that byte order matches revision order.
fn revision(main: u64, sub: u32) -> Vec<u8> {
    let mut bytes = main.to_be_bytes().to_vec();
    bytes.push(b'_');
    bytes.extend_from_slice(&u64::from(sub).to_be_bytes());
    bytes
}

pub(super) type BucketEntries = Vec<(Vec<u8>, Vec<u8>)>;

impl EtcdServices {
    /// Streams a snapshot of the current store.
    pub(super) async fn whole_store(
        &self,
        deadline: Instant,
    ) -> Result<BoxStream<SnapshotResponse>, Status> {
        let wanted = BackupSelection {
            format: backup::FORMAT,
            ..BackupSelection::default()
        };
        let contents = self.accessor.unrecorded_contents(wanted, deadline).await;
        let (revision, mut entries) =
            contents.map_err(|problem| Status::unavailable(format!("caucus: {problem}")))?;
        let failed = |error: io::Error| Status::internal(format!("caucus: {error}"));
        let values = tempfile::tempfile_in(self.node.scratch()).map_err(failed)?;
        let mut spool = Spool {
            places: Vec::new(),
            leases: BTreeMap::new(),
            reader: MetadataReader::default(),
            metadata: ClusterMetadata::default(),
            values: BufWriter::new(values),
            at: 0,
        };
        let accessor = self.accessor.clone();
        let record = move |is_complete| accessor.record_manual_backup(revision, true, is_complete);
        let mut arrived = BytesMut::new();
        while let Some(some) = entries.next().await {
            arrived.extend_from_slice(&some);
            // A blocking write is acceptable here: pages of a few megabytes are written at memory speed.
            spool.take(&mut arrived).inspect_err(|_| record(false))?;
        }
        let (sender, mut blobs) = mpsc::channel(WAITING);
        let sending = tokio::task::spawn_blocking(move || spool.send(revision.0, &sender));
        let blobs = futures::stream::poll_fn(move |context| blobs.poll_recv(context));
        // Only a client that has taken every message reaches the end.
        let end = futures::stream::once(async move {
            let sent = sending.await.unwrap_or_else(|error| Err(error.into()));
            record(sent.is_ok());
            futures::stream::iter(sent.err().map(failed).map(Err))
        });
        Ok(Box::pin(blobs.map(Ok).chain(end.flatten())))
    }
}

/// The keys and leases received so far.
struct Spool {
    places: Vec<SpooledValue>,
    /// The TTLs by lease ID; `None` if only a key has named the lease.
    leases: BTreeMap<u64, Option<u64>>,
    reader: MetadataReader,
    metadata: ClusterMetadata,
    values: BufWriter<File>,
    at: u64,
}

impl Spool {
    fn take(&mut self, arrived: &mut BytesMut) -> Result<(), Status> {
        let bad = |error: &dyn std::fmt::Display| Status::unavailable(format!("caucus: {error}"));
        while let Some(entry) = backup::take(arrived).map_err(|error| bad(&error))? {
            match entry.kind {
                Some(Kind::Key(item)) => {
                    let value = key_value(item.key, item.record.unwrap_or_default());
                    if value.lease != 0 {
                        self.leases.entry(value.lease as u64).or_default();
                    }
                    let bytes = value.encode_to_vec();
                    self.places.push(SpooledValue {
                        revision: value.mod_revision as u64,
                        at: self.at,
                        bytes: bytes.len() as u32,
                        turn: 0,
                    });
                    self.at += bytes.len() as u64;
                    self.values.write_all(&bytes).map_err(|error| bad(&error))?;
                }
                Some(Kind::Lease(lease)) => _ = self.leases.insert(lease.id, Some(lease.ttl_s)),
                Some(Kind::Metadata(chunk)) => {
                    if let Some(metadata) = self.reader.push(&chunk).map_err(|error| bad(&error))? {
                        self.metadata = metadata;
                    }
                }
                Some(Kind::Failed(why)) => return Err(bad(&why)),
                Some(Kind::Deleted(_) | Kind::End(_)) | None => {}
            }
        }
        Ok(())
    }

    fn send(self, current: u64, to: &mpsc::Sender<SnapshotResponse>) -> io::Result<()> {
        let values = self
            .values
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        let (mut places, leases) = (self.places, lease_bucket(self.leases));
        places.sort_unstable_by_key(|place| (place.revision, place.at));
        for number in 1..places.len() {
            if places[number].revision == places[number - 1].revision {
                places[number].turn = places[number - 1].turn + 1;
            }
        }
        let keys = SpooledKeys { places, values };
        // The snapshot has no history. Marking it as compacted makes etcd report that, and continue from this revision.
        let compacted = revision(current, 0);
        let meta: BucketEntries = vec![
            (b"consistent_index".to_vec(), 1_u64.to_be_bytes().to_vec()),
            (b"finishedCompactRev".to_vec(), compacted.clone()),
            (b"scheduledCompactRev".to_vec(), compacted),
            (b"term".to_vec(), 1_u64.to_be_bytes().to_vec()),
        ];
        let (none, accounts) = (BucketEntries::new(), AuthBuckets::new(&self.metadata));
        let plan = BoltLayout::new(vec![
            ("alarm", &none),
            ("auth", &accounts.auth),
            ("authRoles", &accounts.roles),
            ("authUsers", &accounts.users),
            ("cluster", &none),
            ("key", &keys),
            ("lease", &leases),
            ("members", &none),
            ("members_removed", &none),
            ("meta", &meta),
        ]);
        let mut blobs = Blobs {
            to,
            left: plan.bytes(),
            sum: Context::new(&SHA256),
            buffer: Vec::with_capacity(BLOB_BYTES),
        };
        plan.write(&mut blobs)?;
        blobs.flush()?;
        let sum = std::mem::replace(&mut blobs.sum, Context::new(&SHA256)).finish();
        blobs.respond(sum.as_ref().to_vec().into())
    }
}

/// Encodes the leases. An unknown TTL gets a default, because etcd never deletes a key whose lease is missing.
fn lease_bucket(leases: BTreeMap<u64, Option<u64>>) -> BucketEntries {
    let unknown = leases.values().filter(|ttl_s| ttl_s.is_none()).count();
    if unknown > 0 {
        tracing::warn!(
            leases = unknown,
            ttl_s = backup::UNKNOWN_TTL_S,
            "etcd snapshot has leases with an unknown TTL; using the default"
        );
    }
    let entry = |(id, ttl_s): (u64, Option<u64>)| {
        let record = LeaseRecord {
            id: id as i64,
            ttl: ttl_s.unwrap_or(backup::UNKNOWN_TTL_S) as i64,
            is_ttl_unknown: ttl_s.is_none(),
        };
        (id.to_be_bytes().to_vec(), record.encode_to_vec())
    };
    leases.into_iter().map(entry).collect()
}

/// A writer that splits its output into messages and computes the checksum.
struct Blobs<'a> {
    to: &'a mpsc::Sender<SnapshotResponse>,
    left: u64,
    sum: Context,
    buffer: Vec<u8>,
}

impl Blobs<'_> {
    fn respond(&self, blob: Bytes) -> io::Result<()> {
        let response = SnapshotResponse {
            header: None,
            remaining_bytes: self.left,
            blob,
            version: CLUSTER_VERSION.to_owned(),
        };
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.to.blocking_send(response).map_err(gone)
    }
}

impl Write for Blobs<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = BLOB_BYTES - self.buffer.len();
        let taken = &bytes[..room.min(bytes.len())];
        self.buffer.extend_from_slice(taken);
        if self.buffer.len() == BLOB_BYTES {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let blob = std::mem::replace(&mut self.buffer, Vec::with_capacity(BLOB_BYTES));
        self.sum.update(&blob);
        self.left -= blob.len() as u64;
        self.respond(blob.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_with_an_unknown_ttl_is_in_the_snapshot() {
        let bucket = lease_bucket([(1, None), (2, Some(5))].into());
        let ttls = bucket
            .iter()
            .map(|(_, value)| LeaseRecord::decode(&value[..]).unwrap())
            .map(|lease| (lease.ttl, lease.is_ttl_unknown));
        assert_eq!(Vec::from_iter(ttls), [(60, true), (5, false)]);
    }
}
