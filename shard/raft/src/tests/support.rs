//! Shared test helpers: a standalone log, a recording state machine, and bounded waits.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::rocks::{self, RocksEngine};
use caucus_engine::{Engine, keys};
use caucus_sync::watch;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Reply;
use crate::log::{
    Log, LogHandle, LogPlace, LogWriterHandle, MILESTONE_BYTES_MAX, Marks, OpenError,
};
use crate::state::{Places, Position, StateMachine, StateView, Txn};
use crate::types::{Entry, EntryPayload, Payload, TypeConfig, Vote};
use crate::wire::LogId;

/// A timeout longer than any test step takes on a busy machine.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two checks of a condition.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

// openraft's suite requires this.
impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

/// Awaits a future, and panics on timeout.
pub(super) async fn within<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(TEST_TIMEOUT, future).await {
        Ok(output) => output,
        Err(_) => panic!("timed out waiting for: {what}"),
    }
}

/// Polls until `holds` is true, for conditions that have no notification.
pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_some(what, || holds().then_some(())).await;
}

/// Polls until `observe` has a value, and returns it. A second observation could find a different state.
pub(super) async fn until_some<T>(what: &str, mut observe: impl FnMut() -> Option<T>) -> T {
    within(what, async {
        loop {
            if let Some(value) = observe() {
                return value;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await
}

/// Lets the tasks of a single-threaded runtime run until they block.
pub(super) async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

pub(super) fn entry(term: u64, index: u64, command: &[u8]) -> Entry {
    Entry {
        log_id: LogId { term, index }.into(),
        payload: EntryPayload::Normal(Payload(Bytes::copy_from_slice(command))),
    }
}

pub(super) fn vote(term: u64) -> Vote {
    crate::wire::Vote {
        term,
        replica: 1,
        committed: false,
    }
    .into()
}

pub(super) fn rocks(path: &Path) -> Arc<dyn Engine> {
    let options = rocks::Options {
        write_buffer_bytes: 1 << 20,
        reserve_bytes: 0,
        ..rocks::Options::default()
    };
    Arc::new(RocksEngine::open(path, options).unwrap())
}

/// A fixture with logs in one engine, as in a host.
pub(super) struct LogFixture {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) writer: LogWriterHandle,
    pub(super) marks: Arc<Marks>,
    pub(super) places: Arc<Places>,
    pub(super) tail_bytes_max: usize,
}

impl LogFixture {
    pub(super) fn new(engine: Arc<dyn Engine>, marks: Option<PathBuf>) -> LogFixture {
        LogFixture {
            writer: LogWriterHandle::start(engine.clone()).0,
            marks: Arc::new(Marks::open(marks).unwrap()),
            places: Arc::new(Places::open(engine.clone()).unwrap()),
            engine,
            tail_bytes_max: 1 << 20,
        }
    }

    pub(super) fn memory(engine: &MemoryEngine) -> LogFixture {
        LogFixture::new(Arc::new(engine.clone()), None)
    }

    pub(super) fn try_log(&self, group: u32) -> Result<Arc<Log>, OpenError> {
        let place = LogPlace {
            group,
            replica: 1,
            storage: self.storage(group),
            tail_bytes_max: self.tail_bytes_max,
            read_bytes_max: 1 << 20,
            milestone_bytes: MILESTONE_BYTES_MAX,
        };
        let (writer, marks) = (self.writer.clone(), self.marks.clone());
        Log::open(place, self.engine.clone(), writer, marks)
    }

    pub(super) fn log(&self, group: u32) -> LogHandle {
        LogHandle(self.try_log(group).unwrap())
    }

    /// Returns the storage id of a group's log.
    pub(super) fn storage(&self, group: u32) -> keys::StorageId {
        self.places.of(group, 1).unwrap().log
    }

    /// Returns the reason why a log is quarantined at open.
    pub(super) fn quarantine_reason(&self, group: u32) -> String {
        match self.try_log(group) {
            Err(OpenError::Quarantined(reason)) => reason,
            Err(OpenError::Engine(error)) => {
                panic!("expected a quarantine but got an engine error: {error}")
            }
            Ok(_) => panic!("the corruption was not detected"),
        }
    }
}

/// A future that completes when an append is durable.
pub(super) type Flushed = std::pin::Pin<Box<dyn Future<Output = std::io::Result<()>> + Send>>;

pub(super) async fn append(log: &mut LogHandle, entries: Vec<Entry>) -> Flushed {
    let (sender, done) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender))
        .await
        .unwrap();
    Box::pin(async move { done.await.unwrap_or_else(|_| Err(crate::log::stopped())) })
}

/// All entries of a log, as (term, index, command).
pub(super) async fn contents(log: &mut LogHandle) -> Vec<(u64, u64, Bytes)> {
    let entries = log.try_get_log_entries(..).await.unwrap();
    entries.iter().map(described).collect()
}

pub(super) fn described(entry: &Entry) -> (u64, u64, Bytes) {
    let id = LogId::from(entry.log_id);
    let command = match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.clone(),
        EntryPayload::Blank | EntryPayload::Membership(_) => Bytes::new(),
    };
    (id.term, id.index, command)
}

/// The summary of the commands that a [`Tape`] has applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Taped {
    pub(super) index: u64,
    pub(super) count: u64,
    /// The hash of all commands in order.
    pub(super) hash: u64,
}

/// The [`keys::meta`] record of the count and hash.
pub(super) const META_TAPED: u8 = 16;

/// A state machine that stores each command, their count and their hash.
pub(super) struct Tape {
    taped: Taped,
    published: watch::Sender<Taped>,
}

impl Tape {
    pub(super) fn new() -> (Tape, watch::Receiver<Taped>) {
        let (published, seen) = watch::channel(Taped::default());
        let taped = Taped::default();
        (Tape { taped, published }, seen)
    }
}

impl StateMachine for Tape {
    fn open(&mut self, state: &StateView) -> Result<(), caucus_engine::Error> {
        self.taped = Taped::default();
        if let Some(bytes) = state.get(&keys::meta(state.storage(), META_TAPED))? {
            self.taped.count = u64::from_be_bytes(bytes[..8].try_into().unwrap());
            self.taped.hash = u64::from_be_bytes(bytes[8..].try_into().unwrap());
        }
        Ok(())
    }

    fn apply(
        &mut self,
        txn: &mut Txn,
        at: Position,
        command: Bytes,
        wanted: bool,
    ) -> Result<Reply, caucus_engine::Error> {
        self.taped.count += 1;
        self.taped.hash = xxh3_64_with_seed(&command, self.taped.hash);
        let key = keys::current(txn.storage(), 0, &at.index.to_be_bytes());
        txn.put(key, command);
        Ok(match wanted {
            true => Reply::new(self.taped.count),
            false => Reply::none(),
        })
    }

    fn finish(&mut self, txn: &mut Txn) -> Result<(), caucus_engine::Error> {
        let record = [
            self.taped.count.to_be_bytes(),
            self.taped.hash.to_be_bytes(),
        ];
        txn.put(keys::meta(txn.storage(), META_TAPED), record.concat());
        Ok(())
    }

    fn published(&mut self, at: Position) {
        self.taped.index = at.index;
        self.published.send_replace(self.taped);
    }
}
