//! Metrics of HTTP: names, units, and handles that are looked up once.

use std::sync::OnceLock;

use caucus_activity::ClientProtocol;
use caucus_activity::traffic::REQUEST_COUNTERS;
use http::{Method, StatusCode};
use metrics::{Counter, Histogram, counter, histogram};
use tokio::time::Instant;

use crate::route::Route;
use crate::services::TrafficClass;

caucus_metrics::table! {
    /// HTTP requests, by route, method and status code; 499 if the client disconnected first
    pub(crate) HTTP_REQUESTS_TOTAL = describe_counter "caucus_http_requests_total" in Count by "route" "method" "code";
    /// HTTP request latency, from the request headers to the response
    pub(crate) HTTP_REQUEST_DURATION_SECONDS = describe_histogram "caucus_http_request_duration_seconds" in Seconds by "route" "method";
}

const METHODS: [&str; 6] = ["GET", "PUT", "POST", "DELETE", "HEAD", "other"];
/// The code of a request whose client disconnected before the response, as in nginx.
const ABANDONED: u16 = 499;
/// The values of the `code` label. Any other code is counted as the first.
const CODES: [u16; 26] = [
    500, 200, 201, 202, 204, 303, 304, 400, 401, 403, 404, 405, 408, 409, 410, 412, 413, 415, 422,
    429, ABANDONED, 501, 502, 503, 504, 507,
];
/// The codes of an outage. Their series start at 0, because `rate` ignores the first sample of a series.
const OUTAGE_CODES: [u16; 3] = [ABANDONED, 503, 504];

/// Handles of the HTTP server's metrics.
pub(crate) struct HttpMetrics {
    routes: Vec<[PerMethod; METHODS.len()]>,
}

#[derive(Default)]
struct PerMethod {
    duration: OnceLock<Histogram>,
    codes: [OnceLock<Counter>; CODES.len()],
}

impl HttpMetrics {
    pub(crate) fn new(routes: usize) -> HttpMetrics {
        let routes = (0..routes).map(|_| Default::default()).collect();
        HttpMetrics { routes }
    }

    /// Starts to measure a request.
    pub(crate) fn begin<'a>(
        &'a self,
        route: &'a Route,
        method: &Method,
        started: Instant,
    ) -> HttpRequestMeter<'a> {
        let method = method_index(method);
        HttpRequestMeter {
            handles: &self.routes[route.index][method],
            route,
            method: METHODS[method],
            started,
            code: ABANDONED,
        }
    }
}

/// A request in flight. It is counted on drop, so every request is counted exactly once, however it ends.
pub(crate) struct HttpRequestMeter<'a> {
    handles: &'a PerMethod,
    route: &'a Route,
    method: &'static str,
    started: Instant,
    code: u16,
}

impl HttpRequestMeter<'_> {
    pub(crate) fn finish(mut self, status: StatusCode) {
        self.code = status.as_u16();
        drop(self);
    }

    fn counter(&self, code: u16) -> &Counter {
        let index = CODES.iter().position(|known| *known == code).unwrap_or(0);
        self.handles.codes[index].get_or_init(|| {
            counter!(
                HTTP_REQUESTS_TOTAL,
                "route" => self.route.name,
                "method" => self.method,
                "code" => CODES[index].to_string(),
            )
        })
    }

    /// Registers the series of the route and method, on their first request.
    fn register(&self) -> Histogram {
        if self.route.traffic != TrafficClass::Uncounted {
            for code in OUTAGE_CODES {
                self.counter(code).increment(0);
            }
        }
        histogram!(
            HTTP_REQUEST_DURATION_SECONDS,
            "route" => self.route.name,
            "method" => self.method,
        )
    }
}

impl Drop for HttpRequestMeter<'_> {
    fn drop(&mut self) {
        let took = self.started.elapsed();
        self.counter(self.code).increment(1);
        let duration = self.handles.duration.get_or_init(|| self.register());
        duration.record(took.as_secs_f64());
        let (has_failed, latency) = match self.route.traffic {
            TrafficClass::Timed => (self.code >= ABANDONED, Some(took)),
            // A client may end a wait at any time.
            TrafficClass::Blocking => (self.code >= 500, None),
            TrafficClass::Uncounted => return,
        };
        REQUEST_COUNTERS.count(ClientProtocol::Http, has_failed, latency);
    }
}

fn method_index(method: &Method) -> usize {
    let known = METHODS.iter().position(|known| *known == method.as_str());
    known.unwrap_or(METHODS.len() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recording_rules_select_exactly_the_timed_routes() {
        let rules = include_str!("../../../deploy/prometheus/rules.yml");
        let (_, rest) = rules.split_once("route=~\"/v1/(").expect("a matcher");
        let (names, _) = rest.split_once(')').expect("the end of the matcher");
        let names = Vec::from_iter(names.split('|').map(|it| it.trim_end_matches(".*")));
        for ((_, _, traffic), operation) in crate::services::operations() {
            let name = operation.path.split('/').nth(2).unwrap_or_default();
            let is_timed = traffic == TrafficClass::Timed;
            assert_eq!(names.contains(&name), is_timed, "{}", operation.path);
        }
    }
}
