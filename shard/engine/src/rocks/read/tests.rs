//! The work of scans among tombstones, as RocksDB's own statistics count it.

use crate::rocks::Options;
use crate::rocks::read::RocksSnapshot;
use crate::rocks::store::RocksStore;
use crate::{Direction, Reader, Space, WriteBatch, keys};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The cycles of a round, and the number of rounds.
const CYCLES: u32 = 1000;
const ROUNDS: u32 = 8;

/// A store without the reclaiming thread and without compactions, so that all tombstones remain.
struct Fixture {
    store: Arc<RocksStore>,
    _directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("directory");
        let store = RocksStore::open(directory.path(), &Options::default()).expect("open");
        let family = store.family(Space::State).expect("the state");
        let setting = [("disable_auto_compactions", "true")];
        store.db().set_options_cf(family, &setting).expect("option");
        Self {
            store: Arc::new(store),
            _directory: directory,
        }
    }

    fn write(&self, put: Option<u32>, delete: Option<u32>) {
        let mut batch = WriteBatch::new();
        put.inspect(|name| batch.put(Space::State, key(*name), key(*name)));
        delete.inspect(|name| batch.delete(Space::State, key(*name)));
        self.store.write(&batch.unlogged()).expect("write");
    }

    fn snapshot(&self) -> RocksSnapshot {
        RocksSnapshot::new(self.store.clone())
    }

    /// Returns the total of some counters in RocksDB's statistics.
    fn total(&self, names: &[&str]) -> u64 {
        let text = self.store.db().property_value("rocksdb.options-statistics");
        let text = text.expect("property").expect("statistics");
        let count = |name: &&str| {
            let prefix = format!("rocksdb.{name} COUNT : ");
            let count = text.lines().find_map(|line| line.strip_prefix(&prefix));
            count.expect(name).parse::<u64>().expect("a number")
        };
        names.iter().map(count).sum()
    }

    /// Returns the total of skipped entries, steps, seeks and point reads.
    fn work(&self) -> u64 {
        self.total(&[
            "number.iter.skip",
            "number.db.next",
            "number.db.seek",
            "number.keys.read",
        ])
    }

    /// Runs rounds of cycles with a flush after every second round, and checks the mean work of a cycle in each round.
    fn check_rounds(&self, work_max: u64, mut cycle: impl FnMut(u32)) {
        for round in 0..ROUNDS {
            let before = self.work();
            (round * CYCLES..(round + 1) * CYCLES).for_each(&mut cycle);
            let work = (self.work() - before) / u64::from(CYCLES);
            assert!((1..=work_max).contains(&work), "round {round}: {work}");
            if round % 2 == 1 {
                self.store.flush(Space::State).expect("flush");
            }
        }
        // The control: a scan without the index passes the tombstones of all rounds.
        let before = self.work();
        list(&*self.store, Direction::Reverse, usize::MAX);
        assert!(self.work() - before >= u64::from(ROUNDS * CYCLES) / 2);
    }
}

fn key(name: u32) -> Bytes {
    keys::current(1, 0, &name.to_be_bytes())
}

/// Returns a distinct name for each number, in no order.
fn scattered(number: u32) -> u32 {
    number.wrapping_mul(2_654_435_761)
}

fn list(reader: &dyn Reader, direction: Direction, limit: usize) -> Vec<u32> {
    let range = keys::kind_range(1, keys::state_kind::CURRENT);
    let scan = reader.scan(Space::State, &range.start, &range.end, direction);
    let mut scan = scan.expect("scan");
    let names = std::iter::from_fn(|| scan.next().expect("next")).map(|(key, value)| {
        assert_eq!(key, value);
        u32::from_be_bytes(*key.last_chunk().expect("a name"))
    });
    names.take(limit).collect()
}

#[test]
fn the_head_of_a_busy_queue_costs_the_same_at_any_age() {
    let (fixture, length) = (Fixture::new(), 100);
    (0..length).for_each(|name| fixture.write(Some(name), None));
    fixture.check_rounds(30, |head| {
        fixture.write(Some(head + length), Some(head));
        assert_eq!(list(&*fixture.store, Direction::Forward, 1), [head + 1]);
    });
}

/// Each listing uses a snapshot that two writes have overtaken, as on a busy node.
#[test]
fn a_busy_lock_with_random_names_costs_the_same_at_any_age() {
    let fixture = Fixture::new();
    let mut waiters = VecDeque::from_iter((0..5).map(scattered));
    waiters
        .iter()
        .for_each(|name| fixture.write(Some(*name), None));
    // Until it is indexed, each of the six runs between the waiters may have 32 entries.
    fixture.check_rounds(60, |cycle| {
        let (snapshot, expected) = (fixture.snapshot(), BTreeSet::from_iter(waiters.clone()));
        waiters.push_back(scattered(cycle + 5));
        fixture.write(waiters.back().copied(), None);
        fixture.write(None, waiters.pop_front());
        assert_eq!(
            list(&snapshot, Direction::Forward, usize::MAX),
            Vec::from_iter(expected)
        );
    });
}

#[test]
fn deletions_in_the_middle_of_a_directory_cost_the_same_at_any_age() {
    let (fixture, middle) = (Fixture::new(), 1 << 20);
    let stable = Vec::from_iter((0..5).chain(2 * middle..2 * middle + 5));
    stable
        .iter()
        .for_each(|name| fixture.write(Some(*name), None));
    // The deleted run grows in both directions.
    let name = |cycle: u32| match cycle % 2 {
        0 => middle + cycle,
        _ => middle - cycle,
    };
    fixture.check_rounds(60, |cycle| {
        fixture.write(Some(name(cycle + 1)), Some(name(cycle)));
        let expected = [&stable[..5], &[name(cycle + 1)], &stable[5..]].concat();
        assert_eq!(
            list(&fixture.snapshot(), Direction::Forward, usize::MAX),
            expected
        );
    });
}

#[test]
fn a_second_pass_over_a_new_run_reads_from_the_cache() {
    let fixture = Fixture::new();
    (0..10_000).for_each(|name| fixture.write(None, Some(name)));
    fixture.store.flush(Space::State).expect("flush");
    let misses = || fixture.total(&["block.cache.data.miss"]);
    let old = fixture.snapshot();
    fixture.write(None, Some(0));
    assert!(list(&fixture.snapshot(), Direction::Forward, 1).is_empty());
    let (first_misses, work) = (misses(), fixture.work());
    assert!(first_misses > 1, "{first_misses}");
    assert!(list(&old, Direction::Forward, 1).is_empty());
    assert!(fixture.work() - work >= 10_000);
    assert_eq!(misses(), first_misses);
}

/// Reverse scans never use the index, so they are the reference.
#[test]
fn indexed_scans_agree_with_plain_scans_during_writes() {
    let fixture = Fixture::new();
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let fixture = &fixture;
            scope.spawn(move || {
                let name = |cycle: u32| scattered(3 * cycle + thread) % 600;
                for cycle in 0..CYCLES {
                    fixture.write(Some(name(cycle + 2)), Some(name(cycle)));
                    let snapshot = fixture.snapshot();
                    let mut expected = list(&snapshot, Direction::Reverse, usize::MAX);
                    expected.reverse();
                    assert_eq!(list(&snapshot, Direction::Forward, usize::MAX), expected);
                }
            });
        }
    });
}
