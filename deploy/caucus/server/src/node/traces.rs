//! Exports traces to a collector with the OpenTelemetry protocol over HTTP.
//!
//! ```text
//!  PUT /v1/kv/{key}                    the request, as its client saw it
//!    └─ group 3                        an attempt at a group
//!         ├─ queue                     measured by the group's leader
//!         ├─ revision
//!         └─ log
//! ```

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use caucus_frontend::http::traces::{Traced, Traces, steps_of};
use caucus_metrics::BackgroundTask;
use caucus_ring::NodeId;
use caucus_router::Attempt;
use http::{Request, StatusCode, header::CONTENT_TYPE};
use http_body_util::Full;
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode as Outcome;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::ValidatedConfig;

/// The maximum number of queued traces. Further traces are dropped.
const WAITING_MAX: usize = 1024;
/// The maximum number of traces in one export request.
const TRACES_MAX: usize = 256;
/// The time after which a partial batch is exported.
const GATHER_FOR: Duration = Duration::from_secs(1);
/// The timeout of an export request.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// A trace and its end time, in nanoseconds of Unix time.
type FinishedTrace = (Traced, u64);

/// Returns the handling of finished requests: slow request logging and trace export. The export task ends with the
/// node.
pub(super) fn traces(config: &ValidatedConfig, node: NodeId) -> Traces {
    let slow = Duration::from_millis(config.log.slow_request_ms);
    let wanted = Traces {
        slow,
        one_in: config.traces.one_in,
        sink: None,
    };
    if config.traces.endpoint.is_empty() {
        return wanted;
    }
    let (sender, ended) = mpsc::channel(WAITING_MAX);
    let collector = Collector {
        url: format!("{}/v1/traces", config.traces.endpoint.trim_end_matches('/')),
        client: Client::builder(TokioExecutor::new()).build_http(),
        resource: resource(&config.cluster.name, node),
    };
    tokio::spawn(collector.run(ended));
    let sink = move |traced| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_or(0, |now| now.as_nanos() as u64);
        // Drop the trace if the queue is full, because tracing must never block a request.
        let _ = sender.try_send((traced, now));
    };
    Traces {
        sink: Some(Arc::new(sink)),
        ..wanted
    }
}

struct Collector {
    url: String,
    client: Client<HttpConnector, Full<Bytes>>,
    resource: Resource,
}

impl Collector {
    async fn run(self, mut ended: mpsc::Receiver<FinishedTrace>) {
        while let Some(first) = ended.recv().await {
            let mut spans = spans(&first);
            let until = Instant::now() + GATHER_FOR;
            for _ in 1..TRACES_MAX {
                match timeout_at(until, ended.recv()).await {
                    Ok(Some(next)) => spans.extend(self::spans(&next)),
                    Ok(None) | Err(_) => break,
                }
            }
            if let Err(why) = self.send(spans).await {
                let url = caucus_process::secrets::redact(&self.url);
                BackgroundTask::TraceExport.failed(format_args!("{url}: {why}"));
            }
        }
    }

    async fn send(&self, spans: Vec<Span>) -> Result<(), String> {
        let scope = InstrumentationScope {
            name: "caucus".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..InstrumentationScope::default()
        };
        let spans = ScopeSpans {
            scope: Some(scope),
            spans,
            ..ScopeSpans::default()
        };
        let export = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![spans],
                ..ResourceSpans::default()
            }],
        };
        let request = Request::post(&self.url)
            .header(CONTENT_TYPE, "application/x-protobuf")
            .body(Full::new(Bytes::from(export.encode_to_vec())));
        let request = request.map_err(|error| error.to_string())?;
        match timeout(SEND_TIMEOUT, self.client.request(request)).await {
            Ok(Ok(response)) if response.status() == StatusCode::OK => Ok(()),
            Ok(Ok(response)) => Err(format!(
                "the collector responded with {}",
                response.status()
            )),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the request timed out".to_owned()),
        }
    }
}

fn resource(cluster: &str, node: NodeId) -> Resource {
    Resource {
        attributes: vec![
            text("service.name", "caucus"),
            text("service.namespace", cluster),
            text("service.instance.id", &node.to_string()),
            text("service.version", env!("CARGO_PKG_VERSION")),
        ],
        ..Resource::default()
    }
}

