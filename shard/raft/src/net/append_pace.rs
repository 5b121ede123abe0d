//! Backpressure on large appends to a follower that is short of disk space.
//!
//! An entry takes space in the WAL, in the log and in the state, and the first two copies last for a few seconds. A follower
//! that took its whole backlog at once would fill a disk on which the data itself fits. Appends are only delayed, so a follower
//! whose data does not fit still becomes full, and the status reports that.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::commit_pace::command_bytes;
use crate::log::Log;
use crate::types::Entry;

/// An append with fewer new bytes is not paced.
const PACED_BYTES_MIN: usize = 32 << 10;
/// The longest delay that one append causes. It is well below the leader's timeout.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The time by which appends may run ahead of the rate, so that the timer's resolution does not limit the throughput.
const BURST: Duration = Duration::from_millis(50);

/// The rate limit that all replicas of a node share.
#[derive(Debug, Default)]
pub(super) struct AppendPace {
    /// The time at which the next append is due. Appends queue for the lock, so a cancelled one delays no other.
    due: Mutex<Option<Instant>>,
}

impl AppendPace {
    /// Waits until `entries` may be appended to `log`. The entries that a leader resends after a timeout do not count.
    pub(super) async fn admit(&self, log: &Log, entries: &[Entry]) {
        if entries.iter().map(command_bytes).sum::<usize>() < PACED_BYTES_MIN {
            return;
        }
        let Some(bytes_per_second) = log.engine.append_bytes_per_second() else {
            return;
        };
        let last = log.last().map_or(0, |last| last.index);
        let known = entries.partition_point(|entry| entry.log_id.index <= last);
        let bytes: usize = entries[known..].iter().map(command_bytes).sum();
        if bytes >= PACED_BYTES_MIN {
            self.wait(bytes as u64, bytes_per_second).await;
        }
    }

    async fn wait(&self, bytes: u64, bytes_per_second: u64) {
        let mut due = self.due.lock().await;
        let now = Instant::now();
        let start = due.unwrap_or(now).max(now);
        let delay = (start - now).saturating_sub(BURST);
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let cost = Duration::from_micros(bytes * 1_000_000 / bytes_per_second.max(1));
        *due = Some(start + cost.min(DELAY_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_append_delays_the_next_one_by_its_size_up_to_a_limit() {
        let (pace, started) = (AppendPace::default(), Instant::now());
        for (bytes, expected_ms) in [(500, 0), (9000, 450), (1, 1450)] {
            pace.wait(bytes, 1000).await;
            let elapsed_ms = started.elapsed().as_millis();
            assert!(elapsed_ms.abs_diff(expected_ms) <= 2, "{elapsed_ms} ms");
        }
    }
}
