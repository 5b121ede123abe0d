//! Coalesces identical concurrent reads.
//!
//! When a service restarts or a node fails, all clients that watch the same keys list them at once. Only one read per
//! distinct request is in flight at a time. Requests that arrive during a read share the next one, which starts after
//! all of them have arrived. Each response is therefore as fresh as that of a separate read, and a hundred requests
//! cost little more than two.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_sync::Mutex;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// New requests do not wait for a read that has run longer than this, so that a stalled read does not block them.
const JOINED_MAX: Duration = Duration::from_secs(1);

/// A read that can be started repeatedly.
type ReadFn<A> = Arc<dyn Fn() -> BoxFuture<'static, A> + Send + Sync>;

/// The in-flight reads, by encoded request.
pub(super) struct ReadCoalescer<A>(Mutex<HashMap<Bytes, InFlightRead<A>>>);

struct InFlightRead<A> {
    begun: Instant,
    /// The requests that wait for the next read.
    waiting: Vec<ReadWaiter<A>>,
}

struct ReadWaiter<A> {
    until: Instant,
    reading: ReadFn<A>,
    result_sender: oneshot::Sender<A>,
}

/// The role of a request in coalescing.
enum CoalesceRole<A> {
    /// The request performs the read, and others may queue behind it.
    First,
    /// The request receives the result of a shared read.
    Coalesced(oneshot::Receiver<A>),
    /// The request performs its own read, without coalescing.
    Alone,
}

impl<A> Default for ReadCoalescer<A> {
    fn default() -> Self {
        ReadCoalescer(Mutex::default())
    }
}

impl<A: Clone + Send + 'static> ReadCoalescer<A> {
    /// Performs the read identified by `request_key`, shared with identical requests where possible. Returns `None` if no
    /// shared result arrives by `until`.
    pub(super) async fn read(
        self: &Arc<Self>,
        request_key: Bytes,
        until: Instant,
        reading: ReadFn<A>,
    ) -> Option<A> {
        match self.join(&request_key, until, &reading) {
            CoalesceRole::First => {
                let _turn = InFlightReadGuard {
                    alike: self.clone(),
                    request_key,
                };
                Some(reading().await)
            }
            CoalesceRole::Coalesced(answer) => match timeout_at(until, answer).await {
                Ok(Ok(answer)) => Some(answer),
                // The shared read was dropped because the node is shutting down.
                Ok(Err(_)) => Some(reading().await),
                Err(_) => None,
            },
            CoalesceRole::Alone => Some(reading().await),
        }
    }

    fn join(&self, request_key: &Bytes, until: Instant, reading: &ReadFn<A>) -> CoalesceRole<A> {
        let mut in_flight = self.lock();
        let Some(known) = in_flight.get_mut(request_key) else {
            let first = InFlightRead {
                begun: Instant::now(),
                waiting: Vec::new(),
            };
            in_flight.insert(request_key.clone(), first);
            return CoalesceRole::First;
        };
        if known.begun.elapsed() > JOINED_MAX {
            return CoalesceRole::Alone;
        }
        let (result_sender, answer) = oneshot::channel();
        known.waiting.push(ReadWaiter {
            until,
            reading: reading.clone(),
            result_sender,
        });
        CoalesceRole::Coalesced(answer)
    }

    /// Finishes a read and returns the requests that wait for the next one.
    fn next(&self, request_key: &Bytes) -> Vec<ReadWaiter<A>> {
        let mut in_flight = self.lock();
        let Some(known) = in_flight.get_mut(request_key) else {
            return Vec::new();
        };
        let mut waiting = std::mem::take(&mut known.waiting);
        waiting.retain(|waits| !waits.result_sender.is_closed());
        known.begun = Instant::now();
        if waiting.is_empty() {
            in_flight.remove(request_key);
        }
        waiting
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, InFlightRead<A>>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

/// A guard for an in-flight read. Dropping it starts the next read, even if this one was cancelled.
struct InFlightReadGuard<A: Clone + Send + 'static> {
    alike: Arc<ReadCoalescer<A>>,
    request_key: Bytes,
}

