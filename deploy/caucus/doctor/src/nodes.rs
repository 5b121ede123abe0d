//! Scrapes the metrics of each node twice.

use std::time::Duration;

use caucus_cli::endpoints::{ApiRequest, Cluster, SignIn, TlsArgs};
use caucus_http_types::cluster::NodeInfo;
use futures::future::join_all;
use hyper::Method;
use tokio::time::Instant;

use super::samples::{Samples, ScrapePair};

/// The maximum timeout of a scrape, in seconds.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Scrapes each node twice, except for suspect nodes. TLS is used if the configured
/// endpoints use it.
pub(super) async fn watch(
    nodes: &[NodeInfo],
    options: &Cluster,
    watch: Duration,
) -> Vec<ScrapedNode> {
    let begun = Instant::now();
    let nodes = nodes
        .iter()
        .filter(|it| it.suspect != Some(true) && !it.client_address.is_empty());
    let nodes = nodes.map(|it| (it.node.into(), it.client_address.clone()));
    let nodes: Vec<(u64, String)> = nodes.collect();
    let has = |prefix: &str| options.endpoints.iter().any(|url| url.starts_with(prefix));
    // Without a scheme, the TLS options decide, as for the given endpoints.
    let scheme = ["https://", "http://"].into_iter().find(|it| has(it));
    let scheme = scheme.unwrap_or_default();
    let timeout = options.timeout.min(SCRAPE_TIMEOUT);
    let scrape_all = || {
        let urls = nodes.iter().map(|(_, at)| format!("{scheme}{at}"));
        join_all(urls.map(|url| scrape(url, timeout, options.tls.clone(), begun)))
    };
    let before = scrape_all().await;
    tokio::time::sleep(watch).await;
    let now = scrape_all().await;
    let metrics = nodes.into_iter().zip(before.into_iter().zip(now));
    let metrics = metrics.map(|((number, _), (before, now))| {
        let metrics = before.and_then(|before| {
            let mut metrics = now?;
            metrics.span.before = before.span.now;
            Ok(metrics)
        });
        ScrapedNode { number, metrics }
    });
    metrics.collect()
}

/// Scrapes one node once. `begun` is the reference for comparing clocks.
pub(super) async fn scrape(
    url: String,
    timeout: Duration,
    tls: TlsArgs,
    begun: Instant,
) -> Result<NodeMetrics, String> {
    let node = Cluster {
        endpoints: vec![url],
        timeout,
        has_explicit_timeout: false,
        waits_for_cluster: false,
        tls,
        // Metrics require no authentication, and this address is not one of the given endpoints.
        sign_in: SignIn::default(),
    };
    let endpoints = node.connect().map_err(|fatal| fatal.message)?;
    let request = ApiRequest::new(Method::GET, "/metrics".to_owned()).fail_fast();
    let sent = begun.elapsed().as_secs_f64();
    let response = endpoints.send(&request).await;
    let uncertain = (begun.elapsed().as_secs_f64() - sent) / 2.0;
    let response = response.map_err(|error| error.to_string())?;
    let samples = Samples::read(&String::from_utf8_lossy(&response));
    let clock = samples.value("caucus_node_time_seconds");
    Ok(NodeMetrics {
        span: ScrapePair {
            before: Samples::default(),
            now: samples,
        },
        clock: clock.map(|clock| clock - sent - uncertain),
        uncertain,
    })
}
