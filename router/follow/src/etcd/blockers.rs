//! Finds the conditions under which the fence would be unsafe, or would strand clients.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::{
    AlarmType, Member, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse,
};
use caucus_metrics::text::sum;
use futures::future::join_all;
use tokio::time::sleep;

use super::EtcdConnection;
use super::endpoint::{EtcdEndpoint, normalize};
use super::fence::{attempt_of, foreign_claim};
use super::head::{Barrier, STATUS};
use crate::SourceError;

/// The use of the quota from which a NOSPACE alarm is likely. On etcd 3.5, that alarm replaces the fence.
const QUOTA_PERCENT_MAX: i64 = 90;
/// The number of samples in which a stream must appear. A forwarded keepalive has a stream only for one round trip.
const SAMPLES: usize = 6;
const SAMPLE_EVERY: Duration = Duration::from_millis(50);
const IGNORE: &str = "or promote with --ignore-clients";

/// A member that responds at one of the endpoints.
struct ReachedMember<'a> {
    endpoint: &'a EtcdEndpoint,
    status: StatusResponse,
    metrics: Result<MemberMetrics, String>,
}

/// Returns the blockers, each with its remedy.
pub(super) async fn find(
    connection: &EtcdConnection,
    follower: u64,
    ignores_clients: bool,
) -> Result<Vec<String>, SourceError> {
    let (barrier, alarms) = Barrier::with_alarms(connection).await?;
    let mut blockers = Vec::new();
    if barrier.claim != 0 && attempt_of(barrier.claim, follower).is_none() {
        blockers.push(foreign_claim());
    }
    for (id, kind) in alarms {
        if kind != AlarmType::Corrupt || attempt_of(id, follower).is_none() {
            blockers.push(format!(
                "etcd has a {} alarm for the member {id:x}: unless another follower has taken over, remove its cause and \
                 run `etcdctl alarm disarm`",
                kind.as_str_name()
            ));
        }
    }
    let samples = if ignores_clients { 1 } else { SAMPLES };
    let reached = (0..connection.endpoints().len()).map(|index| reach(connection, index));
    // A member may have several endpoints.
    let mut reached: BTreeMap<u64, ReachedMember<'_>> =
        join_all(reached).await.into_iter().flatten().collect();
    for _ in 1..samples {
        if direct_streams(&reached) == (0, 0) {
            break;
        }
        sleep(SAMPLE_EVERY).await;
        resample(&mut reached).await;
    }
    blockers.extend(reached.values().filter_map(near_quota));
    if !ignores_clients {
        let path = "/etcdserverpb.Cluster/MemberList";
        let listed: MemberListResponse =
            connection.call(path, MemberListRequest::default()).await?;
        // A learner serves no streams.
        for member in listed.members.iter().filter(|member| !member.is_learner) {
            blockers.extend(unobserved(connection, member, reached.get(&member.id)));
        }
        let (watches, keepalives) = direct_streams(&reached);
        if watches + keepalives > 0 {
            blockers.push(format!(
                "clients are still connected to etcd (watch streams: {watches}, keepalive streams: {keepalives}): move \
                 them to this cluster, {IGNORE}"
            ));
        }
    }
    Ok(blockers)
}

/// Identifies the member behind an endpoint by its response. No advertised URL is ever contacted.
async fn reach(connection: &EtcdConnection, index: usize) -> Option<(u64, ReachedMember<'_>)> {
    let status: StatusResponse = connection
        .call_endpoint(index, STATUS, StatusRequest {})
        .await
        .ok()?;
    let id = status.header.as_ref()?.member_id;
    let endpoint = &connection.endpoints()[index];
    let member = ReachedMember {
        endpoint,
        status,
        metrics: MemberMetrics::fetch(endpoint).await,
    };
    Some((id, member))
}

/// Lowers the numbers of streams to those of a new sample, which all members provide concurrently.
async fn resample(reached: &mut BTreeMap<u64, ReachedMember<'_>>) {
    let mut samples = Vec::new();
    for member in reached.values_mut() {
        samples.push(member.resample());
    }
    join_all(samples).await;
}

impl ReachedMember<'_> {
    async fn resample(&mut self) {
        if let Ok(known) = &mut self.metrics
            && let Ok(new) = MemberMetrics::fetch(self.endpoint).await
        {
            known.watches = known.watches.min(new.watches);
            known.keepalives = known.keepalives.min(new.keepalives);
        }
    }
}

