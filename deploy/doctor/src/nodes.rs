//! Scrapes the metrics of each node twice.

use std::time::Duration;

use caucus_cli::endpoints::{Ask, Cluster, SignIn};
use futures::future::join_all;
use hyper::Method;
use serde_json::Value;
use tokio::time::Instant;

use super::samples::{Samples, ScrapePair};

/// The maximum timeout of a scrape, in seconds.
const SCRAPE_TIMEOUT_S: u64 = 5;

/// A node that was scraped.
#[derive(Debug)]
pub(super) struct ScrapedNode {
    pub(super) number: u64,
    /// The node's metrics, or the error of the scrape.
    pub(super) metrics: Result<NodeMetrics, String>,
}

/// The metrics of a node.
#[derive(Debug, Default)]
pub(super) struct NodeMetrics {
    pub(super) span: ScrapePair,
    /// The node's clock in seconds, relative to a reference that all nodes share.
    pub(super) clock: Option<f64>,
    /// The uncertainty of `clock`: half of the round-trip time.
    pub(super) uncertain: f64,
}

/// Scrapes each node in a `/v1/cluster` response twice, except for suspect nodes.
pub(super) async fn watch(cluster: &Value, options: &Cluster, watch: Duration) -> Vec<ScrapedNode> {
    let begun = Instant::now();
    let nodes = cluster["nodes"].as_array().into_iter().flatten();
    let nodes = nodes.filter(|node| node["suspect"] != true);
    let nodes = nodes.filter_map(|node| {
        let address = node["client_address"].as_str()?;
        let address = Some(address).filter(|address| !address.is_empty())?;
        Some((node["node"].as_u64()?, address.to_owned()))
    });
    let nodes: Vec<(u64, String)> = nodes.collect();
    let scrape_all = || {
        let addresses = nodes.iter().map(|(_, address)| address);
        join_all(addresses.map(|address| scrape(address, options, begun)))
    };
    let before = scrape_all().await;
    tokio::time::sleep(watch).await;
    let now = scrape_all().await;
    let metrics = nodes.into_iter().zip(before.into_iter().zip(now));
    let metrics = metrics.map(|((number, _), (before, now))| {
        let metrics = before.and_then(|before| {
            let now = now?;
            Ok(NodeMetrics {
                span: ScrapePair {
                    before: before.samples,
                    now: now.samples,
                },
                clock: now.clock,
                uncertain: now.uncertain,
            })
        });
        ScrapedNode { number, metrics }
    });
    metrics.collect()
}

struct Scrape {
    samples: Samples,
    clock: Option<f64>,
    uncertain: f64,
}

/// Scrapes one node. `begun` is the reference for comparing clocks. TLS is used if the configured endpoints use it.
async fn scrape(address: &str, options: &Cluster, begun: Instant) -> Result<Scrape, String> {
    let is_tls = |endpoint: &String| endpoint.starts_with("https:");
    let scheme = match options.endpoints.iter().any(is_tls) {
        true => "https",
        false => "http",
    };
    let node = Cluster {
        endpoints: vec![format!("{scheme}://{address}")],
        timeout: options.timeout.min(SCRAPE_TIMEOUT_S),
        tls: options.tls.clone(),
        // Metrics require no authentication, and this address is not one of the given endpoints.
        sign_in: SignIn::default(),
    };
    let endpoints = node.connect().map_err(|fatal| fatal.message)?;
    let request = Ask::new(Method::GET, "/metrics".to_owned());
    let sent = begun.elapsed().as_secs_f64();
    let response = endpoints.send(&request).await;
    let uncertain = (begun.elapsed().as_secs_f64() - sent) / 2.0;
    let response = response.map_err(|error| error.to_string())?;
    let samples = Samples::read(&String::from_utf8_lossy(&response));
    let clock = samples.value("caucus_node_time_seconds");
    Ok(Scrape {
        samples,
        clock: clock.map(|clock| clock - sent - uncertain),
        uncertain,
    })
}
