//! Bounds the silence of blocking requests: the section "Heartbeats" in `docs/reference/clients.md`.
//!
//! The Python client has the same rules in `_heartbeat.py`.

use std::time::Duration;

use bytes::Bytes;
use caucus_tls::root_cause;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::response::Parts;
use hyper::{Method, Response};
use hyper_util::client::legacy::ResponseFuture;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::{ANSWER_BYTES_MAX, ApiRequest, EndpointFailure, Endpoints, Error};

const HEADER: &str = "caucus-heartbeats";
const ENVELOPE: &str = "application/vnd.caucus.envelope";
/// A node sends a heartbeat every 2 s. A waiter must retry before its queue entry expires, and the entry has at least two
/// thirds of its TTL left. The shortest default TTL is 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// The pause after an endpoint has responded that it sends no heartbeats.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(10);

/// The connection of an attempt, which closes when it is dropped.
#[derive(Debug, Default)]
struct AttemptConnection {
    head: Option<ResponseFuture>,
    body: Option<Incoming>,
    has_heartbeat: bool,
    is_silent: bool,
}

/// The attempts of one blocking request.
#[derive(Debug, Default)]
pub(super) struct BlockingCall {
    current: AttemptConnection,
    /// A node removes the queue entry of a closed connection, so these stay open until a retry has claimed the entry.
    abandoned: Vec<AttemptConnection>,
    /// The silent attempts in a row that had no heartbeat. Each doubles the limit, which also bounds `abandoned`: a proxy that
    /// buffers is silent without a fault.
    doublings: u32,
    /// The pool's other connections may be silent too.
    avoids_pool: bool,
}

impl BlockingCall {
    /// Whether the current attempt has had a heartbeat.
    pub(super) fn has_heartbeat(&self) -> bool {
        self.current.has_heartbeat
    }

    /// Ends a failed attempt. `is_repeated` means that the next attempt sends the same request.
    pub(super) fn end_attempt(&mut self, is_repeated: bool) {
        let ended = std::mem::take(&mut self.current);
        self.avoids_pool |= ended.is_silent;
        self.doublings += u32::from(ended.is_silent && !ended.has_heartbeat);
        if !is_repeated {
            self.abandoned.clear();
        } else if ended.is_silent || ended.has_heartbeat {
            self.abandoned.push(ended);
        }
    }

    fn silence_max(&self) -> Duration {
        SILENCE_MAX.saturating_mul(2u32.saturating_pow(self.doublings))
    }
}

impl Endpoints {
    /// Like `exchange`, but fails when the connection is silent. The connection belongs to `call`, and outlives this future.
    pub(super) async fn blocking_exchange(
        &self,
        index: usize,
        request: &ApiRequest,
        limit: Duration,
        call: &mut BlockingCall,
    ) -> Result<Bytes, EndpointFailure> {
        let mut sent = self.checked_request(index, request, Some(limit))?;
        let enabled = HeaderValue::from_static("true");
        sent.headers_mut().insert(HEADER, enabled);
        let silence_max = call.silence_max();
        let client = self.http_client(call.avoids_pool);
        let head = call.current.head.insert(client.request(sent));
        let response = tokio::select! {
            biased;
            response = head => Some(response),
            () = self.missing_head(index, silence_max), if request.is_repeatable() => None,
        };
        let Some(response) = response else {
            return Err(self.silent(index, call, silence_max).into());
        };
        let response = response
            .map_err(|error| self.no_response(index, root_cause(&error), error.is_connect()))?;
        self.liveness.record(index);
        let (mut head, body) = response.into_parts();
        let is_envelope = head
            .headers
            .get(CONTENT_TYPE)
            .is_some_and(|it| it == ENVELOPE);
        let read = self.read_body(index, request, body, is_envelope, call);
        let mut body = read.await?;
        if is_envelope {
            let invalid =
                || self.no_response(index, "the envelope is incomplete".to_owned(), false);
            (head, body) = open_envelope(&body).ok_or_else(invalid)?;
        }
        self.observe_head(index, request, &head.headers);
        match head.status.is_success() {
            true => Ok(body),
            false => Err(self.refusal(&head, &body)),
        }
    }

