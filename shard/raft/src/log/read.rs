//! Opens a log, and reads entries from the tail cache or the engine.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use caucus_engine::record::{CHAIN_START, Record, decode_record};
use caucus_engine::{Direction, Engine, Space, keys};
use caucus_planted as planted;
use futures::{Stream, stream};
use openraft::storage::RaftLogReader;
use prost::Message;

use super::store::{Bytecount, Durable, Inner, META_PURGED, META_VOTE, Purged};
use super::tail::Tail;
use super::{Log, LogHandle, LogPlace};
use crate::types::{Entry, LogId, TypeConfig, Vote};
use crate::wire;

/// A failure to open a log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Engine(#[from] caucus_engine::Error),
    /// The log is corrupt or has lost data.
    #[error("{0}")]
    Quarantined(String),
}

/// Scans the whole log once, and verifies that every record is intact and follows its predecessor.
pub(super) fn load(place: &LogPlace, engine: &dyn Engine) -> Result<Inner, OpenError> {
    let vote = match engine.get(Space::Log, &keys::log_meta(place.storage, META_VOTE))? {
        Some(bytes) => Some(wire::Vote::decode(bytes).map_err(corrupt_error("its vote"))?),
        None => None,
    };
    let purged = match engine.get(Space::Log, &keys::log_meta(place.storage, META_PURGED))? {
        Some(bytes) => Some(Purged::decode(bytes).map_err(corrupt_error("its purge position"))?),
        None => None,
    };
    let chain = purged.map_or(CHAIN_START, |purged| purged.chain);
    let mut inner = Inner {
        vote,
        promised: vote,
        purged: purged.map(|purged| purged.log_id),
        purged_chain: chain,
        last: purged.map(|purged| purged.log_id),
        last_chain: chain,
        committed: None,
        tail: Tail::new(place.tail_bytes_max),
        durable: Durable::default(),
        truncations: 0,
        bytes: Bytecount::new(place.milestone_bytes),
    };
    let all = keys::entries_from(place.storage, 0);
    let mut scan = engine.scan(Space::Log, &all.start, &all.end, Direction::Forward)?;
    while let Some((key, frame)) = scan.next()? {
        let bytes = frame.len();
        let (record, entry) = decode(place, &key, &frame)?;
        let index = entry.log_id.index;
        let expected = inner
            .last
            .map_or(Some(index), |last| last.index.checked_add(1));
        if Some(index) != expected || !record.follows(inner.last_chain) {
            return Err(OpenError::Quarantined(format!(
                "the log record at {index} does not follow the previous record"
            )));
        }
        inner.last = Some(entry.log_id.into());
        inner.last_chain = record.chain;
        inner.bytes.add(index, bytes as u64);
        inner.tail.push(entry, record.chain, bytes);
        inner.tail.set_written(Some(index));
    }
    // Recovered data was read from disk, so it is durable.
    inner.durable = Durable {
        vote,
        last: inner.last,
    };
    Ok(inner)
}

fn corrupt_error<E: std::fmt::Display>(what: &'static str) -> impl Fn(E) -> OpenError {
    move |error| OpenError::Quarantined(format!("{what} cannot be read: {error}"))
}

fn decode(place: &LogPlace, key: &[u8], frame: &Bytes) -> Result<(Record, Entry), OpenError> {
    let index = keys::parse_entry(place.storage, key)
        .ok_or_else(|| OpenError::Quarantined("the log contains an invalid key".to_owned()))?;
    let record = decode_record(frame).map_err(corrupt_error("a log record"))?;
    let entry = wire::WireEntry::decode(record.payload.clone())
        .map_err(corrupt_error("a log record's content"))?;
    if entry.log_id.index != index {
        return Err(OpenError::Quarantined(format!(
            "the log record at {index} contains entry {}",
            entry.log_id.index
        )));
    }
    Ok((record, entry.into()))
}

/// Converts the error for a record of an open log, so that the replica is known to have stopped at corrupt data.
fn read_error(error: OpenError) -> io::Error {
    io::Error::other(match error {
        OpenError::Engine(error) => error,
        OpenError::Quarantined(context) => caucus_engine::Error::Corruption { context },
    })
}

