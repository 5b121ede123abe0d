//! Tests of the index on a model store, in which a test decides when each write becomes visible.

use super::range::{GRACE_WRITES, KEYS_MAX, LOOKUPS_MAX, PROBES_MAX};
use super::ranges::BYTES_MAX;
use super::*;
use crate::error::Result;
use crate::{Direction, Op, Scan, Space, WriteBatch, keys};
use bytes::Bytes;
use caucus_sync::Mutex;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};

/// The keys of a view. `false` is a tombstone, which is never compacted.
type KeyValues = BTreeMap<Bytes, bool>;
type Hook<'a> = &'a (dyn Fn() + Sync);

#[derive(Default)]
struct Store {
    index: LiveKeyIndex,
    contents: Mutex<KeyValues>,
    point_reads: Mutex<u64>,
}

#[derive(Clone)]
struct IndexedView(ViewTicket, KeyValues);

fn key(number: u32) -> Bytes {
    keys::current(1, 0, &number.to_be_bytes())
}

fn batch(numbers: Range<u32>, is_put: bool) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for number in numbers {
        match is_put {
            true => batch.put(Space::State, key(number), ""),
            false => batch.delete(Space::State, key(number)),
        }
    }
    batch
}

fn live_keys(contents: &KeyValues, start: &[u8], end: &[u8]) -> Vec<Bytes> {
    let range = contents.range(Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end));
    Vec::from_iter(range.filter(|it| *it.1).map(|it| it.0.clone()))
}

impl Store {
    fn publish(&self, batch: &WriteBatch) {
        self.contents
            .lock()
            .unwrap()
            .extend(batch.ops().map(|op| match op {
                Op::Put { key, .. } => (key.clone(), true),
                Op::Delete { key, .. } => (key.clone(), false),
                Op::DeleteRange { .. } => unreachable!(),
            }));
    }

    fn write(&self, numbers: Range<u32>, is_put: bool) {
        let batch = batch(numbers, is_put);
        let _write = self.index.begin_write(&batch);
        self.publish(&batch);
    }

    fn view(&self) -> IndexedView {
        IndexedView(
            self.index.view_ticket(),
            self.contents.lock().unwrap().clone(),
        )
    }

    /// Opens a scan. `hook` runs after each read of the latest state.
    fn scan<'a>(
        &'a self,
        view: &'a IndexedView,
        numbers: &Range<u32>,
        hook: Hook<'a>,
    ) -> Box<dyn Scan + Send + 'a> {
        let (start, end) = (key(numbers.start), key(numbers.end));
        let inner = ModelScan {
            store: self,
            contents: &view.1,
            hook,
            rest: start.clone()..end.clone(),
            is_limited: false,
            has_reached_limit: false,
        };
        self.index.scan(inner, view.0, &start, &end)
    }

    /// Compares a scan with its view, once with steps and once with a visitor.
    fn check(&self, view: &IndexedView, numbers: Range<u32>, hook: Hook<'_>) {
        let expected = live_keys(&view.1, &key(numbers.start), &key(numbers.end));
        let mut scan = self.scan(view, &numbers, hook);
        let found = std::iter::from_fn(|| scan.next().unwrap().map(|it| it.0));
        assert_eq!(Vec::from_iter(found), expected);
        scan.seek(b"");
        let mut found = Vec::new();
        let visited = scan.visit(&mut |key, _| {
            found.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        });
        assert_eq!((visited, found), (Ok(()), expected));
    }

    fn check_latest(&self, numbers: Range<u32>) {
        self.check(&self.view(), numbers, &|| ());
    }

    fn size(&self) -> (usize, usize) {
        self.index.lock().ranges.size()
    }
}

/// A scan whose limit is two tombstones, so that small cases create many ranges.
struct ModelScan<'a> {
    store: &'a Store,
    contents: &'a KeyValues,
    hook: Hook<'a>,
    rest: Range<Bytes>,
    is_limited: bool,
    has_reached_limit: bool,
}

impl Scan for ModelScan<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        self.has_reached_limit = false;
        for (skipped, (key, is_live)) in self.contents.range(self.rest.clone()).enumerate() {
            if *is_live {
                self.rest.start = keys::successor(key);
                return Ok(Some((key.clone(), Bytes::new())));
            }
            if self.is_limited && skipped == 2 {
                self.has_reached_limit = true;
                break;
            }
        }
        Ok(None)
    }

    fn seek(&mut self, key: &[u8]) {
        self.rest.start = Bytes::copy_from_slice(key);
    }
}

impl LimitedScan for ModelScan<'_> {
    fn restrict(&mut self, end: &[u8], is_limited: bool) -> Result<()> {
        (self.rest.end, self.is_limited) = (Bytes::copy_from_slice(end), is_limited);
        Ok(())
    }

    fn has_reached_limit(&self) -> bool {
        self.has_reached_limit
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        *self.store.point_reads.lock().unwrap() += 1;
        Ok((self.contents.get(key) == Some(&true)).then(Bytes::new))
    }

    fn first_latest_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>> {
        let first = live_keys(&self.store.contents.lock().unwrap(), start, end)
            .first()
            .cloned();
        (self.hook)();
        Ok(first)
    }
}

const MODEL_KEYS: u32 = 24;

