//! Tests of apply rounds.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use caucus_engine::Error;
use caucus_engine::memory::MemoryEngine;
use caucus_sync::watch;
use futures::{StreamExt, stream};
use openraft::storage::{RaftLogReader, RaftStateMachine};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::support::{LogFixture, Tape, Taped, append, described, entry};
use crate::log::LogHandle;
use crate::state::{Adapter, StateView};

/// A follower's state machine, with no proposer waiting for replies.
struct ApplyingFollower {
    adapter: Adapter,
    engine: MemoryEngine,
    log: LogHandle,
    taped: watch::Receiver<Taped>,
    _rig: LogFixture,
}

impl ApplyingFollower {
    fn new() -> ApplyingFollower {
        let engine = MemoryEngine::new();
        let rig = LogFixture::memory(&engine);
        let log = rig.log(1).0;
        log.pretend_written();
        let place = rig.places.of(1, 1).unwrap();
        let view = StateView::new(Arc::new(engine.clone()), place.state);
        let (tape, taped) = Tape::new();
        let places = rig.places.clone();
        ApplyingFollower {
            adapter: Adapter::open(Box::new(tape), view, log.clone(), places).unwrap(),
            engine,
            log: LogHandle(log),
            taped,
            _rig: rig,
        }
    }

    /// Applies entries, and returns the last index visible to readers.
    async fn apply(&mut self, indexes: RangeInclusive<u64>) -> io::Result<u64> {
        let entries = indexes.map(|index| Ok((entry(1, index, b"a"), None)));
        self.adapter.apply(stream::iter(entries)).await?;
        Ok(self.taped.borrow().index)
    }
}

/// The state machine applied the entries but the engine rejected the write, so a snapshot would claim a later position
/// than its data.
#[tokio::test]
async fn failed_state_write_prevents_snapshots_and_applies() {
    let mut follower = ApplyingFollower::new();
    assert_eq!(follower.apply(1..=2).await.unwrap(), 2);
    follower.engine.fail_next_write(Error::Closed);
    assert!(follower.apply(3..=3).await.is_err());
    for _ in 0..2 {
        assert!(follower.adapter.get_current_snapshot().await.is_err());
    }
    assert!(follower.apply(4..=4).await.is_err());
}

/// The backlog exceeds the tail cache, so its pages come from both the engine and the cache.
#[tokio::test]
async fn a_backlog_is_applied_without_holding_its_commands() {
    let mut follower = ApplyingFollower::new();
    let command = |index: u64| vec![index as u8; if index == 7 { 0 } else { 300 << 10 }];
    let entries = (1..=40).map(|index| entry(1, index, &command(index)));
    let flushed = append(&mut follower.log, entries.collect()).await;
    flushed.await.unwrap();
    let backlog = follower.log.entries_stream(1..41).await;
    let backlog: Vec<_> = backlog.map(Result::unwrap).collect().await;
    assert_eq!(backlog.len(), 40);
    assert!(backlog.iter().all(|it| described(it).2.is_empty()));

    let items = backlog.into_iter().map(|it| Ok((it, None)));
    follower.adapter.apply(stream::iter(items)).await.unwrap();
    let hash = (1..=40).fold(0, |hash, index| xxh3_64_with_seed(&command(index), hash));
    assert_eq!(follower.taped.borrow().hash, hash);

    let missing = [Ok((entry(1, 41, b""), None))];
    assert!(follower.adapter.apply(stream::iter(missing)).await.is_err());
}
