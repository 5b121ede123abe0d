//! Runs jobs in pools of threads. Within a pool, jobs start in the order of the schedule.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard};

use crate::Options;
use crate::execution::TestJob;
use crate::schedule::Schedule;
use crate::summary::Summary;

/// More clusters would exhaust the range of ports from which the tests allocate.
const CORES_MAX: usize = 8;

pub(crate) struct Pools<'a> {
    schedule: &'a Schedule,
    options: &'a Options,
    state: Mutex<PoolState<'a>>,
    changed: Condvar,
}

#[derive(Default)]
struct PoolState<'a> {
    /// The waiting jobs of each pool, by their rank and their order of arrival.
    queues: BTreeMap<&'a str, BTreeMap<(usize, usize), TestJob>>,
    /// Whether all jobs have been submitted.
    is_closed: bool,
    summary: Summary,
}

impl<'a> Pools<'a> {
    /// Runs the jobs that `produce` submits, and waits for all of them.
    pub(crate) fn run(
        schedule: &'a Schedule,
        options: &'a Options,
        produce: impl FnOnce(&Pools<'a>) -> Result<(), String>,
    ) -> Summary {
        let pools = &Pools {
            schedule,
            options,
            state: Mutex::default(),
            changed: Condvar::new(),
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            for (name, pool) in &schedule.pools {
                for _ in 0..pool.tests_per_core.get() * cores.min(CORES_MAX) {
                    scope.spawn(move || pools.work(name, pool.low_priority));
                }
            }
            let produced = produce(pools);
            let mut state = pools.lock();
            state.summary.errors.extend(produced.err());
            state.is_closed = true;
            pools.changed.notify_all();
        });
        std::mem::take(&mut pools.lock().summary)
    }

    pub(crate) fn submit(&self, jobs: Vec<TestJob>) {
        let mut state = self.lock();
        for job in jobs {
            let Some((pool, rank)) = self.schedule.place(&job.name, self.options.selection) else {
                state.summary.omitted += 1;
                continue;
            };
            state.summary.submitted += 1;
            let order = (rank, state.summary.submitted);
            state.queues.entry(pool).or_default().insert(order, job);
        }
        self.changed.notify_all();
    }

    fn work(&self, pool: &str, low_priority: bool) {
        while let Some(job) = self.next(pool) {
            let finished = job.run(low_priority, self.options);
            self.lock().summary.add(finished);
        }
    }

    /// Waits for a job. Returns `None` if the pool receives no more.
    fn next(&self, pool: &str) -> Option<TestJob> {
        let mut state = self.lock();
        loop {
            match state.queues.get_mut(pool).and_then(BTreeMap::pop_first) {
                Some((_, job)) => return Some(job),
                None if state.is_closed => return None,
                None => state = self.changed.wait(state).expect("no thread has panicked"),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, PoolState<'a>> {
        self.state.lock().expect("no thread has panicked")
    }
}
