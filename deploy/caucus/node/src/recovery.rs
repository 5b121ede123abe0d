//! Executes the steps of a group recovery on this node (router/protocols/group-recovery.md). A router decides which steps to take.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::recovery::{
    DoubtfulReplica, FollowerPosition, ForcedReplica, GroupMember, NodeSurvey, RecoveryRequest,
    RecoveryResponse, RecoveryStep, ReplicaSurvey, VoterSet,
};
use caucus_peer::{Frame, Link};
use caucus_planted as planted;
use caucus_raft::{Group, ProtectionCause};
use caucus_ring::{ClusterMap, GroupId};
use caucus_shard::Shard;
use prost::Message;
use tokio::sync::Semaphore;

use crate::context::{NodeContext, random_number};

/// The maximum number of steps in progress. A recovery sends one at a time.
const STEPS_MAX: usize = 16;
/// The time after which a step is abandoned. The router has given up by then.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// The handler of recovery requests.
pub(crate) struct RecoveryService {
    context: Arc<NodeContext>,
    steps: Arc<Semaphore>,
    /// Held during a forced append, so that its precondition stays true.
    forcing: tokio::sync::Mutex<()>,
}

impl RecoveryService {
    pub(crate) fn new(context: Arc<NodeContext>) -> Arc<RecoveryService> {
        Arc::new(RecoveryService {
            context,
            steps: Arc::new(Semaphore::new(STEPS_MAX)),
            forcing: tokio::sync::Mutex::new(()),
        })
    }

    pub(crate) fn frame(self: &Arc<Self>, link: &Arc<Link>, frame: Frame) {
        let request = RecoveryRequest::decode(frame.body.clone());
        let (Ok(request), Ok(permit)) = (request, self.steps.clone().try_acquire_owned()) else {
            return link.close();
        };
        let (this, link) = (self.clone(), link.clone());
        tokio::spawn(async move {
            let done = tokio::time::timeout(STEP_TIMEOUT, this.execute(request)).await;
            let done = done.unwrap_or_else(|_| Err("the step timed out".to_owned()));
            let response = done.unwrap_or_else(|error| RecoveryResponse {
                error,
                ..RecoveryResponse::default()
            });
            // The router repeats a step whose link has closed.
            let _ = link.send_now(frame.reply(response.encode_to_vec().into()));
            drop(permit);
        });
    }

    async fn execute(&self, request: RecoveryRequest) -> Result<RecoveryResponse, String> {
        let node = self.context.peers.fence().member();
        if request.node != node {
            return Err(format!("the address belongs to another node ({node})"));
        }
        if request.is_superseded_by(self.context.peers.fence().record().newest()) {
            return Err("another recovery has started".to_owned());
        }
        let mut response = RecoveryResponse::default();
        match request.step.ok_or("unknown recovery step")? {
            RecoveryStep::Inspect(epoch) => {
                let nonce = random_number(&self.context.hooks)?;
                response.survey = Some(self.survey(node, epoch, nonce));
            }
            RecoveryStep::PrepareGeneration(lineage) => {
                self.context.fence.prepare(&lineage).await?
            }
            RecoveryStep::Fence(_) if planted::is(planted::NO_FENCING) => {}
            RecoveryStep::Fence(lost) => self.context.fence.add(lost).await?,
            RecoveryStep::Protect(it) => self.protect((it.group, it.replica), true).await?,
            RecoveryStep::DiscardSetAside(()) => {
                let discarded = self.context.host.discard_set_aside().await;
                discarded.map_err(|error| error.to_string())?;
            }
            RecoveryStep::Seal(forced) => {
                let _forcing = self.forcing.lock().await;
                let group = self.replica(&forced)?;
                let sealed = group.force_commit(forced.term_min, forced.membership_index);
                sealed.await.map_err(|error| error.to_string())?;
            }
            RecoveryStep::Accounts(version) => {
                let serving = self.context.roles.0.load_full();
                let known = serving.and_then(|serving| serving.auth_cache.now().clone());
                if let Some(known) = known.filter(|known| known.accounts().version() > version) {
                    response.accounts = known.accounts().delta(0).encode_to_vec().into();
                }
            }
            RecoveryStep::Record(recovery) => {
                let placement = self.context.own.now().clone();
                let placement = placement.ok_or("the node has no placement replica")?;
                placement.record_recovery(recovery).await?;
            }
            RecoveryStep::Resume(forced) => self.resume(node, forced).await?,
        }
        Ok(response)
    }

    async fn protect(&self, id: (u32, u64), applies: bool) -> Result<(), String> {
        let host = &self.context.host;
        let stored = host.protect(id, ProtectionCause::Recovery, applies).await;
        stored.map_err(|error| error.to_string())
    }

