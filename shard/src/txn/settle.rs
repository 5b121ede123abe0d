//! Drives an attempt of a cross-group transaction up to its decision.
//!
//! ```text
//!  attempt id ─▶ remote Prepare ─▶ local Settle ─▶ respond ─▶ remote Commit ─▶ local Forget
//!                    │ no               │ no
//!                    └▶ remote Abort ◀──┘
//! ```
//!
//! Until it is decided, an attempt is not in this group's state, and only its driver knows of it. An attempt with
//! neither a record nor a driver on this leader is presumed aborted, so a driver releases an attempt only when its
//! entry is settled or lost. A lost entry suspends that presumption for the rest of its term (shard/protocols/transactions.md).

use std::pin::{Pin, pin};

use caucus_api::shard::{Abort, Operation, Part, Prepare, Problem, Settle, Txn, Unit, Write};
use caucus_api::{Failure, ReplyBody, RequestBody, WriteAction};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_planted as planted;
use caucus_state::WriteKeys;
use caucus_state::txn;
use caucus_sync::atomic::Ordering;
use futures::future::join_all;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::attempt::{
    AttemptOutcome, CONFLICT_PAUSE, END_WAIT, PrepareFailure, YesVote, definite, reserve,
    split_prepare, step, unknown,
};
use super::deferred::DrivenRequest;
use super::evaluate::refused;
use super::{TxnCoordinator, replay};
use crate::live_attempts::AttemptGuard;
use crate::write::job::{MarkedGrant, Step, WriteJob};
use crate::write::no_op::fails_here;
use crate::write::seniority::TxnAge;

impl TxnCoordinator {
    /// Executes a write, which may be a cross-group transaction.
    pub(crate) fn execute(&self, job: WriteJob, write: Write) {
        match split_prepare(write) {
            Some(prepare) if job.step == Some(Step::Drive) => {
                self.settle(job, prepare, false);
            }
            Some(_) | None => self.send(job),
        }
    }

    /// Executes a cross-group transaction. With `guess`, a failed compare makes the transaction a no-op that is not
    /// executed; the sender then confirms that with a snapshot read.
    pub(super) fn settle(
        &self,
        mut job: WriteJob,
        (write, mut prepare): (Write, Prepare),
        guess: bool,
    ) {
        let Ok(place) = self.parts.driving.clone().try_acquire_owned() else {
            RequestQueue::Transaction.count_shed(ShedCause::Full);
            let busy = Failure::Busy("cross-group transactions".to_owned());
            return job.caller.fail(busy);
        };
        let this = self.metered().authorized_by(job.caller.auth_version);
        tokio::spawn(async move {
            let begun = Instant::now();
            if job.deadline <= begun {
                RequestQueue::Transaction.count_shed(ShedCause::Expired);
                return job.caller.fail(Failure::Deadline { unknown: false });
            }
            let term = this.parts.replica.group.leadership().term;
            let readers = this.take_readers(&write, &mut prepare);
            let request = DrivenRequest {
                write: &write,
                readers: &readers,
            };
            let turn = pin!(this.parts.running.turn(request, job.deadline));
            let end = match this.while_leading(term, turn).await {
                Ok(Ok(turn)) => {
                    let id = write.id.unwrap_or_default();
                    let mut age = this.ages().remove(id).unwrap_or_default();
                    let attempts = this.attempts(request, prepare, &mut age, guess, job.deadline);
                    let end = attempts.await;
                    // The router may retry the request, for example after a participant's keys have moved.
                    if matches!(end, Some(AttemptOutcome::Failed(_))) {
                        this.ages().insert(id, age);
                    }
                    let cost = this.scanned_bytes.as_ref();
                    turn.finish(
                        end.as_ref(),
                        cost.map_or(0, |it| it.load(Ordering::Relaxed)),
                    );
                    end
                }
                Ok(Err((end, cost))) => {
                    job.caller.scanned_bytes += cost;
                    Some(end)
                }
                Err(failure) => Some(AttemptOutcome::Failed(failure)),
            };
            // A caller whose request was rejected as expired needs the current revision.
            let highest = this.parts.replica.published.view().highest;
            job.caller.at_least = job.caller.at_least.max(highest);
            this.charge(&mut job.caller);
            match end {
                Some(end) => this.report_outcome(job.caller, end, begun),
                None => job.caller.respond(ReplyBody::Skipped(Unit {}), 0),
            }
            drop(place);
        });
    }

