//! The Maintenance service.

use caucus_access::AuthAction;
use caucus_accounts::ClusterPrivilege;
use caucus_api::placement::TransferPlacement;
use caucus_api::placement::operate::Operation;
use caucus_api::shard::Span;
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::etcdserverpb::downgrade_request::DowngradeAction;
use caucus_etcd_wire::etcdserverpb::maintenance_server::Maintenance;
use caucus_etcd_wire::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse,
    MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse,
};
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::time::Instant;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::moment::ReadPoint;
use super::reply::refused;
use super::{EtcdServices, REBALANCE, RpcResult, alarms};
use crate::metrics::EtcdCall;

/// The etcd release whose API is implemented. Clients use it for feature detection.
pub(super) const VERSION: &str = "3.6.14";
/// The reported cluster version and storage version.
pub(super) const CLUSTER_VERSION: &str = "3.6.0";
/// The version in a downgrade response.
const SHORT_VERSION: &str = "3.6";
/// The hash of a store without keys, which is what etcd's `HashKV` returns for a new store.
const EMPTY_HASH: u32 = 1_084_519_789;

#[tonic::async_trait]
impl Maintenance for EtcdServices {
    async fn alarm(&self, request: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
        self.need(alarms::permission(request.get_ref())).await?;
        let deadline = self.deadline(request.metadata());
        let work = self.respond_to_alarm(request.into_inner(), deadline);
        self.measured(EtcdCall::Alarm, work).await
    }

    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        self.need(AuthAction::SignedIn).await?;
        let work = self.node_status();
        self.measured(EtcdCall::Status, work).await
    }

    async fn defragment(&self, _: Request<DefragmentRequest>) -> RpcResult<DefragmentResponse> {
        self.need(REBALANCE).await?;
        let work = async {
            let done = self.node.defragment().await;
            done.map_err(|why| Status::internal(format!("caucus: {why}")))?;
            self.accessor.record_action("defragment", None).await;
            let (current, _) = self.seen().await;
            Ok(DefragmentResponse {
                header: Some(self.header(current)),
            })
        };
        self.measured(EtcdCall::Defragment, work).await
    }

    async fn hash(&self, request: Request<HashRequest>) -> RpcResult<HashResponse> {
        let deadline = self.deadline(request.metadata());
        let work = async {
            let (moment, hash, _) = self.hash_at(0, deadline).await?;
            Ok(HashResponse {
                header: Some(self.header(moment.current)),
                hash,
            })
        };
        self.measured(EtcdCall::Hash, work).await
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> RpcResult<HashKvResponse> {
        let deadline = self.deadline(request.metadata());
        let requested_revision = request.get_ref().revision;
        let work = async {
            let (moment, hash, compacted) = self.hash_at(requested_revision, deadline).await?;
            Ok(HashKvResponse {
                header: Some(self.header(moment.current)),
                hash,
                compact_revision: compacted.0 as i64,
                hash_revision: moment.revision().0 as i64,
            })
        };
        self.measured(EtcdCall::HashKv, work).await
    }

    type SnapshotStream = BoxStream<SnapshotResponse>;

    async fn snapshot(&self, _: Request<SnapshotRequest>) -> RpcResult<Self::SnapshotStream> {
        self.need(AuthAction::ClusterPrivilege(ClusterPrivilege::Admin))
            .await?;
        let deadline = Instant::now() + self.accessor.options().timeout;
        Ok(Response::new(self.whole_store(deadline).await?))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> RpcResult<MoveLeaderResponse> {
        self.need(REBALANCE).await?;
        let deadline = self.deadline(request.metadata());
        let current = self.accessor.granted(deadline).await.map_err(refused)?;
        let own = u64::from(self.node.node().0);
        if self.accessor.placement_facts().leader != own {
            return Err(Refusal::NotLeader.into());
        }
        let target = request.get_ref().target_id;
        if !self.members().iter().any(|member| member.id == target) {
            return Err(Refusal::BadLeaderTransferee.into());
        }
        if target != own {
            let transfer = TransferPlacement { to: target as u32 };
            let moved = self
                .operate(Operation::TransferLead(transfer), deadline)
                .await?;
            match &*moved.refusal {
                "" => {}
                "bad_target" => return Err(Refusal::BadLeaderTransferee.into()),
                _ => return Err(Refusal::Timeout.into()),
            }
        }
        Ok(Response::new(MoveLeaderResponse {
            header: Some(self.header(current)),
        }))
    }

    /// There is no older version to downgrade to, so there is never a downgrade to cancel. Cancelling is not an error
    /// in 3.6.
    async fn downgrade(&self, request: Request<DowngradeRequest>) -> RpcResult<DowngradeResponse> {
        self.need(REBALANCE).await?;
        let request = request.get_ref();
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Cancel) => Ok(Response::new(DowngradeResponse {
                header: Some(self.header(self.accessor.highest())),
                version: SHORT_VERSION.to_owned(),
            })),
            Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
                match is_version(&request.version) {
                    true => Err(Refusal::InvalidDowngradeTargetVersion.into()),
                    false => Err(Refusal::WrongDowngradeVersionFormat.into()),
                }
            }
            Err(_) => Err(Status::unknown("etcdserver: unknown method")),
        }
    }
}

