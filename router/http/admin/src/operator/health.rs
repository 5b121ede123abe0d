//! `GET /v1/cluster`: the state of the cluster and the results of the health model (`caucus_api::health`).

use caucus_api::health::{HealthProblem, HealthWarning, Status};
use caucus_http_types::cluster::{
    Cluster, ClusterProblem, ClusterWarning, FailureTolerance, PlacementGroup, ReplicationState,
    WatchLag,
};

use super::seen;
use crate::call::HttpCall;
use crate::problem::Problem;
use crate::reply::Reply;

pub(super) async fn cluster(call: HttpCall<'_>) -> Result<Reply<Cluster>, Problem> {
    let observed = seen::observe(&call).await?;
    let (map, view) = (&observed.map, observed.view());
    let (pending, problems, tolerance) = (map.pending(), view.problems(), view.tolerance());
    Ok(Reply::ok(&Cluster {
        cluster_id: map.cluster_id().to_string(),
        epoch: map.epoch().0,
        follow: crate::follow::summary(call.accessor),
        groups: seen::groups(&observed),
        level: pending.level,
        nodes: seen::nodes(&observed),
        placement: PlacementGroup {
            replicas: seen::observed_replicas(&observed, map.placement()),
        },
        status: Status::of(&problems).name().into(),
        problems: problems.into_iter().map(problem).collect(),
        replication: Some(ReplicationState {
            factor: pending.replication,
            resizing: pending.resizing.iter().map(|group| group.0).collect(),
        }),
        tolerates: Some(FailureTolerance {
            nodes: tolerance.nodes as u64,
            zones: tolerance.zones.map(|zones| zones as u64),
        }),
        vnodes: map.ring().vnodes(),
        warnings: view.warnings().into_iter().map(warning).collect(),
        watch_lag: view.watch_lag().map(|lag| WatchLag {
            behind: lag.behind,
            oldest_ms: lag.oldest_ms,
        }),
    }))
}

fn problem(found: HealthProblem) -> ClusterProblem {
    ClusterProblem {
        advice: found.advice,
        kind: found.kind.name().to_owned(),
        problem: found.problem,
        status: found.status.name().into(),
    }
}

fn warning(found: HealthWarning) -> ClusterWarning {
    ClusterWarning {
        advice: found.advice,
        kind: found.kind.to_owned(),
        problem: found.problem,
    }
}
