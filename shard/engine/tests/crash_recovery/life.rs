//! One run of an engine, from open to crash.

use crate::model::{Contents, Model, Told};
use caucus_power::random::Random;

const BATCHES_MAX: u64 = 300;
/// The approximate number of disk-related system calls in one run. A compaction alone makes dozens.
const MOMENTS_MAX: u64 = 300;
/// The approximate number of such calls during an open.
const EARLY_MOMENTS_MAX: u64 = 40;

/// The step after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Then {
    Nothing,
    /// Request a sync without waiting.
    Sync,
    /// Request a sync and wait for it.
    SyncAndWait,
    Compact,
    Flush,
}

/// The plan of one run, up to its crash.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// One step per batch.
    pub(crate) steps: Vec<Then>,
    /// The system call at which a disk-based engine crashes at the latest.
    pub(crate) dies_at: Option<u64>,
}

impl Plan {
    pub(crate) fn new(seed: u64, life: u64) -> Plan {
        let mut random = Random::nth(seed ^ 0x706c_616e, life);
        let batches = 1 + random.below(BATCHES_MAX);
        // The sync frequency varies widely between runs.
        let pace = 2 + random.below(30);
        let step = |random: &mut Random| match random.below(pace) {
            0 => Then::SyncAndWait,
            1 => Then::Sync,
            _ => match random.below(100) {
                0 => Then::Compact,
                1 => Then::Flush,
                _ => Then::Nothing,
            },
        };
        let steps = (0..batches).map(|_| step(&mut random)).collect();
        let dies_at = match random.below(4) {
            0 => None,
            1 => Some(1 + random.below(EARLY_MOMENTS_MAX)),
            _ => Some(1 + random.below(MOMENTS_MAX)),
        };
        Plan { steps, dies_at }
    }
}

/// An engine under test that supports simulated power loss.
pub(crate) trait Subject {
    /// Opens the engine, continues from the recovered state, and simulates a power loss.
    fn run(&mut self, model: &Model, plan: &Plan, coverage: &mut Coverage) -> Told;

    /// Returns the contents that the next open recovers, or an error message.
    fn contents(&mut self) -> Result<Contents, String>;
}

/// The number of crashes with each kind of event.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) deaths: u64,
    /// Crashes that lost unsynced batches.
    pub(crate) lost: u64,
    /// Crashes that kept unsynced batches.
    pub(crate) kept: u64,
    /// Crashes that lost unlogged batches whose logged counterparts survived.
    pub(crate) unmade: u64,
    /// Crashes during the open, before any write.
    pub(crate) deaths_in_recovery: u64,
    /// Crashes that lost directory entries.
    pub(crate) names_lost: u64,
}

impl Coverage {
    /// Asserts that each kind of loss occurred often enough for the test to be meaningful.
    pub(crate) fn must_be_wide(&self) {
        assert!(
            self.lost > self.deaths / 10 && self.kept > self.deaths / 20,
            "{self:?}"
        );
        assert!(self.unmade > self.deaths / 4, "{self:?}");
    }
}

/// Runs `deaths` crash cycles and returns the first violation, if any. Earlier crashes still count in `coverage`.
pub(crate) fn live(
    subject: &mut dyn Subject,
    seed: u64,
    deaths: u64,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let mut model = Model::new(seed);
    for life in 0..deaths {
        let before = model.count;
        let told = subject.run(&model, &Plan::new(seed, life), coverage);
        let found = subject.contents();
        let gone_on = found.and_then(|found| model.go_on(told, &found));
        gone_on.map_err(|why| format!("after crash {life}: {why}"))?;
        coverage.deaths += 1;
        coverage.lost += u64::from(model.count < told.written);
        coverage.kept += u64::from(model.count > told.synced.max(before));
        coverage.unmade += u64::from(model.made < model.count);
        coverage.deaths_in_recovery += u64::from(told.written == before);
    }
    Ok(())
}
