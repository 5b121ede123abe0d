//! Randomized thresholds and batch sizes. The simulated load is too light to reach most of the default limits.

use std::time::Duration;

use caucus_placement::planner::PlannerLimits;

/// The approximate size of a transaction's step in a log entry.
const STEP_BYTES: usize = 256;
/// No workload fills a batch of this many writes for long.
const AMPLE_BATCH_WRITES: usize = 64;

/// The options that all nodes of a run share.
#[derive(Debug, Clone)]
pub(crate) struct Tuning {
    pub(crate) shard: caucus_shard::Options,
    pub(crate) limits: PlannerLimits,
    pub(crate) append_bytes_max: usize,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            shard: caucus_shard::Options {
                // The default is the machine's number of cores, on which a run must not depend.
                long_reads_max: 2,
                ..caucus_shard::Options::default()
            },
            limits: PlannerLimits::default(),
            append_bytes_max: caucus_raft::Options::default().append_bytes_max,
        }
    }
}

impl Tuning {
    /// Draws the options. Each keeps its default in half of all runs.
    pub(crate) fn draw(random: &mut fastrand::Rng) -> Tuning {
        let mut tuning = Tuning::default();
        let (shard, limits) = (&mut tuning.shard, &mut tuning.limits);
        let ms = Duration::from_millis;
        vary(random, &mut shard.batch_writes_max, &[4, 16]);
        vary(random, &mut shard.batch_bytes_max, &[1 << 10, 4 << 10]);
        vary(random, &mut shard.entries_in_flight_max, &[1, 4]);
        vary(random, &mut shard.pipelined_writes_min, &[1, 2]);
        vary(random, &mut shard.pipelined_bytes_min, &[64, 1 << 10]);
        vary(random, &mut shard.read_cache_bytes, &[4 << 10]);
        vary(random, &mut shard.oracle_timeout, &[ms(10), ms(200)]);
        vary(random, &mut shard.slow_grant, &[ms(0), ms(20), ms(1000)]);
        vary(random, &mut shard.reservation_timeout, &[ms(250), ms(2000)]);
        vary(random, &mut shard.move_bytes_per_second, &[64 << 10]);
        vary(random, &mut limits.colocate_waiters, &[1, 4]);
        vary(random, &mut limits.moves, &[1, 2]);
        vary(random, &mut limits.replica_changes, &[1, 2]);
        vary(random, &mut tuning.append_bytes_max, &[1 << 10, 16 << 10]);
        tuning
    }

    /// Returns the factor by which small batches reduce a group's capacity for transactions, compared with the defaults.
    pub(crate) fn slowdown(&self) -> u32 {
        let bytes = self.shard.batch_bytes_max.min(self.append_bytes_max);
        let writes = self.shard.batch_writes_max.min(bytes / STEP_BYTES);
        (AMPLE_BATCH_WRITES / writes).max(1) as u32
    }
}

fn vary<T: Copy>(random: &mut fastrand::Rng, option: &mut T, values: &[T]) {
    let value = values[random.usize(..values.len())];
    if random.bool() {
        *option = value;
    }
}
