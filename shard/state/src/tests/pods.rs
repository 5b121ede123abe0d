//! A group with a directory of large values, on an engine that counts its work.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Compact, List, Listed, Put, RequestId, Span, Txn, TxnDone, Write};
use caucus_api::txn::TxnBuilder;
use caucus_api::{CommandBody, WriteAction};
use caucus_engine::memory::MemoryEngine;
use caucus_ring::VnodeSet;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::super::WriteVerdict;
use super::super::range_scan::{FirstKeys, KeyRange};
use super::super::versions::ReadAt;
use super::counting::{Counter, Counting, EngineWork};
use super::harness::StateHarness;
use super::moves::{MoveGroup, VNODES, vnode};
use crate::budget::Budget;
use crate::compaction;
use crate::list::list;
use crate::paging::Pages;

pub(super) const DIRECTORY: &[u8] = b"/registry/pods/";
pub(super) const VALUE_BYTES: usize = 4096;

pub(super) fn key(number: usize) -> Bytes {
    format!("/registry/pods/{number:06}").into()
}

/// Returns a value that compresses 4:1.
pub(super) fn value(seed: u64) -> Bytes {
    let words = (0..VALUE_BYTES as u64 / 32).map(|at| xxh3_64(&(seed << 16 | at).to_be_bytes()));
    let quarter: Vec<u8> = words.flat_map(u64::to_be_bytes).collect();
    quarter.repeat(4).into()
}

pub(super) fn put(value: Bytes) -> Put {
    Put {
        value,
        ..Put::default()
    }
}

/// Returns the span of the whole directory, for a transaction.
pub(super) fn span() -> Span {
    Span {
        start: Bytes::from_static(DIRECTORY),
        end: prefix_end(DIRECTORY).unwrap(),
        range: true,
        vnodes: VnodeSet::single(vnode(&key(0))).to_packed().into(),
    }
}

/// Returns a request for one page of the whole directory.
pub(super) fn page(limit: u32) -> List {
    let Span { start, end, .. } = span();
    List {
        start,
        end,
        limit,
        ..List::default()
    }
}

pub(super) struct PodStore {
    pub(super) side: MoveGroup,
    pub(super) engine: MemoryEngine,
    pub(super) revision: u64,
    pub(super) counter: Counter,
    pages: Pages<()>,
    scope: Arc<()>,
}

impl PodStore {
    /// Creates an empty group that stores all values inline.
    pub(super) fn unconverted(group: u32, owned: Range<u16>) -> PodStore {
        let (engine, counter) = (MemoryEngine::new(), Counter::default());
        let counting = Counting(Arc::new(engine.clone()), counter.clone());
        PodStore {
            side: MoveGroup::on(
                StateHarness::open(Arc::new(counting), 1, 1000, 0),
                group,
                owned,
            ),
            engine,
            revision: 0,
            counter,
            pages: Pages::default(),
            scope: Arc::new(()),
        }
    }

    /// Creates a converted group with `pods` keys and cold caches.
    pub(super) fn with(pods: usize) -> PodStore {
        let mut this = PodStore::unconverted(1, 0..VNODES as u16);
        while this.side.convert(usize::MAX) {}
        this.write_all((0..pods).map(key));
        this.side.rig = this.side.rig.restart();
        this
    }

    /// Writes a new value to each key, in transactions of ten.
    pub(super) fn write_all(&mut self, keys: impl Iterator<Item = Bytes>) {
        for keys in keys.collect::<Vec<_>>().chunks(10) {
            let value = value(self.revision + 1);
            let add = |txn: TxnBuilder, key| txn.put(key, put(value.clone()));
            self.transact(keys.iter().fold(TxnBuilder::new(), add).build());
        }
    }

    pub(super) fn write(&mut self, key: Bytes, action: WriteAction) -> WriteVerdict {
        self.revision += 1;
        let id = RequestId {
            session: 1,
            sequence: self.revision,
            stamp: self.revision,
        };
        let write = Write {
            id: Some(id),
            key,
            action: Some(action),
            ..Write::default()
        };
        self.side.write(self.revision, &write)
    }

    pub(super) fn transact(&mut self, txn: Txn) -> TxnDone {
        match self.write(Bytes::new(), WriteAction::Own(txn)) {
            WriteVerdict::Txn(done) => done,
            other => panic!("{other:?}"),
        }
    }

    /// Serves a listing over all vnodes, as a replica does.
    pub(super) fn list(&self, request: &List) -> Listed {
        let (view, published) = (self.side.rig.view(), &self.side.rig.published);
        let (scope, occupied) = (
            published.view().scope.clone(),
            published.view().occupied.clone(),
        );
        let counts = published.view().key_counts.clone();
        let mut budget = Budget::until(Instant::now() + Duration::from_secs(3600));
        let scan = |request: &List, known: &mut FirstKeys| {
            let range = KeyRange {
                reader: &**view.engine(),
                storage: view.storage(),
                vnodes: &(*occupied).clone().into(),
                start: &request.start,
                end: &request.end,
                when: match request.revision {
                    0 => ReadAt::Now,
                    revision => ReadAt::Revision(revision),
                },
                routing: scope.routing.as_ref(),
            };
            list(range, request, known, &counts, &mut budget)
        };
        self.pages.list((&self.scope, 1), request, scan).unwrap()
    }

    /// Discards and removes the history below a revision.
    pub(super) fn compact(&mut self, revision: u64) {
        let compact = CommandBody::Compact(Compact {
            revision,
            keeps_history: false,
            breaks_pins: false,
        });
        self.side.step::<()>(compact);
        let (view, published) = (self.side.rig.view(), &self.side.rig.published);
        let mut from = Some(1);
        while let Some(at) = from {
            let step =
                compaction::remove(&**view.engine(), published, view.storage(), at..revision);
            (_, from) = step.unwrap();
        }
    }

    /// Measures the engine work of an operation.
    pub(super) fn work(&mut self, operation: impl FnOnce(&mut PodStore)) -> EngineWork {
        self.counter.take();
        operation(self);
        self.counter.take()
    }
}
