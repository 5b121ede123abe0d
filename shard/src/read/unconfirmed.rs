//! Reads that no majority has to confirm.
//!
//! **As of a revision, by any replica.** A replica answers them as soon as its *position* has reached that revision: it has
//! then applied all that the group will ever change at or below it. This follows from one of two things, and no later
//! leader can take it back:
//!
//! - The log shows it: entries bring rising revisions, and only the commit of a transaction that stands prepared can be
//!   lower. That is the resolved revision (protocols.md §7).
//! - The leader has shown it (`watch::mark`) and named an entry, and this replica has applied that one. What the leader
//!   saw was asked for before it was asked; whatever comes later, also from the next leader, gets a revision that is
//!   granted later, so a higher one.
//!
//! So all replicas that answer at a revision answer the same, at whatever time. Reads of several groups at one revision are
//! one state of the store, in which a transaction over them is there with all that it wrote or not at all, as it commits
//! at one revision everywhere.
//!
//! **Guesses.** What a transaction would do, as far as its groups' leaders know: no promise, and who goes by it proves it.

use std::time::Duration;

use caucus_api::shard::{Evaluate, Part, Resolve, Txn, TxnDone, Unit};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_raft::run_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::scans::Class;
use super::{ReadJob, ReadRequest, Reads, engine_failure};
use crate::caller::Caller;
use crate::state::txn::{self, Trouble, View};
use crate::state::versions::ReadAt;
use crate::txn::TxnCoordinator;
use crate::watch;
use crate::write::spared::LOOKED_BYTES_MAX;

/// Between looks at how far the replica is: not each entry that it applies is told of.
const LOOK_EVERY: Duration = Duration::from_millis(5);

impl Reads {
    /// Answers a guess, or a read of the past: the latter once this replica has all that belongs to it.
    pub(crate) fn unconfirmed(&self, mut job: ReadJob, txns: TxnCoordinator) {
        let is_known = job.what.at().is_none_or(|at| self.has_all_to(at));
        if is_known && job.class == Class::Inline {
            let Some(long) = self.answer_unconfirmed(job) else {
                return;
            };
            job = long;
        }
        let Ok(place) = self.waiting.clone().try_acquire_owned() else {
            return self.fail(job, Failure::Busy("reads that wait".to_owned()));
        };
        let this = self.clone();
        tokio::spawn(async move {
            let _place = place;
            if let Some(at) = job.what.at()
                && let Err(failure) = this.reach(at, &txns, job.deadline).await
            {
                return this.fail(job, failure);
            }
            let engine = this.replica.group.view().engine().clone();
            // A listing that turns out long takes a second turn.
            while let Some(admitted) = this.admit(job).await {
                let this = this.clone();
                let answer = move || this.answer_unconfirmed(admitted);
                // Nobody is left to be answered if the runtime ends.
                let Ok(Some(long)) = run_blocking(engine.as_ref(), answer).await else {
                    return;
                };
                job = long;
            }
        });
    }

    /// Answers when this replica has all up to a revision; at once if none is named. The answer says how far it is.
    pub(crate) fn resolve(
        &self,
        asked: Resolve,
        deadline: Instant,
        txns: TxnCoordinator,
        caller: Caller,
    ) {
        let this = self.clone();
        tokio::spawn(async move {
            let reached = this.reach(asked.revision, &txns, deadline).await;
            // The position first: the entry that is named then covers it.
            let revision = this.replica.published.feed().position();
            let position = Some(this.replica.published.position());
            let body = match reached {
                Ok(()) => ReplyBody::Outcome(Default::default()),
                Err(failure) => ReplyBody::Error(failure.into()),
            };
            caller.answer_as_of(revision, position, body);
        });
    }

    fn has_all_to(&self, revision: u64) -> bool {
        self.replica.published.feed().position() >= revision
    }

