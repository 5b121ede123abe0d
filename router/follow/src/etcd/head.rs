//! Reads the state of etcd without scanning keys, and without an entry in its log.

use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::etcdserverpb::{
    AlarmType, RangeRequest, RangeResponse, ResponseHeader, StatusRequest, StatusResponse,
};
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::EtcdConnection;
use super::fence::{CLAIM_KEY, attempt_of};
use crate::{Phase, SourceError, SourceHead, SourceStanding};

pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// The minimum interval between two checks for a compaction.
const FLOOR_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The time that each endpoint has to report its cluster ID.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of attempts to get two consecutive responses from one member.
pub(super) const SAME_MEMBER_ATTEMPTS: usize = 5;

/// A linearizable read of the claim key. Afterwards, the local state of its member includes all earlier changes.
pub(super) struct Barrier {
    /// The cluster ID, as `etcdctl` prints it.
    pub(super) id: String,
    pub(super) revision: u64,
    /// The lease of the claim key; 0 if nobody has a claim.
    pub(super) claim: u64,
    member: u64,
}

impl Barrier {
    pub(super) async fn pass(connection: &EtcdConnection) -> Result<Barrier, Status> {
        let response = read_claim(connection, 0).await?;
        let header = response.header.filter(|header| header.revision > 0);
        let header = header.ok_or_else(|| Status::unimplemented("its response has no revision"))?;
        Ok(Barrier {
            id: cluster_id(&header),
            revision: header.revision as u64,
            claim: response.kvs.first().map_or(0, |pair| pair.lease as u64),
            member: header.member_id,
        })
    }

    /// Whether a later response is from the same member, which makes it linearizable.
    pub(super) fn covers(&self, header: Option<&ResponseHeader>) -> bool {
        header.is_some_and(|header| header.member_id == self.member)
    }

    /// Also returns the alarms with their member IDs. Status has them, whereas the Alarm call writes to etcd's log.
    pub(super) async fn with_alarms(
        connection: &EtcdConnection,
    ) -> Result<(Barrier, Vec<(u64, AlarmType)>), Status> {
        for _ in 0..SAME_MEMBER_ATTEMPTS {
            let barrier = Barrier::pass(connection).await?;
            let status: StatusResponse = connection.call(STATUS, StatusRequest {}).await?;
            if barrier.covers(status.header.as_ref()) {
                let alarms = status.errors.iter().filter_map(|text| parse_alarm(text));
                return Ok((barrier, alarms.collect()));
            }
        }
        Err(Status::unavailable(
            "consecutive requests reach different members of etcd",
        ))
    }

    /// Returns the attempts of a follower that have an alarm or the claim, in ascending order.
    pub(super) fn fences(&self, alarms: &[(u64, AlarmType)], follower: u64) -> Vec<u64> {
        let corrupt = alarms
            .iter()
            .filter(|(_, kind)| *kind == AlarmType::Corrupt);
        let ids = corrupt.map(|(id, _)| *id).chain([self.claim]);
        let mut attempts: Vec<u64> = ids.filter_map(|id| attempt_of(id, follower)).collect();
        attempts.sort_unstable();
        attempts.dedup();
        attempts
    }
}

/// Reads the claim key at a revision, or with 0 at the current one. Fails if that revision is compacted.
pub(super) async fn read_claim(
    connection: &EtcdConnection,
    revision: u64,
) -> Result<RangeResponse, Status> {
    let request = RangeRequest {
        key: Bytes::from_static(CLAIM_KEY.as_bytes()),
        revision: revision as i64,
        ..RangeRequest::default()
    };
    connection.call(RANGE, request).await
}

fn cluster_id(header: &ResponseHeader) -> String {
    format!("{:x}", header.cluster_id)
}

/// Parses an alarm in protobuf's text format, whose spaces vary and which omits the ID 0.
fn parse_alarm(text: &str) -> Option<(u64, AlarmType)> {
    let text: String = text.split_whitespace().collect();
    let (member, kind) = text.split_once("alarm:")?;
    let member = match member.strip_prefix("memberID:") {
        Some(digits) => digits.parse().ok()?,
        None => 0,
    };
    Some((member, AlarmType::from_str_name(kind)?))
}

/// Reads the [`SourceHead`].
#[derive(Default)]
pub(super) struct HeadReader(Mutex<KnownHistory>);

#[derive(Default)]
struct KnownHistory {
    /// The ID of the cluster that the other fields describe.
    id: String,
    /// A revision below which no revision is readable.
    floor: u64,
    checked_at: Option<Instant>,
}

impl HeadReader {
    pub(super) async fn read(
        &self,
        connection: &EtcdConnection,
        follower: u64,
    ) -> Result<SourceHead, SourceError> {
        let (barrier, alarms) = Barrier::with_alarms(connection).await?;
        let mut known = self.0.lock().await;
        if known.id != barrier.id {
            reject_caucus(connection).await?;
            reject_other_clusters(connection, &barrier.id).await?;
            *known = KnownHistory {
                id: barrier.id.clone(),
                ..KnownHistory::default()
            };
        }
        if known
            .checked_at
            .is_none_or(|at| at.elapsed() >= FLOOR_CHECK_EVERY)
        {
            known.floor = find_floor(connection, known.floor, barrier.revision).await?;
            known.checked_at = Some(Instant::now());
        }
        Ok(SourceHead {
            fences: barrier.fences(&alarms, follower),
            id: barrier.id,
            revision: barrier.revision,
            floor: known.floor.min(barrier.revision),
            promotions: 0,
            standing: standing(&alarms, follower),
        })
    }
}