/// Whether the text is two or three dot-separated numbers, with an optional suffix after `-` or `+`.
fn is_version(text: &str) -> bool {
    let numbers = text.split(['-', '+']).next().unwrap_or_default();
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    (2..=3).contains(&numbers.split('.').count()) && numbers.split('.').all(is_number)
}

impl EtcdServices {
    async fn node_status(&self) -> Result<StatusResponse, Status> {
        if self.accessor.may_follow() {
            self.try_catch_up().await;
        }
        let (current, has_leader) = self.seen().await;
        let placement = self.accessor.placement_facts();
        let mut errors = Vec::new();
        let leader = match has_leader {
            true => placement.leader,
            false => {
                errors.push(Refusal::NoLeader.to_string());
                0
            }
        };
        for alarm in self.active_alarms() {
            let (member, kind) = (alarm.member, alarm.kind().name());
            errors.push(format!("memberID:{member} alarm:{kind}"));
        }
        let database = self.node.database();
        // Clients divide by this value, so it must not be zero.
        let db_size = database.bytes.max(1) as i64;
        Ok(StatusResponse {
            header: Some(self.header(current)),
            version: VERSION.to_owned(),
            db_size,
            leader,
            raft_index: placement.index,
            raft_term: placement.term,
            raft_applied_index: placement.index,
            errors,
            db_size_in_use: database.data_bytes as i64,
            is_learner: false,
            storage_version: CLUSTER_VERSION.to_owned(),
            // The disk is the only quota. When the disk is full, the current size is the maximum.
            db_size_quota: match database.is_full {
                true => db_size,
                false => i64::MAX,
            },
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// Returns the highest revision that this node has seen, and whether there is a leader. A partitioned node still
    /// responds promptly, because status requests have short timeouts.
    pub(super) async fn seen(&self) -> (Revision, bool) {
        let has_leader = self.accessor.had_oracle().await;
        (self.accessor.highest(), has_leader)
    }

    /// Returns the hash of all keys at a revision, which is the same on every node regardless of vnode placement.
    /// `requested_revision` is the revision in the request.
    async fn hash_at(
        &self,
        requested_revision: i64,
        deadline: Instant,
    ) -> Result<(ReadPoint, u32, Revision), Status> {
        if self.is_unseen(requested_revision) {
            self.catch_up(deadline).await?;
        }
        let spans = [Span {
            range: true,
            ..Span::default()
        }];
        let mut moment = self
            .moment(&spans, (requested_revision, true), deadline)
            .await?;
        let mut all = Listing {
            revision: Some(moment.revision()),
            pin: (moment.at == 0).then(|| self.accessor.pin(moment.current)),
            prefers_local: moment.prefers_local,
            count_only: true,
            hash: true,
            ..Listing::default()
        };
        let page = match all.pin.is_some() {
            true => self.accessor.list_first(&mut all, deadline).await,
            false => self.accessor.list(&all, moment.current, deadline).await,
        };
        let page = page.map_err(refused)?;
        // A broken pin moves the listing to a later revision.
        moment.current = all.pin.map_or(moment.current, |pin| pin.revision());
        let hash = match page.hash {
            0 => EMPTY_HASH,
            hash => (hash ^ (hash >> 32)) as u32,
        };
        Ok((moment, hash, page.compacted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        for right in ["3.5", "3.5.0", "3.5.1-rc.0+x"] {
            assert!(is_version(right), "{right}");
        }
        for wrong in ["", "3", "3.", "3.x", "3.5.0.1", "v3.5"] {
            assert!(!is_version(wrong), "{wrong}");
        }
    }
}
