//! Detects idle connections: those that have had no request in flight for some time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{BudgetReservation, RequestCharge};
use caucus_sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use hyper::body::{Frame, SizeHint};
use tokio::time::{Instant, sleep};

use super::reply::Body;

/// Tracks the requests in flight on one connection.
#[derive(Debug)]
pub(super) struct ConnectionActivity {
    since: Instant,
    open: AtomicUsize,
    has_any: AtomicBool,
    /// The time at which the last request ended, in milliseconds after `since`.
    ended: AtomicU64,
}

impl ConnectionActivity {
    pub(super) fn new() -> Arc<ConnectionActivity> {
        Arc::new(ConnectionActivity {
            since: Instant::now(),
            open: AtomicUsize::new(0),
            has_any: AtomicBool::new(false),
            ended: AtomicU64::new(0),
        })
    }

    /// Counts a request as in flight until the returned guard is dropped.
    pub(super) fn begin(self: &Arc<Self>) -> ActivityGuard {
        self.open.fetch_add(1, Ordering::Relaxed);
        if !self.has_any.load(Ordering::Relaxed) {
            self.has_any.store(true, Ordering::Relaxed);
        }
        ActivityGuard(self.clone())
    }

    /// Whether the connection has received any request.
    pub(super) fn has_received_request(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// Returns once the connection has been idle for `limit`.
    pub(super) async fn idle(&self, limit: Duration) {
        loop {
            let ended = Duration::from_millis(self.ended.load(Ordering::Acquire));
            let left = match self.open.load(Ordering::Acquire) {
                0 => limit.saturating_sub(self.since.elapsed().saturating_sub(ended)),
                // Check again at the earliest time that the connection could be idle.
                _ => limit,
            };
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }
}

/// The guard of a request in flight.
#[derive(Debug)]
pub(super) struct ActivityGuard(Arc<ConnectionActivity>);

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let now = self.0.since.elapsed().as_millis();
        self.0.ended.store(now as u64, Ordering::Release);
        self.0.open.fetch_sub(1, Ordering::Release);
    }
}

/// A response body that keeps its request in flight until the body is consumed.
pub(super) struct TrackedBody {
    pub(super) body: Body,
    /// An HTTP/2 request's share of its connection's budget. The stream is reset if its data would exceed the budget.
    pub(super) charge: Option<RequestCharge>,
    pub(super) _call: ActivityGuard,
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
    use super::*;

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
