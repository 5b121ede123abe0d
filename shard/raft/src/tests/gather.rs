//! Tests of state write buffering on followers.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use caucus_engine::Error;
use caucus_engine::memory::MemoryEngine;
use futures::stream;
use openraft::storage::RaftStateMachine;
use tokio::sync::watch;

use super::support::{LogFixture, Tape, Taped, entry};
use crate::state::{Adapter, StateView};

/// A follower's state machine, with no proposer waiting for replies.
struct BufferingFollower {
    adapter: Adapter,
    engine: MemoryEngine,
    view: StateView,
    taped: watch::Receiver<Taped>,
    _rig: LogFixture,
}

impl BufferingFollower {
    fn new() -> BufferingFollower {
        let engine = MemoryEngine::new();
        let rig = LogFixture::memory(&engine);
        let log = rig.log(1).0;
        log.pretend_written();
        let place = rig.places.of(1, 1).unwrap();
        let view = StateView::new(Arc::new(engine.clone()), place.state);
        let (tape, taped) = Tape::new();
        let places = rig.places.clone();
        BufferingFollower {
            adapter: Adapter::open(Box::new(tape), view.clone(), log, places).unwrap(),
            engine,
            view,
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

#[tokio::test]
async fn awaited_entries_are_not_buffered() {
    let mut follower = BufferingFollower::new();
    assert_eq!(follower.apply(1..=3).await.unwrap(), 0);
    follower.view.expedite_commit(5);
    assert_eq!(follower.apply(4..=4).await.unwrap(), 4);
    assert_eq!(follower.apply(5..=5).await.unwrap(), 5);
    assert_eq!(follower.apply(6..=6).await.unwrap(), 5);
}

/// The state machine applied the entries but the engine rejected the write, so a snapshot would claim a later position
/// than its data.
#[tokio::test]
async fn failed_state_write_prevents_snapshots_and_applies() {
    let mut follower = BufferingFollower::new();
    follower.apply(1..=3).await.unwrap();
    follower.engine.fail_next_write(Error::Closed);
    for _ in 0..2 {
        assert!(follower.adapter.get_current_snapshot().await.is_err());
    }
    assert!(follower.apply(4..=4).await.is_err());
}
