//! The identity of a recorded write, which names its record.

use caucus_access::{Frontend, RequestSeal};
use caucus_recipes::responses::ResponseSlot;
use caucus_ring::FormatLevel;
use caucus_router::Error;
use http::request::Parts;
use serde_json::Value;
use tokio::time::Instant;

use crate::body::strip_bom;
use crate::idempotency;
use crate::query::Query;

/// The names that the record of a request can have. They cover the whole request, so a different request with the same key
/// has its own record.
pub(super) struct RequestSeals {
    /// The seal of a new record: the canonical one from format level 14, and otherwise the legacy one.
    own: RequestSeal,
    /// The seal of the other levels, if it differs.
    alternate: Option<RequestSeal>,
}

impl RequestSeals {
    /// Returns `None` if the request must not be recorded.
    pub(super) fn of(
        frontend: &Frontend,
        parts: &Parts,
        query: &Query,
        body: &[u8],
    ) -> Option<RequestSeals> {
        // An empty or oversized key identifies no request.
        idempotency::header(parts).ok()?;
        let (method, path) = (parts.method.as_str(), parts.uri.path());
        let stable = without_wait(path, body);
        let mut request = vec![
            method.as_bytes(),
            path.as_bytes(),
            stable.as_deref().unwrap_or(body),
        ];
        for name in [
            idempotency::HEADER,
            idempotency::GENERATION,
            "if-match",
            "if-none-match",
        ] {
            request.push(name.as_bytes());
            request.extend(parts.headers.get_all(name).iter().map(|it| it.as_bytes()));
        }
        let seal = |params: &[Vec<u8>]| {
            let params = params.iter().map(Vec::as_slice);
            frontend.seal_request(&Vec::from_iter(request.iter().copied().chain(params)))
        };
        let (own, alternate) = match frontend.supports(FormatLevel::Release0_6) {
            true => (query.canonical_form(), query.legacy_form()),
            false => (query.legacy_form(), query.canonical_form()),
        };
        let seals = RequestSeals {
            own: seal(&own)?,
            alternate: match alternate == own {
                true => None,
                false => Some(seal(&alternate)?),
            },
        };
        // Without a secret, the record's name would be a fast hash of the password.
        (seals.own.is_secret || !may_set_password(path, body)).then_some(seals)
    }

    /// Fails early and without an effect if a group that can have the record is known to be unavailable.
    pub(super) async fn check_groups(
        &self,
        frontend: &Frontend,
        deadline: Instant,
    ) -> Result<(), Error> {
        ResponseSlot::check_group(frontend, &self.own, deadline).await?;
        match &self.alternate {
            Some(alternate) => ResponseSlot::check_group(frontend, alternate, deadline).await,
            None => Ok(()),
        }
    }

    /// Returns the slot that has a record, or else the slot for a new one. Also returns the seal of the other slot.
    pub(super) async fn look_up(
        &self,
        frontend: &Frontend,
        deadline: Instant,
    ) -> Result<(ResponseSlot, Option<&RequestSeal>), Error> {
        let own = ResponseSlot::look_up(frontend, self.own.clone(), deadline).await?;
        if let (None, Some(alternate)) = (&own.found, &self.alternate) {
            let slot = ResponseSlot::look_up(frontend, alternate.clone(), deadline).await?;
            if slot.found.is_some() {
                return Ok((slot, Some(&self.own)));
            }
        }
        Ok((own, self.alternate.as_ref()))
    }
}

/// Releases a new claim if the request's other slot has a record too, and returns whether it did. Two nodes that disagree on
/// the format level claim different slots, and at least one of them then sees the other's claim.
pub(super) async fn yield_to_rival(
    frontend: &Frontend,
    claimed: &ResponseSlot,
    other: Option<&RequestSeal>,
    deadline: Instant,
) -> Result<bool, Error> {
    let Some(other) = other else {
        return Ok(false);
    };
    let rival = ResponseSlot::look_up(frontend, other.clone(), deadline).await?;
    if rival.found.is_some() {
        claimed.release(deadline).await?;
    }
    Ok(rival.found.is_some())
}

/// Returns the body of a fetch without `wait`, because a retry sends only the remaining time.
fn without_wait(path: &str, body: &[u8]) -> Option<Vec<u8>> {
    if !path.starts_with("/v1/topics/") || !path.ends_with("/fetch") {
        return None;
    }
    let mut fields: Value = serde_json::from_slice(strip_bom(body)).ok()?;
    fields.as_object_mut()?.remove("wait");
    serde_json::to_vec(&fields).ok()
}

fn may_set_password(path: &str, body: &[u8]) -> bool {
    let has_none = |user: Value| user.is_object() && user["password"].is_null();
    path.starts_with("/v1/users/")
        && !body.is_empty()
        && !serde_json::from_slice(strip_bom(body)).is_ok_and(has_none)
}
