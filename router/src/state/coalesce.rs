//! Coalesces identical concurrent reads.
//!
//! When a service restarts or a node fails, all clients that watch the same keys list them at once. The callers that
//! arrive during a read share the next one, which starts after all of them have arrived. Each result is therefore as
//! fresh as that of a separate read, and a hundred requests cost little more than two.
//!
//! A read runs in the task of one caller, with that caller's deadline and trace. No read outlives its callers.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_metrics::overload::count_shared_listing;
use caucus_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The age of a read at which one waiter starts the next read, so that a stalled read does not block the others.
const READ_AGE_MAX: Duration = Duration::from_secs(1);

/// Shares the results of reads between the concurrent callers with equal keys.
pub struct ReadCoalescer<K, V>(Mutex<HashMap<K, Arc<ReadSequence<V>>>>);

/// The reads of one key, numbered in the order of their start.
struct ReadSequence<V> {
    progress: Mutex<SequenceProgress<V>>,
    ended: Notify,
}

struct SequenceProgress<V> {
    /// Changes only under the coalescer's lock.
    callers: usize,
    /// The number of the latest read.
    started: u64,
    /// The start of the latest read, while it runs.
    running_since: Option<Instant>,
    /// The `arrival` of the caller of the latest read.
    reader_arrival: u64,
    /// The highest number of a read that has ended without a result for other callers.
    failed: u64,
    /// The shareable result with the highest number.
    result: Option<(u64, Arc<V>)>,
}

/// A registered caller. The last one removes the sequence.
struct CoalescedCaller<'a, K: Hash + Eq, V> {
    coalescer: &'a ReadCoalescer<K, V>,
    key: K,
    sequence: Arc<ReadSequence<V>>,
    /// The number of reads that started before the caller arrived.
    arrival: u64,
    /// The number of the caller's own read.
    own_read: Option<u64>,
}

enum CoalesceStep<V> {
    Share(Arc<V>),
    Read(u64),
    WaitUntil(Instant),
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

impl<K, V> Default for ReadCoalescer<K, V> {
    fn default() -> Self {
        ReadCoalescer(Mutex::new(HashMap::new()))
    }
}

impl<K: Hash + Eq + Clone, V: Clone> ReadCoalescer<K, V> {
    /// Returns the result of `read`, or that of another caller's read that started after this call. `accepts` must
    /// reject any result that the other caller's deadline may have caused. Returns `None` if the deadline passes during
    /// the wait for another caller.
    pub async fn read<F: Future<Output = V>>(
        &self,
        key: K,
        deadline: Instant,
        accepts: impl Fn(&V) -> bool,
        read: impl FnOnce() -> F,
    ) -> Option<V> {
        let mut caller = self.join(key);
        let sequence = caller.sequence.clone();
        let age_max = READ_AGE_MAX.min(deadline.saturating_duration_since(Instant::now()) / 4);
        let number = loop {
            // The future receives every notification from its creation on.
            let ended = sequence.ended.notified();
            let until = match caller.next_step(&accepts, age_max) {
                CoalesceStep::Share(result) => {
                    count_shared_listing();
                    return Some(V::clone(&result));
                }
                CoalesceStep::Read(number) => break number,
                CoalesceStep::WaitUntil(until) => until.min(deadline),
            };
            // The end of the read and the timeout both lead to the next step.
            _ = timeout_at(until, ended).await;
            if Instant::now() >= deadline {
                return None;
            }
        };
        caller.own_read = Some(number);
        let result = Box::pin(read()).await;
        if accepts(&result) {
            sequence.publish(number, &result);
        }
        Some(result)
    }

    fn join(&self, key: K) -> CoalescedCaller<'_, K, V> {
        let mut sequences = locked(&self.0);
        let sequence = sequences.entry(key.clone()).or_insert_with(|| {
            Arc::new(ReadSequence {
                progress: Mutex::new(SequenceProgress {
                    callers: 0,
                    started: 0,
                    running_since: None,
                    reader_arrival: 0,
                    failed: 0,
                    result: None,
                }),
                ended: Notify::new(),
            })
        });
        let mut progress = locked(&sequence.progress);
        progress.callers += 1;
        CoalescedCaller {
            coalescer: self,
            key,
            sequence: sequence.clone(),
            arrival: progress.started,
            own_read: None,
        }
    }
}

impl<V: Clone> ReadSequence<V> {
    fn publish(&self, number: u64, result: &V) {
        if locked(&self.progress).callers == 1 {
            return;
        }
        let result = Arc::new(result.clone());
        let mut progress = locked(&self.progress);
        if progress.result.as_ref().is_none_or(|it| it.0 < number) {
            progress.result = Some((number, result));
        }
    }
}

