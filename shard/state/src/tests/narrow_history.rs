//! A history read through the versions of the watched keys returns the events of the index scan, at a lower cost.

use std::ops::Range;

use bytes::Bytes;
use caucus_api::interests::Interests;
use caucus_api::shard::{Event, Span};
use caucus_api::txn::{TxnBuilder, below, only};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::harness::StateHarness;
use super::pods::{PodStore, key, put, span};
use crate::changes::{HistoryPage, HistoryQuery, removed_through};

/// The size and the cost of a page.
type PageLimits = (usize, usize);
const UNLIMITED: PageLimits = (usize::MAX, usize::MAX);
/// A pace at which the index scan always finishes first.
const INDEX_ONLY: usize = 1 << 20;

/// Reads all pages of an interval. Every other span requests previous records.
fn pages(
    rig: &StateHarness,
    spans: &[Span],
    mut between: Range<u64>,
    (bytes_max, looked_max): PageLimits,
    pace: usize,
) -> Vec<HistoryPage> {
    let view = rig.published.view();
    let (snapshot, scope) = (view.engine.snapshot(), &view.scope);
    let mut interests = Interests::<bool>::default();
    for (number, span) in spans.iter().enumerate() {
        interests.insert(span, number.is_multiple_of(2));
    }
    let mut pages = Vec::new();
    while !between.is_empty() {
        let routing = scope.routing.as_ref().unwrap();
        let wants = |key: &[u8]| {
            let mut wanted = None::<bool>;
            interests.each(key, |previous| wanted = wanted.max(Some(*previous)));
            wanted.filter(|_| scope.owned.contains(routing.vnode(key), key))
        };
        let query = HistoryQuery {
            reader: snapshot.as_ref(),
            storage: view.storage,
            routing,
            wants: &wants,
            between: between.clone(),
            bytes_max,
            looked_max,
        };
        let local = view.scope.owned.within(&view.occupied);
        let page = query.read_paced(&interests, &local, pace).unwrap();
        assert!(between.start < page.position && page.position <= between.end);
        between.start = page.position;
        pages.push(page);
    }
    pages
}

fn events(pages: Vec<HistoryPage>) -> Vec<Event> {
    pages.into_iter().flat_map(|page| page.events).collect()
}

/// Compares both methods on spans, intervals and page limits that are drawn from the replica's position.
pub(super) fn assert_narrow_reads_match(rig: &StateHarness, rounds: usize) {
    let view = rig.published.view();
    let removed = removed_through(view.engine.snapshot().as_ref(), view.storage).unwrap();
    let everything = [below(&Bytes::new())];
    let retained = |pace| {
        events(pages(
            rig,
            &everything,
            removed..view.highest,
            UNLIMITED,
            pace,
        ))
    };
    let all = retained(INDEX_ONLY);
    assert_eq!(retained(0), all);
    let mut state = view.highest;
    let mut draw = |count: usize| {
        state = xxh3_64_with_seed(&state.to_be_bytes(), rig.applied());
        state as usize % count
    };
    for _ in 0..rounds.min(all.len()) {
        let mut spans = Vec::new();
        for _ in 0..=draw(3) {
            let [one, other] = [(); 2].map(|()| &all[draw(all.len())].key);
            spans.push(match draw(4) {
                0 => below(&one.slice(..draw(one.len() + 1))),
                1 => Span {
                    end: other.clone(),
                    ..below(one)
                },
                _ => only(one),
            });
        }
        let [one, other] = [(); 2].map(|()| all[draw(all.len())].revision);
        let between = one.min(other) - 1..one.max(other);
        let limits = ([1, 400, usize::MAX][draw(3)], [1, 100, usize::MAX][draw(3)]);
        let read = |limits, pace| events(pages(rig, &spans, between.clone(), limits, pace));
        let expected = read(UNLIMITED, INDEX_ONLY);
        for pace in [0, 1] {
            assert_eq!(
                read(limits, pace),
                expected,
                "{spans:?} {between:?} {limits:?} {pace}"
            );
        }
    }
}

