//! Tests that an operation's cost is proportional to what it returns or changes. Each test counts engine work at two
//! store sizes.

use bytes::Bytes;
use caucus_api::shard::range_read::Order;
use caucus_api::shard::{Delete, Filter, List, RangeRead, Remove, Txn};
use caucus_api::txn::TxnBuilder;
use caucus_api::{TxnOp, TxnOpResponse, WriteAction};
use caucus_engine::keys::state_kind;
use caucus_ring::VnodeSet;

use super::super::changes::HistoryQuery;
use super::super::versions::{self, Needs, ReadAt};
use super::counting::EngineWork;
use super::moves::{self, move_vnodes, vnode};
use super::pods::{DIRECTORY, PodStore, VALUE_BYTES, key, page, put, span, value};

pub(super) const SIZES: [usize; 2] = [200, 1600];
/// The maximum size of a packed value with its engine key.
pub(super) const PACKED_BYTES_MAX: usize = VALUE_BYTES / 4 + 100;
/// The maximum size of a head with its engine key.
const HEAD_BYTES_MAX: usize = 80;

type PodOperation = fn(&mut PodStore);

/// Asserts that an operation does the same work at both sizes, and returns the work at the larger one.
#[track_caller]
pub(super) fn constant(
    stores: &mut [PodStore; 2],
    operation: impl Fn(&mut PodStore),
) -> EngineWork {
    let [small, large] = stores.each_mut().map(|pods| pods.work(&operation));
    let counts = |work: EngineWork| (work.reads, work.values_read, work.writes);
    assert_eq!(counts(small), counts(large));
    // Larger revisions have longer encodings.
    let bytes = |work: EngineWork| work.bytes_read + work.bytes_written;
    assert!(
        bytes(large) <= bytes(small) * 11 / 10,
        "{small:?} {large:?}"
    );
    large
}

pub(super) fn only(operation: TxnOp) -> Txn {
    Txn {
        then: vec![operation.into()],
        ..Txn::default()
    }
}

#[test]
fn a_write_stores_its_value_once_and_never_copies_the_old_one() {
    let mut stores = SIZES.map(PodStore::with);
    let writes: [(PodOperation, usize, usize); 5] = [
        (
            |p| _ = p.write(key(9999), WriteAction::Put(put(value(1)))),
            0,
            1,
        ),
        (
            |p| _ = p.write(key(1), WriteAction::Put(put(value(1)))),
            1,
            1,
        ),
        (
            |p| _ = p.write(key(2), WriteAction::Delete(Delete {})),
            1,
            0,
        ),
        (
            |pods| {
                let update = TxnBuilder::new().if_changed(&key(3), 1);
                let done = pods.transact(update.put(&key(3), put(value(1))).build());
                assert_eq!(done.path, [true]);
            },
            1,
            1,
        ),
        (
            |p| _ = p.transact(TxnBuilder::new().remove(&key(4)).build()),
            1,
            0,
        ),
    ];
    for (write, values_read, values_written) in writes {
        let work = constant(&mut stores, write);
        // The old value is read once, for watchers.
        assert_eq!(work.values_read, values_read);
        assert_eq!(work.values_written, values_written);
        let bytes_max = values_written * PACKED_BYTES_MAX + 400;
        assert!(work.bytes_written < bytes_max, "{work:?}");
    }
}

#[test]
fn a_point_read_costs_a_head_and_the_value_that_it_returns() {
    let mut stores = SIZES.map(PodStore::with);
    for pods in &mut stores {
        pods.write_all([key(1)].into_iter());
    }
    for when in [ReadAt::Now, ReadAt::Revision(5)] {
        for (needs, values_read) in [(Needs::Head, 0), (Needs::Value, 1)] {
            let work = constant(&mut stores, |pods| {
                let (view, place) = (pods.side.rig.view(), (1, vnode(&key(1))));
                let found = versions::read(&**view.engine(), place, &key(1), when, needs);
                assert_eq!(found.unwrap().unwrap().value_bytes(), VALUE_BYTES);
            });
            assert_eq!(work.values_read, values_read);
            assert!(work.reads <= 2 + values_read, "{work:?}");
        }
    }
}

