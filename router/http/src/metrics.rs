//! Metrics of HTTP: names, units, and handles that are looked up once.

use std::sync::OnceLock;
use std::time::Duration;

use caucus_activity::ClientProtocol;
use caucus_activity::traffic::REQUEST_COUNTERS;
use http::{Method, StatusCode};
use metrics::{Counter, Histogram, counter, histogram};

use crate::route::Route;
use crate::services::TrafficClass;

caucus_metrics::table! {
    /// HTTP requests completed, by route, method and status code
    pub(crate) HTTP_REQUESTS_TOTAL = describe_counter "caucus_http_requests_total" in Count by "route" "method" "code";
    /// HTTP request latency, from the request headers to the response
    pub(crate) HTTP_REQUEST_DURATION_SECONDS = describe_histogram "caucus_http_request_duration_seconds" in Seconds by "route" "method";
}

const METHODS: [&str; 6] = ["GET", "PUT", "POST", "DELETE", "HEAD", "other"];
/// The status codes that the server returns. Any other code is counted as the first.
const CODES: [u16; 25] = [
    500, 200, 201, 202, 204, 303, 304, 400, 401, 403, 404, 405, 408, 409, 410, 412, 413, 415, 422,
    429, 501, 502, 503, 504, 507,
];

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

    pub(crate) fn record(&self, route: &Route, method: &Method, code: StatusCode, took: Duration) {
        let method = method_index(method);
        let handles = &self.routes[route.index][method];
        let code_index = CODES
            .iter()
            .position(|known| *known == code.as_u16())
            .unwrap_or(0);
        handles.codes[code_index]
            .get_or_init(|| {
                counter!(
                    HTTP_REQUESTS_TOTAL,
                    "route" => route.name,
                    "method" => METHODS[method],
                    "code" => CODES[code_index].to_string(),
                )
            })
            .increment(1);
        handles
            .duration
            .get_or_init(|| {
                histogram!(
                    HTTP_REQUEST_DURATION_SECONDS,
                    "route" => route.name,
                    "method" => METHODS[method],
                )
            })
            .record(took.as_secs_f64());
        let latency = match route.traffic {
            TrafficClass::Timed => Some(took),
            TrafficClass::Blocking => None,
            TrafficClass::Uncounted => return,
        };
        REQUEST_COUNTERS.count(ClientProtocol::Http, CODES[code_index] >= 500, latency);
    }
}

fn method_index(method: &Method) -> usize {
    let known = METHODS.iter().position(|known| *known == method.as_str());
    known.unwrap_or(METHODS.len() - 1)
}
