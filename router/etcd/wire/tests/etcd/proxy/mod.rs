//! An implementation of the services that forwards to another server over gRPC.

use caucus_etcd_wire::etcdserverpb as pb;
use caucus_etcd_wire::v3electionpb::election_client::ElectionClient;
use caucus_etcd_wire::v3lockpb::lock_client::LockClient;
use pb::auth_client::AuthClient;
use pb::cluster_client::ClusterClient;
use pb::cluster_server::Cluster;
use pb::kv_client::KvClient;
use pb::kv_server::Kv;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::maintenance_server::Maintenance;
use pb::watch_client::WatchClient;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

/// Implements a service by forwarding the listed methods to a client. The trailing block provides the other items.
macro_rules! relayed {
    (
        $service:ident by $client:ident;
        $($method:ident: $request:ty => $response:ty,)+
        $({ $($other:tt)* })?
    ) => {
        #[tonic::async_trait]
        impl $service for Proxy {
            $($($other)*)?
            $(async fn $method(
                &self,
                request: Request<$request>,
            ) -> Result<Response<$response>, Status> {
                self.$client.clone().$method(request).await
            })+
        }
    };
}

mod auth;
mod coordination;

pub(crate) struct Proxy {
    kv: KvClient<Channel>,
    cluster: ClusterClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    watch: WatchClient<Channel>,
    lease: LeaseClient<Channel>,
    lock: LockClient<Channel>,
    election: ElectionClient<Channel>,
    auth: AuthClient<Channel>,
}

impl Proxy {
    pub(crate) fn new(channel: &Channel) -> Self {
        Self {
            kv: KvClient::new(channel.clone()),
            cluster: ClusterClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            watch: WatchClient::new(channel.clone()),
            lease: LeaseClient::new(channel.clone()),
            lock: LockClient::new(channel.clone()),
            election: ElectionClient::new(channel.clone()),
            auth: AuthClient::new(channel.clone()),
        }
    }
}

relayed! {
    Kv by kv;
    range: pb::RangeRequest => pb::RangeResponse,
    range_stream: pb::RangeRequest => Self::RangeStreamStream,
    put: pb::PutRequest => pb::PutResponse,
    delete_range: pb::DeleteRangeRequest => pb::DeleteRangeResponse,
    txn: pb::TxnRequest => pb::TxnResponse,
    compact: pb::CompactionRequest => pb::CompactionResponse,
    {
        type RangeStreamStream = Streaming<pb::RangeStreamResponse>;
    }
}

relayed! {
    Cluster by cluster;
    member_add: pb::MemberAddRequest => pb::MemberAddResponse,
    member_remove: pb::MemberRemoveRequest => pb::MemberRemoveResponse,
    member_update: pb::MemberUpdateRequest => pb::MemberUpdateResponse,
    member_list: pb::MemberListRequest => pb::MemberListResponse,
    member_promote: pb::MemberPromoteRequest => pb::MemberPromoteResponse,
}

relayed! {
    Maintenance by maintenance;
    snapshot: pb::SnapshotRequest => Self::SnapshotStream,
    alarm: pb::AlarmRequest => pb::AlarmResponse,
    status: pb::StatusRequest => pb::StatusResponse,
    defragment: pb::DefragmentRequest => pb::DefragmentResponse,
    hash: pb::HashRequest => pb::HashResponse,
    hash_kv: pb::HashKvRequest => pb::HashKvResponse,
    move_leader: pb::MoveLeaderRequest => pb::MoveLeaderResponse,
    downgrade: pb::DowngradeRequest => pb::DowngradeResponse,
    {
        type SnapshotStream = Streaming<pb::SnapshotResponse>;
    }
}