    /// Brings this replica to where it has all up to a revision that was granted before.
    async fn reach(
        &self,
        revision: u64,
        txns: &TxnCoordinator,
        deadline: Instant,
    ) -> Result<(), Failure> {
        if self.has_all_to(revision) {
            return Ok(());
        }
        let late = Err(Failure::Deadline { unknown: false });
        if self.replica.group.leadership().here {
            let marking = watch::resolve_up_to(&self.replica, revision);
            return timeout_at(deadline, marking).await.unwrap_or(late);
        }
        let ask = RequestBody::Resolve(Resolve { revision });
        let shown = txns.ask(self.replica.group.id(), ask, deadline).await?;
        let Some(shown) = shown.position else {
            return Err(Failure::Internal("the leader named no entry".to_owned()));
        };
        self.replica.group.hurry(shown.index);
        let mut position = self.replica.published.feed().watch();
        while self.replica.published.position().index < shown.index {
            if Instant::now() >= deadline {
                return late;
            }
            _ = timeout(LOOK_EVERY, position.changed()).await;
        }
        self.replica.published.feed().resolve_up_to(revision);
        Ok(())
    }

    /// Answers, unless a listing outgrows its inline budget: then the job is given back.
    fn answer_unconfirmed(&self, mut job: ReadJob) -> Option<ReadJob> {
        // Where what is published belongs to: a snapshot may just be taking the place of the state.
        let storage = self.replica.published.storage();
        let is_here = || {
            self.replica.published.storage() == storage
                && self.replica.group.view().storage() == storage
        };
        if !is_here() {
            self.fail(job, Failure::NotLeader { leader: None });
            return None;
        }
        let (when, version) = (job.what.when(), job.rules_version);
        let scope = self.replica.published.scope();
        let read = match &job.what {
            ReadRequest::Get(get) if get.revision > 0 => self.get(get, (when, 0), version, storage),
            ReadRequest::List(list) if list.revision > 0 => match self.list(list, &job, storage) {
                Some(read) => read,
                None => return Some(job.into_long()),
            },
            ReadRequest::Evaluate(asked, _) if asked.guess => {
                // A no-op check has a small limit of its own.
                match self.evaluate(asked, None, version, storage) {
                    Some(read) => read,
                    None => return Some(job.into_long()),
                }
            }
            ReadRequest::Get(_)
            | ReadRequest::List(_)
            | ReadRequest::Evaluate(..)
            | ReadRequest::History(_)
            | ReadRequest::CheckTxn(_)
            | ReadRequest::Replay(_) => Err(Failure::Invalid(
                "only its leader can answer that".to_owned(),
            )),
        };
        // After the data was read: what was compacted or replaced meanwhile may be missing in it.
        let revision = self.replica.published.compacted();
        let at = job.what.at();
        match read {
            Ok(_) if !is_here() => self.fail(job, Failure::NotLeader { leader: None }),
            Ok(_) if !self.is_unchanged(&scope) => self.fail(job, Failure::Moved { epoch: 0 }),
            Ok(_) if at.is_some_and(|at| at < revision) => {
                self.fail(job, Failure::Compacted { revision });
            }
            Ok((body, _)) => {
                self.replica.meters.read.increment(1);
                let revision = at.unwrap_or(job.caller.at_least);
                job.charge(&body);
                job.caller.answer_as_of(revision, None, body);
            }
            Err(failure) => self.fail(job, failure),
        }
        None
    }
}

/// The findings of a transaction's compares, or whether its operations would change anything.
pub(super) fn guess(
    tree: &Txn,
    asked: &Evaluate,
    store: txn::LocalStore<'_>,
) -> Result<ReplyBody, Failure> {
    let view = View::new(store, ReadAt::Now, u64::MAX).within(LOOKED_BYTES_MAX);
    if !asked.answers {
        let part: Part = super::evaluation::survey(tree, &view).map_err(engine_failure)?;
        return Ok(ReplyBody::Prepared(part));
    }
    match txn::would_write(tree, &asked.path, &view) {
        Ok(false) => Ok(ReplyBody::Spared(Unit {})),
        // What is wrong with it is told by its execution.
        Ok(true) | Err(Trouble::Problem(_)) => Ok(ReplyBody::Txn(TxnDone::default())),
        Err(Trouble::Engine(error)) => Err(engine_failure(error)),
    }
}
