//! The Election service, used by `etcdctl elect` and by clients without their own election recipe.

use caucus_api::shard::Put;
use caucus_api::txn::TxnBuilder;
use caucus_etcd_wire::v3electionpb::election_server::Election;
use caucus_etcd_wire::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use caucus_etcd_wire::{Refusal, check};
use caucus_recipes::elections::{self, ElectionCandidate, Observer};
use caucus_ring::Revision;
use caucus_router::{Completion, Outcome, Reason};
use futures::future::ready;
use futures::stream::{TryStreamExt as _, try_unfold};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::lock::queue;
use super::reply::{self, refused};
use super::{EtcdServices, RpcResult};
use crate::metrics::EtcdCall;

#[tonic::async_trait]
impl Election for EtcdServices {
    async fn campaign(&self, request: Request<CampaignRequest>) -> RpcResult<CampaignResponse> {
        let mut deadlines = self.deadlines(request.metadata());
        let mut request = request.into_inner();
        let work = async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward_wait(&mut request, &mut deadlines).await?
            {
                return Ok(response);
            }
            let (queue, value) = (queue(&request.name), Some(request.value));
            let held = self.hold(&queue, request.lease, value, deadlines).await?;
            let leader = LeaderKey {
                name: request.name,
                key: held.key,
                rev: held.token as i64,
                lease: held.lease as i64,
            };
            Ok(CampaignResponse {
                header: Some(self.header(held.revision)),
                leader: Some(leader),
            })
        };
        self.measured(EtcdCall::Campaign, work).await
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> RpcResult<ProclaimResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            check::proclaim(&request).map_err(Refusal::relayed)?;
            if self.accessor.may_follow()
                && let Some(response) = self.forward(&request, deadline).await?
            {
                return Ok(response);
            }
            self.learn_term(deadline).await?;
            let leader = request.leader.unwrap_or_default();
            let steps = TxnBuilder::new().if_created(&leader.key, created(&leader)?);
            let (this, value) = (self.clone(), request.value);
            let proclaiming = async move {
                let lease = this.session(leader.lease, deadline).await?;
                let put = Put {
                    value,
                    lease,
                    ..Put::default()
                };
                let steps = steps.put(&leader.key, put);
                let refusal = match this.accessor.execute(steps, None, deadline).await {
                    Ok(done) if done.problem.is_some() => Refusal::LeaseNotFound.relayed(),
                    Ok(done) if !done.held => Refusal::ElectionNotLeader.relayed(),
                    Ok(done) => {
                        let header = Some(this.header(done.revision));
                        return Ok(ProclaimResponse { header });
                    }
                    // The leader's key may be attached to the lease.
                    Err(error) if error.outcome == Outcome::Unknown => return Err(refused(error)),
                    Err(error) if error.reason == Reason::LeaseNotFound => {
                        Refusal::LeaseNotFound.relayed()
                    }
                    Err(error) => refused(error),
                };
                this.end_session(leader.lease, lease).await;
                Err::<ProclaimResponse, Status>(refusal)
            };
            Completion::new(proclaiming).await
        };
        self.measured(EtcdCall::Proclaim, work).await
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> RpcResult<LeaderResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward(&request, deadline).await?
            {
                return Ok(response);
            }
            self.learn_term(deadline).await?;
            let queue = queue(&request.name);
            let found = elections::leader(&self.accessor, &queue, deadline).await;
            let (leader, revision) = found.map_err(refused)?;
            let leader = leader.ok_or_else(|| Refusal::ElectionNoLeader.relayed())?;
            Ok(self.leader_response(leader, revision))
        };
        self.measured(EtcdCall::Leader, work).await
    }

    type ObserveStream = BoxStream<LeaderResponse>;

    async fn observe(&self, request: Request<LeaderRequest>) -> RpcResult<Self::ObserveStream> {
        let deadline = self.deadline(request.metadata());
        let queue = queue(&request.into_inner().name);
        // The stream reads the local copy, so a promotion does not interrupt it.
        if self.accessor.may_follow() {
            self.catch_up(deadline).await?;
        }
        let observer = Observer::begin(&self.accessor, &queue, deadline);
        let observer = observer.await.map_err(refused)?;
        let state = (observer, self.accessor.until_abandoned_or_lapsed());
        let changes = try_unfold(state, |(mut observer, mut unreadable)| async move {
            let change = tokio::select! {
                biased;
                error = &mut unreadable => Err(refused(error)),
                change = observer.next() => change.map_err(refused),
            }?;
            Ok::<_, Status>(Some((change, (observer, unreadable))))
        });
        let (this, shutdown) = (self.clone(), self.shutdown.clone());
        // Like etcd, send nothing while there is no leader.
        let leaders = changes.try_filter_map(move |(revision, leader)| {
            let response = leader.map(|leader| this.leader_response(leader, revision));
            ready(Ok(response))
        });
        Ok(Response::new(reply::until_stopped(leaders, shutdown)))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> RpcResult<ResignResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            check::resign(&request).map_err(Refusal::relayed)?;
            if self.accessor.may_follow()
                && let Some(response) = self.forward(&request, deadline).await?
            {
                return Ok(response);
            }
            self.learn_term(deadline).await?;
            let leader = request.leader.unwrap_or_default();
            // Resigning without being the leader is not an error.
            let created = created(&leader).unwrap_or(u64::MAX);
            let steps = TxnBuilder::new().if_created(&leader.key, created);
            let done = self
                .accessor
                .execute(steps.remove(&leader.key), None, deadline);
            let done = done.await.map_err(refused)?;
            Ok(ResignResponse {
                header: Some(self.header(done.revision)),
            })
        };
        self.measured(EtcdCall::Resign, work).await
    }
}

impl EtcdServices {
    fn leader_response(&self, leader: ElectionCandidate, revision: Revision) -> LeaderResponse {
        LeaderResponse {
            header: Some(self.header(revision)),
            kv: Some(reply::key_value(leader.key, leader.record)),
        }
    }
}

/// Returns the leader key's creation revision. Zero is rejected, because a comparison with zero would match a missing
/// key.
fn created(leader: &LeaderKey) -> Result<u64, Status> {
    let created = u64::try_from(leader.rev).ok().filter(|rev| *rev > 0);
    created.ok_or_else(|| Refusal::ElectionNotLeader.relayed())
}
