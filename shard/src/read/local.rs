//! Reads of the latest state on any replica (shard/protocols/reads.md).
//!
//! ```text
//!  follower   gather reads ─▶ ReadIndex (their keys, its vote) ─▶ wait until the index is applied ─▶ serve all
//!  leader                     ╰─▶ confirm the leadership ─▶ wait for in-flight writes to the keys ─▶ applied index
//! ```
//!
//! One message serves all waiting reads, and no data crosses the network. A follower that cannot keep up rejects its
//! reads for a while, and the router sends them to the leader.
//!
//! Any replica skips the round if it has resolved the revision that the read requires. For a *sequential* read, that is the
//! last revision that the reader has seen. For a *global* read, it is the last granted one.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{Outcome, ReadIndex, ReadMode, Span};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_metrics::overload::RequestQueue;
use caucus_planted as planted;
use caucus_raft::Backing;
use caucus_sync::Mutex;
use futures::FutureExt;
use futures::future::join;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use super::follower_load::{self, UnreportedReads};
use super::{ReadJob, ReadRequest, Reads, gather};
use crate::caller::Caller;
use crate::replica::LocalReplica;
use crate::replica::inflight::{InFlightWait, Settled};

/// The timeout for the leader's response.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a follower has to apply the leader's entries. After it, the leader is likely to be faster.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
/// The time for which a follower rejects reads after a failed round.
const BACKOFF: Duration = Duration::from_secs(1);
/// A round with more bytes of keys waits for all in-flight writes instead of naming its keys.
pub(super) const KEY_BYTES_MAX: usize = 256 << 10;
/// The time for which global reads must require the same revision before the replica resolves it. Under more frequent
/// writes, a resolution would cost more messages than it saves.
const RESOLVE_AFTER: Duration = Duration::from_millis(10);

/// The entry point of a follower's reads.
pub(crate) struct LocalReads {
    /// The reads that wait for the next round.
    pub(crate) queue: mpsc::Sender<ReadJob>,
    reads: Arc<Reads>,
    /// Admits one task that resolves a revision.
    resolving: Arc<Semaphore>,
    /// The highest unresolved revision that a global read has required, and the arrival of the first such read.
    wanted: Mutex<(u64, Instant)>,
    pub(crate) unreported: Arc<UnreportedReads>,
}

impl LocalReads {
    /// Returns the entry point, and the task that runs the rounds and the load reports.
    pub(crate) fn new(
        reads: &Arc<Reads>,
        capacity: usize,
    ) -> (LocalReads, impl Future<Output = ()> + Send + use<>) {
        let (queue, jobs) = mpsc::channel(capacity);
        let local_reads = LocalReads {
            queue,
            reads: reads.clone(),
            resolving: Arc::new(Semaphore::new(1)),
            wanted: Mutex::new((0, Instant::now())),
            unreported: Arc::default(),
        };
        let reports = local_reads.unreported.clone().report(reads.clone());
        let tasks = join(reads.clone().run_rounds(jobs), reports);
        (local_reads, tasks.map(drop))
    }

    /// Whether the state that this replica has applied suffices for a read. If not, the replica prepares for later reads.
    pub(crate) fn needs_no_round(&self, mode: ReadMode, caller: &Caller) -> bool {
        let (replica, revision) = (&self.reads.replica, caller.at_least);
        let view = replica.published.view();
        let is_resolved = view.resolved >= revision;
        match mode {
            ReadMode::Leader | ReadMode::Local => {}
            ReadMode::Sequential if is_resolved => return true,
            // A new copy can replace the records at a resolved revision.
            ReadMode::Global if view.is_following => {}
            ReadMode::Global if is_resolved || planted::is(planted::GLOBAL_READ_UNRESOLVED) => {
                return !replica.throttle.needs_sample(caller.arrived);
            }
            ReadMode::Global if !self.is_lasting(revision, caller.arrived) => {}
            ReadMode::Sequential | ReadMode::Global => self.resolve(revision),
        }
        false
    }

    /// Whether global reads have required this revision, and no higher one, for [`RESOLVE_AFTER`].
    fn is_lasting(&self, revision: u64, now: Instant) -> bool {
        let mut wanted = self.wanted.lock().expect("the mutex is not poisoned");
        if revision > wanted.0 {
            *wanted = (revision, now);
        }
        revision == wanted.0 && now >= wanted.1 + RESOLVE_AFTER
    }

    /// Resolves a granted revision in the background: it may belong to another group, and then never appears in this log.
    fn resolve(&self, revision: u64) {
        if let Ok(permit) = self.resolving.clone().try_acquire_owned() {
            let reads = self.reads.clone();
            tokio::spawn(async move {
                // After a failure, the next read tries again.
                _ = reads.reach(revision, Instant::now() + LEADER_TIMEOUT).await;
                drop(permit);
            });
        }
    }
}

