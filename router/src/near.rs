//! Reads that no majority is needed for: answered by replicas as of a revision, by this node's where it has one.
//!
//! ```text
//!  a round: G, the revision granted last ─▶ has each replica here all up to G? ─▶ G is the *common* revision
//!  a read ─▶ the next round, or what the last one found if that comes too late ─▶ its groups as of that revision
//! ```
//!
//! All groups with a replica here take part in each round, whatever is read. So everybody is told of revisions at which
//! this node can answer any question by itself afterwards, and they never go back: neither from one directory to another,
//! nor when the majority is lost. What is read at one revision is one state (`caucus_shard`'s `reads::unconfirmed` says
//! why), and as a round begins after the read, it has all that was acknowledged before, as long as the cluster is well.
//!
//! A group that stays behind for long doesn't hold back the others: they go on, and only what is read of it is as old as
//! it is. Where no round has found anything yet and the oracle is away, the replicas are asked how far they are, and read at
//! the lowest of their revisions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_api::shard::{Reply, Request, Resolve, Span};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_ring::{GroupId, NodeId, Revision, VnodeSet};
use futures::future::{join_all, try_join_all};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::attempt::RequestError;
use crate::retry::{AttemptError, Retry, Step};
use crate::route::Table;
use crate::{Error, Outcome, Router};

/// A read waits so long for a round...
const ROUND_WAIT: Duration = Duration::from_millis(250);
/// ... and no round takes longer than this.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// A group that was behind in so many rounds, one after the other, holds back no others...
const BEHIND_MAX: u32 = 4;
/// ... and is waited for no longer than this.
const BEHIND_WAIT: Duration = Duration::from_millis(50);
/// Another node has so long to answer, if there are more to ask.
const ATTEMPT_MAX: Duration = Duration::from_millis(250);

/// The findings of this node's rounds.
#[derive(Default)]
pub(crate) struct Near {
    found: watch::Sender<Found>,
    rounds: Mutex<Rounds>,
    /// The greatest revision that was answered without a round.
    lowest: AtomicU64,
    /// Somebody was sent to a majority instead, and so told of a revision that replicas may not have got to.
    was_sent_on: AtomicBool,
}

#[derive(Default)]
struct Rounds {
    /// The number of rounds that have begun.
    begun: u64,
    runs: bool,
    /// Somebody waits for one that begins after now.
    wanted: bool,
}

/// The last finding.
#[derive(Debug, Clone, Default)]
struct Found {
    /// Rounds that have ended.
    ended: u64,
    /// The common revision; 0: there was none yet.
    common: u64,
    /// Groups that didn't get there in the last rounds: in how many, and the common revision before.
    behind: Arc<BTreeMap<GroupId, (u32, u64)>>,
    /// The oracle has answered.
    has_oracle: bool,
}

impl Found {
    /// As of when these groups can be read.
    fn common_of(&self, groups: &[(GroupId, VnodeSet)]) -> u64 {
        let lost = groups
            .iter()
            .filter_map(|(group, _)| self.behind.get(group));
        let lost = lost.filter(|(rounds, _)| *rounds > BEHIND_MAX);
        lost.map(|(_, common)| *common).fold(self.common, u64::min)
    }
}

impl Router {
    /// Whether the oracle answers, as a round finds that begins now.
    pub async fn has_oracle(&self) -> bool {
        let number = self.begin_round();
        // One that runs already comes before it.
        let until = Instant::now() + 3 * ROUND_MAX;
        let found = self.found(until, |found| found.ended >= number);
        found.await.has_oracle
    }

    /// The same for who would rather have an old answer than wait.
    pub async fn had_oracle(&self) -> bool {
        self.round_soon().await.has_oracle
    }

    /// The finding of a round that begins now, or what the last one found if that comes too late: at once if the
    /// oracle is away.
    async fn round_soon(&self) -> Found {
        let number = self.begin_round();
        let wait = match self.shared.near.found.borrow().common {
            // This node has just started.
            0 => ROUND_MAX,
            _ => ROUND_WAIT,
        };
        let is_enough = |found: &Found| {
            let is_away = found.ended > 0 && !found.has_oracle;
            found.ended >= number || is_away
        };
        self.found(Instant::now() + wait, is_enough).await
    }