    /// Retries a transaction until it no longer conflicts. Returns `None` if it is a no-op.
    async fn attempts(
        &self,
        request: DrivenRequest<'_>,
        prepare: Prepare,
        age: &mut TxnAge,
        guess: bool,
        deadline: Instant,
    ) -> Option<AttemptOutcome> {
        let DrivenRequest { write, readers } = request;
        if !readers.is_empty()
            && let Err(failure) = Box::pin(self.probe_readers(request, &prepare, deadline)).await
        {
            return Some(AttemptOutcome::Failed(failure));
        }
        let waits = prepare.participants.len() <= 2;
        let mut requested = Prepare {
            guess,
            waits,
            ..prepare
        };
        loop {
            let replica = &self.parts.replica;
            let rules_version = write.rules_version;
            if guess
                && fails_here(
                    replica.group.id(),
                    &replica.published.view(),
                    rules_version,
                    &requested,
                )
            {
                return None;
            }
            match self
                .settle_once(request, &mut requested, age, deadline)
                .await
            {
                Some(AttemptOutcome::Failed(Failure::Conflict)) => {
                    replica.meters.conflicts.increment(1);
                    age.conflicts += 1;
                    if deadline <= Instant::now() + CONFLICT_PAUSE {
                        return Some(AttemptOutcome::Failed(Failure::Deadline { unknown: false }));
                    }
                    sleep(CONFLICT_PAUSE).await;
                }
                end => return end,
            }
        }
    }

    /// Runs a step before the decision, and abandons it when the leadership of `term` ends. The attempt can then no longer
    /// commit, and its locks would restart the request's next attempt.
    async fn while_leading<T>(
        &self,
        term: u64,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, Failure> {
        let mut leadership = self.parts.replica.group.watch_leadership();
        loop {
            let led = *leadership.borrow_and_update();
            if !led.here || led.term != term {
                return Err(Failure::NotLeader { leader: led.leader });
            }
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                changed = leadership.changed() => if changed.is_err() {
                    return Err(Failure::NotLeader { leader: None });
                },
            }
        }
    }

    /// Claims an unused attempt ID. The oracle of a cluster that follows another store grants none.
    async fn begin_attempt(&self, term: u64, deadline: Instant) -> Result<AttemptGuard, Failure> {
        let is_following = || self.parts.replica.published.view().is_following;
        let name = match self.parts.names.try_take() {
            Some(name) => Some(name),
            None => {
                let mut name = Box::pin(self.parts.names.name(deadline, is_following));
                self.while_leading(term, name.as_mut()).await?
            }
        };
        let live = name.and_then(|name| self.take(name));
        live.ok_or_else(|| Failure::Unavailable {
            reason: "failed to get a revision from the placement group".to_owned(),
            unknown: false,
        })
    }

