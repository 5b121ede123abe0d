//! Parts: the files that contain a backup's entries.

use std::io::Read as _;

use bytes::BytesMut;
use caucus_api::backup::{self, Entry};

use crate::manifest::{self, BackupPart, Manifest, sha256};
use crate::{Error, Key};

/// The target size of a part before compression. A few parts are in memory at a time.
pub(crate) const BYTES: usize = 8 << 20;
/// The maximum uncompressed size of a part, which ends with the entry that reaches the target size.
const BYTES_MAX: u64 = (BYTES + backup::ENTRY_BYTES_MAX + 16) as u64;
/// The limit for reading. In the scheduled backups of releases up to 0.4.0, a part ends only after a whole revision.
const READ_BYTES_MAX: u64 = 1 << 30;
/// The zstd level. It is fast and compresses configuration and Kubernetes values to about a fifth.
const LEVEL: i32 = 1;
/// Starts the plaintext of an encrypted part and states that the manifest has a MAC, so that removing the MAC is detected. It is
/// a skippable frame of zstd, which earlier releases ignore.
const MAC_REQUIRED: &[u8] = b"\x50\x2a\x4d\x18\x03\0\0\0mac";

/// Whether a file is a part, or the temporary file of one.
pub(crate) fn is_file_name(name: &str) -> bool {
    let name = name.split_once('#').map_or(name, |(name, _)| name);
    matches!(name.split_once('.'), Some((number, "zst" | "zst.sealed")) if number.parse::<u32>().is_ok())
}

/// Compresses entries and encrypts them if there is a key. Returns the part's metadata and content.
pub(crate) fn pack(
    (backup, number): (&str, usize),
    entries: &[u8],
    key: Option<&Key>,
) -> Result<(BackupPart, Vec<u8>), Error> {
    let mut bytes = zstd::bulk::compress(entries, LEVEL).map_err(Error::internal)?;
    // The name starts with a zero, as the narrow listing of a bucket requires.
    let mut file = format!("0{number:05}.zst");
    if let Some(key) = key {
        file.push_str(".sealed");
        bytes = key.seal(&format!("{backup}/{file}"), [MAC_REQUIRED, &bytes].concat())?;
    }
    let part = BackupPart {
        file,
        bytes: bytes.len() as u64,
        sha256: sha256(&bytes),
    };
    Ok((part, bytes))
}

/// Verifies and decodes a part, and returns its entries.
pub(crate) fn unpack(
    of: &Manifest,
    part: &BackupPart,
    bytes: Vec<u8>,
    key: Option<&Key>,
) -> Result<Vec<Entry>, Error> {
    let corrupt = |why: &str| Error::corrupt(&of.id, &part.file, why);
    if bytes.len() as u64 != part.bytes {
        let why = format!("has {} bytes instead of {}", bytes.len(), part.bytes);
        return Err(corrupt(&why));
    }
    if sha256(&bytes) != part.sha256 {
        return Err(corrupt("does not match the checksum in the manifest"));
    }
    let bytes = match key {
        Some(key) => {
            let opened = key.open(&of.path(&part.file), bytes);
            opened.ok_or_else(|| corrupt("cannot be decrypted"))?
        }
        None => bytes,
    };
    if bytes.starts_with(MAC_REQUIRED) && !of.has_mac() {
        let why = "was modified: its MAC is missing";
        return Err(Error::corrupt(&of.id, manifest::FILE, why));
    }
    let mut entries = Vec::new();
    let unpacking = zstd::stream::Decoder::new(&bytes[..]).map_err(Error::internal)?;
    let bytes_max = of.bytes.clamp(BYTES_MAX, READ_BYTES_MAX);
    let read = unpacking.take(bytes_max + 1).read_to_end(&mut entries);
    if read.is_err() || entries.len() as u64 > bytes_max {
        return Err(corrupt("cannot be decompressed"));
    }
    let mut rest = BytesMut::from(bytes::Bytes::from(entries));
    let mut found = Vec::new();
    while let Some(entry) = backup::take(&mut rest).map_err(|error| corrupt(&error.to_string()))? {
        found.push(entry);
    }
    match rest.is_empty() {
        true => Ok(found),
        false => Err(corrupt("ends in the middle of an entry")),
    }
}
