//! Leadership confirmation (ReadIndex), with one round shared by all waiting callers.
//!
//! A confirmation has two parts: a quorum round, started after the request, in which a majority supports this replica
//! as the leader of its term (`net::read_index` explains why that suffices), and an applied entry of that term. Once
//! such an entry is applied, so is everything that earlier leaders committed, and this leader acknowledges its own
//! entries only after applying them. A read of the state therefore sees every write acknowledged before the request.
//!
//! Callers that arrive during a round wait for the next one, because a round that has already started proves nothing
//! about them.
//!
//! A follower can piggyback its own response on a request ([`Backing`]). With three voters, the follower and the leader
//! are a majority, and both have checked their votes after the request arose, which is all that a round proves.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_planted as planted;
use caucus_sync::{Mutex, PublishedU64, watch};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::log::Log;
use crate::net::{HedgedRounds, LeaderChecks, Tally, majorities};
use crate::state::{Raft, StateView, membership};
use crate::wire::{LeaderCheck, To};
use crate::{ConfirmError, Leadership, metrics};

/// The maximum wait for committed entries to be applied. A longer delay means that the replica is unhealthy.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Proof that this replica was the leader at the time of the request, and had applied an entry of its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Confirmed {
    /// The leader's term.
    pub term: u64,
}

/// A follower's statement that it had not voted in a later term, made after a request arose. It is valid only for that
/// request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backing {
    /// The latest term in which the follower has voted.
    pub term: u64,
    /// The follower's replica id.
    pub replica: u64,
}

type ConfirmWaiters = Vec<oneshot::Sender<Result<Confirmed, ConfirmError>>>;

pub(crate) struct Confirmer {
    pub(crate) group: u32,
    pub(crate) replica: u64,
    pub(crate) raft: Raft,
    pub(crate) log: Arc<Log>,
    pub(crate) view: StateView,
    pub(crate) leader_checks: Arc<LeaderChecks>,
    pub(crate) rounds: HedgedRounds,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) meters: Arc<metrics::GroupMeters>,
    /// The highest term of which an entry is known to be applied here.
    pub(crate) applied_term: PublishedU64,
    pub(crate) state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    running: bool,
    waiting: ConfirmWaiters,
}

impl Confirmer {
    pub(crate) async fn confirm(self: &Arc<Self>) -> Result<Confirmed, ConfirmError> {
        let (sender, confirmed) = oneshot::channel();
        {
            let mut state = self.lock();
            state.waiting.push(sender);
            if !state.running {
                state.running = true;
                tokio::spawn(self.clone().run());
            }
        }
        let stopped = || Err(ConfirmError::Stopped("shut down".to_owned()));
        confirmed.await.unwrap_or_else(|_| stopped())
    }

    pub(crate) fn confirm_by(&self, backing: Backing) -> Option<Confirmed> {
        let Leadership { term, here, .. } = *self.leadership.borrow();
        let leads = here
            && (backing.term == term || planted::is(planted::BACKED_IN_ANY_TERM))
            && self.log.supports_leader(term, self.replica)
            && self.applied_term.get() >= term;
        let supported = BTreeSet::from([self.replica, backing.replica]);
        let are_enough = || {
            majorities(
                membership(&self.raft).membership().get_joint_config(),
                &supported,
            )
        };
        let is_backed = leads && (are_enough() || planted::is(planted::BACKED_BY_TOO_FEW));
        is_backed.then_some(Confirmed { term })
    }

    pub(crate) fn partners(&self, term: u64) -> Vec<u64> {
        let members = membership(&self.raft);
        let others = members.membership().voter_ids();
        let others = others.filter(|replica| *replica != self.replica);
        others
            .filter(|&replica| self.confirm_by(Backing { term, replica }).is_some())
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    async fn run(self: Arc<Self>) {
        loop {
            let mut waiting = {
                let mut state = self.lock();
                if state.waiting.is_empty() {
                    state.running = false;
                    return;
                }
                std::mem::take(&mut state.waiting)
            };
            let started = Instant::now();
            let result = self.round().await;
            if planted::is(planted::CONFIRMED_BY_EARLIER_ROUND) {
                waiting.append(&mut self.lock().waiting);
            }
            self.meters.confirms.increment(1);
            self.meters
                .confirm_seconds
                .record(started.elapsed().as_secs_f64());
            for sender in waiting {
                // The caller may have stopped waiting.
                let _ = sender.send(result.clone());
            }
        }
    }

    async fn round(&self) -> Result<Confirmed, ConfirmError> {
        let led = *self.leadership.borrow();
        // A replica is marked as stopped before it gives up its leadership.
        if self.log.stop.has_stopped() || self.leadership.has_changed().is_err() {
            return Err(ConfirmError::Stopped("shut down".to_owned()));
        }
        if !led.here || !self.log.supports_leader(led.term, self.replica) {
            let leader = led.leader.filter(|_| !led.here);
            return Err(ConfirmError::NotLeader { leader });
        }
        self.supported(led.term, None).await?;
        if !planted::is(planted::CONFIRMED_BEFORE_OWN_ENTRY) {
            self.applied(led.term).await?;
        }
        Ok(Confirmed { term: led.term })
    }

    /// Checks that a majority supports this replica as the leader of `term`, and also a majority of the `next` voters.
    pub(crate) async fn supported(
        &self,
        term: u64,
        next: Option<BTreeSet<u64>>,
    ) -> Result<(), ConfirmError> {
        let membership = membership(&self.raft);
        let mut configs: Vec<BTreeSet<u64>> = membership.membership().get_joint_config().clone();
        configs.extend(next);
        let send = |voter: u64, tally: Arc<Tally>| {
            let check = LeaderCheck {
                to: To {
                    group: self.group,
                    replica: voter,
                },
                term,
                leader: self.replica,
            };
            // A voter is a member, so its node is known.
            if let Some(member) = membership.membership().get_node(&voter) {
                self.leader_checks.enqueue(member.node, check, tally);
            }
        };
        self.rounds.run(configs, self.replica, send).await
    }

    /// Waits until an entry of `term` is applied, which happens soon after a leader's election.
    async fn applied(&self, term: u64) -> Result<(), ConfirmError> {
        if self.applied_term.get() >= term {
            return Ok(());
        }
        let mut metrics = self.raft.metrics();
        let applied = async {
            loop {
                if self.view.term() >= term {
                    return Ok(());
                }
                if metrics.changed().await.is_err() {
                    return Err(ConfirmError::Stopped("shut down".to_owned()));
                }
            }
        };
        let applied = timeout(APPLY_TIMEOUT, applied).await;
        applied.unwrap_or(Err(ConfirmError::NoQuorum))?;
        self.applied_term.raise(term);
        Ok(())
    }
}