/// Runs random writes, whose three phases interleave with each other and with scans of old and new views.
fn run_actions(actions: &[(u8, u32, u32)]) {
    let store = Store::default();
    store.write(0..MODEL_KEYS, false);
    let batches = actions.iter().map(|&(kind, at, length)| match kind {
        0 => batch(at..at + 1, true),
        _ => batch(at..at + length % 6 + 1, false),
    });
    let batches = Vec::from_iter(batches);
    let (mut begun, mut visible) = (Vec::new(), Vec::new());
    let mut views = VecDeque::from([store.view()]);
    for (&(kind, at, other), batch) in actions.iter().zip(&batches) {
        match kind {
            0 | 1 => begun.push((store.index.begin_write(batch), batch)),
            2..=4 if !begun.is_empty() => {
                let (guard, batch) = begun.remove(at as usize % begun.len());
                store.publish(batch);
                visible.push(guard);
            }
            5..=7 if !visible.is_empty() => drop(visible.remove(at as usize % visible.len())),
            8 => views.push_front(store.view()),
            9 => (0..GRACE_WRITES).for_each(|_| store.write(100..101, true)),
            10 => store.check(&store.view(), at..MODEL_KEYS, &|| {
                store.write(other..other + 1, true)
            }),
            11 => store.check(
                &views[other as usize % views.len()],
                at / 2..MODEL_KEYS,
                &|| (),
            ),
            _ => store.check_latest(at.min(other)..at.max(other) + 1),
        }
    }
}

proptest! {
    #[test]
    fn scans_return_exactly_the_keys_of_their_view(
        actions in prop::collection::vec((0..14u8, 0..MODEL_KEYS, 0..MODEL_KEYS), 1..200),
    ) {
        run_actions(&actions);
    }
}

#[test]
fn a_write_in_progress_reaches_a_new_range() {
    let store = Store::default();
    store.write(0..10, false);
    let put = batch(5..6, true);
    let write = store.index.begin_write(&put);
    store.check_latest(0..10);
    assert_eq!(store.size().0, 1);
    store.publish(&put);
    store.check_latest(0..10);
    drop(write);
    store.check_latest(0..10);
}

#[test]
fn a_queue_keeps_a_bounded_number_of_ranges_and_keys() {
    let store = Store::default();
    store.write(0..5, true);
    for head in 0..1500 {
        store.write(head + 5..head + 6, true);
        store.write(head..head + 1, false);
        store.check_latest(0..u32::MAX);
        let (ranges, bytes) = store.size();
        assert!(
            ranges < GRACE_WRITES as usize / 2 && bytes < 128 << 10,
            "{ranges} {bytes}"
        );
    }
}

#[test]
fn a_range_that_fills_with_live_keys_is_shortened() {
    let store = Store::default();
    store.write(0..10, false);
    store.check_latest(0..u32::MAX);
    for number in (0..3 * KEYS_MAX as u32).rev() {
        store.write(number..number + 1, true);
    }
    store.check_latest(0..u32::MAX);
    assert!(store.size().1 < 150 * KEYS_MAX, "{:?}", store.size());
}

#[test]
fn an_empty_range_stays_until_a_compaction_removes_its_tombstones() {
    let store = Store::default();
    store.write(0..10, false);
    store.check_latest(0..100);
    let view = store.view();
    for _ in 0..2 * LOOKUPS_MAX {
        store.check(&view, 0..100, &|| panic!("a scan passes the run again"));
    }
    store.contents.lock().unwrap().clear();
    // Each check scans twice.
    (0..=(LOOKUPS_MAX + PROBES_MAX) / 2).for_each(|_| store.check_latest(0..100));
    assert_eq!(store.size().0, 0);
}

#[test]
fn a_refilled_directory_returns_to_iteration_despite_deletions() {
    let store = Store::default();
    store.write(0..10, false);
    store.check_latest(0..500);
    store.write(0..500, true);
    for number in 0..50 {
        store.write(number..number + 1, false);
        store.check_latest(0..500);
        store.write(number..number + 1, true);
    }
    let point_reads = *store.point_reads.lock().unwrap();
    assert!(
        (500..2 * LOOKUPS_MAX).contains(&point_reads),
        "{point_reads}"
    );
    assert_eq!(store.size().0, 0);
}

#[test]
fn an_overwrite_is_not_charged_as_a_new_key() {
    let store = Store::default();
    store.write(0..10, false);
    store.check_latest(0..10);
    let charged = || store.index.memory_bytes();
    let empty = charged();
    store.write(0..10, true);
    let filled = charged();
    store.write(0..10, true);
    assert!(filled > empty);
    assert_eq!(charged(), filled);
}

#[test]
fn the_memory_is_bounded() {
    let (store, directories) = (Store::default(), 10_000);
    store.write(0..4 * directories, false);
    let view = store.view();
    for directory in 0..directories {
        store.check(&view, 4 * directory..4 * directory + 4, &|| ());
    }
    let (ranges, bytes) = store.size();
    assert!((1000..directories as usize).contains(&ranges), "{ranges}");
    assert!(bytes <= BYTES_MAX, "{bytes}");
}

#[test]
fn only_forward_scans_within_an_indexed_kind_are_served() {
    let serves = |start: &[u8], end: &[u8]| {
        LiveKeyIndex::serves(Space::State, start, end, Direction::Forward)
    };
    let current = keys::kind_range(1, keys::state_kind::CURRENT);
    let leases = keys::kind_range(1, keys::state_kind::LEASE);
    assert!(serves(&current.start, &current.end) && serves(&key(1), &key(2)));
    assert!(!serves(&current.start, &leases.start) && !serves(&leases.start, &leases.end));
    assert!(!serves(&key(1), b"") && !serves(&key(2), &key(1)) && !serves(b"", &key(1)));
    assert!(!LiveKeyIndex::serves(
        Space::Log,
        &key(1),
        &key(2),
        Direction::Forward
    ));
    assert!(!LiveKeyIndex::serves(
        Space::State,
        &key(1),
        &key(2),
        Direction::Reverse
    ));
}
