//! Writes a bbolt database in two passes: one computes the layout, and one writes the pages in order.

use std::io::{self, Write};

use super::{
    BRANCH, FREE, HEADER_BYTES, IS_BUCKET, LEAF, MAGIC, META, META_BYTES, PAGE_BYTES, VERSION,
    checksum,
};

/// The number of pages before the buckets: two meta pages and the freelist.
const FIRST_PAGE: u64 = 3;
/// bbolt panics when it rebalances a node whose parent has fewer children.
const BRANCH_CHILDREN_MIN: usize = 2;

/// A bucket's entries, in key order. Values can be loaded lazily, when they are written.
pub trait Entries {
    /// Returns the number of entries.
    fn count(&self) -> usize;
    /// Returns the key of an entry.
    fn key(&self, number: usize) -> Vec<u8>;
    /// Returns the length of an entry's value.
    fn value_bytes(&self, number: usize) -> usize;
    /// Appends an entry's value to `out`.
    fn append_value(&self, number: usize, out: &mut Vec<u8>) -> io::Result<()>;
}

impl Entries for Vec<(Vec<u8>, Vec<u8>)> {
    fn count(&self) -> usize {
        self.len()
    }

    fn key(&self, number: usize) -> Vec<u8> {
        self[number].0.clone()
    }

    fn value_bytes(&self, number: usize) -> usize {
        self[number].1.len()
    }

    fn append_value(&self, number: usize, out: &mut Vec<u8>) -> io::Result<()> {
        out.extend_from_slice(&self[number].1);
        Ok(())
    }
}

/// The page layout of a database.
pub struct BoltLayout<'a> {
    buckets: Vec<(&'a str, BucketTree<'a>)>,
    /// The page with the bucket names, which is the last page.
    root: u64,
}

struct BucketTree<'a> {
    entries: &'a dyn Entries,
    leaves: Vec<PlannedNode>,
    /// The branch levels, from the leaves up.
    branches: Vec<Vec<PlannedNode>>,
}

/// A page and its overflow pages.
struct PlannedNode {
    page: u64,
    pages: u64,
    /// The index of the first element: an entry for a leaf, or a node of the level below for a branch.
    first: usize,
    count: usize,
}

impl<'a> BoltLayout<'a> {
    /// Computes the layout. The buckets must be sorted by name.
    pub fn new(buckets: Vec<(&'a str, &'a dyn Entries)>) -> BoltLayout<'a> {
        let mut next = FIRST_PAGE;
        let buckets = buckets.into_iter();
        let buckets = buckets.map(|(name, entries)| (name, BucketTree::plan(entries, &mut next)));
        BoltLayout {
            buckets: buckets.collect(),
            root: next,
        }
    }

    /// Returns the size of the file.
    pub fn bytes(&self) -> u64 {
        (self.root + 1) * PAGE_BYTES as u64
    }

    /// Writes the database sequentially.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        for number in 0..2 {
            out.write_all(&self.meta(number))?;
        }
        out.write_all(&BoltPageBuilder::new(2, FREE, 0).finish(1))?;
        for (_, tree) in &self.buckets {
            tree.write(out)?;
        }
        let mut root = BoltPageBuilder::new(self.root, LEAF, self.buckets.len());
        for (name, tree) in &self.buckets {
            let mut header = [0; 16];
            header[..8].copy_from_slice(&tree.root().to_le_bytes());
            root.add_to_leaf(IS_BUCKET, name.as_bytes(), header.len());
            root.data.extend_from_slice(&header);
        }
        out.write_all(&root.finish(1))
    }

    fn meta(&self, number: u64) -> Vec<u8> {
        let mut page = BoltPageBuilder::new(number, META, 0);
        let meta = &mut page.data;
        for word in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
            meta.extend_from_slice(&word.to_le_bytes());
        }
        // The root bucket and its sequence, the freelist page, the page count, and the transaction id.
        for word in [self.root, 0, 2, self.root + 1, number] {
            meta.extend_from_slice(&word.to_le_bytes());
        }
        assert_eq!(meta.len(), META_BYTES);
        let sum = checksum(meta);
        meta.extend_from_slice(&sum.to_le_bytes());
        page.finish(1)
    }
}

/// Packs elements into as few nodes as possible. A node larger than a page gets overflow pages. Each node gets
/// `at_least` elements, if there are that many.
fn fill(
    count: usize,
    at_least: usize,
    size: impl Fn(usize) -> usize,
    next: &mut u64,
) -> Vec<PlannedNode> {
    let size = |number| HEADER_BYTES + size(number);
    // The first element of each node. An empty bucket has a page too.
    let mut firsts = vec![0];
    let (mut first, mut bytes) = (0, HEADER_BYTES);
    for number in 0..count {
        let size = size(number);
        if number >= first + at_least && bytes + size > PAGE_BYTES {
            firsts.push(number);
            (first, bytes) = (number, HEADER_BYTES);
        }
        bytes += size;
    }
    // An undersized last node borrows elements from its predecessor or merges with it.
    if let [.., before, last] = firsts[..]
        && count - last < at_least
    {
        firsts.pop();
        firsts.extend(Some(count - at_least).filter(|first| first - before >= at_least));
    }
    let ends = firsts.iter().skip(1).chain([&count]);
    let node = |(&first, &end): (&usize, &usize)| {
        let bytes = HEADER_BYTES + (first..end).map(&size).sum::<usize>();
        let (page, pages) = (*next, bytes.div_ceil(PAGE_BYTES) as u64);
        *next += pages;
        PlannedNode {
            page,
            pages,
            first,
            count: end - first,
        }
    };
    firsts.iter().zip(ends).map(node).collect()
}

