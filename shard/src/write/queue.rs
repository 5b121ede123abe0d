//! The queue of a sequencer: one FIFO lane for liveness writes, and one for all others.

use std::sync::Arc;

use caucus_api::Failure;
use caucus_api::shard::Write;
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_state::ReplicaView;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::job::WriteJob;
use super::release::{deleted_key, is_leased};
use crate::queue_load::QueueLoad;

/// The number of waiting writes from which a group looks for releases and for abandoned writes.
pub(crate) const BACKLOG_WRITES_MIN: usize = 64;

/// The sending side of a [`WriteQueue`].
#[derive(Clone)]
pub(crate) struct WriteSender {
    ordinary: mpsc::Sender<WriteJob>,
    liveness: mpsc::Sender<WriteJob>,
    load: Arc<QueueLoad>,
}

impl WriteSender {
    pub(crate) fn lane(&self, job: &WriteJob) -> &mpsc::Sender<WriteJob> {
        match job.is_liveness {
            true => &self.liveness,
            false => &self.ordinary,
        }
    }

    /// Returns the number of queued writes.
    pub(crate) fn queued(&self) -> usize {
        let used = |lane: &mpsc::Sender<WriteJob>| lane.max_capacity() - lane.capacity();
        used(&self.ordinary) + used(&self.liveness)
    }

    /// Whether a new write uses the liveness lane.
    pub(crate) fn has_priority(&self, write: &Write, view: &ReplicaView) -> bool {
        write.is_liveness()
            || deleted_key(write).is_some_and(|key| {
                self.queued() >= BACKLOG_WRITES_MIN && is_leased(view, &key, write.rules_version)
            })
    }

    /// Refuses a new write if the queue is too long for its deadline.
    pub(crate) fn admit(&self, write: &Write, deadline: Instant) -> Result<(), Failure> {
        match self.load.is_overloaded() && write.is_sheddable() {
            true => self.load.admit(self.queued(), deadline),
            false => Ok(()),
        }
    }
}

/// The writes that wait for a batch. The lanes alternate while both have writes.
pub(crate) struct WriteQueue {
    ordinary: mpsc::Receiver<WriteJob>,
    liveness: mpsc::Receiver<WriteJob>,
    follows_liveness: bool,
    pub(crate) load: Arc<QueueLoad>,
}

impl WriteQueue {
    /// Creates a queue whose lanes each hold `capacity` writes.
    pub(crate) fn new(capacity: usize) -> (WriteSender, WriteQueue) {
        let (ordinary, liveness) = (mpsc::channel(capacity), mpsc::channel(capacity));
        let load = Arc::new(QueueLoad::new(RequestQueue::Write));
        let sender = WriteSender {
            ordinary: ordinary.0,
            liveness: liveness.0,
            load: load.clone(),
        };
        let queue = WriteQueue {
            ordinary: ordinary.1,
            liveness: liveness.1,
            follows_liveness: false,
            load,
        };
        (sender, queue)
    }

    /// Returns the number of queued writes.
    pub(crate) fn queued(&self) -> usize {
        self.ordinary.len() + self.liveness.len()
    }

    /// Waits for a write, which may have expired. Returns `None` if the queue is closed. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> Option<WriteJob> {
        let (first, second) = self.lanes();
        let job = tokio::select! {
            biased;
            job = first.recv() => job,
            job = second.recv() => job,
        }?;
        self.follows_liveness = job.is_liveness;
        Some(job)
    }

    /// Takes a write without waiting. Expired writes fail, so that they use no place in a batch.
    pub(crate) fn try_recv(&mut self, now: Instant) -> Option<WriteJob> {
        loop {
            let (first, second) = self.lanes();
            let job = first.try_recv().or_else(|_| second.try_recv()).ok()?;
            if now < job.deadline {
                self.follows_liveness = job.is_liveness;
                return Some(job);
            }
            self.expire(job);
        }
    }

    /// Fails the expired writes of a gathered batch, and records the delay of the others.
    pub(crate) fn close_batch(&self, jobs: &mut Vec<WriteJob>) {
        let now = Instant::now();
        for job in jobs.extract_if(.., |job| job.deadline <= now) {
            self.expire(job);
        }
        let unblocked = jobs.iter().filter(|job| job.queue_place.is_none());
        if let Some(oldest) = unblocked.map(|job| job.caller.arrived).min() {
            RequestQueue::Write.record_delay(now - oldest);
        }
    }

    fn expire(&self, job: WriteJob) {
        // The wait for a lock is not load.
        if job.queue_place.is_none() {
            RequestQueue::Write.count_shed(ShedCause::Expired);
            self.load.missed(job.timeout());
        }
        job.caller.fail(Failure::Deadline { unknown: false });
    }

    fn lanes(&mut self) -> (&mut mpsc::Receiver<WriteJob>, &mut mpsc::Receiver<WriteJob>) {
        match self.follows_liveness {
            true => (&mut self.ordinary, &mut self.liveness),
            false => (&mut self.liveness, &mut self.ordinary),
        }
    }
}
