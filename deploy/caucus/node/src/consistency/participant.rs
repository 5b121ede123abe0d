//! A voter's part in a check: its snapshot, its digest, and its quarantine.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::consistency_check::Outcome;
use caucus_api::placement::consistency_response::State;
use caucus_api::placement::{ConsistencyRequest, ConsistencyResponse};
use caucus_engine::Error;
use caucus_engine::keys::StorageId;
use caucus_metrics::BackgroundTask;
use caucus_raft::{Checkpoint, Group, ProtectionCause, run_blocking};
use caucus_ring::GroupId;
use caucus_shard::StateDigest;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{Checker, HASHED, lock};

/// Part of every basis. Raise the number with every change to what is hashed.
const METHOD: &str = concat!(env!("CARGO_PKG_VERSION"), "/1");
/// The time for which a replica waits to apply the requested entry.
pub(super) const CAPTURE_WITHIN: Duration = Duration::from_secs(3);
/// The time after which a `HASH` request starts no further step.
const HASH_FOR: Duration = Duration::from_secs(2);
/// The maximum number of bytes in one step.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// The time after which a snapshot without requests is released.
const EXPIRES_AFTER: Duration = Duration::from_secs(60);

/// The digest of one replica at one log index.
pub(super) struct DigestJob {
    replica: u64,
    index: u64,
    storage: StorageId,
    basis: String,
    source: DigestSource,
    used: Instant,
}

enum DigestSource {
    Data(StateDigest),
    Catalog(Checkpoint),
    /// The digest is complete, and the snapshot is released.
    Done(u128),
}

impl DigestJob {
    /// A complete job pins nothing, and waits for the conclusion however long the other voters take.
    pub(super) fn has_expired(&self) -> bool {
        self.digest().is_none() && self.used.elapsed() >= EXPIRES_AFTER
    }

    fn digest(&self) -> Option<u128> {
        match self.source {
            DigestSource::Done(digest) => Some(digest),
            DigestSource::Data(_) | DigestSource::Catalog(_) => None,
        }
    }

    /// Returns the bytes read. Blocks on disk I/O.
    fn step(&mut self, bytes_max: u64) -> Result<u64, Error> {
        let (bytes, digest) = match &mut self.source {
            DigestSource::Data(digest) => (digest.step(bytes_max)?, digest.result()),
            DigestSource::Catalog(at) => {
                let state = caucus_placement::canonical_state(&*at.snapshot, at.storage)?;
                (state.len() as u64, Some(xxh3_128(&state)))
            }
            DigestSource::Done(digest) => (0, Some(*digest)),
        };
        if let Some(digest) = digest {
            self.source = DigestSource::Done(digest);
        }
        Ok(bytes)
    }
}

impl Checker {
    /// Takes the snapshot at `index`, which replaces any earlier job of the group.
    pub(super) async fn capture(&self, replica: &Group, index: u64) -> ConsistencyResponse {
        let shard = self.shard.as_ref();
        let digester = shard.and_then(|shard| shard.digester(replica.id()));
        if digester.is_none() && replica.id() != GroupId::PLACEMENT.0 {
            return response(State::Absent);
        }
        let (sender, captured) = oneshot::channel();
        let id = replica.replica();
        let job = move |checkpoint: Checkpoint| {
            let storage = checkpoint.storage;
            let (vnodes, source) = match digester {
                Some(digester) => {
                    let digest = digester(checkpoint);
                    (
                        xxh3_64(&digest.vnodes().to_packed()),
                        DigestSource::Data(digest),
                    )
                }
                None => (0, DigestSource::Catalog(checkpoint)),
            };
            DigestJob {
                replica: id,
                index,
                storage,
                basis: format!("{METHOD}/{vnodes:x}"),
                source,
                used: Instant::now(),
            }
        };
        let sink = Box::new(move |at: Option<Checkpoint>| _ = sender.send(at.map(job)));
        let captured = async {
            replica.checkpoint(index, sink).await;
            captured.await
        };
        response(match timeout(CAPTURE_WITHIN, captured).await {
            Ok(Ok(Some(job))) => {
                lock(&self.jobs).insert(replica.id(), job);
                State::Hashing
            }
            Ok(Ok(None)) => State::Ahead,
            Ok(Err(_)) => State::Absent,
            Err(_) => State::Behind,
        })
    }