/// Returns the numbers of watch streams and keepalive streams, without the follower's own watch. A promotion first waits
/// until that watch is open, and aborts if it fails. The status cannot know that, because any node serves it.
fn direct_streams(reached: &BTreeMap<u64, ReachedMember<'_>>) -> (u64, u64) {
    let (mut watches, mut keepalives) = (0u64, 0);
    for metrics in reached
        .values()
        .filter_map(|member| member.metrics.as_ref().ok())
    {
        watches += metrics.watches;
        keepalives += metrics.keepalives;
    }
    (watches.saturating_sub(1), keepalives)
}

fn near_quota(member: &ReachedMember<'_>) -> Option<String> {
    // Status has the quota since etcd 3.6. A negative one is disabled.
    let quota = match member.status.db_size_quota {
        0 => member.metrics.as_ref().ok()?.quota_bytes,
        quota => quota,
    };
    let percent = (quota > 0).then(|| member.status.db_size.saturating_mul(100) / quota)?;
    (percent >= QUOTA_PERCENT_MAX).then(|| {
        format!(
            "etcd's database at {} uses {percent}% of its quota: compact and defragment it, or raise \
             --quota-backend-bytes",
            member.endpoint.url
        )
    })
}

/// Returns a blocker if the clients of a member cannot be counted.
fn unobserved(
    connection: &EtcdConnection,
    member: &Member,
    reached: Option<&ReachedMember<'_>>,
) -> Option<String> {
    let is_listed = |url: &String| {
        normalize(url).is_ok_and(|url| connection.endpoints().iter().any(|it| it.url == url))
    };
    let why = match reached {
        Some(reached) => {
            let (url, why) = (&reached.endpoint.url, reached.metrics.as_ref().err()?);
            format!("{url}/metrics is not readable ({why}): make it readable")
        }
        None if member.client_ur_ls.iter().any(is_listed) => {
            "it does not respond: start it".to_owned()
        }
        None => format!(
            "it is not listed in --from: add one of {:?}",
            member.client_ur_ls
        ),
    };
    Some(format!(
        "the clients of the etcd member {:?} are unknown, because {why}, {IGNORE}",
        member.name
    ))
}

/// The relevant metrics of a member.
#[derive(Debug, PartialEq, Eq)]
struct MemberMetrics {
    /// The open gRPC streams. Unlike etcd's gauge of watch streams, they exclude the internal watches of Lock calls.
    watches: u64,
    keepalives: u64,
    quota_bytes: i64,
}

impl MemberMetrics {
    async fn fetch(endpoint: &EtcdEndpoint) -> Result<MemberMetrics, String> {
        let (head, body) = endpoint.get("/metrics").await?;
        match head.split(' ').nth(1) {
            Some("200") => {
                MemberMetrics::parse(&body).ok_or_else(|| "it has no gRPC metrics".to_owned())
            }
            code => Err(format!("HTTP status {}", code.unwrap_or_default())),
        }
    }

    fn parse(text: &str) -> Option<MemberMetrics> {
        let open = |label: &str, value: &str| {
            let count = |name: &str| sum(text, name, &[(label, value)]).unwrap_or(0.0);
            (count("grpc_server_started_total") - count("grpc_server_handled_total")).max(0.0)
                as u64
        };
        sum(text, "grpc_server_started_total", &[])?;
        Some(MemberMetrics {
            watches: open("grpc_service", "etcdserverpb.Watch") + open("grpc_method", "Observe"),
            keepalives: open("grpc_method", "LeaseKeepAlive"),
            quota_bytes: sum(text, "etcd_server_quota_backend_bytes", &[]).unwrap_or(0.0) as i64,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METRICS: &str = r#"# TYPE grpc_server_started_total counter
etcd_debugging_mvcc_watch_stream_total 9
etcd_server_quota_backend_bytes 2.147483648e+09
grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="etcdserverpb.Watch"} 3
grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Watch",grpc_service="etcdserverpb.Watch"} 1
grpc_server_handled_total{grpc_code="OK",grpc_method="LeaseKeepAlive",grpc_service="etcdserverpb.Lease"} 1.234567e+06
grpc_server_started_total{grpc_method="LeaseKeepAlive",grpc_service="etcdserverpb.Lease"} 1.234568e+06
grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch"} 6
grpc_server_started_total{grpc_method="Watch",grpc_service="grpc.health.v1.Health"} 5
grpc_server_started_total{grpc_method="Lock",grpc_service="v3lockpb.Lock"} 7
"#;

    #[test]
    fn open_streams_are_started_and_not_yet_handled() {
        let expected = MemberMetrics {
            watches: 2,
            keepalives: 1,
            quota_bytes: 2 << 30,
        };
        assert_eq!(MemberMetrics::parse(METRICS), Some(expected));
    }

    #[test]
    fn page_without_grpc_metrics_is_not_taken_for_an_idle_member() {
        assert_eq!(MemberMetrics::parse("etcd_server_has_leader 1\n"), None);
    }
}