fn write(store: &mut PodStore, key: &Bytes, times: usize) {
    for _ in 0..times {
        store.transact(TxnBuilder::new().put(key, put("1".into())).build());
    }
}

fn write_unrelated(store: &mut PodStore, changes: usize) {
    write(store, &Bytes::from_static(b"/other/history/key"), changes);
}

/// Returns the engine reads of a replay, those of the index scan alone, and the replay's number of pages.
fn reads(store: &PodStore, spans: &[Span], after: u64, limits: PageLimits) -> [usize; 3] {
    let [narrow, index] = [1, INDEX_ONLY].map(|pace| {
        store.counter.take();
        let pages = pages(&store.side.rig, spans, after..store.revision, limits, pace);
        let reads = store.counter.take().reads;
        let scanned: u64 = pages.iter().map(|page| page.scanned_bytes).sum();
        assert!(
            scanned >= 20 * reads as u64,
            "{scanned} bytes, {reads} reads"
        );
        (reads, pages.len(), events(pages))
    });
    assert_eq!(narrow.2, index.2);
    [narrow.0, index.0, narrow.1]
}

#[test]
fn narrow_reads_match_the_index_scan_on_random_histories() {
    for seed in 0..20 {
        let mut store = PodStore::with(8);
        for step in 0..200_u64 {
            let bits = xxh3_64_with_seed(&step.to_be_bytes(), seed) as usize;
            let number = bits / 8 % 8;
            match bits % 8 {
                0 | 1 => _ = store.transact(TxnBuilder::new().remove(&key(number)).build()),
                2 => store.write_all((number..8).map(key)),
                3 | 4 => write(&mut store, &key(number), 1),
                _ => write_unrelated(&mut store, number),
            }
        }
        store.compact(2 + 5 * seed);
        assert_narrow_reads_match(&store.side.rig, 20);
    }
}

#[test]
fn idle_keys_and_prefixes_cost_the_same_behind_any_history() {
    // Half of the keys do not exist.
    let keys: Vec<Span> = (0..100).map(|number| only(&key(number))).collect();
    let [small, large] = [1000, 4000].map(|changes| {
        let mut store = PodStore::with(50);
        write(&mut store, &key(7), changes / 10);
        let after = store.revision;
        write_unrelated(&mut store, changes);
        write(&mut store, &key(7), 1);
        [keys.clone(), vec![span()]].map(|spans| {
            let [narrow, _, pages] = reads(&store, &spans, after, (usize::MAX, 900));
            assert!(pages == 1 && narrow < 900, "{pages} pages, {narrow} reads");
            narrow
        })
    });
    assert_eq!(small, large);
}

#[test]
fn a_short_interval_reads_only_the_index() {
    let mut store = PodStore::with(100);
    let after = store.revision;
    // Other groups have used these revisions.
    store.revision += 1_000_000;
    write_unrelated(&mut store, 300);
    let keys: Vec<Span> = (0..100).map(|number| only(&key(number))).collect();
    let [narrow, index, _] = reads(&store, &keys, after, UNLIMITED);
    assert_eq!(narrow, index);
}

#[test]
fn a_search_that_is_abandoned_on_every_page_costs_less_than_the_index_scan() {
    let mut store = PodStore::with(1000);
    let after = store.revision;
    write_unrelated(&mut store, 2000);
    let [narrow, index, pages] = reads(&store, &[span()], after, (usize::MAX, 200));
    assert_eq!(pages, 10);
    assert!(index < narrow && narrow < index * 3 / 2, "{narrow} {index}");
}

#[test]
fn a_page_of_a_hot_key_reads_only_its_own_versions() {
    for versions in [40, 200] {
        let mut store = PodStore::with(0);
        for _ in 0..versions {
            store.write_all([key(0)].into_iter());
            write_unrelated(&mut store, 40);
        }
        let [narrow, _, pages] = reads(&store, &[only(&key(0))], 0, (64 << 10, usize::MAX));
        assert!(pages >= versions / 10, "{pages} pages");
        assert!(narrow < 25 * versions, "{narrow} reads");
    }
}