impl<K: Hash + Eq, V> CoalescedCaller<'_, K, V> {
    fn next_step(&self, accepts: &impl Fn(&V) -> bool, age_max: Duration) -> CoalesceStep<V> {
        let mut progress = locked(&self.sequence.progress);
        if let Some((number, result)) = &progress.result
            && *number > self.arrival
            && accepts(result.as_ref())
        {
            return CoalesceStep::Share(result.clone());
        }
        // A stream of later callers that abandon their reads would otherwise starve this caller.
        let is_overtaken = progress.failed > self.arrival && progress.reader_arrival > self.arrival;
        let now = Instant::now();
        if let Some(since) = progress.running_since
            && now < since + age_max
            && !is_overtaken
        {
            return CoalesceStep::WaitUntil(since + age_max);
        }
        progress.started += 1;
        progress.running_since = Some(now);
        progress.reader_arrival = self.arrival;
        CoalesceStep::Read(progress.started)
    }
}

impl<K: Hash + Eq, V> Drop for CoalescedCaller<'_, K, V> {
    fn drop(&mut self) {
        let mut sequences = locked(&self.coalescer.0);
        let mut progress = locked(&self.sequence.progress);
        progress.callers -= 1;
        if progress.callers == 0 {
            sequences.remove(&self.key);
        }
        if self.own_read == Some(progress.started) {
            progress.running_since = None;
        }
        if let Some(number) = self.own_read
            && progress.result.as_ref().is_none_or(|it| it.0 < number)
        {
            progress.failed = number.max(progress.failed);
        }
        drop((progress, sequences));
        if self.own_read.is_some() {
            self.sequence.ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::{join, join_all};
    use tokio::time::{sleep, timeout};

    use super::*;

    const STEP: Duration = Duration::from_millis(10);
    const LONG: Duration = Duration::from_secs(60);

    /// A source of reads that return their number.
    #[derive(Default)]
    struct NumberedReads {
        coalescer: ReadCoalescer<char, u32>,
        started: Cell<u32>,
        rejected: u32,
    }

    impl NumberedReads {
        async fn call(&self, key: char, duration: Duration, limit: Duration) -> Option<u32> {
            let read = || async move {
                let number = self.started.get() + 1;
                self.started.set(number);
                sleep(duration).await;
                number
            };
            let accepts = |number: &u32| *number != self.rejected;
            self.coalescer
                .read(key, Instant::now() + limit, accepts, read)
                .await
        }

        async fn crowd(&self, keys: &str) -> Vec<u32> {
            let results = join_all(keys.chars().map(|key| self.call(key, STEP, LONG))).await;
            results.into_iter().map(Option::unwrap).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_only_a_read_that_starts_after_their_arrival() {
        let reads = NumberedReads::default();
        let late = async {
            sleep(STEP * 3 / 2).await;
            reads.crowd("aa").await
        };
        let results = join(reads.crowd("abaaa"), late).await;
        assert_eq!(results, (vec![1, 2, 3, 3, 3], vec![4, 4]));
        assert!(locked(&reads.coalescer.0).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_result_causes_one_more_read() {
        let reads = NumberedReads {
            rejected: 2,
            ..NumberedReads::default()
        };
        assert_eq!(reads.crowd("aaaaa").await, [1, 2, 3, 3, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn one_waiter_replaces_a_cancelled_or_stalled_read() {
        for (cancelled_after, limit) in [(STEP, 4 * STEP), (LONG / 2, 2 * READ_AGE_MAX)] {
            let reads = NumberedReads::default();
            let first = timeout(cancelled_after, reads.call('a', LONG, LONG));
            let (first, others) = join(first, timeout(limit, reads.crowd("aaa"))).await;
            assert!(first.is_err());
            assert_eq!(others.unwrap(), [2, 2, 2]);
            assert!(locked(&reads.coalescer.0).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_with_short_deadlines_do_not_starve_a_waiter() {
        let reads = &NumberedReads::default();
        let short = join_all((0..25_u32).map(|turn| async move {
            sleep(STEP * turn).await;
            timeout(4 * STEP, reads.call('a', 10 * STEP, 4 * STEP)).await
        }));
        let waiter = async {
            sleep(STEP / 2).await;
            timeout(20 * STEP, reads.call('a', 10 * STEP, LONG)).await
        };
        let (_, result) = join(short, waiter).await;
        assert!(matches!(result, Ok(Some(_))), "{result:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_failure_does_not_hide_the_result_of_a_slow_read() {
        let reads = NumberedReads {
            rejected: 3,
            ..NumberedReads::default()
        };
        let slow = join_all((0..4).map(|_| reads.call('a', 10 * STEP, LONG)));
        let failing = async {
            sleep(15 * STEP).await;
            reads.call('a', STEP, 4 * STEP).await
        };
        let (results, failure) = join(slow, failing).await;
        assert_eq!(failure, Some(3));
        assert_eq!(results, [Some(1), Some(2), Some(4), Some(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn every_waiter_keeps_its_own_deadline() {
        let reads = NumberedReads::default();
        let results = join_all((0..6).map(|_| reads.call('a', LONG, 4 * STEP))).await;
        assert_eq!(results, [Some(1), Some(2), Some(3), Some(4), None, None]);
    }
}
