//! Stream framing: server-sent events or NDJSON. The JSON of a message is always one line, whatever values it contains.

use std::convert::Infallible;
use std::io::Write as _;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use caucus_ring::Revision;
use caucus_router::Error;
use futures::future::BoxFuture;
use futures::stream::unfold;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Response};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::json::{self, ObjectWriter};
use super::media::NDJSON;
use super::params::impossible;
use super::problem::{Code, Problem};
use super::reply;
use super::stream;

/// The keepalive interval, which prevents proxies from closing an idle stream.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The response header with the position at which a stream starts.
const START_ID: HeaderName = HeaderName::from_static("caucus-start-id");
/// nginx and compatible proxies buffer a response unless this header is `no`.
pub(crate) const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The framing of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Server-sent events.
    Events,
    /// One line of JSON per message.
    Lines,
}

impl Framing {
    fn media_type(self) -> &'static str {
        match self {
            Framing::Events => "text/event-stream",
            Framing::Lines => NDJSON,
        }
    }
}

/// The point up to which a stream is complete, and after which a client can resume it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamPosition {
    /// The value for `Last-Event-ID`.
    pub(crate) id: i64,
    /// For a topic, the generation to which the ID belongs.
    pub(crate) generation: Option<u64>,
}

impl StreamPosition {
    /// Returns the position after all changes up to a revision.
    pub(crate) fn revision(revision: u64) -> StreamPosition {
        StreamPosition {
            id: revision.cast_signed(),
            generation: None,
        }
    }
}

/// Returns the ID of the last message that a reconnecting client received.
pub(crate) fn last_event_id(parts: &Parts) -> Result<Option<u64>, Problem> {
    let Some(id) = parts.headers.get(LAST_EVENT_ID) else {
        return Ok(None);
    };
    match id.to_str().ok().map(str::trim) {
        Some("") => Ok(None),
        id => {
            let id = id.and_then(|id| id.parse().ok());
            let id = id.filter(|id| *id <= u64::MAX >> 1);
            id.map(Some)
                .ok_or_else(|| impossible("Last-Event-ID", "a message id from this stream"))
        }
    }
}

/// Buffers messages until they are sent.
pub(crate) struct Frames {
    form: Framing,
    out: Vec<u8>,
    /// Whether the final message has been written.
    ended: bool,
}

impl Frames {
    pub(crate) fn new(form: Framing) -> Frames {
        Frames {
            form,
            out: Vec::new(),
            ended: false,
        }
    }

