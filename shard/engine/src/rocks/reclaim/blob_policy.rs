//! The choice of blob files for one step of garbage collection. RocksDB can only collect the oldest files.

use crate::rocks::blobs::BlobFile;

/// One step: the live records of the oldest files move to new files.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct BlobStep {
    /// The number of the newest file of the step.
    pub(super) last: u64,
    /// The share of all files that selects those of the step.
    pub(super) share: f64,
    /// The share of garbage in the files of the step.
    pub(super) garbage_ratio: f64,
}

/// The limits of a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlobLimits {
    /// The minimum amount of garbage that is collected.
    pub(super) garbage_bytes_min: u64,
    /// The maximum number of bytes that a step rewrites, unless it covers a single file.
    pub(super) step_bytes: u64,
    /// The disk space that a step may use.
    pub(super) room_bytes: u64,
    /// The files count as wasteful if garbage is at least their size divided by this number.
    pub(super) waste_divisor: u64,
}

/// Plans a step over `files`, which are sorted oldest first.
///
/// A step is due if the oldest files hold more garbage than live data. It is also due if all files together are wasteful;
/// files without garbage are then rewritten to reach the newer files after them.
pub(super) fn plan(files: &[BlobFile], limits: BlobLimits) -> Option<BlobStep> {
    let sum =
        |files: &[BlobFile], bytes: fn(&BlobFile) -> u64| files.iter().map(bytes).sum::<u64>();
    let divisor = limits.waste_divisor;
    let garbage = sum(files, |file| file.garbage_bytes);
    let is_wasteful = garbage
        >= limits
            .garbage_bytes_min
            .max(sum(files, |file| file.bytes) / divisor);
    let (mut live, mut garbage, mut count) = (0, 0, 0);
    let worthwhile = files
        .iter()
        .rposition(|file| file.garbage_bytes >= (file.bytes / divisor).max(1))?;
    for (index, file) in files[..=worthwhile].iter().enumerate() {
        live += file.live_bytes();
        garbage += file.garbage_bytes;
        if live > limits.room_bytes || (index > 0 && live > limits.step_bytes) {
            break;
        }
        if is_wasteful || garbage >= live.max(limits.garbage_bytes_min) {
            count = index + 1;
        }
    }
    let step = &files[..count];
    Some(BlobStep {
        last: step.last()?.number,
        // RocksDB multiplies the share by the number of files and rounds down.
        share: ((count as f64 + 0.5) / files.len() as f64).min(1.0),
        garbage_ratio: sum(step, |file| file.garbage_bytes) as f64
            / sum(step, |file| file.bytes).max(1) as f64,
    })
}
