//! Forgets confirmed decisions in batches, so that many share one log entry.

use std::sync::Mutex;
use std::time::Duration;

use caucus_api::WriteAction;
use caucus_api::shard::{Forget, RequestId, Write};
use tokio::time::{Instant, sleep};

use super::TxnCoordinator;
use super::attempt::END_WAIT;

/// The time for which decisions accumulate before a batch is proposed.
const PAUSE: Duration = Duration::from_millis(20);

/// One group's decisions that are waiting to be forgotten; at most as many as its state holds.
#[derive(Debug, Default)]
pub(super) struct Forgetting(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    attempts: Vec<u64>,
    is_running: bool,
}

impl Forgetting {
    /// Adds a decision. Returns whether the caller must start the batching task.
    fn add(&self, attempt: u64) -> bool {
        let mut state = self.0.lock().expect("the mutex is not poisoned");
        state.attempts.push(attempt);
        !std::mem::replace(&mut state.is_running, true)
    }

    /// Takes the queued decisions. An empty result marks the batching task as stopped.
    fn take(&self) -> Vec<u64> {
        let mut state = self.0.lock().expect("the mutex is not poisoned");
        state.is_running = !state.attempts.is_empty();
        std::mem::take(&mut state.attempts)
    }
}

impl TxnCoordinator {
    /// Forgets a decision in the background, because the last commit may have used up the deadline. If that fails,
    /// recovery contacts the participants again.
    pub(super) fn forget(&self, attempt: u64) {
        let this = self.clone();
        if !self.settles() {
            // An older release forgets one decision at a time.
            tokio::spawn(async move { this.forget_now(attempt, Vec::new()).await });
            return;
        }
        if !self.parts.forgetting.add(attempt) {
            return;
        }
        tokio::spawn(async move {
            loop {
                sleep(PAUSE).await;
                let mut attempts = this.parts.forgetting.take();
                let Some(attempt) = attempts.pop() else {
                    return;
                };
                this.forget_now(attempt, attempts).await;
            }
        });
    }

    pub(super) async fn forget_now(&self, attempt: u64, others: Vec<u64>) {
        let forget = Write {
            id: Some(RequestId::default()),
            action: Some(WriteAction::Forget(Forget { attempt, others })),
            ..Write::default()
        };
        _ = self.propose_step(forget, Instant::now() + END_WAIT).await;
    }
}
