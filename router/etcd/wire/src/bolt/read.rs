//! Reads a bbolt database.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use super::{BRANCH, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META_BYTES, VERSION, checksum};

/// The maximum size of one B+tree node, far above etcd's largest value.
const NODE_BYTES_MAX: u64 = 1 << 30;

/// The file is unreadable, corrupt or not a bbolt database.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// Reading the file failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Neither meta page is valid.
    #[error("not a bbolt database, or its meta pages are corrupt")]
    NoDatabase,
    /// A page is malformed or out of bounds.
    #[error("corrupt database: page {0} is invalid")]
    Page(u64),
}

/// An open database.
#[derive(Debug)]
pub struct Database {
    file: File,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..at + 4)?;
    Some(u32::from_le_bytes(word.try_into().ok()?))
}

fn long(bytes: &[u8], at: usize) -> Option<u64> {
    let long = bytes.get(at..at + 8)?;
    Some(u64::from_le_bytes(long.try_into().ok()?))
}

impl Database {
    /// Opens the database at the newer of its two meta pages.
    pub fn open(file: File) -> Result<Database, BoltError> {
        let length = file.metadata()?.len();
        let mut newest: Option<(u64, Database)> = None;
        // The second meta page follows the first, so try each possible page size.
        for at in std::iter::once(0).chain((10..=16).map(|bits| 1_u64 << bits)) {
            let mut meta = [0; META_BYTES + 8];
            if file
                .read_exact_at(&mut meta, at + HEADER_BYTES as u64)
                .is_err()
            {
                break;
            }
            let is_right = word(&meta, 0) == Some(MAGIC)
                && word(&meta, 4) == Some(VERSION)
                && long(&meta, META_BYTES) == Some(checksum(&meta[..META_BYTES]));
            let (Some(page_bytes), Some(root), Some(txid)) =
                (word(&meta, 8), long(&meta, 16), long(&meta, 48))
            else {
                continue;
            };
            let page_bytes = u64::from(page_bytes);
            let is_newer = newest.as_ref().is_none_or(|(newest, _)| *newest < txid);
            if is_right && is_newer && page_bytes >= 512 {
                let database = Database {
                    file: file.try_clone()?,
                    page_bytes,
                    pages: length / page_bytes,
                    root,
                };
                newest = Some((txid, database));
            }
        }
        newest
            .map(|(_, database)| database)
            .ok_or(BoltError::NoDatabase)
    }

    /// Returns a bucket's entries in key order, or `None` if the bucket does not exist.
    pub fn bucket(&self, name: &str) -> Result<Option<BucketIter<'_>>, BoltError> {
        let mut buckets = BucketIter::new(self, self.node(self.root, self.pages)?);
        while let Some((is_bucket, key, value)) = buckets.next_element()? {
            if key != name.as_bytes() || !is_bucket {
                continue;
            }
            let node = match long(&value, 0).ok_or(BoltError::Page(self.root))? {
                // A small bucket is stored inline, in its parent's value.
                0 => BoltNode {
                    page: self.root,
                    bytes: value.get(16..).unwrap_or_default().to_vec(),
                },
                page => self.node(page, self.pages)?,
            };
            return Ok(Some(BucketIter::new(self, node)));
        }
        Ok(None)
    }

    /// Reads a node that may have at most `pages_max` pages.
    fn node(&self, page: u64, pages_max: u64) -> Result<BoltNode, BoltError> {
        if page >= self.pages {
            return Err(BoltError::Page(page));
        }
        let at = page * self.page_bytes;
        let mut header = [0; HEADER_BYTES];
        self.file.read_exact_at(&mut header, at)?;
        let pages = 1 + u64::from(word(&header, 12).unwrap_or(0));
        let length = pages * self.page_bytes;
        if pages > pages_max.min(self.pages - page) || length > NODE_BYTES_MAX {
            return Err(BoltError::Page(page));
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_exact_at(&mut bytes, at)?;
        // A member's database has no checksum, and a zeroed page would pass for an empty node.
        let node = BoltNode { page, bytes };
        let is_node = node.flags() == LEAF || (node.flags() == BRANCH && node.count() > 0);
        if !is_node || long(&header, 0) != Some(page) {
            return Err(BoltError::Page(page));
        }
        Ok(node)
    }
}

