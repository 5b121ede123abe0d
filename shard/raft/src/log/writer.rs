//! The node's single log writer, which implements group commit across all groups.
//!
//! Appends, votes, truncations and purges of all groups share one queue. The writer drains the queue into one engine
//! batch, writes it, requests one sync, and then runs the callbacks. The next batch accumulates during the sync, so N
//! groups cost one fsync instead of N.

use std::io;
use std::sync::Arc;
use tokio::time::Instant;

use caucus_engine::{Engine, WriteBatch};
use caucus_peer::Batching;
use caucus_planted as planted;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::Log;
use crate::metrics;
use crate::stall::WaitClock;
use crate::types::TypeConfig;
use crate::wire;

/// The capacity of the writer's queue.
const QUEUE_OPS_MAX: usize = 8192;
/// The maximum number of operations in one batch.
const BATCH_OPS_MAX: usize = 1024;

/// One request to the writer. Its batch contains only that request's keys.
pub(super) struct LogOp {
    pub(super) log: Arc<Log>,
    pub(super) batch: WriteBatch,
    pub(super) kind: LogOpKind,
}

pub(super) enum LogOpKind {
    /// An append. The entries are already readable, and are durable when `done` runs.
    Append {
        last: wire::LogId,
        truncations: u64,
        done: IOFlushed<TypeConfig>,
    },
    /// A vote, which completes when it is durable.
    Vote(wire::Vote, oneshot::Sender<io::Result<()>>),
    /// A truncation or purge, which completes when it is written. The WAL orders it before all later writes.
    Written(oneshot::Sender<io::Result<()>>),
}

/// A handle to the writer's queue. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LogWriterHandle {
    queue: mpsc::Sender<LogOp>,
    /// The wait for the batch that is being written or synced.
    pub(crate) wait: Arc<WaitClock>,
}

impl LogWriterHandle {
    /// Starts the writer; it ends when the last clone is dropped and the queue is empty.
    pub(crate) fn start(engine: Arc<dyn Engine>) -> (LogWriterHandle, tokio::task::JoinHandle<()>) {
        let (queue, ops) = mpsc::channel(QUEUE_OPS_MAX);
        let wait = Arc::<WaitClock>::default();
        let task = tokio::spawn(run(engine, ops, wait.clone()));
        (LogWriterHandle { queue, wait }, task)
    }

    pub(super) async fn push(&self, op: LogOp) -> io::Result<()> {
        self.queue.send(op).await.map_err(|_| stopped())
    }
}

pub(crate) fn stopped() -> io::Error {
    io::Error::other("the log writer has stopped")
}

/// Waits until all logged writes before this call are durable.
pub(crate) async fn synced(engine: &dyn Engine) -> Result<(), caucus_engine::Error> {
    let (sender, synced) = oneshot::channel();
    // The caller may have stopped waiting.
    engine.sync(Box::new(move |result| _ = sender.send(result)));
    synced.await.unwrap_or(Err(caucus_engine::Error::Closed))
}

async fn run(engine: Arc<dyn Engine>, mut queue: mpsc::Receiver<LogOp>, wait: Arc<WaitClock>) {
    let meters = metrics::LogWriter::new();
    let mut ops = Vec::with_capacity(BATCH_OPS_MAX);
    let mut batching = Batching::default();
    while queue.recv_many(&mut ops, BATCH_OPS_MAX).await > 0 {
        batching.collect().await;
        while ops.len() < BATCH_OPS_MAX
            && let Ok(op) = queue.try_recv()
        {
            ops.push(op);
        }
        batching.record(ops.len());
        refuse_broken(&mut ops);
        if ops.is_empty() {
            continue;
        }
        wait.set(true);
        write_batch(engine.as_ref(), &mut ops, &meters).await;
        wait.set(false);
    }
}

/// Writes and syncs the operations, and completes all of them.
async fn write_batch(engine: &dyn Engine, ops: &mut Vec<LogOp>, meters: &metrics::LogWriter) {
    let started = Instant::now();
    let mut batch = WriteBatch::new();
    for op in ops.iter_mut() {
        batch.append(std::mem::take(&mut op.batch));
    }
    meters.batch(ops.len(), batch.size_bytes());
    let wrote = match planted::fails(planted::LOG_WRITING) {
        true => Err(caucus_engine::Error::Closed),
        false => engine.write(batch.essential()),
    };
    if let Err(error) = wrote {
        tracing::error!(%error, "failed to write the Raft log");
        // None of these logs may continue, because later writes would follow a gap.
        ops.iter().for_each(|op| op.log.set_broken(&error));
        ops.drain(..).for_each(|op| op.fail(&error));
        return;
    }
    let waiting = written(ops.drain(..));
    if waiting.is_empty() {
        return;
    }
    planted::at(planted::LOG_WRITTEN);
    let result = synced(engine).await;
    meters.synced(started.elapsed());
    planted::at(planted::LOG_SYNCED);
    match result {
        Ok(()) => waiting.into_iter().for_each(LogOp::succeed),
        Err(error) => {
            tracing::error!(%error, "failed to sync the Raft log");
            waiting.into_iter().for_each(|op| op.fail(&error));
        }
    }
}

/// Fails the operations of logs that have lost a write.
fn refuse_broken(ops: &mut Vec<LogOp>) {
    if ops.iter().all(|op| op.log.broken().is_none()) {
        return;
    }
    for op in std::mem::take(ops) {
        match op.log.broken().cloned() {
            Some(error) => op.fail(&error),
            None => ops.push(op),
        }
    }
}

/// Completes the operations that need no sync, and returns the others.
fn written(ops: impl Iterator<Item = LogOp>) -> Vec<LogOp> {
    let mut waiting = Vec::new();
    for op in ops {
        // The planted bugs complete an operation as if it were durable, without updating the synced mark.
        let needs_sync = match &op.kind {
            LogOpKind::Append { last, .. } => {
                op.log.set_written(last.index);
                !planted::is(planted::APPEND_NOT_SYNCED)
            }
            LogOpKind::Vote(..) => !planted::is(planted::VOTE_NOT_SYNCED),
            LogOpKind::Written(_) => false,
        };
        match needs_sync {
            true => waiting.push(op),
            false => op.complete(Ok(())),
        }
    }
    waiting
}

impl LogOp {
    fn succeed(self) {
        match &self.kind {
            LogOpKind::Append {
                last, truncations, ..
            } => self.log.set_durable(*last, *truncations),
            LogOpKind::Vote(vote, _) => self.log.lock().durable.vote = Some(*vote),
            LogOpKind::Written(_) => {}
        }
        self.complete(Ok(()));
    }

    fn fail(self, error: &caucus_engine::Error) {
        self.log.stop.note_storage(error);
        self.complete(Err(io::Error::other(error.clone())));
    }

    fn complete(self, result: io::Result<()>) {
        match self.kind {
            LogOpKind::Append { done, .. } => done.io_completed(result),
            // The caller's group may have stopped.
            LogOpKind::Vote(_, done) | LogOpKind::Written(done) => _ = done.send(result),
        }
    }
}