/// Returns the spans of a request.
fn spans((traced, ended): &FinishedTrace) -> Vec<Span> {
    let trace = traced.parent.map_or_else(random, |parent| parent.trace);
    let nanos = |time: Duration| time.as_nanos() as u64;
    let begun = ended.saturating_sub(nanos(traced.took));
    let root = Span {
        parent_span_id: traced
            .parent
            .map_or_else(Vec::new, |parent| parent.span.to_vec()),
        attributes: vec![number(
            "http.response.status_code",
            traced.status.as_u16().into(),
        )],
        status: failed(traced.status.is_server_error().then_some("")),
        ..span(trace, &traced.name, SpanKind::Server, (begun, *ended))
    };
    let mut spans = vec![root];
    for attempt in &traced.attempts {
        let began = begun + nanos(attempt.begun);
        let of_group = Span {
            parent_span_id: spans[0].span_id.clone(),
            attributes: vec![
                number("caucus.group", attempt.group.0.into()),
                number("caucus.node", attempt.node.0.into()),
            ],
            status: failed(attempt.failure),
            ..span(
                trace,
                &format!("group {}", attempt.group),
                SpanKind::Client,
                (began, began + nanos(attempt.took)),
            )
        };
        let steps = steps(trace, &of_group, attempt);
        spans.push(of_group);
        spans.extend(steps);
    }
    spans
}

/// Returns the spans that the leader has measured. The leader has a different clock, so they are centred within the
/// attempt.
fn steps(trace: [u8; 16], of_group: &Span, attempt: &Attempt) -> Vec<Span> {
    let answered = 1000 * u64::from(attempt.timing.answered_us);
    let took = of_group.end_time_unix_nano - of_group.start_time_unix_nano;
    let mut begun = of_group.start_time_unix_nano + took.saturating_sub(answered) / 2;
    let steps = steps_of(attempt).into_iter().map(|(name, took_us)| {
        let ended = begun + 1000 * took_us;
        let step = Span {
            parent_span_id: of_group.span_id.clone(),
            ..span(trace, name, SpanKind::Internal, (begun, ended))
        };
        begun = ended;
        step
    });
    steps.collect()
}

fn span(trace: [u8; 16], name: &str, kind: SpanKind, (begun, ended): (u64, u64)) -> Span {
    Span {
        trace_id: trace.to_vec(),
        span_id: random::<8>().to_vec(),
        name: name.to_owned(),
        kind: kind.into(),
        start_time_unix_nano: begun,
        end_time_unix_nano: ended,
        ..Span::default()
    }
}

/// Returns the status of a span. A successful span has no status, as the protocol specifies.
fn failed(why: Option<&str>) -> Option<Status> {
    why.map(|why| Status {
        message: why.to_owned(),
        code: Outcome::Error.into(),
    })
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

fn number(key: &str, value: i64) -> KeyValue {
    attribute(key, Value::IntValue(value))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

/// Returns a random ID. If the system provides no random bytes, the ID is all zeros, which collectors reject.
fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut id = [0; BYTES];
    if let Err(error) = crate::identity::fill_random(&mut id) {
        BackgroundTask::TraceExport.failed(format_args!("no trace ID: {error}"));
    }
    id
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Timing;
    use caucus_frontend::http::traces::TraceParent;
    use caucus_ring::GroupId;

    use super::*;

    #[test]
    fn a_request_is_a_tree_of_spans() {
        let parent = TraceParent {
            trace: [7; 16],
            span: [8; 8],
            is_sampled: true,
        };
        let traced = Traced {
            parent: Some(parent),
            name: "PUT /v1/kv/{key}".to_owned(),
            status: StatusCode::OK,
            took: Duration::from_micros(900),
            attempts: vec![Attempt {
                group: GroupId(3),
                node: NodeId(2),
                begun: Duration::from_micros(100),
                took: Duration::from_micros(700),
                failure: None,
                timing: Timing {
                    taken_us: 100,
                    ordered_us: 300,
                    answered_us: 600,
                },
            }],
        };
        let spans = spans(&(traced, 1_000_000));
        let times: Vec<(&str, u64, u64)> = spans
            .iter()
            .map(|span| {
                (
                    &*span.name,
                    span.start_time_unix_nano,
                    span.end_time_unix_nano,
                )
            })
            .collect();
        assert_eq!(
            times,
            [
                ("PUT /v1/kv/{key}", 100_000, 1_000_000),
                ("group 3", 200_000, 900_000),
                ("queue", 250_000, 350_000),
                ("revision", 350_000, 550_000),
                ("log", 550_000, 850_000),
            ]
        );
        assert!(spans.iter().all(|span| span.trace_id == [7; 16]));
        assert_eq!(spans[0].parent_span_id, [8; 8]);
        assert_eq!(spans[1].parent_span_id, spans[0].span_id);
        assert_eq!(spans[4].parent_span_id, spans[1].span_id);
    }
}
