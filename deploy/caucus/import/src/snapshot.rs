//! `caucus import etcd --snapshot`: restores an etcd database file into a cluster, in the same way as a backup.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use caucus_api::backup::{Deleted, Entry, Kind, Lease};
use caucus_api::shard::{Item, Record};
use caucus_backup::{Error, KeySelection};
use caucus_cli::backup::Restoration;
use caucus_cli::fatal::Fatal;
use caucus_etcd_wire::bolt::{BoltError, Database, LeaseRecord};
use caucus_etcd_wire::mvccpb::KeyValue;
use prost::Message as _;

use super::accounts;
use super::etcd::Args;

/// The number of entries in one batch.
const BATCH_SIZE: usize = 1000;
/// Formats in which snapshots are often stored: the offset of the magic number, the number, and the name.
const ARCHIVES: [(usize, &[u8], &str); 6] = [
    (0, b"PK\x03\x04", "zip"),
    (0, b"\x1f\x8b", "gzip"),
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (0, b"\xfd7zXZ\0", "xz"),
    (0, b"BZh", "bzip2"),
    (257, b"ustar", "tar"),
];

/// Imports the snapshot and prints a summary.
pub(super) async fn run(file: &Path, args: &Args) -> Result<(), Fatal> {
    let named = |why: &dyn std::fmt::Display| Fatal::setup(format!("{}: {why}", file.display()));
    let database = open(file).map_err(|why| named(&why))?;
    let revision = revision_of(&database).map_err(|error| named(&error))?;
    let metadata = accounts::of_database(&database).map_err(|error| named(&error))?;
    let restoration = Restoration {
        source: &file.display().to_string(),
        wanted: KeySelection {
            prefix: args.prefix.clone().into(),
            ..KeySelection::default()
        },
        known: args.prefix.is_empty().then_some(revision),
        known_ms: 0,
        revision,
        backup_ms: None,
        skip_users: args.skip_users,
        keep_sequences: true,
        if_empty: None,
        if_occupied: "import into an empty cluster, or select other keys with --prefix",
        bytes_per_second: None,
        dry_run: args.dry_run,
    };
    let done = restoration.run(&args.cluster, async |into, target| {
        let broken = |error: BoltError| Error::Cluster(named(&error).message);
        let entries = of(&database).map_err(broken)?;
        let entries = entries.map(|entry| entry.map(|(_, entry)| entry).map_err(broken));
        let mut entries = metadata.entries().map(Ok).chain(entries);
        let some = std::iter::from_fn(|| {
            let some: Result<Vec<Entry>, Error> = entries.by_ref().take(BATCH_SIZE).collect();
            some.map(|some| (!some.is_empty()).then_some(some))
                .transpose()
        });
        caucus_backup::write((futures::stream::iter(some), u64::MAX), into, target).await
    });
    let done = done.await?;
    if !args.prefix.is_empty() && !metadata.users.is_empty() {
        accounts::warn_of_omission("--prefix imports only keys");
    }
    done.print(args.output)
}

fn open(path: &Path) -> Result<Database, String> {
    if path.is_dir() {
        return Err(
            "this is a directory; the database of a stopped member is member/snap/db in its data directory"
                .to_owned(),
        );
    }
    open_file(File::open(path).map_err(|error| error.to_string())?)
}

/// Verifies a snapshot whose file position is at its start, and opens it.
pub(super) fn open_file(mut file: File) -> Result<Database, String> {
    let mut start = Vec::new();
    let read = (&file).take(512).read_to_end(&mut start);
    read.and_then(|_| file.rewind())
        .map_err(|error| error.to_string())?;
    let is_format = |(at, magic, _): &&(usize, &[u8], &str)| {
        start.get(*at..).is_some_and(|rest| rest.starts_with(magic))
    };
    if let Some((_, _, format)) = ARCHIVES.iter().find(is_format) {
        return Err(format!(
            "this is a {format} file: unpack it and import the snapshot in it"
        ));
    }
    if !is_intact(&mut file).map_err(|error| error.to_string())? {
        return Err("the file is corrupt: checksum mismatch".to_owned());
    }
    Database::open(file).map_err(|error| error.to_string())
}

/// Verifies the trailing checksum of a file from `etcdctl`. A member's database file has no checksum.
fn is_intact(file: &mut File) -> io::Result<bool> {
    let (length, sum_bytes) = (file.metadata()?.len(), SHA256_OUTPUT_LEN as u64);
    if length % 512 != sum_bytes {
        return Ok(true);
    }
    let (mut sum, mut buffer) = (Context::new(&SHA256), vec![0; 1 << 20]);
    let mut contents = (&*file).take(length - sum_bytes);
    while let count @ 1.. = contents.read(&mut buffer)? {
        sum.update(&buffer[..count]);
    }
    let mut stored = [0; SHA256_OUTPUT_LEN];
    file.read_exact(&mut stored)?;
    file.rewind()?;
    Ok(sum.finish().as_ref() == stored)
}

