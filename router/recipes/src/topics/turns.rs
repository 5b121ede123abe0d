//! A router's updates of one consumer share a turn: one latch entry, one read under it, and one write (router/protocols/latches.md).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, CombinedTxn, LatchedUpdate};
use caucus_router::{Outcome, Reason};
use caucus_sync::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Error;
use super::consumer::{Consumer, FetchedRange, key, read_state, state_reads, write_txn};
use super::view::TopicView;

/// The maximum number of requests in one turn.
const BATCH_MAX: usize = 256;
/// A write admits no more requests after this time. Near a quota, each admission takes a read.
const ADMISSION_TIME_MAX: Duration = Duration::from_millis(100);
/// A full quota refuses no fetch that leaves a consumer with at most this many ranges.
const QUOTA_FREE_RANGES_MAX: usize = 64;
/// A request waits this long past its deadline for the store's error, which names the cause.
const ERROR_GRACE: Duration = Duration::from_millis(10);

/// The effect of a request on a consumer.
pub(super) enum ConsumerChange {
    /// Nothing needs to be written.
    Unchanged,
    Moved,
    Fetched(Box<(FetchedRange, TopicView)>),
}

type ConsumerResult = Result<(Consumer, ConsumerChange), Error>;
type ChangeFn = dyn Fn(&mut Consumer, TopicView) -> Result<ConsumerChange, Error> + Send + Sync;
/// The consumer's key, and whether the requests may latch it.
type ConsumerQueueId = (Bytes, bool);

/// The requests that wait for a turn. A queue exists while its task runs, and the requests in flight bound its length.
#[derive(Default)]
struct ConsumerQueues(Mutex<BTreeMap<ConsumerQueueId, VecDeque<QueuedChange>>>);

struct QueuedChange {
    caller: Accessor,
    change: Box<ChangeFn>,
    deadline: Instant,
    /// The error that the request takes at its deadline. No later write includes the request.
    timeout_error: Arc<Mutex<Option<Error>>>,
    reply: oneshot::Sender<ConsumerResult>,
}

impl QueuedChange {
    fn apply(&self, stored: &Consumer, view: TopicView) -> ConsumerResult {
        let mut consumer = stored.clone();
        // Only the request that skips a gap reports it.
        consumer.skipped = 0;
        let change = (self.change)(&mut consumer, view)?;
        Ok((consumer, change))
    }

    /// Returns `false` if the request has ended.
    fn set_timeout_error(&self, error: Error) -> bool {
        let mut slot = lock(&self.timeout_error);
        *slot = slot.take().and(Some(error));
        slot.is_some() && !self.reply.is_closed()
    }

    fn finish(self, mut result: ConsumerResult, view: TopicView) {
        if let Ok((consumer, _)) = &mut result {
            consumer.skip_to(view.retention.first);
        }
        self.respond(result);
    }

    fn respond(self, result: ConsumerResult) {
        // A cancelled request needs no response.
        drop(self.reply.send(result));
    }
}

/// Updates a consumer. `change` receives the state after the router's earlier requests, and may run several times.
pub(super) async fn modify(
    accessor: &Accessor,
    (topic, name): (&str, &str),
    deadline: Instant,
    change: impl Fn(&mut Consumer, TopicView) -> Result<ConsumerChange, Error> + Send + Sync + 'static,
) -> ConsumerResult {
    accessor
        .admit_shared_read(state_reads(topic, name), deadline)
        .await?;
    let (reply, response) = oneshot::channel();
    let timeout_error = Arc::new(Mutex::new(Some(timed_out(Outcome::NotApplied))));
    let request = QueuedChange {
        caller: accessor.clone(),
        change: Box::new(change),
        deadline,
        timeout_error: timeout_error.clone(),
        reply,
    };
    enqueue(accessor, topic, name, request);
    if let Ok(Ok(result)) = timeout_at(deadline + ERROR_GRACE, response).await {
        return result;
    }
    let error = lock(&timeout_error).take();
    Err(error.unwrap_or_else(|| timed_out(Outcome::Unknown)))
}

fn enqueue(accessor: &Accessor, topic: &str, name: &str, request: QueuedChange) {
    let key = key(topic, name);
    let id = (key.clone(), accessor.may_latch(&key));
    let mut queues = lock(&accessor.extension::<ConsumerQueues>().0);
    if let Some(queue) = queues.get_mut(&id) {
        if queue.len() == queue.capacity() {
            queue.retain(|it| !it.reply.is_closed());
        }
        queue.push_back(request);
        return;
    }
    queues.insert(id.clone(), VecDeque::from([request]));
    drop(queues);
    let turns = ConsumerTurns {
        system: accessor.as_system(),
        topic: topic.to_owned(),
        name: name.to_owned(),
        id,
        batch: Vec::new(),
    };
    tokio::spawn(turns.run());
}

/// The task that serves one queue, so that a cancelled request cannot interrupt the write of others.
struct ConsumerTurns {
    system: Accessor,
    topic: String,
    name: String,
    id: ConsumerQueueId,
    batch: Vec<QueuedChange>,
}

