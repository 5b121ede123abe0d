//! The proxies of the Watch, Lease, Lock and Election services.

use caucus_etcd_wire::etcdserverpb as pb;
use caucus_etcd_wire::v3electionpb as election;
use caucus_etcd_wire::v3lockpb as lock;
use election::election_server::Election;
use futures::{Stream, StreamExt as _, future};
use lock::lock_server::Lock;
use pb::lease_server::Lease;
use pb::watch_server::Watch;
use tonic::{Request, Response, Status, Streaming};

use super::Proxy;

/// Returns the requests up to the first error, because a client stream cannot carry errors.
fn whole<T: Send + 'static>(requests: Streaming<T>) -> impl Stream<Item = T> + Send {
    let known = requests.map(Result::ok);
    known
        .take_while(|request| future::ready(request.is_some()))
        .filter_map(future::ready)
}

#[tonic::async_trait]
impl Watch for Proxy {
    type WatchStream = Streaming<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let requests = whole(request.into_inner());
        self.watch.clone().watch(requests).await
    }
}

relayed! {
    Lease by lease;
    lease_grant: pb::LeaseGrantRequest => pb::LeaseGrantResponse,
    lease_revoke: pb::LeaseRevokeRequest => pb::LeaseRevokeResponse,
    lease_time_to_live: pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse,
    lease_leases: pb::LeaseLeasesRequest => pb::LeaseLeasesResponse,
    {
        type LeaseKeepAliveStream = Streaming<pb::LeaseKeepAliveResponse>;

        async fn lease_keep_alive(
            &self,
            request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
        ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
            let requests = whole(request.into_inner());
            self.lease.clone().lease_keep_alive(requests).await
        }
    }
}

relayed! {
    Lock by lock;
    lock: lock::LockRequest => lock::LockResponse,
    unlock: lock::UnlockRequest => lock::UnlockResponse,
}

relayed! {
    Election by election;
    observe: election::LeaderRequest => Self::ObserveStream,
    campaign: election::CampaignRequest => election::CampaignResponse,
    proclaim: election::ProclaimRequest => election::ProclaimResponse,
    leader: election::LeaderRequest => election::LeaderResponse,
    resign: election::ResignRequest => election::ResignResponse,
    {
        type ObserveStream = Streaming<election::LeaderResponse>;
    }
}
