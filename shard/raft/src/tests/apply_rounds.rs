//! Tests of apply rounds.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use caucus_engine::Error;
use caucus_engine::memory::MemoryEngine;
use caucus_sync::watch;
use futures::stream;
use openraft::storage::RaftStateMachine;

use super::support::{LogFixture, Tape, Taped, entry};
use crate::state::{Adapter, StateView};

/// A follower's state machine, with no proposer waiting for replies.
struct ApplyingFollower {
    adapter: Adapter,
    engine: MemoryEngine,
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
            adapter: Adapter::open(Box::new(tape), view, log, places).unwrap(),
            engine,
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
