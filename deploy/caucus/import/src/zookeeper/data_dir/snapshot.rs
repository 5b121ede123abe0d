//! Reads a snapshot, which may be compressed with gzip or Snappy.
//!
//! ```text
//!  "ZKSN" version:4 database:8 │ sessions │ ACLs by ID │ path data ACL-ID stat … "/" │ adler32:8 "/" │ optional fields
//! ```

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use adler2::Adler32;
use bytes::Bytes;
use caucus_zookeeper_wire::{Acl, Stat};
use flate2::bufread::GzDecoder;

use super::snappy::SnappyReader;
use super::tree::{ReplayedTree, StoredZnode};
use super::{FILE_VERSION, LENGTH_MAX};
use crate::zookeeper::source::shown;

/// The ID of the ACL that grants all permissions to everyone. The table of ACLs omits it.
const OPEN_ACL_ID: i64 = -1;

/// Decodes jute values from a stream, and computes their checksum.
struct SnapshotReader {
    input: Box<dyn Read>,
    checksum: Adler32,
    /// The offset in the decompressed stream.
    offset: usize,
}

/// Reads a snapshot and verifies its checksum.
pub(super) fn read(path: &Path) -> Result<ReplayedTree, String> {
    let describe = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => "the snapshot is truncated".to_owned(),
        _ => error.to_string(),
    };
    let name = path.display();
    let mut reader = SnapshotReader {
        input: open(path).map_err(|error| format!("{name}: {}", describe(error)))?,
        checksum: Adler32::new(),
        offset: 0,
    };
    let tree = reader.tree();
    tree.map_err(|error| format!("{name}, offset {}: {}", reader.offset, describe(error)))
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let file = BufReader::new(File::open(path)?);
    Ok(match path.extension().and_then(|name| name.to_str()) {
        Some("gz") => Box::new(BufReader::new(GzDecoder::new(file))),
        Some("snappy") => Box::new(SnappyReader::new(file)?),
        _ => Box::new(file),
    })
}

fn corrupt(why: &str) -> io::Error {
    io::Error::other(format!("the snapshot is corrupt: {why}"))
}

impl SnapshotReader {
    fn tree(&mut self) -> io::Result<ReplayedTree> {
        if self.array()? != *b"ZKSN" || self.int()? != FILE_VERSION {
            return Err(corrupt("the header is not that of a ZooKeeper snapshot"));
        }
        let _database = self.long()?;
        for _ in 0..self.int()? {
            let (_session, _timeout_ms) = (self.long()?, self.int()?);
        }
        let acls = self.acls()?;
        let mut tree = ReplayedTree::default();
        loop {
            // The root has the empty path, and `/` ends the list.
            let path = match self.string()? {
                path if path == "/" => break,
                path if path.is_empty() => "/".to_owned(),
                path => path,
            };
            let data = self.buffer().map_err(|error| {
                io::Error::new(error.kind(), format!("{error} (znode {})", shown(&path)))
            })?;
            let znode = StoredZnode {
                data: data.map(Bytes::from),
                // The table is written first, so it lacks an ACL that is newer. The logs then contain that ACL.
                acl: acls.get(&self.long()?).cloned(),
                stat: self.stat()?,
            };
            tree.insert(path, znode);
        }
        let computed = i64::from(self.checksum.checksum());
        if self.long()? != computed || self.string()? != "/" {
            return Err(corrupt("the contents do not match the checksum"));
        }
        Ok(tree)
    }

    fn acls(&mut self) -> io::Result<HashMap<i64, Arc<[Acl]>>> {
        let open = Acl {
            permissions: 31,
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        };
        let mut acls = HashMap::from([(OPEN_ACL_ID, Arc::from([open]))]);
        for _ in 0..self.int()? {
            let id = self.long()?;
            let mut acl = Vec::new();
            for _ in 0..self.int()? {
                let entry = Acl {
                    permissions: self.int()?,
                    scheme: self.string()?,
                    id: self.string()?,
                };
                if entry.scheme.is_empty() {
                    return Err(corrupt("an ACL entry has no scheme"));
                }
                acl.push(entry);
            }
            acls.insert(id, acl.into());
        }
        Ok(acls)
    }

    fn stat(&mut self) -> io::Result<Stat> {
        Ok(Stat {
            czxid: self.long()?,
            mzxid: self.long()?,
            ctime: self.long()?,
            mtime: self.long()?,
            version: self.int()?,
            cversion: self.int()?,
            aversion: self.int()?,
            ephemeral_owner: self.long()?,
            pzxid: self.long()?,
            ..Stat::default()
        })
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes)?;
        self.checksum.write_slice(&bytes);
        self.offset += N;
        Ok(bytes)
    }

    fn int(&mut self) -> io::Result<i32> {
        self.array().map(i32::from_be_bytes)
    }

    fn long(&mut self) -> io::Result<i64> {
        self.array().map(i64::from_be_bytes)
    }

    fn buffer(&mut self) -> io::Result<Option<Vec<u8>>> {
        let length = match self.int()? {
            -1 => return Ok(None),
            length => length.cast_unsigned() as usize,
        };
        if length > LENGTH_MAX {
            return Err(corrupt(&format!("a field has the length {length}")));
        }
        // The buffer grows only as bytes arrive.
        let mut bytes = Vec::with_capacity(length.min(64 << 10));
        let mut field = self.input.by_ref().take(length as u64);
        if field.read_to_end(&mut bytes)? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.shrink_to_fit();
        self.checksum.write_slice(&bytes);
        self.offset += length;
        Ok(Some(bytes))
    }

    fn string(&mut self) -> io::Result<String> {
        let bytes = self.buffer()?.unwrap_or_default();
        String::from_utf8(bytes).map_err(|_| corrupt("a string is not valid UTF-8"))
    }
}