impl Log {
    /// Returns the hash chain value up to and including the entry at `index`.
    pub(super) fn chain_at(&self, index: u64) -> io::Result<u64> {
        {
            let inner = self.lock();
            if inner.purged.is_some_and(|purged| purged.index == index) {
                return Ok(inner.purged_chain);
            }
            if let Some(chain) = inner.tail.chain(index) {
                return Ok(chain);
            }
        }
        let key = keys::entry(self.place.storage, index);
        let frame = self
            .engine
            .get(Space::Log, &key)
            .map_err(io::Error::other)?
            .ok_or_else(|| io::Error::other(format!("log entry {index} is missing")))?;
        let (record, _) = decode(&self.place, &key, &frame).map_err(read_error)?;
        Ok(record.chain)
    }

    /// Checks that the log still has all entries after the applied one. Otherwise the effects of the purged entries are
    /// lost, and openraft would skip them.
    pub(crate) fn check_reaches(&self, applied: Option<wire::LogId>) -> Result<(), OpenError> {
        let next = |last: Option<wire::LogId>| last.map_or(0, |last| last.index + 1);
        let (from, applied) = (next(self.lock().purged), next(applied));
        match applied >= from || planted::is(planted::PURGED_BEFORE_FLUSHED) {
            true => Ok(()),
            false => Err(OpenError::Quarantined(format!(
                "its log begins at {from}, but its state includes only the entries before {applied}"
            ))),
        }
    }

    /// Returns the last entry known to be committed, if the log still has it.
    pub(super) fn committed(&self) -> io::Result<Option<LogId>> {
        let last = self.committed;
        let entries = self.read(last, last + 1, 0)?;
        Ok(entries
            .first()
            .filter(|_| last > 0)
            .map(|entry| entry.log_id))
    }

    /// Returns whether the log has an entry with an index in `range`.
    pub(super) fn holds(&self, range: Range<u64>) -> io::Result<bool> {
        let cached = self.lock().tail.first();
        if cached.is_some_and(|first| range.contains(&first)) {
            return Ok(true);
        }
        let range = keys::entry_range(self.place.storage, range);
        let scan = self
            .engine
            .scan(Space::Log, &range.start, &range.end, Direction::Forward);
        let first = scan.and_then(|mut scan| scan.next());
        Ok(first.map_err(io::Error::other)?.is_some())
    }

    /// Returns the entries of `start..end` in order, up to `bytes` in total but at least one.
    pub(super) fn read(&self, start: u64, end: u64, mut bytes: usize) -> io::Result<Vec<Entry>> {
        let mut out: Vec<Entry> = Vec::new();
        // Purged entries are neither in the engine nor in the cache.
        let purged = self.lock().purged.map_or(0, |purged| purged.index + 1);
        let mut next = start.max(purged);
        while next < end {
            let cached_from = {
                let inner = self.lock();
                let first = inner.tail.first().unwrap_or(u64::MAX);
                if first <= next {
                    inner.tail.read(next, end, &mut bytes, &mut out);
                    return Ok(out);
                }
                first
            };
            // The cache evicts only written entries, so uncached ones are in the engine. It may evict more during the
            // scan, so the loop checks it again.
            let range = keys::entry_range(self.place.storage, next..end.min(cached_from));
            let mut scan = self
                .engine
                .scan(Space::Log, &range.start, &range.end, Direction::Forward)
                .map_err(io::Error::other)?;
            let before = out.len();
            while let Some((key, frame)) = scan.next().map_err(io::Error::other)? {
                if frame.len() > bytes && !out.is_empty() {
                    return Ok(out);
                }
                bytes = bytes.saturating_sub(frame.len());
                let (_, entry) = decode(&self.place, &key, &frame).map_err(read_error)?;
                next = entry.log_id.index + 1;
                out.push(entry);
            }
            if out.len() == before {
                if cached_from >= end {
                    return Ok(out);
                }
                // The log begins at the first cached entry.
                next = cached_from;
            }
        }
        Ok(out)
    }
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogHandle {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let Range { start, end } = indexes(&range);
        self.0.stop.observe(self.0.read(start, end, usize::MAX))
    }

    /// Omits the commands, because openraft calls this only to apply entries. See [`super::commands`].
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let entries = self.0.read_without_commands(indexes(&range));
        let (entries, error) = match self.0.stop.observe(entries) {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(Err(error))),
        };
        stream::iter(entries.into_iter().map(Ok).chain(error))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.lock().vote.map(Into::into))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.0.read(start, end, self.0.place.read_bytes_max);
        self.0.stop.observe(entries)
    }
}
