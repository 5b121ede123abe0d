//! Request rates, errors and latency percentiles, for the cluster and for each node, and the nodes' CPU and memory.

use caucus_activity::ClientProtocol;
use caucus_activity::traffic::{
    HistorySteps, NodeTraffic, STEP_S_MIN, TrafficInterval, TrafficRates, WINDOW_S_MAX,
};
use caucus_ring::NodeId;
use serde_json::{Value, json};

use super::query::{ActivityQuery, IDS, node_schema, response_schema, rounded};
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::{self, ObjectSchema, Operation, decimal, fields, number, or_null, range};
use crate::problem::{Code, Problem};
use crate::reply::Answer;

/// The time that nodes have to take the sample at the end of a step.
const SAMPLE_DELAY_MS: u64 = 250;

pub(super) fn operation() -> Operation {
    let rates = || {
        fields()
            .has("requests_per_s errors_per_s", decimal())
            .has("p50_ms p90_ms p99_ms", or_null(decimal()))
    };
    let traffic = || fields().has("total http etcd zookeeper", rates().named("TrafficRates"));
    let usage = |schema: ObjectSchema| {
        schema
            .has("cpu_cores", or_null(decimal()))
            .has("memory_bytes", or_null(number()))
    };
    let node = usage(node_schema())
        .numbers("uptime_s")
        .has("current", traffic().named("Traffic"))
        .list(
            "history?",
            usage(rates()).numbers("time_ms").named("NodeTrafficStep"),
        );
    let response = response_schema()
        .numbers("step_s")
        .has("current", traffic().named("Traffic"))
        .list(
            "history",
            traffic().numbers("time_ms nodes").named("TrafficStep"),
        )
        .list("nodes", node.named("NodeTraffic"));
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
    .gives(200, response)
    .fails(&[Code::NodeNotFound])
}

async fn get(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = ActivityQuery::begin(call.frontend, call.params).await?;
    let window_s = query
        .params
        .number("window", 0..=WINDOW_S_MAX)?
        .unwrap_or(0);
    let step_s = query
        .params
        .number("step", STEP_S_MIN..=WINDOW_S_MAX)?
        .unwrap_or(30);
    let per_node = query.params.flag("per_node")?;
    let (steps, times) = steps(query.activity.now_ms(), window_s as u64, step_s as u64);
    let collected = query
        .activity
        .traffic(&query.selected_nodes()?, steps)
        .await;
    let nodes = collected.nodes.iter().map(|(node, traffic)| {
        let mut row = query.node(*node);
        row["uptime_s"] = (traffic.uptime_ms / 1000).into();
        row["current"] = by_protocol(&[&traffic.current]);
        add_usage(&mut row, &traffic.current);
        if per_node {
            row["history"] = node_history(traffic, &times);
        }
        row
    });
    let current = collected.nodes.iter().map(|(_, traffic)| &traffic.current);
    let mut response = query.response(&collected.missing);
    response["step_s"] = step_s.into();
    response["current"] = by_protocol(&Vec::from_iter(current));
    response["history"] = cluster_history(&collected.nodes, &times);
    response["nodes"] = nodes.collect();
    Ok(json_of(&response))
}

/// Returns the steps of a window with their end times. Steps end at multiples of their length, so a repeated query returns
/// the same points.
fn steps(now_ms: u64, window_s: u64, step_s: u64) -> (HistorySteps, Vec<u64>) {
    let (step_ms, count) = (step_s * 1000, window_s.div_ceil(step_s));
    let end_ms = now_ms.saturating_sub(SAMPLE_DELAY_MS) / step_ms * step_ms;
    let times = (0..count)
        .rev()
        .map(|back| end_ms.saturating_sub(back * step_ms));
    let steps = HistorySteps {
        age_ms: (now_ms - end_ms) as u32,
        step_ms: step_ms as u32,
        count: count as u32,
    };
    (steps, times.collect())
}

fn cluster_history(nodes: &[(NodeId, NodeTraffic)], times: &[u64]) -> Value {
    let points = times.iter().enumerate().filter_map(|(step, time_ms)| {
        let intervals = nodes.iter().filter_map(|(_, node)| node.history.get(step));
        let intervals: Vec<_> = intervals.filter(|interval| interval.has_data()).collect();
        (!intervals.is_empty()).then(|| {
            let mut point = by_protocol(&intervals);
            point["time_ms"] = (*time_ms).into();
            point["nodes"] = intervals.len().into();
            point
        })
    });
    points.collect()
}

fn node_history(traffic: &NodeTraffic, times: &[u64]) -> Value {
    let steps = traffic
        .history
        .iter()
        .zip(times)
        .filter(|(interval, _)| interval.has_data());
    let points = steps.map(|(interval, time_ms)| {
        let mut point = rates(&[interval], &ClientProtocol::ALL);
        add_usage(&mut point, interval);
        point["time_ms"] = (*time_ms).into();
        point
    });
    points.collect()
}

fn add_usage(row: &mut Value, interval: &TrafficInterval) {
    row["cpu_cores"] = interval.cpu_cores().map(rounded).into();
    row["memory_bytes"] = interval.memory_bytes.into();
}

fn by_protocol(intervals: &[&TrafficInterval]) -> Value {
    let mut traffic = json!({ "total": rates(intervals, &ClientProtocol::ALL) });
    for protocol in ClientProtocol::ALL {
        traffic[protocol.name()] = rates(intervals, &[protocol]);
    }
    traffic
}

fn rates(intervals: &[&TrafficInterval], protocols: &[ClientProtocol]) -> Value {
    let rates = TrafficRates::sum(intervals, protocols);
    let ms = |quantile| Some(rounded(rates.quantile(quantile)? * 1000.0));
    json!({
        "requests_per_s": rounded(rates.requests()),
        "errors_per_s": rounded(rates.errors()),
        "p50_ms": ms(0.5),
        "p90_ms": ms(0.9),
        "p99_ms": ms(0.99),
    })
}
