//! Tests the counts that are derived from the key counts of vnodes.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{Delete, List};
use caucus_engine::Error;
use caucus_ring::VnodeRanges;
use tokio::time::Instant;

use super::moves::vnode;
use super::pods::{PodStore, key, page};
use crate::budget::Budget;
use crate::range_scan::derived_count::DerivedCount;
use crate::range_scan::{FirstKeys, KeyRange};
use crate::versions::ReadAt;
use crate::{KeyCounts, ReplicaView};

const SIZES: [usize; 2] = [600, 1800];

fn budget() -> Budget {
    Budget::until(Instant::now() + Duration::from_secs(3600))
}

/// Asserts that the derived count of a range equals a scan's. Returns whether the range has a derived count.
pub(super) fn check_derived(range: KeyRange<'_>, counts: &KeyCounts) -> bool {
    let scanned = range.count::<Error>(&FirstKeys::new(), &mut |_| Ok(()));
    let (expected, mut is_derived) = (scanned.unwrap().keys, false);
    let mut scan = range.scan(1, &FirstKeys::new()).unwrap();
    scan.next_record().unwrap();
    for known in [FirstKeys::new(), scan.into_first_keys()] {
        if let Some(mut derived) = DerivedCount::open(range, &known, counts).unwrap() {
            let found = derived.advance(usize::MAX, &mut budget()).unwrap();
            assert_eq!(found, Some(expected), "{:?}", range.when);
            is_derived = true;
        }
    }
    is_derived
}

/// Returns the range of all current keys in some vnodes of a view.
pub(super) fn whole<'a>(
    view: &'a ReplicaView,
    reader: &'a dyn caucus_engine::Reader,
    vnodes: &'a VnodeRanges,
) -> KeyRange<'a> {
    KeyRange {
        reader,
        storage: view.storage,
        vnodes,
        start: b"",
        end: b"",
        when: ReadAt::Now,
        routing: view.scope.routing.as_ref(),
    }
}

/// Returns the engine reads of a counted first page that ends before `end`.
fn page_reads(pods: &mut PodStore, end: Bytes, revision: u64, expected: usize) -> usize {
    let request = List {
        end,
        revision,
        count: true,
        ..page(10)
    };
    let work = pods.work(|pods| assert_eq!(pods.list(&request).count, expected as u64));
    assert_eq!(work.values_read, 10);
    work.reads
}

#[test]
fn the_cost_of_a_first_page_does_not_depend_on_the_size_of_its_directory() {
    let [small, large] = SIZES.map(|size| {
        let mut pods = PodStore::with(size);
        let (revision, end) = (pods.revision, page(0).end);
        pods.write_all([key(20), key(9998), key(9999)].into_iter());
        pods.write(key(30), WriteAction::Delete(Delete {}));
        [
            page_reads(&mut pods, end.clone(), 0, size + 1),
            page_reads(&mut pods, end, revision, size),
            page_reads(&mut pods, key(200), 0, 199),
        ]
    });
    assert_eq!(small, large);
    let [now, past, part] = large;
    assert!(now < 120 && past < 450 && part < 300, "{large:?}");
}

#[test]
fn the_ranges_of_a_split_directory_are_counted_from_their_view_without_a_scan() {
    let [small, large] = SIZES.map(|size| {
        let (mut pods, home) = (PodStore::with(size), vnode(&key(0)));
        let view = pods.side.rig.published.view();
        pods.write(key(30), WriteAction::Delete(Delete {}));
        let snapshot = view.engine.snapshot();
        let mut owned = VnodeRanges::range(home, &key(2), &key(300));
        owned.insert_range(home, &key(303), b"");
        let (range, known) = (whole(&view, snapshot.as_ref(), &owned), FirstKeys::new());
        pods.counter.take();
        let count = range.count_keys((0, range.start), &known, &view.key_counts, &mut budget());
        assert_eq!(count.unwrap(), size as u64 - 5);
        pods.counter.take().reads
    });
    assert_eq!(small, large);
    assert!(large < 150, "{large}");
}
