//! etcd's database files.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use caucus_etcd_wire::bolt::{BoltError, BoltLayout, Database};
use caucus_fuzz::Fuzzer;

const PAGE_BYTES: usize = 4096;

/// Returns a database whose bucket has a branch, several leaves and overflow pages.
fn database() -> Vec<u8> {
    let entry = |n: u8| (vec![b'k', n], vec![0; if n == 3 { 5000 } else { 150 }]);
    let entries: Vec<_> = (0..40).map(entry).collect();
    let mut bytes = Vec::new();
    BoltLayout::new(vec![("key", &entries)])
        .write(&mut bytes)
        .unwrap();
    bytes
}

/// Returns the number of entries in the bucket.
fn read(file: &File, bytes: &[u8]) -> Result<usize, BoltError> {
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    let database = Database::open(file.try_clone()?)?;
    let mut entries = database.bucket("key")?.into_iter().flatten();
    entries.try_fold(0, |count, entry| entry.map(|_| count + 1))
}

#[test]
fn fuzz_bolt_files() {
    let file = tempfile::tempfile().unwrap();
    let fuzzer = Fuzzer::new([database()]).memory_mib_max(1);
    fuzzer.run(|bytes| read(&file, bytes).is_ok());
}

/// A branch is its own child, and its overflow pages cover the rest of a file of 1 MiB.
#[test]
fn a_cyclic_file_takes_no_more_memory_than_its_size() {
    const PAGES: usize = 256;
    let mut bytes = database();
    let is_branch = |page: &[u8]| page[8..10] == [1, 0];
    let branch = bytes.chunks(PAGE_BYTES).position(is_branch).unwrap();
    bytes.resize(PAGES * PAGE_BYTES, 0);
    let page = &mut bytes[branch * PAGE_BYTES..];
    page[12..16].copy_from_slice(&((PAGES - branch - 1) as u32).to_le_bytes());
    page[24..32].copy_from_slice(&(branch as u64).to_le_bytes());
    let file = tempfile::tempfile().unwrap();
    let fuzzer = Fuzzer::new([bytes]).cases(0).memory_mib_max(2);
    fuzzer.run(|bytes| matches!(read(&file, bytes), Err(BoltError::Page(_))));
}
