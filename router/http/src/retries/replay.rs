//! Records and replays responses, for the writes whose handler does not store the idempotency key.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_recipes::responses::{ReplayRecord, ResponseSlot};
use caucus_router::Outcome;
use http::request::Parts;
use http::{Method, Response};
use http_body_util::{BodyExt, Either, Full};
use tokio::time::{Instant, sleep};

use super::ClientDisconnect;
use super::seals::RequestSeals;
use crate::admission;
use crate::contract::IdempotencyUse;
use crate::handler::Handled;
use crate::params::valid_timeout;
use crate::payload::Payload;
use crate::problem::{Code, Problem};
use crate::query::Query;
use crate::reply::{self, Body};
use crate::route::Route;

/// The timeout of each access to a record. A write that needs its claim waits for its own timeout, if that is longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The record of one request with an idempotency key.
pub(crate) struct ResponseRecorder {
    key_use: IdempotencyUse,
    needs_claim: bool,
    /// Whether the request pays before its claim, which the system principal writes.
    prepays: bool,
    /// Whether the user's rate limit has refused that payment.
    is_limited: bool,
    /// Set if the record was unavailable, so that a retry cannot see this request.
    ends_with: Option<ClientDisconnect>,
    /// Whether the request has no claim, because the cluster has assigned no revision.
    is_cluster_new: bool,
    /// `None` if the request runs without a record.
    slot: Option<ResponseSlot>,
}

impl ResponseRecorder {
    /// Looks up the request, and claims it unless it has a response.
    pub(crate) async fn begin(
        key_use: IdempotencyUse,
        route: &Route,
        accessor: &Accessor,
        parts: &Parts,
        query: &Query,
        payload: &mut Payload,
    ) -> Result<ResponseRecorder, Problem> {
        let mut recorder = ResponseRecorder {
            key_use,
            needs_claim: needs_claim(key_use, route, &parts.method),
            // A release or a maintenance request may use a reserve, which only its handler can select.
            prepays: route.is_recipe_write(&parts.method)
                && parts.method != Method::DELETE
                && !admission::is_liveness(route, parts),
            is_limited: false,
            ends_with: None,
            is_cluster_new: false,
            slot: None,
        };
        // The handler reports a body that cannot be read.
        if let Ok(body) = payload.peek().await
            && let Some(seals) = RequestSeals::of(accessor, parts, query, &body)
        {
            let timeout = timeout_of(accessor, parts, query);
            match recorder.acquire(accessor, &seals, timeout).await {
                Ok(acquired) => recorder.slot = acquired,
                Err(problem) if recorder.is_limited => return Err(problem),
                Err(problem) if stops_write(recorder.needs_claim, problem.code) => {
                    return Err(problem);
                }
                Err(_) => recorder.ends_with = Some(ClientDisconnect::of(parts)),
            }
        }
        Ok(recorder)
    }

