//! Long reads during an apply (shard/protocols/reads.md).
//!
//! They delay the later writes of their group, but they must not occupy an async worker, which all groups share.

use std::cell::Cell;

use caucus_engine::run_in_place;

/// The cost from which the reads of a transaction are long. They then take milliseconds.
const LONG_BYTES: u64 = 512 << 10;
/// The cost that is not weighted. It covers Kubernetes' writes and the queues of the recipes.
const UNWEIGHTED_BYTES: u64 = 256 << 10;
/// An apply reads about 128 MiB/s, so a user with an allowance of 4 MiB/s occupies it for 0.2% of the time.
const APPLY_WEIGHT: u64 = 16;

/// Returns what a user pays for the reads of one write during an apply.
pub(crate) fn apply_cost(scanned_bytes: u64) -> u64 {
    scanned_bytes + (APPLY_WEIGHT - 1) * scanned_bytes.saturating_sub(UNWEIGHTED_BYTES)
}

/// Calls `read` until it returns `false`. Once the reads are long, another thread takes over the worker's tasks. It
/// keeps them afterwards, so the sort and the writes that follow do not delay them either.
pub(super) fn repeat<E>(
    scanned_bytes: &Cell<u64>,
    mut read: impl FnMut() -> Result<bool, E>,
) -> Result<(), E> {
    while read()? {
        if scanned_bytes.get() > LONG_BYTES {
            return run_in_place(|| {
                while read()? {}
                Ok(())
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_long_read_does_not_block_other_tasks() {
        let apply = tokio::spawn(async {
            let (sender, other_task) = mpsc::channel();
            tokio::spawn(async move { sender.send(()).unwrap() });
            let scanned = Cell::new(0);
            repeat(&scanned, || match scanned.replace(LONG_BYTES + 1) {
                0 => Ok(true),
                _ => other_task
                    .recv_timeout(Duration::from_secs(60))
                    .map(|()| false),
            })
        });
        assert_eq!(apply.await.unwrap(), Ok(()));
    }
}
