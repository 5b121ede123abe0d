//! The model: batches generated from a seed, and a map of the expected contents.
//!
//! Each logged batch is followed by an unlogged one, as when a state machine applies a log entry. A power loss may drop
//! any suffix of the unlogged batches, and the next run replays them. It must never drop one that a logged batch relies
//! on, as a log does after purging the corresponding entries.

use caucus_engine::{Direction, Engine, Reader, Space, WriteBatch};
use caucus_planted::NameProfile;
use caucus_power::random::Random;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The contents of both spaces.
pub(crate) type Contents = BTreeMap<(Space, Vec<u8>), Vec<u8>>;

const KEYS: u64 = 400;
const RANGE_KEYS_MAX: u64 = 20;
/// The last seed with numbered keys. The tests of corrupt and unsynced files depend on the files of these seeds.
const PLAIN_SEED_MAX: u64 = 3;
const OPS_MAX: u64 = 8;
const VALUE_BYTES_MAX: u64 = 3000;
/// The key, in both spaces, of the number of written batches.
const COUNT: &[u8] = b"count";
/// The log key of the number of unlogged batches that must exist.
const RELIED: &[u8] = b"relied";
/// The state key of the number of written unlogged batches.
pub(crate) const MADE: &[u8] = b"made";
/// The prefix of the keys that unlogged batches write.
const MADE_KEY: &str = "made ";

/// The expected state after the batches written so far.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RecoveryModel {
    pub(crate) seed: u64,
    pub(crate) count: u64,
    pub(crate) contents: Contents,
    /// The number of unlogged batches at the last recovery.
    pub(crate) made: u64,
}

/// The progress that the engine reported before it crashed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReportedProgress {
    /// The number of batches covered by a completed sync.
    pub(crate) synced: u64,
    /// The number of batches that may have been written.
    pub(crate) written: u64,
    /// The number of unlogged batches covered by a completed flush.
    pub(crate) flushed: u64,
}

enum ModelOp {
    Put(Space, Vec<u8>, Vec<u8>),
    Delete(Space, Vec<u8>),
    DeleteRange(Space, Vec<u8>, Vec<u8>),
}

/// Returns a key. Keys sort by their numbers, and their prefix keeps range deletions away from the counters.
fn key(seed: u64, number: u64) -> Vec<u8> {
    static NAMES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
        let count = (KEYS + RANGE_KEYS_MAX) as usize;
        let mut names = NameProfile::KEY.bytes_max(64).names(1, count);
        names.sort();
        names
    });
    match seed <= PLAIN_SEED_MAX {
        true => format!("key {number:04}").into_bytes(),
        false => [&b"key "[..], &NAMES[number as usize][..]].concat(),
    }
}

/// Returns the operations of batch `number` for a seed.
fn actions(seed: u64, number: u64) -> Vec<ModelOp> {
    let mut random = Random::nth(seed, number);
    let ops = random.below(OPS_MAX);
    let mut actions: Vec<ModelOp> = (0..ops).map(|_| action(seed, &mut random)).collect();
    for space in Space::ALL {
        let count = (number + 1).to_be_bytes();
        actions.push(ModelOp::Put(space, COUNT.to_vec(), count.to_vec()));
    }
    actions
}

fn action(seed: u64, random: &mut Random) -> ModelOp {
    let key = |number| key(seed, number);
    let space = Space::ALL[random.below(2) as usize];
    let first = random.below(KEYS);
    match random.below(10) {
        0 => ModelOp::Delete(space, key(first)),
        1 => ModelOp::DeleteRange(space, key(first), key(first + random.below(RANGE_KEYS_MAX))),
        _ => {
            // Half of the value is incompressible, and half is highly compressible.
            let length = random.below(VALUE_BYTES_MAX);
            let noise = (0..length / 2).map(|_| random.below(256) as u8);
            let mut value: Vec<u8> = noise.collect();
            value.resize(length as usize, 7);
            ModelOp::Put(space, key(first), value)
        }
    }
}

/// Returns the key and value that unlogged batch `number` writes.
fn made_by(seed: u64, number: u64) -> (Vec<u8>, Vec<u8>) {
    let mut random = Random::nth(seed ^ 0x6d61_6465, number);
    let key = format!("{MADE_KEY}{:03}", random.below(KEYS));
    (key.into_bytes(), number.to_be_bytes().to_vec())
}

/// Builds unlogged batch `number`.
pub(crate) fn unlogged(seed: u64, number: u64) -> WriteBatch {
    let (key, value) = made_by(seed, number);
    let mut batch = WriteBatch::new();
    batch.put(Space::State, key, value);
    let count = (number + 1).to_be_bytes();
    batch.put(Space::State, MADE, count.to_vec());
    batch.unlogged()
}

