//! Detects idle connections: those that have had no request in flight for some time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{BudgetReservation, RequestCharge};
use caucus_sync::Mutex;
use hyper::body::{Frame, SizeHint};
use tokio::time::{Instant, sleep};

use super::reply::Body;

/// Tracks the requests in flight on one connection.
#[derive(Debug)]
pub(super) struct ConnectionActivity(Mutex<ConnectionRequests>);

#[derive(Debug)]
struct ConnectionRequests {
    open: usize,
    has_any: bool,
    /// The time at which the last request ended, or else the connection began.
    ended: Instant,
    /// The connection's task, while the future of [`ConnectionActivity::when_woken`] needs no poll.
    task: Option<Waker>,
}

impl ConnectionActivity {
    pub(super) fn new() -> Arc<ConnectionActivity> {
        Arc::new(ConnectionActivity(Mutex::new(ConnectionRequests {
            open: 0,
            has_any: false,
            ended: Instant::now(),
            task: None,
        })))
    }

    fn requests(&self) -> MutexGuard<'_, ConnectionRequests> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Counts a request as in flight until the returned guard is dropped.
    pub(super) fn begin(self: &Arc<Self>) -> ActivityGuard {
        let mut requests = self.requests();
        requests.open += 1;
        requests.has_any = true;
        ActivityGuard(self.clone())
    }

    /// Whether the connection has received any request.
    pub(super) fn has_received_request(&self) -> bool {
        self.requests().has_any
    }

    /// Returns once the connection has been idle for `limit`.
    pub(super) async fn idle(&self, limit: Duration) {
        loop {
            let ConnectionRequests { open, ended, .. } = *self.requests();
            let left = match open {
                0 => limit.saturating_sub(ended.elapsed()),
                // Check again at the earliest time that the connection could be idle.
                _ => limit,
            };
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }

    /// Polls `rare` only after its own wake-ups, and not for each request. A connection has one such future.
    pub(super) async fn when_woken<T>(self: &Arc<Self>, rare: impl Future<Output = T>) -> T {
        let (mut rare, waker) = (pin!(rare), Waker::from(self.clone()));
        poll_fn(|context| {
            let mut requests = self.requests();
            if let Some(task) = &mut requests.task {
                task.clone_from(context.waker());
                return Poll::Pending;
            }
            requests.task = Some(context.waker().clone());
            drop(requests);
            rare.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

impl Wake for ConnectionActivity {
    fn wake(self: Arc<Self>) {
        let task = self.requests().task.take();
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// The guard of a request in flight.
#[derive(Debug)]
pub(super) struct ActivityGuard(Arc<ConnectionActivity>);

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let mut requests = self.0.requests();
        requests.open -= 1;
        if requests.open == 0 {
            requests.ended = Instant::now();
        }
    }
}

/// A response body that keeps its request in flight until the body is consumed.
pub(super) struct TrackedBody {
    body: Body,
    /// An HTTP/2 request's share of its connection's budget. The stream is reset if its data would exceed the budget.
    charge: Option<RequestCharge>,
    _call: ActivityGuard,
}

impl TrackedBody {
    pub(super) fn new(body: Body, charge: Option<RequestCharge>, call: ActivityGuard) -> Self {
        TrackedBody {
            body,
            charge,
            _call: call,
        }
    }
}

/// Response data that counts against its connection's budget until `h2` has written it.
struct UnsentData {
    data: Bytes,
    _reservation: BudgetReservation,
    /// The stream's state outlives its body until then.
    _charge: RequestCharge,
}

impl AsRef<[u8]> for UnsentData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = <Body as hyper::body::Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let (Some(charge), Some(Ok(frame))) = (&self.charge, &mut frame)
            && let Some(data) = frame.data_mut()
        {
            let _reservation = match charge.response(data.len()) {
                Ok(reservation) => reservation,
                Err(error) => return Poll::Ready(Some(Err(error.into()))),
            };
            *data = Bytes::from_owner(UnsentData {
                data: std::mem::take(data),
                _reservation,
                _charge: charge.clone(),
            });
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_rare_future_is_polled_only_after_its_own_wake_ups() {
        #[derive(Default)]
        struct WakeFlag(AtomicBool);
        impl Wake for WakeFlag {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (polls, saved) = (Cell::new(0), Cell::new(None::<Waker>));
        let rare = poll_fn(|context| {
            match polls.replace(polls.get() + 1) {
                0 => saved.set(Some(context.waker().clone())),
                1 => context.waker().wake_by_ref(),
                _ => return Poll::Ready(()),
            }
            Poll::Pending
        });
        let (calls, flag) = (ConnectionActivity::new(), Arc::new(WakeFlag::default()));
        let task = Waker::from(flag.clone());
        let mut waiting = pin!(calls.when_woken(rare));
        let mut poll = |waker: &Waker| waiting.as_mut().poll(&mut Context::from_waker(waker));
        assert!(poll(Waker::noop()).is_pending() && poll(&task).is_pending());
        assert_eq!(polls.get(), 1);
        saved.take().unwrap().wake();
        assert!(flag.0.swap(false, Ordering::Relaxed), "the latest waker");
        assert!(poll(&task).is_pending());
        assert!(flag.0.load(Ordering::Relaxed), "a wake-up during the poll");
        assert!(poll(&task).is_ready());
    }

    #[tokio::test]
    async fn a_request_that_ends_during_the_check_restarts_the_idle_time() {
        thread_local! {
            static ACCESSES_LEFT: Cell<i64> = const { Cell::new(-1) };
            static REQUEST: RefCell<Option<ActivityGuard>> = const { RefCell::new(None) };
        }
        caucus_sync::set_pause_hook(|_| {
            if ACCESSES_LEFT.replace(ACCESSES_LEFT.get() - 1) == 0 {
                drop(REQUEST.take());
            }
        });
        let limit = Duration::from_millis(20);
        for accesses in 0..3 {
            let calls = ConnectionActivity::new();
            REQUEST.set(Some(calls.begin()));
            sleep(limit).await;
            let begun = Instant::now();
            ACCESSES_LEFT.set(accesses);
            let idle = std::pin::pin!(calls.idle(limit));
            let polled = idle.poll(&mut Context::from_waker(Waker::noop()));
            ACCESSES_LEFT.set(-1);
            drop(REQUEST.take());
            assert!(polled.is_pending() || begun.elapsed() >= limit);
        }
    }

    #[tokio::test]
    async fn a_request_in_flight_keeps_the_connection_active() {
        let limit = Duration::from_millis(20);
        let calls = ConnectionActivity::new();
        calls.idle(limit).await;
        assert!(!calls.has_received_request());

        let (short, long) = (calls.begin(), calls.begin());
        drop(short);
        let has_ended = AtomicBool::new(false);
        let ending = async {
            sleep(3 * limit).await;
            has_ended.store(true, Ordering::Relaxed);
            drop(long);
        };
        let idle = async {
            calls.idle(limit).await;
            assert!(has_ended.load(Ordering::Relaxed));
        };
        tokio::join!(idle, ending);
        assert!(calls.has_received_request());
    }
}