    /// Creates a buffer with the framing that the request's `Accept` header selects.
    pub(crate) fn requested(parts: &Parts) -> Frames {
        match stream::is_requested(&parts.headers) {
            true => Frames::new(Framing::Lines),
            false => Frames::new(Framing::Events),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    /// Whether the final message has been written.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.out).into()
    }

    /// Writes messages that are encoded once for all watchers of an object. `name` identifies them among `results`.
    pub(crate) fn shared(
        &mut self,
        results: caucus_recipes::SharedResults<'_>,
        name: &'static str,
        write: impl FnOnce(&mut Frames),
    ) {
        let encoded = results.encoded(name, self.form.media_type(), || {
            let mut frames = Frames::new(self.form);
            write(&mut frames);
            frames.out
        });
        match self.out.is_empty() {
            true => self.out = std::sync::Arc::unwrap_or_clone(encoded),
            false => self.out.extend_from_slice(&encoded),
        }
    }

    /// Writes a message with an event name, an optional ID for resuming, and the given fields.
    pub(crate) fn message(
        &mut self,
        name: &str,
        id: Option<u64>,
        fields: impl FnOnce(&mut ObjectWriter<'_>),
    ) {
        self.frame(name, id, |out| {
            json::object(out, |object| {
                object.text("event", name);
                fields(object);
            });
        });
    }

    /// Writes a variant of an enum with `#[serde(tag = "event")]`, with an optional ID for resuming.
    pub(crate) fn send(&mut self, id: Option<u64>, message: &impl Serialize) {
        let json = serde_json::to_string(message).expect("a message has only string keys");
        // The tag comes first: `{"event":"NAME"`.
        let name = json.split('"').nth(3).unwrap_or_default();
        self.frame(name, id, |out| out.extend_from_slice(json.as_bytes()));
    }

    /// Frames the JSON that `write` appends.
    fn frame(&mut self, name: &str, id: Option<u64>, write: impl FnOnce(&mut Vec<u8>)) {
        let out = &mut self.out;
        if self.form == Framing::Events {
            if let Some(id) = id {
                let _ = writeln!(out, "id: {id}");
            }
            let _ = write!(out, "event: {name}\ndata: ");
        }
        let begin = out.len();
        write(out);
        json::join_lines(&mut out[begin..]);
        out.push(b'\n');
        if self.form == Framing::Events {
            out.push(b'\n');
        }
    }

    /// Writes a keepalive. An ID without data sets the last event ID of an `EventSource`, and dispatches no event.
    fn alive(&mut self, position: Option<StreamPosition>) {
        match (self.form, position) {
            (Framing::Events, None) => self.out.extend_from_slice(b": alive\n\n"),
            (Framing::Events, Some(position)) => {
                let _ = writeln!(self.out, ": alive\nid: {}\n", position.id);
            }
            (Framing::Lines, None) => self.message("alive", None, |_| {}),
            (Framing::Lines, Some(position)) => self.message("alive", None, |object| {
                object.integer("id", position.id);
                if let Some(generation) = position.generation {
                    object.number("generation", generation);
                }
            }),
        }
    }

    /// Writes the final message, with the reason that the stream ends.
    pub(crate) fn end(&mut self, problem: &Problem, more: impl FnOnce(&mut ObjectWriter<'_>)) {
        self.message("end", None, |object| {
            problem.write_fields(object);
            more(object);
        });
        self.ended = true;
    }

    /// Writes the latest position and the final message for a node shutdown.
    fn shut_down(&mut self, position: Option<StreamPosition>) {
        if position.is_some() {
            self.alive(position);
        }
        let detail = "this node is shutting down; resume from the last id on another node";
        self.end(&Problem::new(Code::Unavailable, detail), |_| {});
    }
}

/// A producer of stream messages.
pub(crate) trait MessageSource: Send + 'static {
    /// Waits for the next event and writes it, unless it is filtered out. An error or a call to [`Frames::end`] ends
    /// the stream. The future is dropped when the client disconnects.
    fn next(&mut self, frames: &mut Frames) -> impl Future<Output = Result<(), Problem>> + Send;

    /// Whether the source is waiting for events. If so, `next` is cancelled periodically to send a keepalive and then
    /// called again, so it must be cancel safe.
    fn waits(&self) -> bool {
        true
    }

    /// Returns the position up to which all messages have been written. It is `None` if the stream cannot be resumed, or
    /// while an initial state is incomplete, even after `next` was cancelled.
    fn position(&self) -> Option<StreamPosition> {
        None
    }
}

/// The state of a streaming response.
struct StreamingResponse<S> {
    source: S,
    frames: Frames,
    /// A child token, so that streams do not contend on the lock of a shared one.
    shutdown: CancellationToken,
    unreadable: BoxFuture<'static, Error>,
}

impl<S: MessageSource> StreamingResponse<S> {
    /// Returns the next chunk of the body.
    async fn next(&mut self) -> Bytes {
        let alive = Instant::now() + KEEPALIVE_INTERVAL;
        while self.frames.len() == 0 {
            let waits = self.source.waits();
            tokio::select! {
                result = self.source.next(&mut self.frames) => if let Err(problem) = result {
                    self.frames.end(&problem, |_| {});
                },
                () = self.shutdown.cancelled() => self.frames.shut_down(self.source.position()),
                error = &mut self.unreadable => self.frames.end(&Problem::from(error), |_| {}),
                () = sleep_until(alive), if waits => self.frames.alive(self.source.position()),
            }
        }
        self.frames.take()
    }
}

/// Returns a streaming response that starts with the contents of `frames` and continues until the source ends, the
/// node shuts down, or `unreadable` reports a lapsed identity, or that a follower has abandoned its copy.
/// `revision` sets the `Caucus-Revision` header.
pub(crate) fn respond(
    mut frames: Frames,
    revision: Option<Revision>,
    shutdown: &CancellationToken,
    unreadable: BoxFuture<'static, Error>,
    source: impl MessageSource,
) -> Response<Body> {
    let media_type = frames.form.media_type();
    // The header must not cover messages that follow it.
    let start = source.position().filter(|_| frames.len() == 0);
    // An `EventSource` cannot read headers. A reader of NDJSON can, and may rely on its first line.
    if start.is_some() && frames.form == Framing::Events {
        frames.alive(start);
    }
    let streaming = StreamingResponse {
        source,
        frames,
        shutdown: shutdown.child_token(),
        unreadable,
    };
    // Without the box, the future would have room for two copies of the state.
    let body = unfold(Some(Box::new(streaming)), |streaming| async {
        let mut streaming = streaming?;
        let chunk = streaming.next().await;
        let continues = !streaming.frames.has_ended();
        Some((
            Ok::<Bytes, Infallible>(chunk),
            continues.then_some(streaming),
        ))
    });
    let mut response = Response::new(Body::from_stream(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(BUFFERING, HeaderValue::from_static("no"));
    if let Some(start) = start {
        headers.insert(START_ID, HeaderValue::from(start.id));
    }
    if let Some(revision) = revision {
        reply::set_revision(headers, revision);
    }
    response
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    struct Silent;

    impl MessageSource for Silent {
        async fn next(&mut self, _: &mut Frames) -> Result<(), Problem> {
            std::future::pending().await
        }
    }

    /// A source whose position advances by one for each wait.
    struct Advancing(Option<u64>);

    impl MessageSource for Advancing {
        async fn next(&mut self, _: &mut Frames) -> Result<(), Problem> {
            self.0 = self.0.map(|revision| revision + 1);
            std::future::pending().await
        }

        fn position(&self) -> Option<StreamPosition> {
            self.0.map(StreamPosition::revision)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_stream_reports_its_position_without_an_event() {
        let events = [": alive\nid: 7\n\n", ": alive\nid: 8\n\n", ": alive\nid: "];
        let lines = [
            "{\"event\":\"alive\",\"id\":8}\n",
            "{\"event\":\"alive\",\"id\":9}\n",
            "{\"event\":\"alive\",\"id\":",
        ];
        let unresumable = [": alive\n\n", ": alive\n\n", "event: end"];
        for (form, start, [first, second, last]) in [
            (Framing::Events, Some(7), events),
            (Framing::Lines, Some(7), lines),
            (Framing::Events, None, unresumable),
        ] {
            let (shutdown, never) = (CancellationToken::new(), std::future::pending::<Error>());
            let response = respond(
                Frames::new(form),
                None,
                &shutdown,
                Box::pin(never),
                Advancing(start),
            );
            assert_eq!(
                response.headers().get(START_ID),
                start.map(HeaderValue::from).as_ref()
            );
            let mut chunks = response.into_body().into_data_stream();
            assert_eq!(chunks.next().await.unwrap().unwrap(), first);
            assert_eq!(chunks.next().await.unwrap().unwrap(), second);
            shutdown.cancel();
            assert!(
                chunks
                    .next()
                    .await
                    .unwrap()
                    .unwrap()
                    .starts_with(last.as_bytes())
            );
            assert!(chunks.next().await.is_none());
        }
    }

    #[test]
    fn proxy_buffering_is_disabled() {
        for form in [Framing::Events, Framing::Lines] {
            let (shutdown, never) = (CancellationToken::new(), std::future::pending::<Error>());
            let response = respond(Frames::new(form), None, &shutdown, Box::pin(never), Silent);
            assert_eq!(response.headers()["x-accel-buffering"], "no");
        }
    }

    #[test]
    fn a_message_is_one_line() {
        let message = |form| {
            let mut frames = Frames::new(form);
            frames.message("put", Some(7), |object| {
                object.typed("application/json", b"{\r\n  \"a\": \"\\n\"\n}");
            });
            String::from_utf8(frames.take().to_vec()).expect("text")
        };
        let line = r#"{"event":"put","value":{    "a": "\n" },"content_type":"application/json"}"#;
        assert_eq!(message(Framing::Lines), format!("{line}\n"));
        let event = format!("id: 7\nevent: put\ndata: {line}\n\n");
        assert_eq!(message(Framing::Events), event);
    }

    #[test]
    fn a_heartbeat_matches_its_type() {
        let (id, generation) = (-1, Some(2));
        for position in [None, Some(StreamPosition { id, generation })] {
            let mut frames = Frames::new(Framing::Lines);
            frames.alive(position);
            let line = frames.take();
            crate::round_trip::parsed::<caucus_http_types::problem::Alive>(line.trim_ascii_end());
        }
    }
}
