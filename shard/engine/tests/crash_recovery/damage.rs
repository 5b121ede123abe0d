//! File corruption tests: flipped bits, zeroed ranges, truncation and missing files.
//!
//! The engine must fail to open, fail to read, or return all data. With a corrupt WAL only, it may also return a
//! shorter prefix of the batches, because it cannot distinguish that from a torn tail. The replicas can, because they
//! know how far their logs were synced (`caucus-raft`, `tests/damage.rs`). Any other result is a failure.

use crate::model::{self, Contents, RecoveryModel, ReportedProgress};
use crate::rocks::copy_directory;
use caucus_engine::Engine;
use caucus_engine::rocks::{Options, RocksEngine};
use caucus_power::random::Random;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use tempfile::TempDir;

const BATCHES: u64 = 400;
/// The number of times that each kind of corruption is applied to each file.
const TIMES: u64 = 2;
/// The block size of RocksDB's log files.
const BLOCK_BYTES: usize = 32 << 10;

/// A kind of file corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FileCorruption {
    Flip,
    Zero512,
    Zero4096,
    Cut,
    CutAtRecord,
    Remove,
}

const ALL: [FileCorruption; 6] = [
    FileCorruption::Flip,
    FileCorruption::Zero512,
    FileCorruption::Zero4096,
    FileCorruption::Cut,
    FileCorruption::CutAtRecord,
    FileCorruption::Remove,
];

/// The engine's behavior after a corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CorruptionResult {
    RefusedToOpen,
    RefusedToRead,
    Whole,
    Shorter,
}

/// An engine directory with many synced batches, spread over tables and several WAL files.
struct Template {
    directory: TempDir,
    model: RecoveryModel,
}

/// Returns options that flush the log space often and the state space rarely, so that old WAL files stay live.
fn options() -> Options {
    Options {
        write_buffer_bytes: 64 << 10,
        write_buffers_bytes: 64 << 20,
        table_bytes: 64 << 10,
        level_bytes: 256 << 10,
        ..Options::default()
    }
}

/// Returns a directory in memory if possible: the data need not be durable, and the test opens and syncs hundreds of
/// times.
fn in_memory() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a temporary directory")
}

fn sync(engine: &dyn Engine) {
    let (sender, synced) = mpsc::channel();
    engine.sync(Box::new(move |outcome| {
        outcome.expect("sync");
        let _ = sender.send(());
    }));
    synced.recv().expect("called");
}

impl Template {
    fn new(seed: u64) -> Template {
        let directory = in_memory();
        let engine = RocksEngine::open(directory.path(), options()).expect("open");
        if seed == 1 {
            engine.enable_blob_files();
        }
        let mut model = RecoveryModel::new(seed);
        for number in 0..BATCHES {
            engine.write(model::batch(seed, number, 0)).expect("write");
            if number % 10 == 0 {
                sync(&engine);
            }
            if number == BATCHES / 2 {
                engine.compact().expect("compact");
            }
        }
        sync(&engine);
        drop(engine);
        // Inspect a copy, because opening flushes the WAL into tables.
        let copy = in_memory();
        copy_directory(directory.path(), copy.path());
        let found = inspect(copy.path()).expect("the template is not corrupt");
        let reported = ReportedProgress {
            synced: BATCHES,
            written: BATCHES,
            flushed: 0,
        };
        model
            .advance_to(reported, &found)
            .expect("the template matches the model");
        Template { directory, model }
    }

    fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for directory in ["", "db"] {
            for entry in fs::read_dir(self.directory.path().join(directory)).expect("list") {
                let name = entry.expect("entry").file_name();
                let path = Path::new(directory).join(name);
                // The info log and the lock file hold no data.
                let is_data = !["LOG", "LOCK"].contains(&kind(&path).as_str());
                if is_data && self.directory.path().join(&path).is_file() {
                    files.push(path);
                }
            }
        }
        files.sort();
        files
    }

    /// Returns the length that the mark records for `file`, if it is the manifest.
    fn marks(&self, file: &Path) -> Option<u64> {
        let mark = fs::read_to_string(self.directory.path().join("MANIFEST-MARK")).expect("synced");
        let (name, rest) = mark.split_once(' ').expect("the mark has three fields");
        let (bytes, _) = rest.split_once(' ').expect("the mark has three fields");
        (file.file_name()? == name).then(|| bytes.parse().expect("a number"))
    }

    /// Corrupts a copy of the file and classifies the result. Returns `None` if this corruption does not apply to the
    /// file.
    fn judge(
        &self,
        file: &Path,
        damage: FileCorruption,
        random: &mut Random,
    ) -> Option<Result<CorruptionResult, String>> {
        let copy = in_memory();
        copy_directory(self.directory.path(), copy.path());
        let corrupted_file = copy.path().join(file);
        // Truncation after the last mark is undetectable.
        if !corrupt_file(&corrupted_file, damage, random)
            || self
                .marks(file)
                .is_some_and(|marked| marked <= length(&corrupted_file))
        {
            return None;
        }
        Some(match inspect(copy.path()) {
            Err(InspectError::Open) => Ok(CorruptionResult::RefusedToOpen),
            Err(InspectError::Read) => Ok(CorruptionResult::RefusedToRead),
            Ok(found) if found == self.model.contents => Ok(CorruptionResult::Whole),
            Ok(found) => {
                let reported = ReportedProgress {
                    synced: 0,
                    written: BATCHES,
                    flushed: 0,
                };
                let prefix = RecoveryModel::new(self.model.seed).advance_to(reported, &found);
                prefix.map(|()| CorruptionResult::Shorter)
            }
        })
    }
}

