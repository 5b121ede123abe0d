//! The slow request log and request tracing.
//!
//! If a client sends the [`traceparent`](https://www.w3.org/TR/trace-context/) header, the request's path through the
//! router and the groups becomes part of that trace. Other requests are sampled at the configured rate.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::attempt_threshold;
pub use caucus_router::steps_of;
use caucus_router::{Attempt, Trace};
use caucus_sync::atomic::{AtomicU64, Ordering};
use http::{HeaderMap, StatusCode};
use tokio::time::Instant;

/// The maximum number of slow requests logged per second. A leaderless group causes many similar ones.
const LOGGED_MAX: u64 = 10;

/// Options for the slow request log and tracing.
#[derive(Clone, Default)]
pub struct Traces {
    /// Requests that spend at least this long in groups are logged. Zero disables the log.
    pub slow: Duration,
    /// One in this many requests without a `traceparent` is sampled. 0 disables sampling.
    pub one_in: u64,
    /// Receives completed traces. `None` disables tracing.
    pub sink: Option<Arc<dyn Fn(Traced) + Send + Sync>>,
}

/// A completed, traced request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Traced {
    /// The client's trace and parent span; `None` if the request starts a new trace.
    pub parent: Option<TraceParent>,
    /// The method and route, such as `PUT /v1/kv/{key}`.
    pub name: String,
    /// The response status.
    pub status: StatusCode,
    /// The time from the request headers to the response headers.
    pub took: Duration,
    /// The attempts that the router sent to groups.
    pub attempts: Vec<Attempt>,
}

/// A parsed `traceparent` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace ID.
    pub trace: [u8; 16],
    /// The parent span ID.
    pub span: [u8; 8],
    /// Whether the client samples the trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses the header. Returns `None` if it is missing or invalid, because the standard requires ignoring invalid
    /// values.
    pub fn read(headers: &HeaderMap) -> Option<TraceParent> {
        let text = headers.get("traceparent")?.to_str().ok()?.trim();
        let mut parts = text.split('-');
        let [version, trace, span, flags] =
            [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
        let [version] = hex::<1>(version)?;
        let is_whole = parts.next().is_none() || version != 0;
        let parent = TraceParent {
            trace: hex(trace)?,
            span: hex(span)?,
            is_sampled: hex::<1>(flags)?[0] & 1 == 1,
        };
        let is_valid = version != 0xff && parent.trace != [0; 16] && parent.span != [0; 8];
        (is_valid && is_whole).then_some(parent)
    }
}

/// Decodes exactly `BYTES` bytes of lowercase hexadecimal.
fn hex<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    let digits = text.as_bytes();
    let is_lower = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
    if digits.len() != 2 * BYTES || !digits.iter().all(is_lower) {
        return None;
    }
    let mut bytes = [0; BYTES];
    for (byte, digits) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
        let digits = std::str::from_utf8(digits).ok()?;
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some(bytes)
}

/// The trace of a request in flight.
pub(super) struct RequestTrace {
    pub(super) trace: Arc<Trace>,
    parent: Option<TraceParent>,
    is_sampled: bool,
}

/// Traces the requests of a client port and logs slow ones.
#[derive(Default)]
pub(super) struct RequestTracer {
    traces: Traces,
    seen: AtomicU64,
    /// The second in which a slow request was last logged, and the count within that second.
    logged: (AtomicU64, AtomicU64),
    born: Option<Instant>,
}

impl RequestTracer {
    pub(super) fn new(traces: Traces) -> RequestTracer {
        RequestTracer {
            traces,
            born: Some(Instant::now()),
            ..RequestTracer::default()
        }
    }

    /// Starts a trace. Returns `None` if the request is not sampled and the slow request log is disabled.
    pub(super) fn begin(&self, headers: &HeaderMap, started: Instant) -> Option<RequestTrace> {
        let Traces { slow, one_in, sink } = &self.traces;
        let parent = sink.as_ref().and_then(|_| TraceParent::read(headers));
        let is_sampled = match parent {
            Some(parent) => parent.is_sampled,
            None => {
                let is_chosen = |one_in| {
                    let number = self.seen.fetch_add(1, Ordering::Relaxed);
                    number.is_multiple_of(one_in)
                };
                sink.is_some() && *one_in > 0 && is_chosen(*one_in)
            }
        };
        let least = match is_sampled {
            true => Duration::ZERO,
            false if slow.is_zero() => return None,
            false => attempt_threshold(*slow),
        };
        Some(RequestTrace {
            trace: Trace::begin(started, least),
            parent,
            is_sampled,
        })
    }

    /// Finishes a trace. `name` is the request's method and route.
    pub(super) fn end(
        &self,
        request_trace: &RequestTrace,
        name: (&http::Method, &str),
        status: StatusCode,
        took: Duration,
    ) {
        let (method, route) = name;
        let (trace, slow) = (&request_trace.trace, self.traces.slow);
        if !slow.is_zero() && took >= slow && trace.in_groups() >= slow && self.may_log() {
            let (call, groups) = (trace.call(), trace.breakdown(Some(took)));
            let (took_ms, status) = (took.as_millis() as u64, status.as_u16());
            tracing::warn!(%method, route, call, status, took_ms, groups, "a slow request");
        }
        if let Some(sink) = self
            .traces
            .sink
            .as_ref()
            .filter(|_| request_trace.is_sampled)
        {
            sink(Traced {
                parent: request_trace.parent,
                name: format!("{method} {route}"),
                status,
                took,
                attempts: trace.attempts(),
            });
        }
    }

    fn may_log(&self) -> bool {
        let second = self.born.map_or(0, |born| born.elapsed().as_secs()) + 1;
        let (last, count) = &self.logged;
        if last.swap(second, Ordering::Relaxed) != second {
            count.store(0, Ordering::Relaxed);
        }
        count.fetch_add(1, Ordering::Relaxed) < LOGGED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<TraceParent> {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", text.parse().expect("a header value"));
        TraceParent::read(&headers)
    }

    #[test]
    fn traceparent_is_parsed_according_to_the_standard() {
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let found = read(&format!("00-{trace}-{span}-01")).expect("the header is valid");
        assert!(found.is_sampled && found.span[1] == 0xf0 && found.trace[0] == 0x4b);
        assert!(read(&format!("00-{trace}-{span}-00")).is_some_and(|found| !found.is_sampled));
        // A future version may add fields.
        assert!(read(&format!("01-{trace}-{span}-01-more")).is_some());
        for wrong in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{trace}-{span}"),
            "nonsense".to_owned(),
        ] {
            assert_eq!(read(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_slow_request_log_is_rate_limited() {
        let tracer = RequestTracer::new(Traces::default());
        let logged = (0..100).filter(|_| tracer.may_log()).count() as u64;
        assert!((LOGGED_MAX..=2 * LOGGED_MAX).contains(&logged), "{logged}");
    }
}