    fn replica(&self, forced: &ForcedReplica) -> Result<Group, &'static str> {
        let group = self.context.host.group(forced.group, forced.replica);
        group.ok_or("the replica does not run")
    }

    async fn resume(&self, node: u32, forced: ForcedReplica) -> Result<(), String> {
        let _forcing = self.forcing.lock().await;
        let group = self.replica(&forced)?;
        if group.id() == GroupId::PLACEMENT.0 {
            let placement = self.context.own.now().clone();
            let placement = placement.ok_or("the node has no placement replica")?;
            placement.resume_alone(node, forced).await?;
        } else {
            let expected = (forced.term_min, forced.membership_index);
            let resumed = group.force_sole_voter(node, expected, Vec::new());
            resumed.await.map_err(|error| error.to_string())?;
        }
        let (group, replica) = (group.id(), group.replica());
        tracing::warn!(
            group,
            replica,
            "the group continues from this replica alone"
        );
        // An interrupted recovery may have chosen another survivor.
        self.protect((group, replica), false).await
    }

    fn survey(&self, node: u32, known_epoch: u64, nonce: u64) -> NodeSurvey {
        let serving = self.context.roles.0.load_full();
        let view = self
            .context
            .own
            .now()
            .as_ref()
            .map(|own| own.view().clone());
        let followed = serving.as_ref().and_then(|serving| serving.router.map());
        let is_starting = followed
            .as_ref()
            .is_none_or(|map| self.lacks_replicas(node, map));
        let followed = followed.or_else(|| self.context.last_known.map());
        let maps = [followed, view.as_ref().and_then(|view| view.map())];
        let map = maps.into_iter().flatten().max_by_key(|map| map.epoch());
        let map = map.filter(|map| map.epoch().0 > known_epoch);
        let seen = serving.as_ref().map(|serving| serving.router.highest());
        let highest = seen.max(view.map(|view| view.applied().ceiling));
        let accounts = serving.as_ref().and_then(|s| s.auth_cache.now().clone());
        let shard = serving.as_ref().and_then(|serving| serving.shard.as_ref());
        let groups = self.context.host.groups().into_iter();
        let running = groups.filter(|group| group.progress().stopped.is_none());
        let describe = |group: Group| self.describe(node, &group, shard);
        NodeSurvey {
            storage_id: self.context.storage_id.clone(),
            map: map.map(|map| map.encode()).unwrap_or_default().into(),
            highest_revision: highest.unwrap_or_default().0,
            accounts_version: accounts.map_or(0, |known| known.accounts().version()),
            following: self.following(),
            is_starting,
            addresses: self.context.book.announced(),
            lineage: self.context.peers.fence().record().newest().cloned(),
            nonce,
            replicas: running.map(describe).collect(),
            doubtful: self.doubtful_replicas(node),
        }
    }

    /// Returns the newer record of follower mode: that of the placement replica, or that of the node's copy.
    fn following(&self) -> Option<FollowerPosition> {
        let own = self.context.own.now().clone();
        let own = own.map(|own| FollowerPosition::from(own.view().accounts().following()));
        let serving = self.context.roles.0.load_full();
        let copy = serving.and_then(|serving| serving.auth_cache.now().clone());
        let copy = copy.map(|copy| FollowerPosition::from(copy.accounts().following()));
        own.into_iter().chain(copy).max_by_key(|it| it.serial)
    }

    fn doubtful_replicas(&self, node: u32) -> Vec<DoubtfulReplica> {
        let host = &self.context.host;
        let describe = |(group, replica): (u32, u64)| {
            let started = host.group(group, replica);
            let is_stopped = started.is_none_or(|it| it.progress().stopped.is_some());
            let is_disputed = host.is_disputed((group, replica));
            (is_stopped || is_disputed).then(|| DoubtfulReplica {
                member: GroupMember {
                    group,
                    replica,
                    node,
                },
                term: host.synced_term((group, replica)),
                is_disputed,
            })
        };
        host.stored().into_iter().filter_map(describe).collect()
    }

    /// Whether the map assigns a data replica to this node that has neither started nor turned out to be corrupt.
    fn lacks_replicas(&self, node: u32, map: &ClusterMap) -> bool {
        let host = &self.context.host;
        let (started, corrupt) = (host.groups(), host.corrupt_replicas());
        let assigned = map
            .groups()
            .iter()
            .filter(|it| it.replica_on(node.into()).is_some());
        assigned.map(|it| it.id.0).any(|group| {
            started.iter().all(|it| it.id() != group) && corrupt.iter().all(|it| it.group != group)
        })
    }

    fn describe(&self, node: u32, group: &Group, shard: Option<&Shard>) -> ReplicaSurvey {
        let (contact, end) = (self.context.host.contact(group), group.log_end());
        let member = |(replica, node)| GroupMember {
            group: group.id(),
            replica,
            node,
        };
        let sets = end.voters.into_iter().map(|voters| VoterSet {
            members: voters.into_iter().map(member).collect(),
        });
        let leader = group.leadership().leader.filter(|_| contact.has_leader);
        ReplicaSurvey {
            member: member((group.replica(), node)),
            term: contact.term,
            last_term: end.last.term,
            last_index: end.last.index,
            applied: group.progress().applied,
            leader: leader.unwrap_or(0),
            membership_index: end.membership_index,
            voters: sets.collect(),
            data: shard.and_then(|shard| shard.survey(group.id())),
        }
    }
}
