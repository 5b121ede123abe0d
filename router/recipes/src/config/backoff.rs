//! The delay between the attempts of a transaction that conflicts.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::Error;

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(64);

/// An exponential backoff with jitter, so that conflicting requests do not collide again.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    /// Waits for the next attempt, or fails if that attempt would start after the deadline.
    pub(super) async fn wait(&mut self, seed: u64, deadline: Instant) -> Result<(), Error> {
        self.0 = (self.0 * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        let jitter = (xxh3_64(&seed.to_be_bytes()) % 1024) as f64 / 1024.0;
        let pause = self.0.mul_f64(0.5 + jitter);
        if Instant::now() + pause >= deadline {
            return Err(Error::Contended);
        }
        sleep(pause).await;
        Ok(())
    }
}