#[test]
fn a_page_reads_only_its_own_values() {
    let mut stores = SIZES.map(PodStore::with);
    let filter = Filter {
        mod_min: 3,
        ..Filter::default()
    };
    let pages = [
        (page(20), 20),
        (
            List {
                keys_only: true,
                ..page(20)
            },
            0,
        ),
        (
            List {
                filter: Some(filter),
                ..page(20)
            },
            20,
        ),
        (
            List {
                bytes_max: 1,
                ..page(20)
            },
            1,
        ),
    ];
    for (request, values_read) in pages {
        let work = constant(&mut stores, |pods| assert!(pods.list(&request).more));
        assert_eq!(work.values_read, values_read);
    }
}

#[test]
fn counts_quotas_and_hashes_read_each_head_once_and_no_value() {
    for size in SIZES {
        let mut pods = PodStore::with(size);
        for (hash, count_only) in [(false, true), (true, true), (false, false)] {
            let request = List {
                hash,
                count_only,
                count: true,
                ..page(1)
            };
            let work = pods.work(|pods| {
                let listed = pods.list(&request);
                assert_eq!(listed.count as usize, size);
                let bytes = usize::from(count_only) * size * (key(0).len() + VALUE_BYTES);
                assert_eq!(listed.bytes as usize, bytes);
            });
            assert_eq!(work.values_read, usize::from(!count_only));
            assert!(work.reads <= size + 20, "{work:?}");
            assert!(work.bytes_read <= size * HEAD_BYTES_MAX + PACKED_BYTES_MAX);
        }
    }
}

#[test]
fn a_transaction_reads_only_the_values_that_it_returns() {
    for size in SIZES {
        let mut pods = PodStore::with(size);
        let all = RangeRead {
            span: Some(span()),
            ..RangeRead::default()
        };
        let last = Order::Descend.into();
        let ranges = [
            (
                RangeRead {
                    count_only: true,
                    ..all.clone()
                },
                0,
            ),
            (
                RangeRead {
                    keys_only: true,
                    ..all.clone()
                },
                0,
            ),
            (
                RangeRead {
                    limit: 3,
                    order: last,
                    ..all
                },
                3,
            ),
        ];
        for (range, values_read) in ranges {
            let work = pods.work(|pods| {
                let done = pods.transact(only(TxnOp::Range(range)));
                let Some(TxnOpResponse::Ranged(ranged)) = &done.responses[0].response else {
                    panic!("{done:?}");
                };
                let records = ranged.items.iter().flat_map(|item| &item.record);
                let bytes: usize = records.map(|record| record.value.len()).sum();
                assert_eq!(ranged.count as usize, size);
                assert_eq!(bytes, values_read * VALUE_BYTES);
            });
            assert_eq!(work.values_read, values_read);
            assert!(work.reads <= size + 20, "{work:?}");
        }
    }
}

/// Lists a range in counted pages, and returns the number of keys.
fn list_all(pods: &PodStore, first: List) -> usize {
    let (mut request, mut listed) = (
        List {
            count: true,
            ..first
        },
        0,
    );
    let mut total = None;
    loop {
        let page = pods.list(&request);
        assert_eq!(page.count, *total.get_or_insert(page.count) - listed);
        listed += page.items.len() as u64;
        match page.items.last().filter(|_| page.more) {
            Some(last) => request.start = [&last.key[..], &[0]].concat().into(),
            None => return listed as usize,
        }
    }
}

#[test]
fn paging_is_linear_while_the_keys_change() {
    for size in SIZES {
        let mut pods = PodStore::with(size);
        let revision = pods.revision;
        pods.write_all((0..size).step_by(3).map(key));
        let first = List {
            revision,
            ..page(50)
        };
        let work = pods.work(|pods| assert_eq!(list_all(pods, first), size));
        assert_eq!(work.values_read, size);
        assert!(work.reads <= 6 * size, "{work:?}");
    }
}

#[test]
fn a_page_over_many_vnodes_reads_only_those_that_it_reaches() {
    let reads = [2, 16].map(|vnodes| {
        let mut pods = PodStore::with(0);
        for vnode in 0..vnodes {
            let directory = moves::key(vnode, 0);
            let key = |number| [&directory[..], format!("/{number:03}").as_bytes()].concat();
            pods.write_all((0..100).map(|number| key(number).into()));
        }
        let mut request = List {
            limit: 10,
            revision: pods.revision,
            ..List::default()
        };
        request.start = pods.list(&request).items[9].key.clone();
        let work = pods.work(|pods| assert_eq!(pods.list(&request).items.len(), 10));
        assert_eq!(work.values_read, 10);
        work.reads
    });
    assert!(reads[1] <= reads[0] + 10 && reads[1] < 45, "{reads:?}");
}

