//! The state that all tasks of a replica share. Each task keeps all other state itself.

pub(crate) mod freeze_gate;
pub(crate) mod idempotency_clock;
pub(crate) mod inflight;
mod recent_reads;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::placement::CopyReport;
use caucus_api::shard::Command;
use caucus_api::{CommandBody, Failure};
use caucus_engine::{Engine, SpaceState};
use caucus_peer::AccountsFloor;
use caucus_raft::{Group, Leadership, Reply, run_blocking};
use caucus_ring::{ClusterMap, FormatLevel};
use caucus_state::changes::removed_through;
use caucus_state::{PublishedState, ReplicaView};
use caucus_sync::{Mutex, watch};
use prost::Message;
use tokio::time::timeout;

use self::freeze_gate::FreezeGate;
use self::idempotency_clock::IdempotencyClock;
use self::inflight::InFlight;
use crate::failure::{confirm_failure, engine_failure, propose_failure};
use crate::metrics::Meters;
use crate::throttle::Throttle;

/// The replica of one group on this node.
pub(crate) struct LocalReplica {
    pub(crate) group: Group,
    /// The state that is visible to readers.
    pub(crate) published: Arc<PublishedState>,
    /// The writes for which the leader has requested revisions.
    pub(crate) inflight: Arc<InFlight>,
    pub(crate) freeze_gate: FreezeGate,
    pub(crate) idempotency_clock: Mutex<IdempotencyClock>,
    /// The progress of the last move that this replica has sent.
    pub(crate) sent_move: Mutex<CopyReport>,
    pub(crate) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    /// Shared by all groups of the node.
    pub(crate) accounts_floor: AccountsFloor,
    /// Shared by all groups of the node.
    pub(crate) meters: Arc<Meters>,
    /// Shared by all groups of the node.
    pub(crate) throttle: Arc<Throttle>,
    /// See [`Options::simulated_scan_time`](crate::Options::simulated_scan_time).
    pub(crate) simulated_scan_time: Option<fn() -> std::time::Duration>,
}

impl LocalReplica {
    /// Confirms the leadership with a quorum, and returns the term. All entries of earlier leaders are applied afterwards.
    pub(crate) async fn confirm(&self) -> Result<u64, Failure> {
        Ok(self.group.confirm().await.map_err(confirm_failure)?.term)
    }

    /// Fails if outdated accounts have authorized a request (router/protocols/revocation.md).
    pub(crate) fn check_accounts(&self, auth_version: u64) -> Result<(), Failure> {
        if self.accounts_floor.rejects(auth_version) {
            return Err(Failure::outdated_accounts());
        }
        Ok(())
    }

    pub(crate) fn move_progress(&self) -> MutexGuard<'_, CopyReport> {
        self.sent_move.lock().expect("the mutex is not poisoned")
    }

    /// Fails unless both the leader and a quorum have disk space for bulk writes.
    pub(crate) fn check_space(&self) -> Result<(), Failure> {
        let space = self.group.space();
        match space.quorum.max(space.leader) == SpaceState::Ok {
            true => Ok(()),
            false => Err(Failure::NoSpace(caucus_api::FullNodes(space.short_nodes))),
        }
    }

    /// Runs work that may block on the engine. Fails if the work panicked or the runtime is shutting down.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Engine) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let engine = self.group.view().engine();
        let shared = engine.clone();
        let simulated = self.simulated_scan_time.map(|clock| (clock, clock()));
        let done = run_blocking(engine.as_ref(), move || work(shared.as_ref())).await;
        if let Some((clock, start)) = simulated
            && clock() > start
        {
            tokio::time::sleep(clock() - start).await;
        }
        done.map_err(|error| Failure::Internal(error.to_string()))
    }

    /// Proposes an idempotent command and waits for its result.
    pub(crate) async fn propose(&self, term: u64, command: CommandBody) -> Result<Reply, Failure> {
        self.begin(term, command).await?.await
    }

    /// Like `propose`, but returns once the command has its position in the log. The future resolves to its reply.
    pub(crate) async fn begin(
        &self,
        term: u64,
        command: CommandBody,
    ) -> Result<impl Future<Output = Result<Reply, Failure>> + Send + use<>, Failure> {
        let command = Command {
            command: Some(command),
        };
        let proposed = self.group.propose(term, command.encode_to_vec().into());
        let response = proposed.await.map_err(propose_failure)?;
        Ok(async move { response.await.map_err(propose_failure) })
    }

    /// Returns, for an entry of this term, the timestamp of its idempotency keys and the time before which keys expire.
    pub(crate) fn idempotency_time(&self, term: u64) -> (u64, u64) {
        let stored = self.published.view().idempotency.time;
        let mut time = self
            .idempotency_clock
            .lock()
            .expect("the mutex is not poisoned");
        time.now(term, stored)
    }

    /// Returns the version of a view's routing rules and the revision of their last change, if the map has that version.
    pub(crate) fn rules_change(&self, view: &ReplicaView) -> Option<(u64, u64)> {
        let version = view.scope.routing.as_ref()?.rules.version();
        let map = self.maps.borrow();
        let map = map.as_ref().filter(|it| it.rules().version() == version)?;
        Some((version, map.pending().rules.since.0))
    }

    /// Whether a view still has all history for a pinned read at a revision. Must be called after the read, because the
    /// removal of history publishes no new view.
    pub(crate) fn retains(&self, view: &ReplicaView, revision: u64) -> Result<bool, Failure> {
        if revision >= view.compacted {
            return Ok(true);
        }
        if revision < view.pins_broken_below {
            return Ok(false);
        }
        // A change of the rules can relocate a key whose history is compacted.
        let is_routable = (self.rules_change(view)).is_some_and(|(_, since)| revision >= since);
        let removed = view.engine.read(|it| removed_through(it, view.storage));
        Ok(is_routable && removed.map_err(engine_failure)? <= revision)
    }

    /// Returns the format level whose rules apply to a new batch.
    pub(crate) fn batch_level(&self) -> u32 {
        let map = self.maps.borrow();
        let map = map.as_ref().expect("only a map starts a replica");
        map.pending().level.min(FormatLevel::LATEST.number())
    }
}

/// Waits at most `limit` for a new map or leadership. Returns `false` if the replica or the node has stopped.
pub(crate) async fn await_change<Map>(
    maps: &mut watch::Receiver<Map>,
    leadership: &mut watch::Receiver<Leadership>,
    limit: Duration,
) -> bool {
    let changed = async {
        tokio::select! {
            changed = maps.changed() => changed,
            changed = leadership.changed() => changed,
        }
    };
    !matches!(timeout(limit, changed).await, Ok(Err(_)))
}