    async fn found(&self, until: Instant, is_enough: impl FnMut(&Found) -> bool) -> Found {
        let mut found = self.shared.near.found.subscribe();
        _ = timeout_at(until, found.wait_for(is_enough)).await;
        found.borrow().clone()
    }

    /// The revision at which ranges can be read without a majority, with [`Listing::near`](crate::Listing::near). `None`:
    /// the leaders are of an earlier release and don't tell, or this node has just started: a majority is to be asked.
    pub async fn near_revision(
        &self,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<Option<Revision>, Error> {
        let found = self.round_soon().await;
        if found.common > 0 {
            let table = self.table();
            let groups = table.map_or_else(Vec::new, |table| groups_of(&table, spans));
            // The first successful round may have begun before a read that was answered without one.
            let near = &self.shared.near;
            if near.was_sent_on.swap(false, Ordering::Relaxed) {
                near.lowest.fetch_max(self.highest().0, Ordering::Relaxed);
            }
            let floor = near.lowest.load(Ordering::Relaxed);
            return Ok(Some(Revision(found.common_of(&groups).max(floor))));
        }
        match found.ended == 0 || found.has_oracle {
            true => {
                self.shared.near.was_sent_on.store(true, Ordering::Relaxed);
                Ok(None)
            }
            false => self.lowest_revision(spans, deadline).await.map(Some),
        }
    }

    /// The lowest revision up to which a replica of each group of some ranges has all. It never goes back, whichever
    /// replicas answer.
    pub async fn lowest_revision(
        &self,
        spans: &[Span],
        deadline: Instant,
    ) -> Result<Revision, Error> {
        let table = self.serving_table(deadline).await?;
        let near = &self.shared.near;
        let told = near.lowest.load(Ordering::Relaxed);
        let ask = RequestBody::Resolve(Resolve {
            revision: match near.was_sent_on.load(Ordering::Relaxed) {
                true => told.max(self.highest().0),
                false => told,
            },
        });
        let groups = groups_of(&table, spans);
        let asks = groups.iter();
        let asks = asks.map(|(group, _)| self.ask_any(&table, *group, &ask, deadline));
        let replies = try_join_all(asks).await.map_err(|failed| match failed {
            RequestError::Failed(error) => error,
            RequestError::Stale { .. } => given_up(AttemptError::NoGroup),
        })?;
        let lowest = replies.iter().map(|reply| reply.revision).min();
        if let Some(lowest) = lowest {
            near.lowest.fetch_max(lowest, Ordering::Relaxed);
        }
        Ok(lowest.map_or(self.highest(), Revision))
    }

    /// Asks the replicas of a group one after the other, the nearest first, until one answers by itself.
    pub(crate) async fn ask_any(
        &self,
        table: &Table,
        group: GroupId,
        body: &RequestBody,
        deadline: Instant,
    ) -> Result<Reply, RequestError> {
        let (mut failed, mut overloaded) = (AttemptError::NoGroup, None);
        for node in table.nearest(group) {
            let until = match table.is_local(node) {
                true => deadline,
                false => deadline.min(Instant::now() + ATTEMPT_MAX),
            };
            failed = match self.ask_one(table, (group, node), body, until).await {
                Ok(reply) => return Ok(reply),
                Err(AttemptError::Failure(Failure::Moved { .. } | Failure::Rules)) => {
                    return Err(RequestError::Stale { is_unknown: false });
                }
                Err(failed) => failed,
            };
            if let AttemptError::Failure(Failure::Compacted { .. } | Failure::Invalid(_)) = failed {
                return Err(RequestError::Failed(given_up(failed)));
            }
            if matches!(&failed, AttemptError::Failure(failure) if failure.is_too_many_listings()) {
                overloaded.get_or_insert(node);
            }
        }
        // No replica has room within a short attempt, so the listing queues at the nearest one for as long as its deadline allows.
        if let Some(node) = overloaded {
            failed = match self.ask_one(table, (group, node), body, deadline).await {
                Ok(reply) => return Ok(reply),
                Err(AttemptError::Failure(Failure::Moved { .. } | Failure::Rules)) => {
                    return Err(RequestError::Stale { is_unknown: false });
                }
                Err(failed) => failed,
            };
        }
        Err(RequestError::Failed(given_up(failed)))
    }

    async fn ask_one(
        &self,
        table: &Table,
        (group, node): (GroupId, NodeId),
        body: &RequestBody,
        deadline: Instant,
    ) -> Result<Reply, AttemptError> {
        let (_, handle) = table.node(node).ok_or(AttemptError::NoGroup)?;
        let request = Request {
            any_replica: true,
            ..self.request(table, group, body, 0, Instant::now(), deadline)
        };
        let pending = handle.submit(request).map_err(AttemptError::Call)?;
        match timeout_at(deadline, pending).await {
            Ok(Ok(Reply {
                body: Some(ReplyBody::Error(error)),
                ..
            })) => Err(AttemptError::Failure(error.into())),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(AttemptError::Call(error)),
            Err(_) => Err(AttemptError::NoAnswer),
        }
    }

    /// The number of the next round; it begins as soon as no other runs.
    fn begin_round(&self) -> u64 {
        let mut rounds = self.shared.near.rounds();
        if std::mem::replace(&mut rounds.runs, true) {
            rounds.wanted = true;
            return rounds.begun + 1;
        }
        rounds.begun += 1;
        tokio::spawn(self.clone().run_rounds());
        rounds.begun
    }

    async fn run_rounds(self) {
        loop {
            let found = self.find(Instant::now() + ROUND_MAX).await;
            self.shared.near.found.send_replace(found);
            let mut rounds = self.shared.near.rounds();
            if !std::mem::take(&mut rounds.wanted) {
                rounds.runs = false;
                return;
            }
            rounds.begun += 1;
        }
    }

    /// One round.
    async fn find(&self, deadline: Instant) -> Found {
        let before = self.shared.near.found.borrow().clone();
        let ended = before.ended + 1;
        let granted = self.granted(deadline).await;
        let found = Found {
            ended,
            has_oracle: granted.is_ok(),
            ..before.clone()
        };
        let (Ok(granted), Some(table)) = (granted, self.table()) else {
            return found;
        };
        if granted.0 == before.common && before.behind.is_empty() {
            // Nothing can have changed.
            return found;
        }
        let body = &RequestBody::Resolve(Resolve {
            revision: granted.0,
        });
        let asks = table.local_replicas().map(|(group, node)| {
            let known = before.behind.get(&group).copied();
            let deadline = match known {
                Some((rounds, _)) if rounds > BEHIND_MAX => Instant::now() + BEHIND_WAIT,
                Some(_) | None => deadline,
            };
            let asked = self.ask_one(&table, (group, node), body, deadline);
            async move { (group, known, asked.await) }
        });
        let mut behind = BTreeMap::new();
        for (group, known, asked) in join_all(asks).await {
            match asked {
                Ok(_) => {}
                // Its leader is of an earlier release.
                Err(AttemptError::Failure(Failure::Invalid(_))) => {
                    return Found { common: 0, ..found };
                }
                Err(_) => {
                    let (rounds, common) = known.unwrap_or((0, before.common));
                    behind.insert(group, (rounds.saturating_add(1), common));
                }
            }
        }
        let common = match behind.values().any(|(rounds, _)| *rounds <= BEHIND_MAX) {
            true => before.common,
            false => granted.0,
        };
        Found {
            common,
            behind: Arc::new(behind),
            ..found
        }
    }
}

impl Near {
    fn rounds(&self) -> MutexGuard<'_, Rounds> {
        self.rounds.lock().expect("no panic under this lock")
    }
}

/// The groups that can hold keys of some ranges.
fn groups_of(table: &Table, spans: &[Span]) -> Vec<(GroupId, VnodeSet)> {
    let mut vnodes = VnodeSet::new();
    for span in spans {
        match span.range {
            true => vnodes.union_with(&table.map().route_range(&span.start, &span.end)),
            false => _ = vnodes.insert(table.map().vnode(&span.start)),
        }
    }
    table.map().split_by_group(&vnodes)
}

/// The answer to a caller after the last attempt.
fn given_up(failed: AttemptError) -> Error {
    let now = Instant::now();
    match Retry::new(false, 0).step(failed, now, now) {
        Step::GiveUp(error) => error,
        Step::Redirect(_) | Step::Refresh(..) | Step::Pause(_) => Error::no_map(Outcome::Read),
    }
}
