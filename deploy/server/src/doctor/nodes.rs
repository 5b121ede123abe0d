//! Scrapes the metrics of each node twice.

use std::time::Duration;

use caucus_cli::endpoints::{Ask, Cluster};
use futures::future::join_all;
use hyper::Method;
use serde_json::Value;
use tokio::time::Instant;

use super::samples::{Samples, Span};

/// The maximum timeout of a scrape, in seconds.
const PATIENCE_S: u64 = 5;

/// A node that was scraped.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) number: u64,
    /// The node's metrics, or the error of the scrape.
    pub(super) told: Result<Told, String>,
}

/// The metrics of a node.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) span: Span,
    /// The node's clock in seconds, relative to a reference that all nodes share.
    pub(super) clock: Option<f64>,
    /// The uncertainty of `clock`: half of the round-trip time.
    pub(super) uncertain: f64,
}

/// Scrapes each node in a `/v1/cluster` response twice, except for suspect nodes.
pub(super) async fn watch(cluster: &Value, asked: &Cluster, watch: Duration) -> Vec<Node> {
    let begun = Instant::now();
    let nodes = cluster["nodes"].as_array().into_iter().flatten();
    let nodes = nodes.filter(|node| node["suspect"] != true);
    let nodes = nodes.filter_map(|node| {
        let address = node["client_address"].as_str()?;
        let address = Some(address).filter(|address| !address.is_empty())?;
        Some((node["node"].as_u64()?, address.to_owned()))
    });
    let nodes: Vec<(u64, String)> = nodes.collect();
    let look_at_all = || {
        let addresses = nodes.iter().map(|(_, address)| address);
        join_all(addresses.map(|address| look(address, asked, begun)))
    };
    let before = look_at_all().await;
    tokio::time::sleep(watch).await;
    let now = look_at_all().await;
    let told = nodes.into_iter().zip(before.into_iter().zip(now));
    let told = told.map(|((number, _), (before, now))| {
        let told = before.and_then(|before| {
            let now = now?;
            Ok(Told {
                span: Span {
                    before: before.samples,
                    now: now.samples,
                },
                clock: now.clock,
                uncertain: now.uncertain,
            })
        });
        Node { number, told }
    });
    told.collect()
}

struct Look {
    samples: Samples,
    clock: Option<f64>,
    uncertain: f64,
}

/// Scrapes one node. `begun` is the reference for comparing clocks. TLS is used if the configured endpoints use it.
async fn look(address: &str, asked: &Cluster, begun: Instant) -> Result<Look, String> {
    let is_tls = |endpoint: &String| endpoint.starts_with("https:");
    let scheme = match asked.endpoints.iter().any(is_tls) {
        true => "https",
        false => "http",
    };
    let node = Cluster {
        endpoints: vec![format!("{scheme}://{address}")],
        timeout: asked.timeout.min(PATIENCE_S),
        tls: asked.tls.clone(),
        sign_in: asked.sign_in.clone(),
    };
    let endpoints = node.connect().map_err(|fatal| fatal.message)?;
    let ask = Ask::new(Method::GET, "/metrics".to_owned());
    let sent = begun.elapsed().as_secs_f64();
    let answer = endpoints.send(&ask).await;
    let uncertain = (begun.elapsed().as_secs_f64() - sent) / 2.0;
    let answer = answer.map_err(|error| error.to_string())?;
    let samples = Samples::read(&String::from_utf8_lossy(&answer));
    let clock = samples.value("caucus_node_time_seconds");
    Ok(Look {
        samples,
        clock: clock.map(|clock| clock - sent - uncertain),
        uncertain,
    })
}