/// An etcd with the fence of another follower corresponds to a demoted primary.
fn standing(alarms: &[(u64, AlarmType)], follower: u64) -> SourceStanding {
    let is_foreign = |(id, kind): &(u64, AlarmType)| {
        *kind == AlarmType::Corrupt && attempt_of(*id, follower).is_none()
    };
    let mut standing = SourceStanding::default();
    if alarms.iter().any(is_foreign) {
        standing.set_phase(Phase::Demoted);
    }
    standing
}

/// Returns the compacted revision, or 0. A binary search with reads of one key finds it, because a watch from an old
/// revision would make etcd load its whole history.
async fn find_floor(connection: &EtcdConnection, known: u64, current: u64) -> Result<u64, Status> {
    // A restore may have lowered the revision.
    let known = if known > current { 0 } else { known };
    if !is_compacted(connection, known.max(1)).await? {
        return Ok(known);
    }
    let (mut compacted, mut readable) = (known.max(1), current);
    while compacted + 1 < readable {
        let middle = compacted.midpoint(readable);
        match is_compacted(connection, middle).await? {
            true => compacted = middle,
            false => readable = middle,
        }
    }
    Ok(readable)
}

async fn is_compacted(connection: &EtcdConnection, revision: u64) -> Result<bool, Status> {
    match read_claim(connection, revision).await {
        Ok(_) => Ok(false),
        Err(status) if Refusal::Compacted.matches(&status) => Ok(true),
        Err(status) => Err(status),
    }
}

/// Fails if the server has Caucus's HTTP API. Its revisions have gaps, and its alarms are no fence.
async fn reject_caucus(connection: &EtcdConnection) -> Result<(), SourceError> {
    let endpoint = &connection.endpoints()[connection.current()];
    // A gRPC port of etcd need not serve HTTP.
    let (head, _) = endpoint.get("/v1/cluster").await.unwrap_or_default();
    if matches!(head.split(' ').nth(1), Some("200" | "401" | "403")) && head.contains("json") {
        let url = &endpoint.url;
        let why = format!("{url} is a Caucus cluster: use `caucus follow caucus`");
        return Err(SourceError::Refused(why));
    }
    Ok(())
}

/// Fails if an endpoint responds for another cluster, to which a failover would send requests.
async fn reject_other_clusters(connection: &EtcdConnection, id: &str) -> Result<(), SourceError> {
    let mut requests = Vec::new();
    for index in 0..connection.endpoints().len() {
        let request = connection.call_endpoint(index, STATUS, StatusRequest {});
        requests.push(timeout(IDENTIFY_TIMEOUT, request));
    }
    let responses = join_all(requests).await;
    for (endpoint, response) in connection.endpoints().iter().zip(responses) {
        if let Ok(Ok(StatusResponse {
            header: Some(header),
            ..
        })) = response
            && cluster_id(&header) != id
        {
            let (url, other) = (&endpoint.url, cluster_id(&header));
            let why = format!(
                "the URLs belong to different etcd clusters: {url} has the ID {other} instead of {id}"
            );
            return Err(SourceError::Refused(why));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::fence::fence_id;
    use super::*;

    #[test]
    fn only_the_fence_of_another_follower_makes_etcd_stale() {
        let alarms = [(fence_id(1, 1), AlarmType::Corrupt)];
        assert!(standing(&alarms, 1).staleness().is_none());
        assert!(standing(&alarms, 2).staleness().is_some());
    }

    #[test]
    fn alarms_of_all_versions_are_parsed() {
        for text in [
            "memberID:78 alarm:CORRUPT ",
            "memberID:78  alarm:CORRUPT",
            "memberID: 78 alarm: CORRUPT",
        ] {
            assert_eq!(parse_alarm(text), Some((78, AlarmType::Corrupt)));
        }
        assert_eq!(parse_alarm("alarm:NOSPACE "), Some((0, AlarmType::Nospace)));
        assert_eq!(parse_alarm("etcdserver: no leader"), None);
    }

    #[test]
    fn fences_are_the_alarms_and_the_claim_of_one_follower() {
        let barrier = Barrier {
            id: String::new(),
            revision: 1,
            claim: fence_id(7, 3),
            member: 1,
        };
        let alarms = [(7, 3), (7, 1), (8, 2)]
            .map(|(follower, attempt)| (fence_id(follower, attempt), AlarmType::Corrupt));
        assert_eq!(barrier.fences(&alarms, 7), [1, 3]);
        assert_eq!(barrier.fences(&[], 7), [3]);
        assert_eq!(barrier.fences(&alarms, 8), [2]);
    }
}