#[derive(Debug)]
struct BoltNode {
    page: u64,
    bytes: Vec<u8>,
}

/// An element of a branch page or a leaf page.
enum Element {
    Branch(u64),
    Leaf(bool, Vec<u8>, Vec<u8>),
}

impl BoltNode {
    fn flags(&self) -> u16 {
        let flags = self.bytes.get(8..10).unwrap_or_default();
        flags.try_into().map_or(0, u16::from_le_bytes)
    }

    fn count(&self) -> usize {
        let count = self.bytes.get(10..12).unwrap_or_default();
        count.try_into().map_or(0, u16::from_le_bytes).into()
    }

    fn element(&self, number: usize) -> Option<Element> {
        let at = HEADER_BYTES * (number + 1);
        let word = |place: usize| word(&self.bytes, at + 4 * place).map(|word| word as usize);
        match self.flags() {
            BRANCH => Some(Element::Branch(long(&self.bytes, at + 8)?)),
            LEAF => {
                let key = at + word(1)?;
                let value = key + word(2)?;
                let end = value + word(3)?;
                let (key, value) = (self.bytes.get(key..value)?, self.bytes.get(value..end)?);
                let is_bucket = word(0)? as u32 & IS_BUCKET != 0;
                Some(Element::Leaf(is_bucket, key.to_vec(), value.to_vec()))
            }
            _ => None,
        }
    }
}

/// Whether the value is a bucket, the key, and the value.
type BucketEntry = (bool, Vec<u8>, Vec<u8>);

/// An iterator over a bucket's entries. It ends after the first error.
#[derive(Debug)]
pub struct BucketIter<'a> {
    database: &'a Database,
    /// The nodes from the root down, each with the index of its next element.
    path: Vec<(BoltNode, usize)>,
    /// The number of pages, overflow pages included, that may still be read. A tree visits each page once, so the nodes
    /// in memory never exceed the size of the file, and a cycle is an error.
    pages_left: u64,
    /// The number of bytes of keys and values that may still be returned. The elements of a valid tree do not overlap.
    bytes_left: u64,
}

impl<'a> BucketIter<'a> {
    fn new(database: &'a Database, root: BoltNode) -> BucketIter<'a> {
        BucketIter {
            database,
            pages_left: database.pages - root.bytes.len() as u64 / database.page_bytes,
            bytes_left: database.pages * database.page_bytes,
            path: vec![(root, 0)],
        }
    }

    fn next_element(&mut self) -> Result<Option<BucketEntry>, BoltError> {
        while let Some((node, next)) = self.path.last_mut() {
            if *next >= node.count() {
                self.path.pop();
                continue;
            }
            let broken = BoltError::Page(node.page);
            let element = node.element(*next);
            *next += 1;
            match element {
                Some(Element::Leaf(is_bucket, key, value)) => {
                    let bytes = (key.len() + value.len()) as u64;
                    self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(broken)?;
                    return Ok(Some((is_bucket, key, value)));
                }
                Some(Element::Branch(page)) => {
                    let node = self.database.node(page, self.pages_left)?;
                    self.pages_left -= node.bytes.len() as u64 / self.database.page_bytes;
                    self.path.push((node, 0));
                }
                None => return Err(broken),
            }
        }
        Ok(None)
    }
}

impl Iterator for BucketIter<'_> {
    type Item = Result<(Vec<u8>, Vec<u8>), BoltError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_element().transpose()?;
        if next.is_err() {
            self.path.clear();
        }
        Some(next.map(|(_, key, value)| (key, value)))
    }
}
