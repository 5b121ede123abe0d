//! Records and replays responses, for the writes whose handler does not store the idempotency key.

use std::time::Duration;

use caucus_access::Frontend;
use caucus_recipes::responses::{ReplayRecord, ResponseSlot};
use caucus_router::{IdempotencyKey, Outcome};
use http::Response;
use http::request::Parts;
use http_body_util::{BodyExt, Either, Full};
use tokio::time::{Instant, sleep};

use super::IdempotencyUse;
use crate::handler::Handled;
use crate::idempotency;
use crate::payload::Payload;
use crate::problem::{Code, Problem};
use crate::reply::{self, Body};

/// The timeout of each access to a record, and of the wait for a concurrent request's response.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The record of one request with an idempotency key.
pub(crate) struct ResponseRecorder {
    key_use: IdempotencyUse,
    /// `None` if the request runs without a record.
    slot: Option<ResponseSlot>,
}

impl ResponseRecorder {
    /// Looks up the request, and claims it if `key_use` requires that.
    pub(crate) async fn begin(
        key_use: IdempotencyUse,
        frontend: &Frontend,
        parts: &Parts,
        payload: &mut Payload,
    ) -> Result<ResponseRecorder, Problem> {
        let name = match key_use == IdempotencyUse::Repeated {
            true => None,
            false => name_of(frontend, parts, &payload.peek().await?),
        };
        let mut slot = None;
        if let Some(name) = name {
            match acquire(key_use, frontend, name).await {
                Ok(acquired) => slot = acquired,
                Err(problem) if stops_write(key_use, problem.code) => return Err(problem),
                Err(_) => {}
            }
        }
        Ok(ResponseRecorder { key_use, slot })
    }

    /// Returns the response of an earlier request with the same key.
    pub(crate) fn replay(&self) -> Option<Response<Body>> {
        let found = self.slot.as_ref()?.found.as_ref();
        let found = found.filter(|found| found.status != 0)?;
        let mut response = Response::builder().status(u16::try_from(found.status).ok()?);
        for (name, value) in found.headers.iter().filter(|it| is_recorded(it.0)) {
            response = response.header(name.as_str(), value.as_str());
        }
        let json = response.header("content-type", "application/json");
        let response = json.body(Full::new(found.body.clone()));
        response.ok().map(reply::whole)
    }

    /// Records a successful response, or else adds the header's name to `ignored`.
    pub(crate) async fn finish(mut self, handled: Handled, ignored: &mut Vec<String>) -> Handled {
        let (response, is_refused) = match &handled {
            Ok(response) => (record_of(response), false),
            Err(problem) => (None, problem.code.status().is_client_error()),
        };
        let mut is_stored = false;
        if let Some(slot) = &mut self.slot {
            let deadline = Instant::now() + STEP_TIMEOUT;
            if let Some(response) = response {
                is_stored = slot.store(response, deadline).await.unwrap_or(false);
            }
            let may_run_again = self.key_use == IdempotencyUse::Claimed
                || self.key_use == IdempotencyUse::AtMostOnce && is_refused;
            if !is_stored && may_run_again {
                // A claim that remains looks like an interrupted request, which is safe.
                let _ = slot.release(deadline).await;
            }
        }
        if !is_stored {
            ignored.push("Idempotency-Key".to_owned());
        }
        handled
    }
}

/// Returns the idempotency key, unless it is malformed.
fn name_of(frontend: &Frontend, parts: &Parts, body: &[u8]) -> Option<IdempotencyKey> {
    let user = frontend.user_name().unwrap_or_default();
    let scope = [parts.method.as_str(), parts.uri.path(), user].map(str::as_bytes);
    let query = parts.uri.query().unwrap_or_default().split('&');
    let query = query.filter(|pair| !pair.is_empty() && !pair.starts_with("timeout="));
    let content: Vec<&[u8]> = query.map(str::as_bytes).chain([body]).collect();
    idempotency::name(parts, &scope, &content).ok().flatten()
}

/// Whether a failed access to the record fails the request. The records must not block the repair of a cluster, a standby
/// or a full disk, so only a write that needs a claim waits for them, and only for a transient failure.
fn stops_write(key_use: IdempotencyUse, code: Code) -> bool {
    let is_transient = code.is_retryable() && code != Code::LimitReached;
    code == Code::IdempotencyKeyReused || key_use != IdempotencyUse::Recorded && is_transient
}

/// Returns a slot that has a response, or that this request may fill. Returns `None` if there is no room.
async fn acquire(
    key_use: IdempotencyUse,
    frontend: &Frontend,
    name: IdempotencyKey,
) -> Result<Option<ResponseSlot>, Problem> {
    let wait_until = Instant::now() + STEP_TIMEOUT;
    loop {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut slot = ResponseSlot::look_up(frontend, name, deadline).await?;
        match slot.found.as_ref().map(|found| found.status) {
            Some(1..) => return Ok(Some(slot)),
            Some(0) if Instant::now() < wait_until => sleep(POLL_INTERVAL).await,
            Some(0) if key_use == IdempotencyUse::AtMostOnce => {
                let why = "a request with this Idempotency-Key is running or was interrupted; check its effect before you use a new key";
                let mut problem = Problem::new(Code::InProgress, why);
                problem.outcome = Some(Outcome::Unknown);
                return Err(problem);
            }
            Some(0) | None if !slot.has_room() => return Ok(None),
            Some(0) | None => {
                if key_use == IdempotencyUse::Recorded
                    || slot.store(ReplayRecord::default(), deadline).await?
                {
                    return Ok(Some(slot));
                }
                if Instant::now() >= wait_until {
                    let why = "another request with this Idempotency-Key is running; retry";
                    return Err(Problem::new(Code::Conflict, why));
                }
            }
        }
    }
}

/// A record is an ordinary key, so its writer must not be able to set a cookie or a media type.
fn is_recorded(header: &str) -> bool {
    header == "etag" || header.starts_with("caucus-")
}

fn record_of(response: &Response<Body>) -> Option<ReplayRecord> {
    let Either::Left(body) = response.body() else {
        return None;
    };
    let body = futures::FutureExt::now_or_never(body.clone().collect())?.ok()?;
    let headers = response.headers().iter();
    let headers = headers.filter(|(name, _)| is_recorded(name.as_str()));
    let headers = headers
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    Some(ReplayRecord {
        status: response.status().as_u16().into(),
        headers: headers.collect(),
        body: body.to_bytes(),
        ..ReplayRecord::default()
    })
}
