//! Simulated power loss for the memory engine.

use crate::life::{Coverage, CrashPlan, Subject, Then};
use crate::model::{self, Contents, RecoveryModel, ReportedProgress};
use caucus_engine::Engine;
use caucus_engine::memory::MemoryEngine;
use caucus_power::random::Random;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The flush threshold, which is a few dozen unlogged batches.
const FLUSH_BYTES: usize = 1000;

pub(crate) struct Memory {
    engine: MemoryEngine,
    /// Planted bug: syncs are acknowledged but not performed.
    forgets: bool,
    /// Planted bug: the log relies on all written state, including unflushed state.
    relies_on_all: bool,
}

impl Memory {
    pub(crate) fn new() -> Memory {
        Memory {
            engine: MemoryEngine::new(),
            forgets: false,
            relies_on_all: false,
        }
    }

    pub(crate) fn relying_on_all() -> Memory {
        Memory {
            relies_on_all: true,
            ..Memory::new()
        }
    }

    pub(crate) fn forgetful() -> Memory {
        Memory {
            forgets: true,
            ..Memory::new()
        }
    }

    fn sync(&self, number: u64, synced: &Arc<AtomicU64>) {
        if self.forgets {
            synced.fetch_max(number, Ordering::Relaxed);
            return;
        }
        let synced = Arc::clone(synced);
        self.engine.sync(Box::new(move |outcome| {
            outcome.expect("no fault is injected");
            synced.fetch_max(number, Ordering::Relaxed);
        }));
    }
}

impl Subject for Memory {
    fn run(
        &mut self,
        model: &RecoveryModel,
        plan: &CrashPlan,
        _: &mut Coverage,
    ) -> ReportedProgress {
        let synced = Arc::new(AtomicU64::new(0));
        let (mut number, mut flushed) = (model.count, model.made);
        self.engine.hold_syncs();
        self.engine.flush_at(FLUSH_BYTES);
        let write = |batch| self.engine.write(batch).expect("no fault is injected");
        (model.made..number).for_each(|again| write(model::unlogged(model.seed, again)));
        for then in &plan.steps {
            let relied = match self.relies_on_all {
                true => number,
                false => model::flushed(&self.engine),
            };
            write(model::batch(model.seed, number, relied));
            write(model::unlogged(model.seed, number));
            number += 1;
            match then {
                Then::Nothing => {}
                Then::Sync => self.sync(number, &synced),
                Then::SyncAndWait => {
                    self.sync(number, &synced);
                    self.engine.complete_syncs();
                }
                Then::Compact => _ = self.engine.compact().expect("compact"),
                Then::Flush => {
                    self.engine.flush().expect("flush");
                    flushed = number;
                }
            }
        }
        let mut random = Random::nth(model.seed ^ 0x6d65_6d6f, model.count);
        let kept = match random.below(2) {
            0 => 0,
            _ => random.below(self.engine.unsynced_batches() + 1),
        };
        self.engine = self.engine.crash_with(kept);
        ReportedProgress {
            synced: synced.load(Ordering::Relaxed),
            written: number,
            flushed,
        }
    }

    fn contents(&mut self) -> Result<Contents, String> {
        model::contents(&self.engine).map_err(|error| error.to_string())
    }
}