impl<'a> BucketTree<'a> {
    fn plan(entries: &'a dyn Entries, next: &mut u64) -> BucketTree<'a> {
        let size = |number| entries.key(number).len() + entries.value_bytes(number);
        let leaves = fill(entries.count(), 1, size, next);
        let mut tree = BucketTree {
            entries,
            leaves,
            branches: Vec::new(),
        };
        while tree.top().len() > 1 {
            let level = tree.branches.len();
            let size = |number| tree.first_key(level, number).len();
            let branch = fill(tree.top().len(), BRANCH_CHILDREN_MIN, size, next);
            tree.branches.push(branch);
        }
        tree
    }

    fn top(&self) -> &[PlannedNode] {
        self.branches.last().unwrap_or(&self.leaves)
    }

    fn root(&self) -> u64 {
        self.top()[0].page
    }

    /// Returns the nodes that a branch level points to.
    fn below(&self, level: usize) -> &[PlannedNode] {
        match level.checked_sub(1) {
            Some(level) => &self.branches[level],
            None => &self.leaves,
        }
    }

    /// Returns the first key of a node below a branch level.
    fn first_key(&self, level: usize, number: usize) -> Vec<u8> {
        let mut first = self.below(level)[number].first;
        for level in (0..level).rev() {
            first = self.below(level)[first].first;
        }
        self.entries.key(first)
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        for leaf in &self.leaves {
            let mut page = BoltPageBuilder::new(leaf.page, LEAF, leaf.count);
            for number in leaf.first..leaf.first + leaf.count {
                let bytes = self.entries.value_bytes(number);
                page.add_to_leaf(0, &self.entries.key(number), bytes);
                self.entries.append_value(number, &mut page.data)?;
            }
            out.write_all(&page.finish(leaf.pages))?;
        }
        for (level, branches) in self.branches.iter().enumerate() {
            for branch in branches {
                let mut page = BoltPageBuilder::new(branch.page, BRANCH, branch.count);
                for number in branch.first..branch.first + branch.count {
                    let below = self.below(level)[number].page;
                    page.add_to_branch(&self.first_key(level, number), below);
                }
                out.write_all(&page.finish(branch.pages))?;
            }
        }
        Ok(())
    }
}

/// A page under construction. Each element stores the offset from itself to its data.
struct BoltPageBuilder {
    page: u64,
    flags: u16,
    /// The number of elements of the finished page.
    count: usize,
    elements: Vec<[u32; 4]>,
    data: Vec<u8>,
}

impl BoltPageBuilder {
    fn new(page: u64, flags: u16, count: usize) -> BoltPageBuilder {
        BoltPageBuilder {
            page,
            flags,
            count,
            elements: Vec::new(),
            data: Vec::new(),
        }
    }

    /// Returns the offset from the next element to its data.
    fn offset(&self) -> u32 {
        ((self.count - self.elements.len()) * HEADER_BYTES + self.data.len()) as u32
    }

    /// Adds a leaf element. The caller must append the value to `data`.
    fn add_to_leaf(&mut self, flags: u32, key: &[u8], value: usize) {
        let element = [flags, self.offset(), key.len() as u32, value as u32];
        self.elements.push(element);
        self.data.extend_from_slice(key);
    }

    fn add_to_branch(&mut self, key: &[u8], page: u64) {
        let (low, high) = (page as u32, (page >> 32) as u32);
        let element = [self.offset(), key.len() as u32, low, high];
        self.elements.push(element);
        self.data.extend_from_slice(key);
    }

    fn finish(self, pages: u64) -> Vec<u8> {
        let bytes = pages as usize * PAGE_BYTES;
        let mut out = Vec::with_capacity(bytes);
        out.extend_from_slice(&self.page.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&(self.count as u16).to_le_bytes());
        out.extend_from_slice(&(pages as u32 - 1).to_le_bytes());
        for word in self.elements.as_flattened() {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&self.data);
        assert!(out.len() <= bytes);
        out.resize(bytes, 0);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::Database;

    #[test]
    fn every_branch_has_at_least_two_children() {
        // A branch holds 123 of etcd's keys, and two or one of the longer ones. Each entry fills a leaf.
        for (key_bytes, counts) in [(17, 120..=250), (1500, 1..=20), (3000, 1..=20)] {
            for count in counts {
                let entry = |number: usize| (format!("{number:0key_bytes$}").into(), vec![0; 2100]);
                let entries: Vec<(Vec<u8>, Vec<u8>)> = (0..count).map(entry).collect();
                let plan = BoltLayout::new(vec![("key", &entries)]);
                let mut branches = plan.buckets[0].1.branches.iter().flatten();
                assert!(branches.all(|branch| branch.count >= 2), "{count} leaves");
                let mut file = tempfile::tempfile().unwrap();
                plan.write(&mut file).unwrap();
                let database = Database::open(file).unwrap();
                let found = database.bucket("key").unwrap().unwrap();
                assert!(found.map(Result::unwrap).eq(entries), "{count} leaves");
            }
        }
    }
}