impl Reads {
    async fn run_rounds(self: Arc<Self>, mut queue: mpsc::Receiver<ReadJob>) {
        let (mut jobs, mut rejects_until) = (Vec::new(), Instant::now());
        while gather(&mut queue, &mut jobs).await {
            let (mut is_current, delay) = (false, jobs[0].caller.arrived.elapsed());
            if Instant::now() >= rejects_until {
                let request = self.read_index_request(&jobs);
                is_current = self.catch_up(request).await.is_ok();
                if !is_current {
                    rejects_until = Instant::now() + BACKOFF;
                }
            }
            if is_current {
                RequestQueue::Read.record_delay(delay);
                self.replica.meters.local_reads.increment(jobs.len() as u64);
                self.serve_round(&mut jobs, Vec::new()).await;
                continue;
            }
            let now = Instant::now();
            for mut job in jobs.drain(..) {
                job.caller.taken(now);
                job.caller.fail(Failure::NotLeader { leader: None });
            }
        }
    }

    /// Builds the request of a round. The vote is read now, after all of its reads have arrived.
    fn read_index_request(&self, jobs: &[ReadJob]) -> ReadIndex {
        let mut request = self.backed_read_index();
        let mut bytes = 0;
        for job in jobs {
            let keys = match &job.what {
                ReadRequest::Get(get) => [Some(&get.key), Some(&get.beside)],
                ReadRequest::List(list) => {
                    bytes += list.start.len() + list.end.len();
                    request.ranges.push(Span {
                        start: list.start.clone(),
                        end: list.end.clone(),
                        ..Span::default()
                    });
                    [Some(&list.beside), None]
                }
                _ => unreachable!("only gets and listings are read locally"),
            };
            for key in keys.into_iter().flatten().filter(|key| !key.is_empty()) {
                bytes += key.len();
                request.keys.push(key.clone());
            }
        }
        if bytes > KEY_BYTES_MAX {
            (request.keys, request.ranges) = (Vec::new(), vec![Span::default()]);
        }
        request
    }

    /// Returns a request without keys. Its vote saves the leader a confirmation round.
    pub(super) fn backed_read_index(&self) -> ReadIndex {
        let backing = self.replica.group.backing();
        ReadIndex {
            applied: self.replica.published.view().applied.index,
            backing_term: backing.map_or(0, |backing| backing.term),
            backing_replica: backing.map_or(0, |backing| backing.replica),
            ..ReadIndex::default()
        }
    }

    async fn catch_up(&self, request: ReadIndex) -> Result<(), Failure> {
        let (group, body) = (self.replica.group.id(), RequestBody::ReadIndex(request));
        let reply = self
            .others
            .call_leader(group, body, Instant::now() + LEADER_TIMEOUT);
        let position = reply.await?.position;
        let index = position.ok_or(Failure::NotLeader { leader: None })?.index;
        match planted::is(planted::FOLLOWER_READS_BEHIND) {
            true => Ok(()),
            false => {
                let deadline = Instant::now() + CATCH_UP_MAX;
                self.await_applied(index, deadline).await
            }
        }
    }

    /// Serves a read from the state that this replica has applied.
    pub(crate) fn serve_local_state(self: &Arc<Self>, job: ReadJob) {
        self.replica.meters.local_reads.increment(1);
        self.serve_when_settled(job, InFlightWait::default());
    }
}

/// Replies to a follower with the log position that its reads require.
pub(crate) async fn read_index(
    replica: Arc<LocalReplica>,
    request: ReadIndex,
    deadline: Instant,
    caller: Caller,
) {
    let confirmed = timeout_at(deadline, confirm(&replica, &request)).await;
    if let Err(failure) = confirmed.unwrap_or(Err(Failure::Deadline { unknown: false })) {
        return caller.fail(failure);
    }
    follower_load::count_reads(&replica, &request);
    let position = replica.published.view().position();
    if position.index > request.applied {
        replica.group.announce_commit(position.index);
    }
    caller.respond_at(Some(position), ReplyBody::Outcome(Outcome::default()), 0);
}

async fn confirm(replica: &LocalReplica, request: &ReadIndex) -> Result<(), Failure> {
    let wait = match planted::is(planted::READ_INDEX_PASSES_WRITES) {
        true => InFlightWait::default(),
        false => replica.inflight.on_read_index(request),
    };
    let backing = Backing {
        term: request.backing_term,
        replica: request.backing_replica,
    };
    if backing.replica == 0 || replica.group.confirm_by(backing).is_none() {
        replica.confirm().await?;
    }
    match wait.over().await {
        Settled::Yes => Ok(()),
        Settled::Lost => Err(Failure::NotLeader { leader: None }),
    }
}