    async fn settle_once(
        &self,
        request: DrivenRequest<'_>,
        prepare: &mut Prepare,
        age: &mut TxnAge,
        deadline: Instant,
    ) -> Option<AttemptOutcome> {
        let (write, term) = (request.write, self.parts.replica.group.leadership().term);
        let live = match self.begin_attempt(term, deadline).await {
            Ok(live) => live,
            Err(failure) => return Some(AttemptOutcome::Failed(failure)),
        };
        prepare.attempt = live.attempt;
        prepare.priority = age.priority(prepare);
        planted::at(planted::TXN_COORDINATOR_PREPARED);
        let mut parts = Vec::with_capacity(prepare.participants.len());
        // With several voters, no single vote follows all Prepares.
        let mark = (prepare.participants.len() == 2)
            .then(|| self.parts.replica.inflight.recent_reads().mark(term))
            .flatten();
        let mut early_grant = None;
        let votes = self.prepare_each(write, prepare, term, deadline);
        let votes = match votes.await {
            Ok(votes) => votes,
            Err(failure) => {
                self.abort_others(write, prepare, live.attempt);
                return Some(AttemptOutcome::Failed(failure));
            }
        };
        for vote in votes {
            match vote {
                Ok(vote) => {
                    parts.push(vote.part);
                    early_grant = vote.early_grant.zip(mark.map(Box::new));
                }
                Err(no) => {
                    self.abort_others(write, prepare, live.attempt);
                    return match no {
                        PrepareFailure::Problem(problem) => {
                            let veto = self.veto(request, prepare, problem, term, deadline);
                            Some(Box::pin(veto).await)
                        }
                        PrepareFailure::Failure(failure) => {
                            Some(AttemptOutcome::Failed(definite(failure)))
                        }
                        PrepareFailure::Skipped => None,
                    };
                }
            }
        }
        caucus_sync::invariant!(
            parts.len() == self.others_of(prepare).count(),
            "a decision requires a yes vote from every participant (shard/protocols/transactions.md)"
        );
        caucus_sync::invariant!(
            self.parts.driven.has(prepare.attempt),
            "a driver must own its attempt until the decision (shard/protocols/transactions.md)"
        );
        planted::at(planted::TXN_ALL_PREPARED);
        let votes = (parts, early_grant);
        let decided = self.decide(request, prepare, votes, (live, term), deadline);
        Some(decided.await)
    }

    /// Reports a participant's problem, unless an earlier attempt of the request has committed. Only `apply` knows that,
    /// so this proposes a Settle that cannot commit: its only operation is empty, and has the problem.
    async fn veto(
        &self,
        request: DrivenRequest<'_>,
        prepare: &Prepare,
        problem: Problem,
        term: u64,
        deadline: Instant,
    ) -> AttemptOutcome {
        let settle = WriteAction::Settle(Settle {
            prepare: Some(Prepare {
                txn: Some(Txn {
                    then: vec![Operation::default()],
                    ..Txn::default()
                }),
                ..txn::without_tree(prepare)
            }),
            parts: vec![Part {
                problems: vec![Problem {
                    operation: 0,
                    ..problem
                }],
                ..Part::default()
            }],
        });
        let encoded = step(request.write, settle).encode_to_vec().into();
        let (priority, home) = (prepare.priority, request.write.key.clone());
        let step = Some(Step::Settle { priority, home });
        let keys = WriteKeys::Many(txn::ReadWriteSet::default());
        match self
            .propose(encoded, keys, step, Some(term), None, deadline)
            .await
        {
            Ok(ReplyBody::Txn(done)) if done.forgotten => {
                self.rebuild_response(request, prepare, done, deadline)
                    .await
            }
            Ok(_) => AttemptOutcome::Response(refused(problem)),
            Err(failure) => AttemptOutcome::Failed(definite(failure)),
        }
    }

    /// Sends each other participant a Prepare with its share, while this node leads in `term`.
    async fn prepare_each(
        &self,
        write: &Write,
        prepare: &Prepare,
        term: u64,
        deadline: Instant,
    ) -> Result<Vec<Result<YesVote, PrepareFailure>>, Failure> {
        let deadline = deadline - reserve(deadline);
        let requests = self.others_of(prepare).map(|group| async move {
            let part = self
                .part_of(write, prepare, group)
                .map_err(PrepareFailure::Failure)?;
            let encoded = step(write, WriteAction::Prepare(part)).encode_to_vec();
            self.send_prepare(group, encoded.into(), deadline).await
        });
        let voting = pin!(join_all(requests));
        self.while_leading(term, voting).await
    }