    /// Returns a slot that has a response, or that this request may fill. Returns `None` if there is no room.
    async fn acquire(
        &mut self,
        accessor: &Accessor,
        seals: &RequestSeals,
        timeout: Duration,
    ) -> Result<Option<ResponseSlot>, Problem> {
        // A claim covers its own write, the handler and the write of the response.
        let lifetime = timeout + 2 * STEP_TIMEOUT;
        let wait_until = Instant::now() + timeout;
        let may_run_again = self.key_use == IdempotencyUse::Recorded;
        if self.needs_claim {
            let checked = seals.check_groups(accessor, wait_until).await;
            checked.map_err(Problem::from)?;
        }
        let mut is_contended = false;
        loop {
            let mut deadline = Instant::now() + STEP_TIMEOUT;
            if self.needs_claim {
                deadline = deadline.max(wait_until);
            }
            let failed = move |error: caucus_router::Error| match is_contended {
                true => in_progress(),
                false => Problem::from(error),
            };
            let (mut slot, legacy) = seals.look_up(accessor, deadline).await.map_err(failed)?;
            let now_ms = (accessor.options().unix_ms)();
            let found = legacy.as_ref().unwrap_or(&slot).found.as_ref();
            match found.map(|record| (record.status, record.expires_ms)) {
                Some((1.., _)) => return Ok(Some(legacy.unwrap_or(slot))),
                Some((0, expires_ms)) if now_ms < expires_ms => {}
                Some(_) if !may_run_again => return Err(in_progress()),
                Some(_) | None if !slot.admit() => return Ok(None),
                Some(_) | None => {
                    if self.prepays {
                        let paid = accessor.prepay_write();
                        self.is_limited = paid.is_err();
                        paid.map_err(failed)?;
                    }
                    self.is_cluster_new =
                        may_run_again && slot.is_cluster_new(deadline).await.map_err(failed)?;
                    let claim = ReplayRecord {
                        expires_ms: now_ms + lifetime.as_millis() as u64,
                        ..ReplayRecord::default()
                    };
                    if self.is_cluster_new || slot.store(claim, deadline).await.map_err(failed)? {
                        return Ok(Some(slot));
                    }
                }
            }
            if Instant::now() >= wait_until {
                return Err(in_progress());
            }
            is_contended = true;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the response of an earlier request with the same key.
    pub(crate) fn replay(&self) -> Option<Response<Body>> {
        let found = self.slot.as_ref()?.found.as_ref();
        let found = found.filter(|found| found.status != 0)?;
        let mut response = Response::builder().status(u16::try_from(found.status).ok()?);
        for (name, values) in found.headers.iter().filter(|it| is_recorded(it.0)) {
            for value in values.lines() {
                response = response.header(name.as_str(), value);
            }
        }
        let json = response.header("content-type", "application/json");
        let response = json.body(Full::new(found.body.clone()));
        response.ok().map(reply::whole)
    }

    /// Runs the handler. A write whose record was unavailable ends with its client, which may be retrying at another node.
    pub(crate) async fn run(&self, handler: impl Future<Output = Handled>) -> Handled {
        let Some(disconnect) = &self.ends_with else {
            return handler.await;
        };
        tokio::select! {
            biased;
            () = disconnect.0.cancelled() => Err(in_progress()),
            handled = handler => handled,
        }
    }

    /// Records a successful response, or else adds the header's name to `ignored`.
    pub(crate) async fn finish(mut self, handled: Handled, ignored: &mut Vec<String>) -> Handled {
        let (response, is_refused) = match &handled {
            Ok(response) => (record_of(response), false),
            Err(problem) => (None, is_not_applied(problem)),
        };
        let mut is_stored = false;
        if let Some(slot) = &mut self.slot {
            let deadline = Instant::now() + STEP_TIMEOUT;
            if let Some(response) = response
                && !(self.is_cluster_new && slot.is_cluster_new(deadline).await.unwrap_or(true))
            {
                is_stored = slot.store(response, deadline).await.unwrap_or(false);
            }
            let may_run_again = self.key_use == IdempotencyUse::Recorded || is_refused;
            if !is_stored && may_run_again && !self.is_cluster_new {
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

fn is_not_applied(problem: &Problem) -> bool {
    match problem.outcome {
        Some(outcome) => !matches!(outcome, Outcome::Unknown),
        None => problem.code.status().is_client_error(),
    }
}

/// Whether a write fails while its record is unavailable. Administration must continue while a data group is down.
fn needs_claim(key_use: IdempotencyUse, route: &Route, method: &Method) -> bool {
    key_use == IdempotencyUse::AtMostOnce || route.is_recipe_write(method)
}

/// Whether a failed access to the record fails the request. Only a transient failure can, because the records must not
/// block a standby or the repair of a full disk. Another request's claim stops every write.
fn stops_write(needs_claim: bool, code: Code) -> bool {
    let is_transient = code.is_retryable() && code != Code::LimitReached;
    code == Code::InProgress || needs_claim && is_transient
}

fn in_progress() -> Problem {
    let why = "a request with this Idempotency-Key is running or was interrupted; retry, or check its effect before you use a new key";
    Problem::new(Code::InProgress, why).possibly_applied()
}

/// Returns the request's timeout. The handler reports a malformed one.
fn timeout_of(accessor: &Accessor, parts: &Parts, query: &Query) -> Duration {
    let timeout = valid_timeout(query, parts, accessor.options());
    timeout.unwrap_or(accessor.options().timeout)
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
    let names = response
        .headers()
        .keys()
        .filter(|name| is_recorded(name.as_str()));
    // No header value contains a line break, so one can separate the values of a repeated header.
    let headers = names.map(|name| {
        let values = response.headers().get_all(name).iter();
        let values = Vec::from_iter(values.filter_map(|value| value.to_str().ok()));
        (name.to_string(), values.join("\n"))
    });
    Some(ReplayRecord {
        status: response.status().as_u16().into(),
        headers: headers.collect(),
        body: body.to_bytes(),
        expires_ms: 0,
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::route::RoutingTable;

    #[test]
    fn an_unavailable_record_stops_recipes_but_no_repair() {
        for (method, path, stops) in [
            ("POST", "/v1/topics/t/consumers/c/seek", true),
            ("PUT", "/v1/topics/t", true),
            ("PUT", "/v1/services/s/i", true),
            ("POST", "/v1/groups", true),
            ("DELETE", "/v1/nodes/1", false),
            ("PUT", "/v1/roles/r", false),
            ("POST", "/v1/compact", false),
        ] {
            let request = http::Request::builder().method(method).uri(path);
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let table = RoutingTable::get();
            let route = table.route(&parts, &Query::default(), |_| None);
            let key_use = table.contract(route, &parts).unwrap().idempotency;
            let needed = needs_claim(key_use, route, &parts.method);
            assert_eq!(stops_write(needed, Code::Deadline), stops, "{path}");
            assert!(stops_write(needed, Code::InProgress));
            assert!(!stops_write(needed, Code::NoSpace));
        }
    }

    #[test]
    fn a_write_without_its_record_ends_with_its_client() {
        let disconnect = ClientDisconnect::default();
        let recorder = ResponseRecorder {
            key_use: IdempotencyUse::Recorded,
            needs_claim: false,
            prepays: false,
            is_limited: false,
            ends_with: Some(disconnect.clone()),
            is_cluster_new: false,
            slot: None,
        };
        let mut write = Box::pin(recorder.run(std::future::pending()));
        assert!(write.as_mut().now_or_never().is_none());
        disconnect.0.cancel();
        assert!(matches!(write.now_or_never(), Some(Err(_))));
    }

    #[test]
    fn a_record_keeps_all_values_of_a_header() {
        let response = Response::builder()
            .header("caucus-warning", "a")
            .header("caucus-warning", "b");
        let response = reply::whole(response.body(Full::default()).unwrap());
        assert_eq!(
            record_of(&response).unwrap().headers["caucus-warning"],
            "a\nb"
        );
    }

    #[test]
    fn the_outcome_decides_whether_a_claim_is_released() {
        let mut problem = Problem::new(Code::Deadline, "");
        problem.outcome = Some(Outcome::NotApplied);
        assert!(is_not_applied(&problem));
        problem.outcome = Some(Outcome::Unknown);
        assert!(!is_not_applied(&problem));
    }
}
