//! Runs jobs in pools of threads. Within a pool, jobs start in the order of the schedule.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard};

use crate::Options;
use crate::execution::TestJob;
use crate::schedule::{QueueRank, Schedule};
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
    queues: BTreeMap<&'a str, PoolQueue>,
    /// Whether all jobs have been submitted.
    is_closed: bool,
    summary: Summary,
}

#[derive(Default)]
struct PoolQueue {
    /// The waiting jobs, by their rank and their order of arrival.
    waiting: BTreeMap<(QueueRank, usize), TestJob>,
    running: usize,
    /// Whether the job that started last runs alone.
    is_exclusive: bool,
}

impl PoolQueue {
    /// Returns the first job if it may start.
    fn start(&mut self) -> Option<TestJob> {
        let first = self.waiting.first_entry()?;
        let is_alone = first.key().0.is_alone;
        if self.running > 0 && (is_alone || self.is_exclusive) {
            return None;
        }
        self.running += 1;
        self.is_exclusive = is_alone;
        Some(first.remove())
    }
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

    pub(crate) fn submit(&self, mut jobs: Vec<TestJob>) {
        let all = jobs.len();
        if !self.options.selection.full && self.options.repetition.is_none() {
            jobs = self.schedule.sample(jobs);
        }
        let mut state = self.lock();
        state.summary.omitted += all - jobs.len();
        for job in jobs {
            let Some((pool, rank)) = self.schedule.place(&job.name, self.options.selection) else {
                state.summary.omitted += 1;
                continue;
            };
            state.summary.submitted += 1;
            let order = (rank, state.summary.submitted);
            state
                .queues
                .entry(pool)
                .or_default()
                .waiting
                .insert(order, job);
        }
        self.changed.notify_all();
    }

    fn work(&self, pool: &'a str, low_priority: bool) {
        while let Some(job) = self.next(pool) {
            let finished = job.run(low_priority, self.options);
            let mut state = self.lock();
            state.summary.add(finished, self.options);
            state.queues.entry(pool).or_default().running -= 1;
            self.changed.notify_all();
        }
    }

    /// Waits for a job. Returns `None` if the pool receives no more.
    fn next(&self, pool: &'a str) -> Option<TestJob> {
        let mut state = self.lock();
        loop {
            let is_closed = state.is_closed;
            let queue = state.queues.entry(pool).or_default();
            match queue.start() {
                Some(job) => return Some(job),
                None if is_closed && queue.waiting.is_empty() => return None,
                None => state = self.changed.wait(state).expect("no thread has panicked"),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, PoolState<'a>> {
        self.state.lock().expect("no thread has panicked")
    }
}
