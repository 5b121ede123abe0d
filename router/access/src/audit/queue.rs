//! The queue between requests and the audit file.
//!
//! A change waits for a confirmation, which is queued behind all earlier lines. The lines of changes are therefore bounded
//! by the requests in flight, and are never dropped. Denials have a limit of their own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::denials::{ACTION_LIMITS, DENIAL_LIMITS, DenialBudget, DenialSource};

/// The maximum number of denials that wait to be written.
const DENIALS_MAX: usize = 10_000;
/// The maximum number of requests that one append serves.
const BATCH_MAX: usize = 1000;
/// An idle or failing log is probed at this interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// An append that takes longer counts as a failure until it completes.
const STALL_AFTER: Duration = Duration::from_secs(3);

/// The sending side of the audit log.
#[derive(Debug, Clone)]
pub struct Audit {
    requests: mpsc::UnboundedSender<QueueRequest>,
    state: Arc<QueueState>,
}

#[derive(Debug)]
struct QueueState {
    is_failing: AtomicBool,
    denials: Arc<Semaphore>,
    /// The budgets of denials and of recorded actions. Many sessions must not hide a denial.
    budgets: Mutex<[DenialBudget; 2]>,
    /// The number of denials that exceeded the budget or found the queue full, and that no line reports yet.
    dropped_denials: AtomicU64,
}

enum QueueRequest {
    /// A line. A denial holds its permit until it is written.
    Line(String, Option<OwnedSemaphorePermit>),
    /// Receives a message if the next append succeeds, and is dropped otherwise.
    Confirm(oneshot::Sender<()>),
}

impl Audit {
    /// Creates the sender, and the writer, which ends after the last sender.
    ///
    /// `append` may block. It receives whole lines, or no bytes for a probe, and succeeds only if all lines so far are
    /// written and more lines will fit. It keeps the lines that it fails to write. `on_change` receives the cause when the
    /// log begins to fail, and `None` when it recovers.
    pub fn new(
        append: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
        on_change: impl Fn(Option<String>) + Send + Sync + 'static,
    ) -> (Audit, impl Future<Output = ()> + Send + 'static) {
        let (requests, received) = mpsc::unbounded_channel();
        let state = Arc::new(QueueState {
            is_failing: AtomicBool::new(false),
            denials: Arc::new(Semaphore::new(DENIALS_MAX)),
            budgets: Mutex::new([DENIAL_LIMITS, ACTION_LIMITS].map(DenialBudget::new)),
            dropped_denials: AtomicU64::new(0),
        });
        let shared = state.clone();
        let set_failure = move |cause: Option<String>| {
            if shared.is_failing.swap(cause.is_some(), Ordering::Relaxed) != cause.is_some() {
                on_change(cause);
            }
        };
        (
            Audit { requests, state },
            write(received, append, set_failure),
        )
    }

    /// Succeeds if an append that starts after this call succeeds in time.
    pub(super) fn confirm(&self, deadline: Instant) -> BoxFuture<'_, Result<(), ()>> {
        Box::pin(async move {
            if self.state.is_failing.load(Ordering::Relaxed) {
                return Err(());
            }
            let (sender, confirmed) = oneshot::channel();
            self.requests
                .send(QueueRequest::Confirm(sender))
                .map_err(drop)?;
            timeout_at(deadline, confirmed)
                .await
                .map_err(drop)?
                .map_err(drop)
        })
    }

    /// Returns whether all lines so far are written before the deadline.
    pub async fn flush(&self, deadline: Instant) -> bool {
        self.confirm(deadline).await.is_ok()
    }

    /// Queues the line of a confirmed change.
    pub(super) fn push_change(&self, line: Value) {
        self.push(line, None);
    }

    /// Returns whether the line of a denial fits its source's budget, and counts it as dropped otherwise.
    pub(super) fn admit_denial(&self, source: DenialSource, line: &Value) -> bool {
        let bytes = line.to_string().len();
        let mut budgets = self
            .state
            .budgets
            .lock()
            .expect("the mutex is not poisoned");
        let budget = &mut budgets[usize::from(line["result"] == "done")];
        let fits = budget.admit(source, bytes, Instant::now());
        if !fits {
            self.state.dropped_denials.fetch_add(1, Ordering::Relaxed);
        }
        fits
    }

    /// Queues the line of a denial. If the queue is full, this waits for a working log, and only counts the line otherwise.
    pub(super) async fn push_denial(&self, line: Value) {
        let denials = self.state.denials.clone();
        let permit = match self.state.is_failing.load(Ordering::Relaxed) {
            true => denials.try_acquire_owned().ok(),
            false => timeout(STALL_AFTER, denials.acquire_owned())
                .await
                .ok()
                .and_then(Result::ok),
        };
        match permit {
            Some(_) => self.push(line, permit),
            None => _ = self.state.dropped_denials.fetch_add(1, Ordering::Relaxed),
        }
    }

    fn push(&self, mut line: Value, permit: Option<OwnedSemaphorePermit>) {
        let dropped = self.state.dropped_denials.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            line["dropped_denials"] = dropped.into();
        }
        // The receiver is closed only when the node is shutting down.
        _ = self
            .requests
            .send(QueueRequest::Line(format!("{line}\n"), permit));
    }
}

