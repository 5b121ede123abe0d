//! One run of an engine, from open to crash.

use crate::model::{Contents, RecoveryModel, ReportedProgress};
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
pub(crate) struct CrashPlan {
    /// One step per batch.
    pub(crate) steps: Vec<Then>,
    /// The system call at which a disk-based engine crashes at the latest.
    pub(crate) crashes_at: Option<u64>,
}

impl CrashPlan {
    pub(crate) fn new(seed: u64, life: u64) -> CrashPlan {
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
        let crashes_at = match random.below(4) {
            0 => None,
            1 => Some(1 + random.below(EARLY_MOMENTS_MAX)),
            _ => Some(1 + random.below(MOMENTS_MAX)),
        };
        CrashPlan { steps, crashes_at }
    }
}

/// An engine under test that supports simulated power loss.
pub(crate) trait Subject {
    /// Opens the engine, continues from the recovered state, and simulates a power loss.
    fn run(
        &mut self,
        model: &RecoveryModel,
        plan: &CrashPlan,
        coverage: &mut Coverage,
    ) -> ReportedProgress;

    /// Returns the contents that the next open recovers, or an error message.
    fn contents(&mut self) -> Result<Contents, String>;
}

/// The number of crashes with each kind of event.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) crashes: u64,
    /// Crashes that lost unsynced batches.
    pub(crate) lost: u64,
    /// Crashes that kept unsynced batches.
    pub(crate) kept: u64,
    /// Crashes that lost unlogged batches whose logged counterparts survived.
    pub(crate) unmade: u64,
    /// Crashes during the open, before any write.
    pub(crate) crashes_in_recovery: u64,
    /// Crashes that lost directory entries.
    pub(crate) names_lost: u64,
}

impl Coverage {
    /// Asserts that each kind of loss occurred often enough for the test to be meaningful.
    pub(crate) fn assert_sufficient(&self) {
        assert!(
            self.lost > self.crashes / 10 && self.kept > self.crashes / 20,
            "{self:?}"
        );
        assert!(self.unmade > self.crashes / 4, "{self:?}");
    }
}

/// Runs `crashes` crash cycles and returns the first violation, if any. Earlier crashes still count in `coverage`.
pub(crate) fn run_crash_cycles(
    subject: &mut dyn Subject,
    seed: u64,
    crashes: u64,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let mut model = RecoveryModel::new(seed);
    for life in 0..crashes {
        let before = model.count;
        let reported = subject.run(&model, &CrashPlan::new(seed, life), coverage);
        let found = subject.contents();
        let advanced = found.and_then(|found| model.advance_to(reported, &found));
        advanced.map_err(|why| format!("after crash {life}: {why}"))?;
        coverage.crashes += 1;
        coverage.lost += u64::from(model.count < reported.written);
        coverage.kept += u64::from(model.count > reported.synced.max(before));
        coverage.unmade += u64::from(model.made < model.count);
        coverage.crashes_in_recovery += u64::from(reported.written == before);
    }
    Ok(())
}
