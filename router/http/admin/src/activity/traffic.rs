//! Request rates, errors and latency percentiles, for the cluster and for each node, and the nodes' CPU and memory.

use caucus_activity::ClientProtocol;
use caucus_activity::traffic::{
    HistorySteps, NodeTraffic, STEP_S_MIN, TrafficInterval, TrafficRates, WINDOW_S_MAX,
};
use caucus_http_types::activity::{
    self as shown, ClusterTraffic, NodeTrafficStep, Traffic, TrafficStep,
};
use caucus_ring::NodeId;
use serde_json::json;

use super::query::{ActivityQuery, IDS, rounded};
use crate::call::HttpCall;
use crate::openapi::{self, Operation, range};
use crate::problem::{Code, Problem};
use crate::reply::Reply;

pub(super) fn operation() -> Operation {
    openapi::get(
        "get_traffic",
        "/v1/traffic",
        "Returns request rates, errors, latency, CPU and memory",
    )
    .handler(get)
    .query(&["window", "step", "node", "per_node"])
    .param(
        "window",
        range(0..=WINDOW_S_MAX),
        "the seconds of history, 0 by default",
    )
    .param(
        "step",
        range(STEP_S_MIN..=WINDOW_S_MAX),
        "the seconds per step of the history, 30 by default",
    )
    .param(
        "node",
        range(IDS),
        "only the requests that this node received",
    )
    .param(
        "per_node",
        json!({ "type": "boolean" }),
        "adds the history of each node",
    )
    .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Reply<ClusterTraffic>, Problem> {
    let query = ActivityQuery::begin(call.accessor, call.params).await?;
    let window_s = query
        .params
        .number("window", 0..=WINDOW_S_MAX)?
        .unwrap_or(0);
    let step_s = query
        .params
        .number("step", STEP_S_MIN..=WINDOW_S_MAX)?
        .unwrap_or(30);
    let per_node = query.params.flag("per_node")?;
    let (steps, times) =
        HistorySteps::of_window(query.activity.now_ms(), window_s as u64, step_s as u64);
    let collected = query
        .activity
        .traffic(&query.selected_nodes()?, steps)
        .await;
    let nodes = collected
        .nodes
        .iter()
        .map(|(node, traffic)| shown::NodeTraffic {
            cpu_cores: traffic.current.cpu_cores().map(rounded),
            current: by_protocol(&[&traffic.current]),
            history: per_node.then(|| node_history(traffic, &times)),
            memory_bytes: traffic.current.memory_bytes,
            name: query.activity.name(*node),
            node: node.0,
            uptime_s: traffic.uptime_ms / 1000,
        });
    let current = collected.nodes.iter().map(|(_, traffic)| &traffic.current);
    Ok(Reply::uncached(&ClusterTraffic {
        current: by_protocol(&Vec::from_iter(current)),
        history: cluster_history(&collected.nodes, &times),
        missing: query.missing(&collected.missing),
        nodes: nodes.collect(),
        step_s: step_s as u64,
        time_ms: query.activity.now_ms(),
    }))
}

fn cluster_history(nodes: &[(NodeId, NodeTraffic)], times: &[u64]) -> Vec<TrafficStep> {
    let points = times.iter().enumerate().filter_map(|(step, time_ms)| {
        let intervals = nodes.iter().filter_map(|(_, node)| node.history.get(step));
        let intervals: Vec<_> = intervals.filter(|interval| interval.has_data()).collect();
        let traffic = (!intervals.is_empty()).then(|| by_protocol(&intervals))?;
        Some(TrafficStep {
            etcd: traffic.etcd,
            http: traffic.http,
            nodes: intervals.len(),
            time_ms: *time_ms,
            total: traffic.total,
            zookeeper: traffic.zookeeper,
        })
    });
    points.collect()
}

fn node_history(traffic: &NodeTraffic, times: &[u64]) -> Vec<NodeTrafficStep> {
    let steps = traffic
        .history
        .iter()
        .zip(times)
        .filter(|(interval, _)| interval.has_data());
    let points = steps.map(|(interval, time_ms)| {
        let rates = rates(&[interval], &ClientProtocol::ALL);
        NodeTrafficStep {
            cpu_cores: interval.cpu_cores().map(rounded),
            errors_per_s: rates.errors_per_s,
            memory_bytes: interval.memory_bytes,
            p50_ms: rates.p50_ms,
            p90_ms: rates.p90_ms,
            p99_ms: rates.p99_ms,
            requests_per_s: rates.requests_per_s,
            time_ms: *time_ms,
        }
    });
    points.collect()
}

fn by_protocol(intervals: &[&TrafficInterval]) -> Traffic {
    Traffic {
        etcd: rates(intervals, &[ClientProtocol::Etcd]),
        http: rates(intervals, &[ClientProtocol::Http]),
        total: rates(intervals, &ClientProtocol::ALL),
        zookeeper: rates(intervals, &[ClientProtocol::ZooKeeper]),
    }
}

fn rates(intervals: &[&TrafficInterval], protocols: &[ClientProtocol]) -> shown::TrafficRates {
    let rates = TrafficRates::sum(intervals, protocols);
    let ms = |quantile| Some(rounded(rates.quantile(quantile)? * 1000.0));
    shown::TrafficRates {
        errors_per_s: rounded(rates.errors()),
        p50_ms: ms(0.5),
        p90_ms: ms(0.9),
        p99_ms: ms(0.99),
        requests_per_s: rounded(rates.requests()),
    }
}
