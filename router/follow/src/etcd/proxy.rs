//! Detects a gRPC proxy or load balancer in front of etcd.
//!
//! etcd's proxy cancels the follower's watch, and a linearizable read of alarms or leases needs two responses from one
//! member. A TCP proxy causes neither problem.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::{MemberListRequest, MemberListResponse};
use futures::future::{join, join_all};
use tokio::time::timeout;

use super::EtcdConnection;
use crate::SourceError;

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
/// The number of requests that must reach the same member.
const SAMPLES: usize = 8;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the first endpoint is a proxy. The follower uses the others only after a failure, so they cause a warning.
/// An endpoint that does not respond passes, because a member may be down.
pub(super) async fn reject(connection: &EtcdConnection) -> Result<(), SourceError> {
    let mut probes = Vec::new();
    for index in 0..connection.endpoints().len() {
        probes.push(is_proxy(connection, index));
    }
    let results = join_all(probes).await;
    for (index, _) in results.iter().enumerate().filter(|(_, found)| **found) {
        let problem = format!(
            "{} is a gRPC proxy or load balancer: list the client URLs of etcd's members in --from",
            connection.endpoints()[index].url
        );
        if index == 0 {
            return Err(SourceError::Refused(problem));
        }
        tracing::warn!(%problem, "the follower cannot fall back to an endpoint");
    }
    Ok(())
}

async fn is_proxy(connection: &EtcdConnection, index: usize) -> bool {
    let mut requests = Vec::new();
    for _ in 0..SAMPLES {
        let request = connection.call_endpoint::<MemberListResponse>(
            index,
            MEMBER_LIST,
            MemberListRequest::default(),
        );
        requests.push(timeout(PROBE_TIMEOUT, request));
    }
    let page = timeout(
        PROBE_TIMEOUT,
        connection.endpoints()[index].get("/proxy/metrics"),
    );
    let (lists, page) = join(join_all(requests), page).await;
    // A failed request is no evidence.
    let lists: Vec<MemberListResponse> = lists.into_iter().flatten().flatten().collect();
    shows_proxy(&lists) || matches!(page, Ok(Ok((_, body))) if body.contains("etcd_grpc_proxy_"))
}

/// By default, etcd's proxy lists itself as a member without an ID.
fn shows_proxy(lists: &[MemberListResponse]) -> bool {
    let headers = lists.iter().filter_map(|list| list.header.as_ref());
    let responders: BTreeSet<u64> = headers.map(|header| header.member_id).collect();
    responders.len() > 1
        || lists
            .iter()
            .flat_map(|list| &list.members)
            .any(|it| it.id == 0)
}

#[cfg(test)]
mod tests {
    use caucus_etcd_wire::etcdserverpb::{Member, ResponseHeader};

    use super::*;

    #[test]
    fn a_proxy_has_no_member_id_or_several() {
        let list = |id: u64| MemberListResponse {
            header: Some(ResponseHeader {
                member_id: id,
                ..ResponseHeader::default()
            }),
            members: vec![Member {
                id,
                ..Member::default()
            }],
        };
        assert!(!shows_proxy(&[]) && !shows_proxy(&[1, 1].map(list)));
        assert!(shows_proxy(&[0].map(list)) && shows_proxy(&[1, 2].map(list)));
    }
}