    /// Returns a body without its heartbeats.
    async fn read_body(
        &self,
        index: usize,
        request: &ApiRequest,
        body: Incoming,
        is_envelope: bool,
        call: &mut BlockingCall,
    ) -> Result<Bytes, Error> {
        let mut silence_max = match request.is_repeatable() {
            true => call.silence_max(),
            false => Duration::MAX,
        };
        let (body, mut read) = (call.current.body.insert(body), Vec::new());
        while let Ok(frame) = timeout(silence_max, body.frame()).await {
            let Some(frame) = frame else {
                return Ok(read.into());
            };
            let frame = frame.map_err(|error| self.no_response(index, error.to_string(), false))?;
            let data = frame.into_data().unwrap_or_default();
            self.liveness.record(index);
            if is_envelope && read.is_empty() {
                (call.current.has_heartbeat, call.doublings) = (true, 0);
                call.abandoned.clear();
                // Abandoning a request without a retry leaves its outcome unknown, so that request tolerates more silence.
                silence_max = match request.is_repeatable() {
                    true => SILENCE_MAX,
                    false => SILENCE_MAX.max(self.timeout),
                };
                read.extend_from_slice(data.trim_ascii_start());
            } else {
                read.extend_from_slice(&data);
            }
            if read.len() > ANSWER_BYTES_MAX {
                return Err(Error::response_too_large());
            }
        }
        Err(self.silent(index, call, silence_max))
    }

    fn silent(&self, index: usize, call: &mut BlockingCall, limit: Duration) -> Error {
        call.current.is_silent = true;
        self.no_response(index, format!("no heartbeat in {limit:?}"), false)
    }

    /// Completes when `limit` has passed and the endpoint confirms that it sends heartbeats. A proxy can withhold them,
    /// and each needless repetition of a wait would cost writes.
    async fn missing_head(&self, index: usize, limit: Duration) {
        sleep(limit).await;
        loop {
            let probe = timeout(PROBE_TIMEOUT, Box::pin(self.sends_heartbeats(index)));
            match probe.await.ok().flatten() {
                Some(true) => return,
                Some(false) => sleep(UNSUPPORTED_PAUSE).await,
                None => sleep(PROBE_PAUSE).await,
            }
        }
    }

    /// Returns `None` if no node responds.
    async fn sends_heartbeats(&self, index: usize) -> Option<bool> {
        let probe = ApiRequest::new(Method::GET, "/healthz".to_owned());
        let probe = probe.own_header(HEADER.parse().ok()?, "true");
        let mut probe = self.http_request(&self.bases[index], &probe, None).ok()?;
        probe.headers_mut().remove(hyper::header::AUTHORIZATION);
        let response = self.unpooled.request(probe).await.ok()?;
        let is_confirmed = response.headers().contains_key(HEADER);
        (is_confirmed || !response.status().is_server_error()).then_some(is_confirmed)
    }
}

/// Returns the response in an envelope whose heartbeats have been removed.
fn open_envelope(envelope: &Bytes) -> Option<(Parts, Bytes)> {
    #[derive(Deserialize)]
    struct EnvelopeHead {
        status: u16,
        headers: Vec<(String, String)>,
    }
    let end = envelope.iter().position(|byte| *byte == b'\n')?;
    let head: EnvelopeHead = serde_json::from_slice(&envelope[..end]).ok()?;
    let mut response = Response::builder().status(head.status);
    for (name, value) in head.headers {
        response = response.header(name, value.into_bytes());
    }
    Some(response.body(envelope.slice(end + 1..)).ok()?.into_parts())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_yields_its_status_headers_and_body() {
        let line = r#"{"status":409,"headers":[["a","1"],["a","2"]],"new":0}"#;
        let (head, body) = open_envelope(&Bytes::from(format!("{line}\n\nlate"))).unwrap();
        assert_eq!((head.status.as_u16(), &body[..]), (409, &b"\nlate"[..]));
        assert_eq!(head.headers.get_all("a").iter().count(), 2);
        assert!(open_envelope(&Bytes::from(line)).is_none());
    }

    #[test]
    fn only_silence_without_a_heartbeat_doubles_the_limit() {
        let mut call = BlockingCall::default();
        for (has_heartbeat, seconds) in [(true, 5), (false, 10), (false, 20)] {
            (call.current.is_silent, call.current.has_heartbeat) = (true, has_heartbeat);
            call.end_attempt(true);
            assert_eq!(call.silence_max().as_secs(), seconds);
        }
        assert_eq!(call.abandoned.len(), 3);
        call.end_attempt(false);
        assert!(call.abandoned.is_empty());
    }
}