impl Drop for ConsumerTurns {
    /// A panic ends only the task. A queue without a task would block the consumer until the node restarts.
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(mut queues) = self.system.extension::<ConsumerQueues>().0.lock()
        {
            queues.remove(&self.id);
        }
    }
}

impl ConsumerTurns {
    async fn run(mut self) {
        let mut turn: Option<(LatchedUpdate, Instant)> = None;
        while let Some(deadline) = self.fill_batch() {
            let (update, until) = turn.get_or_insert_with(|| {
                (
                    self.batch[0].caller.update_of(&self.id.0, deadline),
                    deadline,
                )
            });
            if !update.next_attempt().await {
                self.fail_until(*until, &Error::Contended);
                turn = None;
            } else if let Err(error) = self.attempt(update, deadline).await {
                self.fail_until(deadline, &error);
            }
            if self.batch.is_empty() {
                turn = None;
            }
        }
    }

    /// Adds waiting requests to the batch, and returns its latest deadline. Removes the queue if no request remains.
    fn fill_batch(&mut self) -> Option<Instant> {
        self.batch.retain(|it| !it.reply.is_closed());
        let mut queues = lock(&self.system.extension::<ConsumerQueues>().0);
        let queue = queues.get_mut(&self.id)?;
        let room = BATCH_MAX - self.batch.len();
        let waiting = std::iter::from_fn(|| queue.pop_front());
        self.batch
            .extend(waiting.filter(|it| !it.reply.is_closed()).take(room));
        if self.batch.is_empty() {
            queues.remove(&self.id);
        }
        self.batch.iter().map(|it| it.deadline).max()
    }

    /// Returns requests to the front of the queue, in their order.
    fn requeue(&self, requests: std::vec::IntoIter<QueuedChange>) {
        let mut queues = lock(&self.system.extension::<ConsumerQueues>().0);
        let queue = queues.entry(self.id.clone()).or_default();
        for request in requests.rev() {
            queue.push_front(request);
        }
    }

    /// Fails the requests of the batch whose deadline is at most `until`.
    fn fail_until(&mut self, until: Instant, error: &Error) {
        for request in std::mem::take(&mut self.batch) {
            match request.deadline <= until {
                true => request.respond(Err(error.clone())),
                false => self.batch.push(request),
            }
        }
    }

    /// Leaves the requests that need another attempt in the batch.
    async fn attempt(
        &mut self,
        update: &mut LatchedUpdate,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (stored, revision, view) =
            read_state(&self.system, &self.topic, &self.name, deadline).await?;
        for request in std::mem::take(&mut self.batch) {
            let result = request.apply(&stored, view);
            if written(&result).is_none() {
                request.finish(result, view);
            } else if request.set_timeout_error(Error::Contended) {
                self.batch.push(request);
            }
        }
        let may_write = tokio::select! {
            biased;
            () = all_ended(&mut self.batch) => false,
            may_write = update.may_write() => may_write,
        };
        match may_write {
            true => self.write(stored, revision, view, deadline).await,
            false => Ok(()),
        }
    }

    /// Applies the batch in arrival order, and responds once the result is stored.
    async fn write(
        &mut self,
        mut state: Consumer,
        revision: u64,
        view: TopicView,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (mut combined, mut results) = (CombinedTxn::default(), Vec::new());
        let mut waiting = std::mem::take(&mut self.batch).into_iter();
        let admit_until = Instant::now() + ADMISSION_TIME_MAX;
        while (results.is_empty() || Instant::now() < admit_until)
            && let Some(request) = waiting.next()
        {
            let result = request.apply(&state, view);
            if let Some(consumer) = written(&result) {
                if !request.set_timeout_error(timed_out(Outcome::Unknown)) {
                    continue;
                }
                let txn = write_txn(&self.topic, &self.name, consumer, revision);
                let is_fetch = matches!(result, Ok((_, ConsumerChange::Fetched(_))));
                let caller = match is_fetch && consumer.ranges.len() > QUOTA_FREE_RANGES_MAX {
                    true => request.caller.clone(),
                    false => request.caller.exempt_from_quotas(),
                };
                let admitted = combined.supersede(&caller, txn, request.deadline).await;
                if let Err(error) = admitted {
                    request.respond(Err(error.into()));
                    continue;
                }
                state.clone_from(consumer);
            }
            self.batch.push(request);
            results.push(result);
        }
        self.requeue(waiting);
        if combined.commit(deadline).await? {
            for (request, result) in self.batch.drain(..).zip(results) {
                request.finish(result, view);
            }
        }
        self.batch
            .retain(|it| it.set_timeout_error(Error::Contended));
        Ok(())
    }
}

/// Returns the state that must be stored before the result is valid.
fn written(result: &ConsumerResult) -> Option<&Consumer> {
    match result {
        Ok((consumer, ConsumerChange::Moved | ConsumerChange::Fetched(_))) => Some(consumer),
        Ok((_, ConsumerChange::Unchanged)) | Err(_) => None,
    }
}

async fn all_ended(batch: &mut [QueuedChange]) {
    for request in batch {
        request.reply.closed().await;
    }
}

fn timed_out(outcome: Outcome) -> Error {
    let reason = Reason::Unavailable("the update of the consumer timed out".to_owned());
    Error::Store(caucus_router::Error { reason, outcome })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}