fn length(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

#[derive(Debug)]
enum InspectError {
    Open,
    Read,
}

fn inspect(path: &Path) -> Result<Contents, InspectError> {
    let engine = RocksEngine::open(path, options()).map_err(|_| InspectError::Open)?;
    model::contents(&engine).map_err(|_| InspectError::Read)
}

/// Corrupts a file, and returns whether it changed.
fn corrupt_file(path: &Path, damage: FileCorruption, random: &mut Random) -> bool {
    let mut bytes = fs::read(path).expect("read");
    let whole = bytes.clone();
    let at = |random: &mut Random, unit: usize| {
        let units = whole.len().div_ceil(unit) as u64;
        random.below(units.max(1)) as usize * unit
    };
    match damage {
        FileCorruption::Flip if whole.is_empty() => {}
        FileCorruption::Flip => bytes[at(random, 1)] ^= 1 << random.below(8),
        FileCorruption::Zero512 => zero(&mut bytes, at(random, 512), 512),
        FileCorruption::Zero4096 => zero(&mut bytes, at(random, 4096), 4096),
        FileCorruption::Cut => bytes.truncate(at(random, 1)),
        FileCorruption::CutAtRecord => {
            let ends = record_ends(&bytes);
            bytes.truncate(
                ends.get(random.below(ends.len().max(1) as u64) as usize)
                    .map_or(whole.len(), |end| *end),
            );
        }
        FileCorruption::Remove => {
            fs::remove_file(path).expect("remove");
            return true;
        }
    }
    fs::write(path, &bytes).expect("write");
    bytes != whole
}

fn zero(bytes: &mut [u8], from: usize, length: usize) {
    let end = (from + length).min(bytes.len());
    bytes[from..end].fill(0);
}

/// Returns the end offsets of the records in a RocksDB log file. A record is a checksum, a two-byte length, a type and
/// the data, and never crosses a block boundary. For other files, the result is meaningless but harmless.
fn record_ends(bytes: &[u8]) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut at = 0;
    while at + 7 <= bytes.len() {
        if BLOCK_BYTES - at % BLOCK_BYTES < 7 {
            at = at.next_multiple_of(BLOCK_BYTES);
            continue;
        }
        at += 7 + usize::from(u16::from_le_bytes([bytes[at + 4], bytes[at + 5]]));
        if at < bytes.len() {
            ends.push(at);
        }
    }
    ends
}

fn kind(file: &Path) -> String {
    let name = file
        .file_name()
        .expect("a file")
        .to_string_lossy()
        .into_owned();
    match name.split_once(['-', '.']) {
        Some((_, ending @ ("log" | "sst" | "blob"))) => ending.to_owned(),
        Some((begin, _)) => begin.to_owned(),
        None => name,
    }
}

#[test]
fn no_corruption_goes_undetected() {
    let mut seen: BTreeMap<(String, FileCorruption, CorruptionResult), u64> = BTreeMap::new();
    let mut wrong = Vec::new();
    for seed in 1..=2 {
        let template = Template::new(seed);
        let mut random = Random::nth(seed, 1);
        for file in template.files() {
            for damage in ALL {
                for _ in 0..TIMES {
                    let kind = kind(&file);
                    match template.judge(&file, damage, &mut random) {
                        None => break,
                        Some(Ok(verdict))
                            if verdict != CorruptionResult::Shorter || kind == "log" =>
                        {
                            *seen.entry((kind, damage, verdict)).or_default() += 1;
                        }
                        Some(Ok(verdict)) => {
                            wrong.push(format!("{damage:?} of {}: {verdict:?}", file.display()))
                        }
                        Some(Err(why)) => {
                            wrong.push(format!("{damage:?} of {}: {why}", file.display()))
                        }
                    }
                }
            }
        }
    }
    let verdicts = |kind: &str, verdict: CorruptionResult| {
        let counts = seen
            .iter()
            .filter(|((of, _, observed), _)| of == kind && *observed == verdict);
        counts.map(|(_, count)| count).sum::<u64>()
    };
    // Check that each expected result occurred at least once.
    assert!(verdicts("log", CorruptionResult::Shorter) > 0, "{seen:?}");
    assert!(
        verdicts("log", CorruptionResult::RefusedToOpen) > 0,
        "{seen:?}"
    );
    assert!(
        verdicts("sst", CorruptionResult::RefusedToRead) > 0,
        "{seen:?}"
    );
    assert!(
        verdicts("blob", CorruptionResult::RefusedToRead) > 0,
        "{seen:?}"
    );
    for kind in ["blob", "MANIFEST", "CURRENT", "FORMAT"] {
        assert!(
            verdicts(kind, CorruptionResult::RefusedToOpen) > 0,
            "{seen:?}"
        );
    }
    assert!(
        wrong.is_empty(),
        "{} wrong:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}
