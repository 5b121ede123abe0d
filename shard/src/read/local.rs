//! Reads of the latest state on any replica (protocols.md §5).
//!
//! ```text
//!  follower   gather reads ─▶ ReadIndex (their keys, its vote) ─▶ wait until the index is applied ─▶ serve all
//!  leader                     ╰─▶ confirm the leadership ─▶ wait for in-flight writes to the keys ─▶ applied index
//! ```
//!
//! One message serves all waiting reads, and no data crosses the network. A follower that cannot keep up rejects its
//! reads for a while, and the router sends them to the leader.
//!
//! A *sequential* read skips the round if the replica has reached the last revision that the reader has seen.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{Outcome, ReadIndex, Span};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_metrics::overload::RequestQueue;
use caucus_planted as planted;
use caucus_raft::Backing;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use super::{ReadJob, ReadRequest, Reads, gather};
use crate::caller::Caller;
use crate::replica::LocalReplica;
use crate::replica::inflight::{InFlightWait, Settled};

/// The timeout for the leader's response.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a follower has to apply the leader's entries. After it, the leader is likely to be faster.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
/// The time for which a follower rejects reads after a failed round.
const BACKOFF: Duration = Duration::from_secs(1);
/// A round with more bytes of keys waits for all in-flight writes instead of naming its keys.
const KEY_BYTES_MAX: usize = 256 << 10;

/// The entry point of a follower's reads.
pub(crate) struct LocalReads {
    /// The reads that wait for the next round.
    pub(crate) queue: mpsc::Sender<ReadJob>,
    reads: Arc<Reads>,
    /// Admits one task that resolves a revision for sequential reads.
    resolving: Arc<Semaphore>,
}

impl LocalReads {
    /// Returns the entry point, and the task that runs the rounds.
    pub(crate) fn new(
        reads: &Arc<Reads>,
        capacity: usize,
    ) -> (LocalReads, impl Future<Output = ()> + Send + use<>) {
        let (queue, jobs) = mpsc::channel(capacity);
        let local_reads = LocalReads {
            queue,
            reads: reads.clone(),
            resolving: Arc::new(Semaphore::new(1)),
        };
        (local_reads, reads.clone().run_rounds(jobs))
    }

    /// Whether this replica has applied everything up to a granted revision. If not, it resolves the revision in the
    /// background, because the revision may belong to another group and would never appear in this log.
    pub(crate) fn has_reached(&self, revision: u64) -> bool {
        if self.reads.has_all_to(revision) {
            return true;
        }
        if let Ok(permit) = self.resolving.clone().try_acquire_owned() {
            let reads = self.reads.clone();
            tokio::spawn(async move {
                // After a failure, the next read tries again.
                _ = reads.reach(revision, Instant::now() + LEADER_TIMEOUT).await;
                drop(permit);
            });
        }
        false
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
        let backing = self.replica.group.backing();
        let mut request = ReadIndex {
            applied: self.replica.published.view().applied.index,
            backing_term: backing.map_or(0, |backing| backing.term),
            backing_replica: backing.map_or(0, |backing| backing.replica),
            ..ReadIndex::default()
        };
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
    count_reads(&replica, &request);
    let position = replica.published.view().position();
    if position.index > request.applied {
        replica.group.announce_commit(position.index);
    }
    caller.answer_at(Some(position), ReplyBody::Outcome(Outcome::default()), 0);
}

/// Counts a follower's point reads toward the group's load, which only the leader reports.
fn count_reads(replica: &LocalReplica, request: &ReadIndex) {
    let scope = replica.published.view().scope.clone();
    let Some(routing) = &scope.routing else {
        return;
    };
    for key in &request.keys {
        let vnode = routing.vnode(key);
        if scope.owned.contains(vnode, key) {
            replica.published.load().read(vnode, key);
        }
    }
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