    /// Removes and returns the job of a replica, if it belongs to `index`.
    fn take_job(&self, replica: &Group, index: u64) -> Option<DigestJob> {
        let mut jobs = lock(&self.jobs);
        let job = jobs.get(&replica.id())?;
        let is_it = (job.replica, job.index) == (replica.replica(), index);
        is_it.then(|| jobs.remove(&replica.id()))?
    }

    /// Advances the digest for a limited time.
    pub(super) async fn hash(&self, replica: &Group, index: u64) -> ConsistencyResponse {
        let Some(mut job) = self.take_job(replica, index) else {
            return response(State::Absent);
        };
        let until = Instant::now() + HASH_FOR;
        while job.digest().is_none() && Instant::now() < until {
            job = match self.paced_step(job).await {
                Ok(job) => job,
                Err(error) => {
                    let group = replica.id();
                    BackgroundTask::ConsistencyCheck.failed(format_args!("group {group}: {error}"));
                    return response(State::Absent);
                }
            };
        }
        let answer = match job.digest() {
            Some(digest) => ConsistencyResponse {
                basis: job.basis.clone(),
                digest: Bytes::copy_from_slice(&digest.to_le_bytes()),
                ..response(State::Done)
            },
            None => response(State::Hashing),
        };
        job.used = Instant::now();
        lock(&self.jobs).entry(replica.id()).or_insert(job);
        answer
    }

    async fn paced_step(&self, mut job: DigestJob) -> Result<DigestJob, Error> {
        let _pacer = self.pacer.lock().await;
        let rate =
            Some(self.context.settings.consistency.bytes_per_second).filter(|rate| *rate > 0);
        let bytes_max = rate.map_or(STEP_BYTES_MAX, |rate| (rate / 4).clamp(1, STEP_BYTES_MAX));
        let step = move || job.step(bytes_max).map(|bytes| (job, bytes));
        let stepped = run_blocking(self.context.engine.as_ref(), step).await;
        let (job, bytes) = stepped.unwrap_or(Err(Error::Closed))?;
        metrics::counter!(HASHED).increment(bytes);
        let pause = rate.map_or(0.0, |rate| bytes as f64 / rate as f64);
        sleep(Duration::from_secs_f64(pause)).await;
        Ok(job)
    }

    /// Protects the replicas whose mismatch an earlier release has stored, or whose protection has failed.
    pub(super) async fn protect_disputed(&self) {
        for replica in self.context.host.groups() {
            let has_mismatch = lock(&self.history).has_mismatch(replica.id());
            if has_mismatch && !replica.is_disputed() && replica.progress().last > 0 {
                self.set_disputed(&replica, true).await;
            }
        }
    }

    /// Keeps the data of a replica from deletion for as long as its group has a mismatch.
    async fn set_disputed(&self, replica: &Group, is_disputed: bool) {
        let (host, id) = (&self.context.host, (replica.id(), replica.replica()));
        if let Err(error) = host
            .protect(id, ProtectionCause::Dispute, is_disputed)
            .await
        {
            BackgroundTask::NodeState.failed(format_args!("dispute of group {}: {error}", id.0));
        }
    }

    /// Stores the result, and quarantines the replica if it was outvoted.
    pub(super) async fn conclude(
        &self,
        replica: &Group,
        request: ConsistencyRequest,
    ) -> ConsistencyResponse {
        let job = self.take_job(replica, request.index);
        if let Some(check) = &request.check {
            // The protection comes first, so that a crash leaves no mismatch without it.
            if check.outcome() != Outcome::Incomplete {
                let is_disputed = check.outcome() == Outcome::Mismatch;
                self.set_disputed(replica, is_disputed).await;
            }
            self.remember(check);
        }
        if !request.is_outvoted {
            return response(State::Done);
        }
        // The verdict applies only to the state that was hashed, which a Raft snapshot may have replaced.
        let is_hashed =
            |job: &DigestJob| job.digest().is_some() && job.storage == replica.view().storage();
        // After a mismatch, the quorum may include a new copy of the wrong replica, and this one may be the last correct one.
        let is_disputed = lock(&self.history).has_mismatch(replica.id());
        if is_disputed || !job.as_ref().is_some_and(is_hashed) {
            return response(State::Absent);
        }
        let host = &self.context.host;
        host.quarantine_diverged(replica, request.index).await;
        response(State::Done)
    }
}

fn response(state: State) -> ConsistencyResponse {
    ConsistencyResponse {
        state: state.into(),
        ..ConsistencyResponse::default()
    }
}