#[test]
fn a_listing_at_a_recent_revision_ignores_earlier_deletions() {
    let mut stores = SIZES.map(|size| {
        let mut pods = PodStore::with(size);
        let span = Some(span());
        let all = Remove {
            span,
            ..Remove::default()
        };
        let work = pods.work(|pods| _ = pods.transact(only(TxnOp::Remove(all))));
        assert!(work.bytes_written < 2 * size * HEAD_BYTES_MAX, "{work:?}");
        assert!(work.reads < 4 * size, "{work:?}");
        for number in [0, size - 1, size - 1] {
            pods.write_all([key(number)].into_iter());
        }
        pods
    });
    let work = constant(&mut stores, |pods| {
        let revision = pods.revision - 1;
        let listed = pods.list(&List {
            revision,
            count: true,
            ..page(10)
        });
        assert_eq!(listed.count, 2);
        let replaced = listed.items[1].record.as_ref().unwrap();
        assert_eq!(replaced.value, value(revision));
    });
    assert!(work.reads < 60, "{work:?}");
}

#[test]
fn history_and_watch_replay_cost_what_they_return() {
    let mut stores = SIZES.map(|versions| {
        let mut pods = PodStore::with(0);
        (0..versions).for_each(|_| pods.write_all([key(0)].into_iter()));
        pods
    });
    let history = constant(&mut stores, |pods| {
        let (view, vnode) = (pods.side.rig.view(), vnode(&key(0)));
        let (below, compacted) = (100, 0);
        let found = versions::changes(&**view.engine(), 1, vnode, &key(0), below..compacted, 5);
        let revisions = found.unwrap().0.into_iter().map(|change| change.revision);
        assert!(revisions.eq((95..100).rev()));
    });
    assert_eq!(history.values_read, 5);
    let replay = constant(&mut stores, |pods| {
        let (view, scope) = (
            pods.side.rig.view(),
            pods.side.rig.published.view().scope.clone(),
        );
        let past = HistoryQuery {
            reader: &**view.engine(),
            storage: 1,
            routing: scope.routing.as_ref().unwrap(),
            wants: &|key| key.starts_with(DIRECTORY).then_some(false),
            between: 100..105,
            bytes_max: usize::MAX,
            looked_max: usize::MAX,
        };
        assert_eq!(past.read().unwrap().0.len(), 5);
    });
    assert_eq!(replay.values_read, 5);
}

#[test]
fn compaction_removes_old_values_without_reading_them() {
    for size in SIZES {
        let mut pods = PodStore::with(size);
        pods.write_all((0..size).map(key));
        let work = pods.work(|pods| pods.compact(pods.revision + 1));
        assert_eq!((work.values_read, work.values_written), (0, 0));
        assert!(work.reads + work.writes < 4 * size, "{work:?}");
        assert_eq!(pods.side.rig.pairs_of(state_kind::VALUE), size);
        assert_eq!(pods.side.rig.check_values(), Ok(()));
    }
}

#[test]
fn a_move_reads_and_writes_each_packed_value_once() {
    for size in SIZES {
        let (mut from, mut to) = (PodStore::with(size), PodStore::unconverted(2, 0..0));
        let (moved, revision) = (VnodeSet::single(vnode(&key(0))), from.revision + 1);
        let mut read = EngineWork::default();
        let written = to.work(|to| {
            read = from.work(|from| move_vnodes(&mut from.side, &mut to.side, &moved, revision));
        });
        assert_eq!((read.values_read, written.values_written), (size, size));
        assert!(
            read.reads + written.reads < 7 * size,
            "{read:?} {written:?}"
        );
        let bytes_max = size * (PACKED_BYTES_MAX + 2 * HEAD_BYTES_MAX);
        assert!(written.bytes_written < bytes_max, "{written:?}");
        assert_eq!(from.side.rig.pairs_of(state_kind::VALUE), 0);
        let listed = to.list(&page(1)).items.remove(0).record;
        assert_eq!(listed.map(|record| record.value), Some::<Bytes>(value(1)));
    }
}
