//! The FIFO queue of short reads that wait for a blocking thread.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::Failure;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::queue_load::QueueLoad;

/// The minimum duration of a sample of the service time. It covers one period of a CPU quota.
const SAMPLE_MIN: Duration = Duration::from_millis(100);

/// The threads of one class of short reads, and the reads that wait for them.
pub(crate) struct ShortScans {
    pub(crate) threads: Arc<Semaphore>,
    waiting: AtomicUsize,
    /// During a backlog: the start of the current sample, and the number of reads that have started since.
    sample: Mutex<Option<(Instant, u32)>>,
    load: QueueLoad,
}

impl ShortScans {
    pub(crate) fn new(threads: usize) -> ShortScans {
        ShortScans {
            threads: Arc::new(Semaphore::new(threads)),
            waiting: AtomicUsize::new(0),
            sample: Mutex::default(),
            load: QueueLoad::new(RequestQueue::Scan),
        }
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Waits for a thread. Dropping the future leaves the queue.
    pub(crate) async fn admit(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, Failure> {
        if let Ok(thread) = self.threads.clone().try_acquire_owned() {
            return Ok(thread);
        }
        self.load.admit(self.waiting(), deadline)?;
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let mut waiter = ThreadWaiter {
            queue: self,
            since: Instant::now(),
            deadline,
            has_started: false,
        };
        let Ok(Ok(thread)) = timeout_at(deadline, self.threads.clone().acquire_owned()).await
        else {
            RequestQueue::Scan.count_shed(ShedCause::Expired);
            return Err(Failure::Deadline { unknown: false });
        };
        waiter.start();
        Ok(thread)
    }

    fn sample(&self) -> MutexGuard<'_, Option<(Instant, u32)>> {
        self.sample.lock().expect("the mutex is not poisoned")
    }
}

/// Counts a read as waiting until it is dropped.
struct ThreadWaiter<'a> {
    queue: &'a ShortScans,
    since: Instant,
    deadline: Instant,
    has_started: bool,
}

impl ThreadWaiter<'_> {
    fn start(&mut self) {
        self.has_started = true;
        let now = Instant::now();
        RequestQueue::Scan.record_delay(now - self.since);
        let mut sample = self.queue.sample();
        *sample = Some(match *sample {
            Some((start, count)) if now < start + SAMPLE_MIN => (start, count + 1),
            Some((start, count)) => {
                self.queue.load.served((now - start) / count, true);
                (now, 1)
            }
            None => (now, 1),
        });
    }
}

impl Drop for ThreadWaiter<'_> {
    fn drop(&mut self) {
        let timeout = self.deadline.saturating_duration_since(self.since);
        // A late cancellation counts too, because a caller's timeout can end just before the deadline here.
        if !self.has_started && self.since.elapsed() >= timeout * 3 / 4 {
            self.queue.load.missed(timeout);
        }
        if self.queue.waiting.fetch_sub(1, Ordering::Relaxed) == 1 {
            *self.queue.sample() = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Offers reads of 20 ms with a timeout of 1 s to one thread. Returns the number that complete in time.
    async fn goodput(reads: u64, interval_ms: u64) -> usize {
        let queue = &ShortScans::new(1);
        let reads = (0..reads).map(|number| async move {
            sleep(Duration::from_millis(number * interval_ms)).await;
            let deadline = Instant::now() + Duration::from_secs(1);
            let Ok(_thread) = queue.admit(deadline).await else {
                return false;
            };
            sleep(Duration::from_millis(20)).await;
            Instant::now() <= deadline
        });
        join_all(reads)
            .await
            .into_iter()
            .filter(|in_time| *in_time)
            .count()
    }

    #[tokio::test(start_paused = true)]
    async fn overloaded_threads_keep_four_fifths_of_their_goodput() {
        for interval_ms in [10, 5] {
            let completed = goodput(30_000 / interval_ms, interval_ms).await;
            assert!(completed >= 1200, "{completed} of 1,500");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_drains_in_time_is_not_refused() {
        assert_eq!(goodput(90, 10).await, 90);
    }
}