/// Returns the number of unlogged batches that the engine reports as durable.
pub(crate) fn flushed(engine: &dyn Engine) -> u64 {
    let stored = engine
        .flushed(MADE)
        .expect("failed to read the flushed value");
    stored.map_or(0, |bytes| number(&bytes))
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().expect("a number"))
}

/// Builds logged batch `number`, which relies on `relied` unlogged batches.
pub(crate) fn batch(seed: u64, number: u64, relied: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, RELIED, relied.to_be_bytes().to_vec());
    for action in actions(seed, number) {
        match action {
            ModelOp::Put(space, key, value) => batch.put(space, key, value),
            ModelOp::Delete(space, key) => batch.delete(space, key),
            ModelOp::DeleteRange(space, start, end) => batch.delete_range(space, start..end),
        }
    }
    batch
}

/// Returns the contents of an engine.
pub(crate) fn contents(reader: &(impl Reader + ?Sized)) -> Result<Contents, caucus_engine::Error> {
    let mut found = Contents::new();
    for space in Space::ALL {
        let mut scan = reader.scan(space, b"", b"", Direction::Forward)?;
        while let Some((key, value)) = scan.next()? {
            found.insert((space, key.to_vec()), value.to_vec());
        }
    }
    Ok(found)
}

/// Returns the batch count stored in a space.
pub(crate) fn count(contents: &Contents, space: Space) -> u64 {
    stored(contents, space, COUNT)
}

/// Returns a stored number, or zero if the key is missing.
pub(crate) fn stored(contents: &Contents, space: Space, key: &[u8]) -> u64 {
    let stored = contents.get(&(space, key.to_vec()));
    stored.map_or(0, |bytes| number(bytes))
}

impl RecoveryModel {
    pub(crate) fn new(seed: u64) -> RecoveryModel {
        RecoveryModel {
            seed,
            count: 0,
            contents: Contents::new(),
            made: 0,
        }
    }

    fn next(&mut self) {
        for action in actions(self.seed, self.count) {
            match action {
                ModelOp::Put(space, key, value) => {
                    self.contents.insert((space, key), value);
                }
                ModelOp::Delete(space, key) => {
                    self.contents.remove(&(space, key));
                }
                ModelOp::DeleteRange(space, start, end) => {
                    let is_in =
                        |of: &Space, key: &Vec<u8>| *of == space && *key >= start && *key < end;
                    self.contents.retain(|(of, key), _| !is_in(of, key));
                }
            }
        }
        self.count += 1;
    }

    /// Advances the model to the state recovered after a crash, or describes the violation.
    pub(crate) fn advance_to(
        &mut self,
        reported: ReportedProgress,
        found: &Contents,
    ) -> Result<(), String> {
        let [log, state] = Space::ALL.map(|space| count(found, space));
        if log != state {
            return Err(format!("{log} batches in the log, {state} in the state"));
        }
        let least = reported.synced.max(self.count);
        if log < least {
            return Err(format!(
                "{least} batches were synced, but {log} were recovered"
            ));
        }
        if log > reported.written.max(self.count) {
            return Err(format!(
                "{} batches were written, but {log} were recovered",
                reported.written
            ));
        }
        while self.count < log {
            self.next();
        }
        self.advance_unlogged_to(reported, found)?;
        match self.contents == *found {
            true => Ok(()),
            false => Err(format!(
                "the contents differ from the first {log} batches: {}",
                self.unlike(found)
            )),
        }
    }

    /// Advances the model's unlogged batches to the recovered state, or describes the violation.
    fn advance_unlogged_to(
        &mut self,
        reported: ReportedProgress,
        found: &Contents,
    ) -> Result<(), String> {
        let made = stored(found, Space::State, MADE);
        let relied = stored(found, Space::Log, RELIED);
        let least = reported.flushed.max(self.made).max(relied);
        if made < least {
            return Err(format!(
                "{least} unlogged batches were flushed, but {made} were recovered"
            ));
        }
        if made > self.count {
            return Err(format!(
                "{made} unlogged batches were recovered, but only {} logged ones",
                self.count
            ));
        }
        for number in self.made..made {
            let (key, value) = made_by(self.seed, number);
            self.contents.insert((Space::State, key), value);
        }
        self.made = made;
        for (space, key, number) in [(Space::State, MADE, made), (Space::Log, RELIED, relied)] {
            if found.contains_key(&(space, key.to_vec())) {
                let bytes = number.to_be_bytes().to_vec();
                self.contents.insert((space, key.to_vec()), bytes);
            }
        }
        Ok(())
    }

    fn unlike(&self, found: &Contents) -> String {
        let keys = self.contents.keys().chain(found.keys());
        let mut wrong: Vec<String> = keys
            .filter(|key| self.contents.get(*key) != found.get(*key))
            .map(|(space, key)| format!("{space:?} {}", String::from_utf8_lossy(key)))
            .collect();
        wrong.dedup();
        wrong.truncate(10);
        wrong.join(", ")
    }
}
