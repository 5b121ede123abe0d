//! One run of a case, which cancels its operation at one await point.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use caucus_raft::Host;
use tokio::time::{sleep, timeout};

use crate::records::StoredRecords;

/// The time within which the cluster executes a few sequential requests.
pub const SETTLE: Duration = Duration::from_millis(100);
/// The time after which an operation that does not end, such as a stream, is dropped.
const OPERATION_LIMIT: Duration = Duration::from_secs(2);
/// A pause in which the links send their queued requests.
const SEND_PAUSE: Duration = Duration::from_millis(1);

/// The failure of a case.
#[derive(Debug)]
pub struct TrialError(pub String);

impl<E: std::error::Error> From<E> for TrialError {
    fn from(error: E) -> TrialError {
        TrialError(error.to_string())
    }
}

/// The result of a case, or of one of its steps.
pub type TrialResult<T = ()> = Result<T, TrialError>;

/// One run of a case.
pub struct CancellationTrial {
    /// A unique name, which every key of the case must contain.
    pub name: String,
    /// The number of the `Pending` after which the operation is dropped, or 0 to let it complete.
    pub point: usize,
    /// Whether the queued requests of the operation are sent before it is dropped.
    pub(crate) sends_first: bool,
    pub(crate) nodes: Vec<Arc<Host>>,
    /// The records before the operation.
    pub(crate) before: OnceLock<StoredRecords>,
    pub(crate) has_reached_point: AtomicBool,
}

impl CancellationTrial {
    /// Waits for [`SETTLE`], and then runs the operation. Returns `None` if the operation was dropped. An operation that
    /// is passed by reference is only suspended, as on a frozen node.
    pub async fn abandon<F: Future>(&self, operation: F) -> Option<F::Output> {
        sleep(SETTLE).await;
        let is_first = self.before.set(self.records()).is_ok();
        assert!(is_first, "a case abandons one operation");
        let (mut operation, mut passed) = (Box::pin(operation), 0);
        let counting = poll_fn(|context| {
            if let Poll::Ready(output) = operation.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            passed += 1;
            if passed != self.point {
                return Poll::Pending;
            }
            self.has_reached_point.store(true, Ordering::Relaxed);
            Poll::Ready(None)
        });
        if let Some(output) = timeout(OPERATION_LIMIT, counting).await.ok().flatten() {
            return Some(output);
        }
        if self.sends_first {
            sleep(SEND_PAUSE).await;
        }
        None
    }

    pub(crate) fn records(&self) -> StoredRecords {
        StoredRecords::read(&self.nodes, &self.name)
    }
}