async fn write(
    mut received: mpsc::UnboundedReceiver<QueueRequest>,
    mut append: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    set_failure: impl Fn(Option<String>),
) {
    let (mut batch, mut unwritten_denials) = (Vec::new(), Vec::new());
    let mut is_open = true;
    while is_open {
        is_open = timeout(PROBE_INTERVAL, received.recv_many(&mut batch, BATCH_MAX)).await != Ok(0);
        let (mut text, mut waiting) = (String::new(), Vec::new());
        for request in batch.drain(..) {
            match request {
                QueueRequest::Line(line, permit) => {
                    text += &line;
                    unwritten_denials.extend(permit);
                }
                QueueRequest::Confirm(sender) => waiting.push(sender),
            }
        }
        let mut appending = spawn_blocking(move || (append(text.as_bytes()), append));
        let ended = match timeout(STALL_AFTER, &mut appending).await {
            Ok(ended) => ended,
            Err(_) => {
                set_failure(Some(format!(
                    "a write has not completed within {STALL_AFTER:?}"
                )));
                waiting.clear();
                appending.await
            }
        };
        let Ok((appended, kept)) = ended else {
            return set_failure(Some("the writer has stopped".to_owned()));
        };
        append = kept;
        set_failure(appended.as_ref().err().map(ToString::to_string));
        if appended.is_ok() {
            unwritten_denials.clear();
            waiting.into_iter().for_each(|sender| _ = sender.send(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A log that fails while it is full.
    #[derive(Default)]
    struct Disk {
        is_full: AtomicBool,
        text: Mutex<Vec<u8>>,
    }

    fn start(disk: &Arc<Disk>) -> (Audit, mpsc::UnboundedReceiver<Option<String>>) {
        let (disk, (sender, changes)) = (disk.clone(), mpsc::unbounded_channel());
        let append = move |text: &[u8]| {
            disk.text.lock().unwrap().extend(text);
            match disk.is_full.load(Ordering::Relaxed) {
                true => Err(io::Error::other("full")),
                false => Ok(()),
            }
        };
        let (audit, writing) = Audit::new(append, move |cause| _ = sender.send(cause));
        tokio::spawn(writing);
        (audit, changes)
    }

    fn deadline() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_change_after_a_failure_is_refused_and_an_idle_log_recovers() {
        let disk = Arc::default();
        let (audit, mut changes) = start(&disk);
        assert_eq!(audit.confirm(deadline()).await, Ok(()));
        disk.is_full.store(true, Ordering::Relaxed);
        assert_eq!(audit.confirm(deadline()).await, Err(()));
        assert_eq!(changes.recv().await, Some(Some("full".to_owned())));
        disk.is_full.store(false, Ordering::Relaxed);
        assert_eq!(changes.recv().await, Some(None));
        assert_eq!(audit.confirm(deadline()).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn denials_beyond_the_limit_are_counted_while_the_log_fails() {
        let disk: Arc<Disk> = Arc::default();
        disk.is_full.store(true, Ordering::Relaxed);
        let (audit, mut changes) = start(&disk);
        changes.recv().await;
        for _ in 0..DENIALS_MAX + 2 {
            audit.push_denial(json!({})).await;
        }
        disk.is_full.store(false, Ordering::Relaxed);
        assert_eq!(changes.recv().await, Some(None));
        audit.push_change(json!({}));
        assert_eq!(audit.confirm(deadline()).await, Ok(()));
        let expected = "{}\n".repeat(DENIALS_MAX) + "{\"dropped_denials\":2}\n";
        assert!(*disk.text.lock().unwrap() == expected.as_bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn the_budget_of_sessions_holds_a_redeployment_every_ten_minutes() {
        let (audit, _writing) = Audit::new(|_: &[u8]| Ok(()), |_| ());
        let line = json!({
            "time": "2026-12-21T09:30:00.125Z",
            "user": "payments-production",
            "from": "[fd00:1234:5678:9abc::1234]:50312",
            "did": "close_session",
            "about": u64::MAX.to_string(),
            "result": "done",
        });
        let admit = |user: &str| audit.admit_denial(DenialSource::User(user.to_owned()), &line);
        for _ in 0..2 {
            // Each of 10,000 clients closes one session and opens another.
            assert!((0..20_000).all(|_| admit("ann")));
            assert!(!(0..10_000).all(|_| admit("ann")));
            assert!(admit("bob"));
            tokio::time::advance(Duration::from_secs(600)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_append_counts_as_a_failure_until_it_completes() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (sender, mut changes) = mpsc::unbounded_channel();
        let append = move |_: &[u8]| {
            _ = released.recv();
            Ok(())
        };
        let (audit, writing) = Audit::new(append, move |cause| _ = sender.send(cause));
        tokio::spawn(writing);
        // The paused clock does not advance by itself during a blocking task.
        while changes.is_empty() {
            tokio::time::advance(PROBE_INTERVAL).await;
        }
        assert!(changes.recv().await.unwrap().is_some());
        assert_eq!(audit.confirm(deadline()).await, Err(()));
        drop(release);
        assert_eq!(changes.recv().await, Some(None));
    }
}
