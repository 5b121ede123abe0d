//! Background verification of tables and blob files.
//!
//! RocksDB verifies a block's checksum when it reads the block, so corruption in cold data stays hidden until the data is
//! needed, possibly after the other replicas are lost. The verifier reads every key of both spaces at a limited rate. Each
//! step uses a new iterator, so a pass pins no files, and it bypasses the block cache.
//!
//! RocksDB's error for a corrupt blob file does not name the file. After such a finding the verifier checks one blob file in
//! each step, until it can name one.

use super::blobs;
use super::store::RocksStore;
use crate::Space;
use crate::error::Result;
use caucus_metrics::BackgroundTask;
use rocksdb::ReadOptions;

/// The number of bytes that one step reads. The keeper runs one step per second.
const STEP_BYTES: usize = 4 << 20;
/// Added for each key, so that many small keys cost no more CPU than a few large ones.
const KEY_OVERHEAD_BYTES: usize = 64;
/// Steps between the end of a pass and the start of the next one.
const PAUSE_STEPS: u32 = 3600;

/// The position of the verification.
pub(super) enum Verifier {
    /// The next step starts at this key.
    Reading(Space, Vec<u8>),
    /// The next pass starts after this many steps.
    Paused(u32),
    /// The next step checks the first blob file with at least this number.
    Locating(u64),
}

impl Verifier {
    /// The start of a pass.
    pub(super) fn new() -> Self {
        Verifier::Reading(Space::State, Vec::new())
    }

    /// Verifies the next part of the store. The store itself records corruption.
    pub(super) fn step(self, store: &RocksStore) -> Self {
        if store.corruption.lacks_file() {
            return Verifier::Locating(match self {
                Verifier::Locating(from) => locate(store, from),
                Verifier::Reading(..) | Verifier::Paused(_) => locate(store, 0),
            });
        }
        // The store keeps only one finding. A new pass starts when that file is deleted.
        if store.corruption.known().is_some() {
            return Verifier::new();
        }
        match self {
            Verifier::Paused(0) | Verifier::Locating(_) => Verifier::new(),
            Verifier::Paused(steps) => Verifier::Paused(steps - 1),
            Verifier::Reading(space, from) => match (read(store, space, &from), space) {
                (Ok(Some(next)), _) => Verifier::Reading(space, next),
                (Ok(None), Space::State) => Verifier::Reading(Space::Log, Vec::new()),
                (Ok(None), Space::Log) => Verifier::Paused(PAUSE_STEPS),
                (Err(error), _) if error.is_corruption() => Verifier::new(),
                (Err(error), _) => {
                    BackgroundTask::Storage
                        .failed(format_args!("table verification failed: {error}"));
                    Verifier::Paused(PAUSE_STEPS)
                }
            },
        }
    }
}

/// Checks the first blob file whose number is at least `from`. Returns the number for the next step.
fn locate(store: &RocksStore, from: u64) -> u64 {
    const DONE: u64 = u64::MAX;
    if from == DONE {
        return DONE;
    }
    let files = store.blob_files().unwrap_or_default();
    let Some(file) = files.iter().find(|file| file.number >= from) else {
        return DONE;
    };
    let database = store.db().path();
    if let Ok(Some(cause)) = file.defect(database) {
        let finding = blobs::describe(&file.path(database), cause);
        store.corruption.attribute(finding);
    }
    file.number + 1
}

/// Reads one step's bytes, starting at `from`. Returns the next key, or `None` at the end of the space.
fn read(store: &RocksStore, space: Space, from: &[u8]) -> Result<Option<Vec<u8>>> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let family = store.family(space)?;
    let mut iterator = store.db().raw_iterator_cf_opt(family, options);
    iterator.seek(from);
    let mut bytes = 0;
    while let Some((key, value)) = iterator.item() {
        if bytes >= STEP_BYTES {
            return Ok(Some(key.to_vec()));
        }
        bytes += key.len() + value.len() + KEY_OVERHEAD_BYTES;
        iterator.next();
    }
    iterator.status().map_err(|error| store.failure(error))?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WriteBatch;
    use crate::rocks::Options;

    #[test]
    fn a_pass_reads_a_limited_amount_in_each_step_and_then_pauses() {
        let directory = tempfile::tempdir().expect("directory");
        let store = RocksStore::open(directory.path(), &Options::default()).expect("open");
        for key in 0..10_u8 {
            let mut batch = WriteBatch::new();
            batch.put(Space::State, vec![key], vec![key; STEP_BYTES / 4]);
            store.write(&batch).expect("write");
        }
        let mut verifier = Verifier::new();
        let mut positions = Vec::new();
        while let Verifier::Reading(space, from) = &verifier {
            positions.push((*space, from.clone()));
            verifier = verifier.step(&store);
        }
        let state = [vec![], vec![4], vec![8]].map(|from| (Space::State, from));
        assert_eq!(positions, [&state[..], &[(Space::Log, vec![])]].concat());
        let next = (0..=PAUSE_STEPS).fold(verifier, |verifier, _| verifier.step(&store));
        assert!(matches!(next, Verifier::Reading(Space::State, _)));
    }
}
