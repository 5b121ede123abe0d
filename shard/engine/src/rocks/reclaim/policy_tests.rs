//! The policy against a simulated clock and fixed sizes.

use super::blob_policy::{self, BlobLimits, BlobStep};
use super::deletions::{self, Deletions, KeySpan};
use super::policy::{Job, JobOutcome, ReclaimPolicy, Sizes};
use crate::rocks::blobs::BlobFile;
use crate::{Space, WriteBatch, keys};
use std::time::Duration;

const MIB: u64 = 1 << 20;
const TICK: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Fixed {
    tables: u64,
    span: u64,
    wal: u64,
}

impl Sizes for Fixed {
    fn table_bytes(&self, _: Space) -> u64 {
        self.tables
    }
    fn span_bytes(&self, _: Space, _: &KeySpan) -> u64 {
        self.span
    }
    fn blob_bytes(&self) -> u64 {
        0
    }
    fn wal_bytes(&self) -> u64 {
        self.wal
    }
    fn blob_step(&self) -> Option<BlobStep> {
        None
    }
}

struct Simulation {
    policy: ReclaimPolicy,
    sizes: Fixed,
    now: Duration,
    /// The duration of each step.
    cost: Duration,
}

impl Simulation {
    fn new(sizes: Fixed) -> Simulation {
        let mut simulation = Simulation {
            policy: ReclaimPolicy::new(8 * MIB),
            sizes,
            now: Duration::ZERO,
            cost: Duration::ZERO,
        };
        assert_eq!(simulation.idle(600), [Job::Survey(Vec::new())]);
        simulation.cost = TICK;
        simulation
    }

    /// Writes `batch` at every tick. Returns the jobs.
    fn run(&mut self, seconds: u64, batch: &WriteBatch, logged_bytes: u64) -> Vec<Job> {
        let (end, mut jobs) = (self.now + Duration::from_secs(seconds), Vec::new());
        while self.now < end {
            self.now += TICK;
            let mut deleted = Deletions::default();
            deleted.add(batch, deletions::ranges(batch).collect());
            self.policy.observe(self.now, deleted, logged_bytes);
            if let Some(job) = self.policy.next(self.now, &self.sizes) {
                self.policy
                    .finish(self.now..self.now + self.cost, JobOutcome::Done);
                self.now += self.cost;
                jobs.push(job);
            }
        }
        jobs
    }

    fn idle(&mut self, seconds: u64) -> Vec<Job> {
        self.run(seconds, &WriteBatch::new(), 0)
    }
}

fn deletes(count: u32, key: impl Fn(u32) -> bytes::Bytes) -> WriteBatch {
    let mut batch = WriteBatch::new();
    (0..count).for_each(|number| batch.delete(Space::State, key(number)));
    batch
}

fn current(number: u32) -> bytes::Bytes {
    keys::current(1, 7, &number.to_be_bytes())
}

fn frees(bytes: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.frees(bytes);
    batch
}

#[test]
fn bookkeeping_deletes_force_no_work() {
    let batch = deletes(1000, |number| keys::dedup(1, number.into()));
    assert!(!Deletions::concerns(&batch));
    let mut simulation = Simulation::new(Fixed::default());
    assert_eq!(simulation.run(30, &batch, MIB), []);
    assert_eq!(simulation.idle(60), []);
}

#[test]
fn constant_deletes_are_amortized_and_their_rest_is_compacted_promptly() {
    let mut simulation = Simulation::new(Fixed::default());
    assert_eq!(simulation.run(52, &deletes(1000, current), 0).len(), 2);
    let span = KeySpan::new(&current(0), &current(999));
    assert_eq!(simulation.idle(2), [Job::Compact(Space::State, vec![span])]);
    assert_eq!(simulation.idle(600), []);
}

#[test]
fn small_bursts_take_about_one_percent_of_the_time() {
    let mut simulation = Simulation::new(Fixed::default());
    let mut jobs = 0;
    for _ in 0..100 {
        jobs += simulation.run(1, &deletes(250, current), 0).len();
        jobs += simulation.idle(2).len();
    }
    assert!((10..=13).contains(&jobs), "{jobs}");
}

#[test]
fn tombstones_among_many_live_keys_wait_until_they_are_many() {
    let span = 100 * MIB;
    let mut simulation = Simulation::new(Fixed {
        span,
        ..Fixed::default()
    });
    simulation.run(1, &deletes(500, current), 0);
    assert_eq!(simulation.idle(60), []);
    simulation.run(4, &deletes(500, current), 0);
    assert_eq!(simulation.idle(60).len(), 1);
}

#[test]
fn freed_bytes_are_compacted_at_a_quarter_of_the_tables() {
    let all = Job::Compact(Space::State, vec![KeySpan::all()]);
    let tables = 400 * MIB;
    let mut simulation = Simulation::new(Fixed {
        tables,
        ..Fixed::default()
    });
    simulation.run(20, &frees(MIB), 0);
    assert_eq!(simulation.idle(60), []);
    assert_eq!(simulation.run(10, &frees(MIB), 0), []);
    assert_eq!(simulation.idle(2), std::slice::from_ref(&all));
    assert_eq!(simulation.run(19, &frees(100 * MIB), 0), []);
    assert_eq!(
        simulation.run(3, &frees(100 * MIB), 0),
        [all],
        "without a pause"
    );
}

#[test]
fn purged_logs_are_dropped_only_when_they_are_quiet() {
    let (tables, span, wal) = (200 * MIB, 150 * MIB, 100 * MIB);
    let mut simulation = Simulation::new(Fixed { tables, span, wal });
    let mut purge = WriteBatch::new();
    purge.delete_range(Space::Log, keys::entry_range(1, 0..1000));
    assert_eq!(simulation.run(1, &purge, MIB), []);
    assert_eq!(simulation.run(120, &WriteBatch::new(), MIB / 4), []);
    let compaction = Job::Compact(Space::Log, vec![KeySpan::all()]);
    assert_eq!(simulation.idle(600), [Job::Flush, compaction]);
}

#[test]
fn blob_steps_follow_the_garbage_within_their_limits() {
    let limits = BlobLimits {
        garbage_bytes_min: 20,
        step_bytes: 250,
        room_bytes: 1000,
        waste_divisor: 3,
    };
    let last = |garbage: &[u64], limits| {
        let file = |(number, garbage_bytes): (u64, &u64)| BlobFile {
            number,
            bytes: 100,
            garbage_bytes: *garbage_bytes,
        };
        let files: Vec<_> = (1..).zip(garbage).map(file).collect();
        let step = blob_policy::plan(&files, limits)?;
        assert_eq!((step.share * files.len() as f64) as u64, step.last);
        Some(step.last)
    };
    assert_eq!(last(&[], limits), None);
    assert_eq!(last(&[0, 0, 0], limits), None);
    assert_eq!(last(&[30, 30, 30], limits), None);
    assert_eq!(last(&[0, 0, 0, 90], limits), None);
    assert_eq!(last(&[90, 60, 0, 0, 0, 0], limits), Some(2));
    assert_eq!(last(&[40, 40, 40], limits), Some(3));
    assert_eq!(last(&[0, 0, 0, 99, 99, 99], limits), Some(2));
    let low = BlobLimits {
        waste_divisor: 10,
        room_bytes: 150,
        ..limits
    };
    assert_eq!(last(&[30, 30, 30], low), Some(2));
    assert_eq!(
        last(
            &[40, 40],
            BlobLimits {
                room_bytes: 50,
                ..limits
            }
        ),
        None
    );
}