/// Returns the revision at which etcd would continue. A compaction or a placeholder can be newer than every key.
fn revision_of(database: &Database) -> Result<u64, BoltError> {
    let main = |bytes: &[u8]| bytes.first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
    let mut revision = 0;
    for pair in database.bucket("key")?.into_iter().flatten() {
        revision = main(&pair?.0).max(revision);
    }
    for pair in database.bucket("meta")?.into_iter().flatten() {
        let (name, value) = pair?;
        if matches!(&name[..], b"finishedCompactRev" | b"scheduledCompactRev") {
            revision = main(&value).max(revision);
        }
    }
    // A malformed entry must fail before the import starts.
    of(database)?.try_for_each(|entry| entry.map(drop))?;
    Ok(revision)
}

/// Returns the leases, followed by the changes in revision order.
fn of(
    database: &Database,
) -> Result<impl Iterator<Item = Result<(u64, Entry), BoltError>> + '_, BoltError> {
    let missing = || BoltError::NoDatabase;
    let keys = database.bucket("key")?.ok_or_else(missing)?;
    let leases = database.bucket("lease")?;
    let leases = leases
        .into_iter()
        .flatten()
        .map(|pair| -> Result<_, BoltError> {
            let (_, value) = pair?;
            let lease = LeaseRecord::decode(&value[..]).map_err(|_| BoltError::NoDatabase)?;
            // The restore warns of a lease that only its keys name.
            if lease.is_ttl_unknown {
                return Ok(None);
            }
            let lease = Lease {
                id: lease.id as u64,
                ttl_s: lease.ttl.max(1) as u64,
                owner: String::new(),
            };
            Ok(Some((0, Entry::from(Kind::Lease(lease)))))
        });
    let leases = leases.filter_map(Result::transpose);
    Ok(leases.chain(keys.filter_map(|pair| pair.and_then(change).transpose())))
}

/// Decodes a pair of the `key` bucket into its revision and its change.
fn change((at, value): (Vec<u8>, Vec<u8>)) -> Result<Option<(u64, Entry)>, BoltError> {
    let revision = at.first_chunk().map(|main| u64::from_be_bytes(*main));
    let revision = revision.ok_or(BoltError::NoDatabase)?;
    if value.is_empty() {
        // An empty value is a placeholder that only advances the revision.
        return Ok(None);
    }
    let pair = KeyValue::decode(&value[..]).map_err(|_| BoltError::NoDatabase)?;
    let key = pair.key;
    let kind = match at.get(17) {
        Some(b't') => Kind::Deleted(Deleted { key, revision }),
        _ => Kind::Key(Item {
            key,
            record: Some(Record {
                create_revision: pair.create_revision as u64,
                mod_revision: revision,
                version: pair.version as u64,
                lease: pair.lease as u64,
                value: pair.value,
                ..Record::default()
            }),
        }),
    };
    Ok(Some((revision, Entry::from(kind))))
}

#[cfg(test)]
mod tests {
    use caucus_etcd_wire::bolt::BoltLayout;

    use super::*;

    #[test]
    fn lease_with_a_default_ttl_counts_as_unlisted() {
        let lease = |id: i64| {
            let record = LeaseRecord {
                id,
                ttl: 60,
                is_ttl_unknown: id == 1,
            };
            (id.to_be_bytes().to_vec(), record.encode_to_vec())
        };
        let (keys, leases) = (Vec::<(Vec<u8>, Vec<u8>)>::new(), vec![lease(1), lease(2)]);
        let mut file = tempfile::tempfile().unwrap();
        let layout = BoltLayout::new(vec![("key", &keys), ("lease", &leases)]);
        layout.write(&mut file).unwrap();
        file.rewind().unwrap();
        assert_eq!(of(&open_file(file).unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn compactions_and_placeholders_count_towards_the_revision() {
        let at = |revision: u64| [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
        for (placeholder, compacted) in [(7, 90), (90, 7)] {
            let keys = vec![(at(placeholder), Vec::<u8>::new())];
            let meta = vec![(b"finishedCompactRev".to_vec(), at(compacted))];
            let mut file = tempfile::tempfile().unwrap();
            let layout = BoltLayout::new(vec![("key", &keys), ("meta", &meta)]);
            layout.write(&mut file).unwrap();
            file.rewind().unwrap();
            assert_eq!(revision_of(&open_file(file).unwrap()).unwrap(), 90);
        }
    }
}