    /// Returns the transaction as one participant needs it. Values must be assigned by the routing rules that selected
    /// the vnodes, which this group may not have yet.
    fn part_of(&self, write: &Write, prepare: &Prepare, group: u32) -> Result<Prepare, Failure> {
        let scope = self.parts.replica.published.view().scope.clone();
        let routing = match &scope.routing {
            Some(any) if planted::is(planted::PARTS_BY_OTHER_RULES) => any,
            _ => scope.routing(write.rules_version)?,
        };
        Ok(txn::for_participant(prepare, group, routing))
    }

    /// Decides and finishes an attempt that all other participants have prepared.
    async fn decide(
        &self,
        request: DrivenRequest<'_>,
        prepare: &Prepare,
        (mut parts, early_grant): (Vec<Part>, Option<MarkedGrant>),
        (live, term): (AttemptGuard, u64),
        deadline: Instant,
    ) -> AttemptOutcome {
        let (write, attempt) = (request.write, live.attempt);
        if !request.readers.is_empty() {
            // A vote without results stands for the readers, so that no partial result is stored or returned.
            parts.push(Part::default());
        }
        let own = match self.part_of(write, prepare, self.this_group()) {
            Ok(own) => own,
            Err(failure) => {
                self.abort_others(write, prepare, live.attempt);
                return AttemptOutcome::Failed(failure);
            }
        };
        let keys = own.txn.as_ref().map(txn::read_write_set);
        let keys = WriteKeys::Many(keys.unwrap_or_default());
        let priority = prepare.priority;
        let settled = WriteAction::Settle(Settle {
            prepare: Some(own),
            parts: parts.clone(),
        });
        let encoded = step(write, settled).encode_to_vec().into();
        let home = write.key.clone();
        let step = Some(Step::Settle { priority, home });
        let answered = self.propose(encoded, keys, step, Some(term), early_grant, deadline);
        match answered.await {
            Ok(ReplyBody::Txn(done)) if done.problem.is_none() && !done.forgotten => {
                self.finish(request, prepare, live.attempt, (done, &parts), deadline)
                    .await
            }
            Err(failure) if is_unknown(&failure) => {
                self.hold(live);
                if planted::is(planted::TOLD_BEFORE_DECIDED) {
                    return AttemptOutcome::Response(replay::forgotten(attempt, vec![true]));
                }
                AttemptOutcome::Lost(unknown(failure))
            }
            answered => {
                self.abort_others(write, prepare, live.attempt);
                match answered {
                    Ok(ReplyBody::Txn(done)) if done.problem.is_some() => {
                        AttemptOutcome::Response(done)
                    }
                    // Another attempt of the same request committed first.
                    Ok(ReplyBody::Txn(done)) => {
                        Box::pin(self.rebuild_response(request, prepare, done, deadline)).await
                    }
                    Ok(_) => AttemptOutcome::Lost(Failure::Internal(
                        "unexpected response to a commit decision".to_owned(),
                    )),
                    Err(failure) => AttemptOutcome::Failed(failure),
                }
            }
        }
    }

    /// Keeps owning an attempt while its entry is in flight, so that it is not presumed aborted. Recovery then
    /// resolves it.
    fn hold(&self, live: AttemptGuard) {
        let ended = self.parts.replica.inflight.on_everything().ended();
        tokio::spawn(async move {
            ended.await;
            drop(live);
        });
    }

    /// Sends Abort to all other participants. An unreachable participant later queries the coordinator.
    fn abort_others(&self, write: &Write, prepare: &Prepare, attempt: u64) {
        let encoded = step(write, WriteAction::Abort(Abort { attempt })).encode_to_vec();
        let encoded = bytes::Bytes::from(encoded);
        let deadline = Instant::now() + END_WAIT;
        for group in self.others_of(prepare) {
            let (this, request) = (self.clone(), RequestBody::Write(encoded.clone()));
            // A participant that misses this message queries the coordinator.
            tokio::spawn(async move { _ = this.call_group(group, request, deadline).await });
        }
    }
}

/// Whether the entry may still be applied.
fn is_unknown(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Deadline { unknown: true }
            | Failure::Unavailable { unknown: true, .. }
            | Failure::Internal(_)
    )
}
