//! Corrupts one block of a stopped node's store.

use std::fs;
use std::path::Path;

/// Corrupts the block of the state SST file that contains `value`. Returns the file name.
pub fn corrupt_value(node: &Path, value: &str) -> String {
    let find =
        |bytes: &[u8], wanted: &[u8]| bytes.windows(wanted.len()).position(|at| at == wanted);
    for entry in fs::read_dir(node.join("store/db")).expect("the store directory exists") {
        let path = entry.expect("failed to read a directory entry").path();
        let mut bytes = fs::read(&path).expect("failed to read the file");
        // Only the state's SST files have a filter.
        let is_state = path.extension().is_some_and(|end| end == "sst")
            && find(&bytes, b"fullfilter.").is_some();
        if let Some(at) = find(&bytes, &value.as_bytes()[..64]).filter(|_| is_state) {
            bytes[at..at + 16].fill(0);
            fs::write(&path, bytes).expect("failed to write the file");
            return path.file_name().expect("a name").display().to_string();
        }
    }
    panic!("no SST file contains the value");
}

/// The size of an [`incompressible`] value: small enough to be stored in an SST file. Ten such values fill a block.
pub const INCOMPRESSIBLE_BYTES: usize = 960;

/// Returns an incompressible value, so that its block is stored verbatim.
pub fn incompressible(number: u64) -> String {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let word = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        format!("{state:016x}")
    };
    (0..INCOMPRESSIBLE_BYTES / 16).map(word).collect()
}
