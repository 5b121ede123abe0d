//! Tests the cost of listings, measured in records that the engine returns.

use std::time::Duration;

use caucus_api::shard::Record;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Error, Reader, Scan, Space, WriteBatch, keys};
use caucus_ring::{Vnode, VnodeSet};
use caucus_sync::atomic::{AtomicUsize, Ordering};
use prost::Message;
use tokio::time::Instant;

use super::*;
use crate::budget::Budget;
use crate::range_scan::KeyRange;
use crate::versions::ReadAt;

const STORAGE: keys::StorageId = 1;
const REVISION: u64 = 7;
const VALUE_BYTES: usize = 10_000;

/// A store that counts the records that its scans return.
struct CountingStore {
    engine: MemoryEngine,
    read: AtomicUsize,
}

struct CountedScan<'a>(Box<dyn Scan + Send + 'a>, &'a AtomicUsize);

impl Scan for CountedScan<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.0.seek(key);
    }

    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.next()
    }
}

impl Reader for CountingStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.engine.get(space, key)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let scan = self.engine.scan(space, start, end, direction)?;
        Ok(Box::new(CountedScan(scan, &self.read)))
    }
}

fn key(number: usize) -> Bytes {
    format!("/pods/{number:06}").into()
}

impl CountingStore {
    fn with(keys: usize) -> CountingStore {
        let record = Record {
            mod_revision: 1,
            value: vec![b'v'; VALUE_BYTES].into(),
            ..Record::default()
        };
        let record = Bytes::from(record.encode_to_vec());
        let mut batch = WriteBatch::new();
        for number in 0..keys {
            let stored = keys::current(STORAGE, 0, &key(number));
            batch.put(Space::State, stored, record.clone());
        }
        let engine = MemoryEngine::new();
        engine.write(batch).unwrap();
        let read = AtomicUsize::new(0);
        CountingStore { engine, read }
    }

    fn list(&self, list: &List, mut budget: Budget) -> Result<Listed, Interrupted> {
        let range = KeyRange {
            reader: self,
            storage: STORAGE,
            vnodes: &VnodeSet::single(Vnode(0)).into(),
            start: &list.start,
            end: &list.end,
            when: ReadAt::Revision(REVISION),
            routing: None,
        };
        crate::list::list(
            range,
            list,
            &mut FirstKeys::new(),
            &crate::KeyCounts::default(),
            &mut budget,
        )
    }

    fn page(&self, pages: &Pages<()>, scope: &Arc<()>, list: &List) -> Listed {
        let deadline = Instant::now() + Duration::from_secs(3600);
        let scan = |list: &List, _: &mut FirstKeys| self.list(list, Budget::until(deadline));
        pages.list((scope, STORAGE), list, scan).unwrap()
    }

    fn take_read(&self) -> usize {
        self.read.swap(0, Ordering::Relaxed)
    }
}

fn counted_page(start: usize, limit: u32) -> List {
    List {
        start: key(start),
        limit,
        revision: REVISION,
        count: true,
        ..List::default()
    }
}

/// A router consumes all but the last key of a page if one group holds the range, and a fraction of it if several do.
#[test]
fn paging_reads_each_record_a_bounded_number_of_times() {
    for (keys, consumed) in [(500, 50), (4000, 50), (500, 17), (4000, 17)] {
        let (store, pages, scope) = (CountingStore::with(keys), Pages::default(), Arc::new(()));
        for start in (0..keys).step_by(consumed) {
            let page = store.page(&pages, &scope, &counted_page(start, 51));
            assert_eq!(page.count as usize, keys - start);
            assert_eq!(page.items[0].key, key(start));
        }
        let (read, requested) = (store.take_read(), keys.div_ceil(consumed) * 51);
        assert!(
            read <= 2 * keys + 3 * requested,
            "read {read} records for {keys} keys"
        );
    }
}

/// A router completes a page that reached its byte limit with requests that need no count.
#[test]
fn pages_without_a_count_keep_the_position() {
    let (store, pages, scope) = (CountingStore::with(2000), Pages::default(), Arc::new(()));
    store.page(&pages, &scope, &counted_page(0, 50));
    store.take_read();
    let uncounted = List {
        start: [&key(49)[..], &[0]].concat().into(),
        count: false,
        ..counted_page(0, 50)
    };
    store.page(&pages, &scope, &uncounted);
    assert_eq!(
        store.page(&pages, &scope, &counted_page(99, 50)).count,
        1901
    );
    assert!(store.take_read() < 400);
}

#[test]
fn a_count_is_reused_only_for_the_same_state_and_range() {
    let (before, after) = (CountingStore::with(100), CountingStore::with(200));
    let (pages, scope) = (Pages::default(), Arc::new(()));
    before.page(&pages, &scope, &counted_page(0, 10));
    let next = counted_page(9, 10);
    let changes: [fn(&mut List); 4] = [
        |list| list.revision += 1,
        |list| list.revision = 0,
        |list| list.end = key(999),
        |list| list.vnodes = Bytes::from_static(b"other"),
    ];
    for change in changes {
        let mut other = next.clone();
        change(&mut other);
        assert_eq!(after.page(&pages, &scope, &other).count, 191);
    }
    assert_eq!(after.page(&pages, &Arc::new(()), &next).count, 191);
    assert_eq!(before.page(&pages, &scope, &next).count, 91);
}

#[test]
fn long_scan_exceeds_the_inline_budget_and_stops_at_its_deadline() {
    for keys in [500, 4000] {
        let (store, list) = (CountingStore::with(keys), counted_page(0, 1));
        let inline = store.list(&list, Budget::inline());
        assert!(matches!(inline, Err(Interrupted::TooLong)), "{inline:?}");
        assert!(store.take_read() < 120);
        let late = store.list(&list, Budget::until(Instant::now()));
        assert!(matches!(late, Err(Interrupted::Deadline)), "{late:?}");
        assert!(store.take_read() < 120);
        let short = List {
            count: false,
            ..list
        };
        assert!(store.list(&short, Budget::inline()).unwrap().more);
        assert!(store.take_read() < 10);
    }
}