impl<A: Clone + Send + 'static> Drop for InFlightReadGuard<A> {
    fn drop(&mut self) {
        let waiting = self.alike.next(&self.request_key);
        if waiting.is_empty() {
            return;
        }
        let turn = InFlightReadGuard {
            alike: self.alike.clone(),
            request_key: self.request_key.clone(),
        };
        match Handle::try_current() {
            Ok(runtime) => _ = runtime.spawn(read_for(turn, waiting)),
            // The runtime has shut down, and the waiters with it.
            Err(_) => std::mem::forget(turn),
        }
    }
}

/// Performs one read for the waiters. The future is boxed because its type is recursive.
fn read_for<A: Clone + Send + 'static>(
    turn: InFlightReadGuard<A>,
    waiting: Vec<ReadWaiter<A>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // Use the read with the latest deadline. If that one times out, all other deadlines have passed too.
        let longest_waiter = waiting.iter().max_by_key(|waits| waits.until);
        let Some(reading) = longest_waiter.map(|waits| waits.reading.clone()) else {
            return;
        };
        let answer = reading().await;
        drop(turn);
        for waits in waiting {
            // The waiter may have been cancelled.
            let _ = waits.result_sender.send(answer.clone());
        }
    })
}

#[cfg(test)]
mod tests {

    use caucus_sync::atomic::{AtomicU32, Ordering};
    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;

    use super::*;

    /// A source of reads that return their sequence number and finish when the test permits.
    struct Source {
        alike: Arc<ReadCoalescer<u32>>,
        begun: Arc<AtomicU32>,
        ends: Arc<Semaphore>,
    }

    impl Source {
        fn new() -> Source {
            Source {
                alike: Arc::default(),
                begun: Arc::default(),
                ends: Arc::new(Semaphore::new(0)),
            }
        }

        fn spawn_request(&self, request_key: &'static str) -> JoinHandle<Option<u32>> {
            let (begun, ends, alike) = (self.begun.clone(), self.ends.clone(), self.alike.clone());
            let reading: ReadFn<u32> = Arc::new(move || {
                let (begun, ends) = (begun.clone(), ends.clone());
                Box::pin(async move {
                    let number = begun.fetch_add(1, Ordering::SeqCst) + 1;
                    ends.acquire()
                        .await
                        .expect("the semaphore is open")
                        .forget();
                    number
                })
            });
            let until = Instant::now() + Duration::from_secs(60);
            tokio::spawn(async move { alike.read(request_key.into(), until, reading).await })
        }

        /// Yields until all tasks are blocked.
        async fn settle(&self) {
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
        }

        fn begun(&self) -> u32 {
            self.begun.load(Ordering::SeqCst)
        }
    }

    #[tokio::test]
    async fn requests_during_a_read_share_the_next_read() {
        let source = Source::new();
        let first = source.spawn_request("a");
        source.settle().await;
        let others: Vec<_> = (0..5).map(|_| source.spawn_request("a")).collect();
        let other = source.spawn_request("b");
        source.settle().await;
        assert_eq!(source.begun(), 2, "one read per distinct request");
        source.ends.add_permits(3);
        assert_eq!(first.await.unwrap(), Some(1));
        assert_eq!(other.await.unwrap(), Some(2));
        for shared in others {
            assert_eq!(
                shared.await.unwrap(),
                Some(3),
                "the shared read started after its requests arrived"
            );
        }
        assert!(source.alike.lock().is_empty(), "no state remains");
    }

    #[tokio::test]
    async fn cancelled_read_starts_the_next_read() {
        let source = Source::new();
        let first = source.spawn_request("a");
        source.settle().await;
        let second = source.spawn_request("a");
        source.settle().await;
        first.abort();
        source.settle().await;
        assert_eq!(source.begun(), 2);
        source.ends.add_permits(1);
        assert_eq!(second.await.unwrap(), Some(2));
        assert!(source.alike.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_read_does_not_block_new_requests() {
        let source = Source::new();
        let hangs = source.spawn_request("a");
        source.settle().await;
        tokio::time::advance(JOINED_MAX + Duration::from_millis(1)).await;
        let alone = source.spawn_request("a");
        source.settle().await;
        assert_eq!(source.begun(), 2);
        source.ends.add_permits(2);
        assert_eq!(alone.await.unwrap(), Some(2));
        assert_eq!(hangs.await.unwrap(), Some(1));
    }
}
