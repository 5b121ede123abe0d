//! Tests of reads from a log whose older entries are only in the engine, and of its size accounting.

use caucus_engine::memory::MemoryEngine;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::support::{LogFixture, append, contents, described, entry, settle, vote, within};
use crate::log::LogHandle;
use crate::wire::LogId;

fn indexes(entries: &[crate::types::Entry]) -> Vec<u64> {
    entries.iter().map(|entry| described(entry).1).collect()
}

async fn filled(rig: &LogFixture, entries: u64, bytes: usize) -> LogHandle {
    let mut log = rig.log(1);
    for index in 0..entries {
        let done = append(&mut log, vec![entry(1, index, &vec![index as u8; bytes])]).await;
        within("an append", done).await.unwrap();
    }
    log
}

#[tokio::test]
async fn evicted_entries_are_read_from_the_engine() {
    let mut rig = LogFixture::memory(&MemoryEngine::new());
    for tail_bytes_max in [0, 500, 1 << 20] {
        rig.tail_bytes_max = tail_bytes_max;
        let mut log = filled(&rig, 50, 100).await;
        for (start, end) in [
            (0, 50),
            (0, 1),
            (10, 20),
            (40, 50),
            (44, 46),
            (49, 50),
            (7, 90),
        ] {
            let read = log.try_get_log_entries(start..end).await.unwrap();
            let expected: Vec<u64> = (start..end.min(50)).collect();
            assert_eq!(indexes(&read), expected, "{tail_bytes_max} bytes cached");
            let limited = log.limited_get_log_entries(start, end).await.unwrap();
            assert_eq!(indexes(&limited), expected);
        }
        assert!(log.try_get_log_entries(50..60).await.unwrap().is_empty());
        log.truncate_after(None).await.unwrap();
        assert!(contents(&mut log).await.is_empty());
    }
}

#[tokio::test]
async fn a_limited_read_is_never_empty() {
    let mut rig = LogFixture::memory(&MemoryEngine::new());
    rig.tail_bytes_max = 0;
    // One entry exceeds the read limit.
    let mut log = filled(&rig, 3, 2 << 20).await;
    for start in 0..3 {
        let read = log.limited_get_log_entries(start, 3).await.unwrap();
        assert_eq!(indexes(&read), [start]);
    }
}

#[tokio::test]
async fn unwritten_entries_are_read_from_the_cache() {
    let engine = MemoryEngine::new();
    let mut rig = LogFixture::memory(&engine);
    rig.tail_bytes_max = 0;
    let mut log = filled(&rig, 5, 10).await;
    engine.hold_syncs();
    let first = append(&mut log, vec![entry(1, 5, b"five")]).await;
    settle().await;
    // The writer waits for the sync, so this one stays in its queue.
    let second = append(&mut log, vec![entry(1, 6, b"six")]).await;
    let all = log.try_get_log_entries(0..100).await.unwrap();
    assert_eq!(indexes(&all), [0, 1, 2, 3, 4, 5, 6]);
    engine.release_syncs();
    within("both", first).await.unwrap();
    within("both", second).await.unwrap();
}

#[tokio::test]
async fn queued_entry_does_not_count_as_written() {
    let engine = MemoryEngine::new();
    let rig = LogFixture::memory(&engine);
    let (mut log, mut other) = (rig.log(1), rig.log(2));
    engine.hold_syncs();
    let _busy = append(&mut other, vec![entry(1, 0, b"z")]).await;
    settle().await;
    let _queued = append(&mut log, vec![entry(1, 0, b"a")]).await;
    let mut written = Box::pin(log.0.wait_written(0));
    settle().await;
    assert!(
        futures::poll!(&mut written).is_pending(),
        "still in the queue"
    );
    engine.release_syncs();
    within("the write", written).await.unwrap();
}

#[tokio::test]
async fn purge_retains_about_the_requested_bytes() {
    let rig = LogFixture::memory(&MemoryEngine::new());
    let mut log = filled(&rig, 400, 4096).await;
    let (length, cut) = log.0.purgeable(512 << 10);
    assert!((1_500_000..1_800_000).contains(&length), "{length}");
    let cut = cut.unwrap();
    // Milestones are 64 KiB apart.
    assert!((250..=272).contains(&cut), "{cut}");
    let upto = LogId {
        term: 1,
        index: cut,
    };
    log.purge(upto.into()).await.unwrap();
    let (length, _) = log.0.purgeable(0);
    assert!(((512 << 10)..(600 << 10)).contains(&length), "{length}");
    let left = contents(&mut log).await;
    assert_eq!(left.first().map(|entry| entry.1), Some(cut + 1));
    assert_eq!(log.0.purgeable(1 << 20).1, None, "nothing more to purge");
    // A purge returns before it is written, and a vote after that.
    log.save_vote(&vote(1)).await.unwrap();
    let (reopened, _) = rig.log(1).0.purgeable(0);
    assert!(reopened.abs_diff(length) < 128 << 10, "{reopened} {length}");
}

#[tokio::test]
async fn purge_beyond_the_end_restarts_the_log() {
    let engine = MemoryEngine::new();
    let rig = LogFixture::memory(&engine);
    let mut log = filled(&rig, 5, 10).await;
    let upto = LogId { term: 3, index: 80 };
    log.purge(upto.into()).await.unwrap();
    within("written", log.0.wait_written(80)).await.unwrap();
    let done = append(&mut log, vec![entry(3, 81, b"next")]).await;
    within("the next append", done).await.unwrap();
    let rig = LogFixture::memory(&engine.crash());
    let mut log = rig.log(1);
    assert_eq!(contents(&mut log).await, [(3, 81, "next".into())]);
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(upto.into()));
}
