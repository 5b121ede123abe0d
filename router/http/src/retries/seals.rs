//! The identity of a recorded write, which names its record.

use caucus_access::{Accessor, RequestSeal};
use caucus_recipes::responses::ResponseSlot;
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
    /// The seal of a new record.
    canonical: RequestSeal,
    /// The seal under which release 0.5.0 has stored the record, if it differs. It is only looked up.
    legacy: Option<RequestSeal>,
}

impl RequestSeals {
    /// Returns `None` if the request must not be recorded.
    pub(super) fn of(
        accessor: &Accessor,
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
            accessor.seal_request(&Vec::from_iter(request.iter().copied().chain(params)))
        };
        let canonical = query.canonical_form();
        let legacy = query.legacy_form();
        let seals = RequestSeals {
            canonical: seal(&canonical)?,
            legacy: if legacy == canonical {
                None
            } else {
                Some(seal(&legacy)?)
            },
        };
        // Without a secret, the record's name would be a fast hash of the password.
        (seals.canonical.is_secret || !may_set_password(path, body)).then_some(seals)
    }

    /// Fails early and without an effect if a group that can have the record is known to be unavailable.
    pub(super) async fn check_groups(
        &self,
        accessor: &Accessor,
        deadline: Instant,
    ) -> Result<(), Error> {
        ResponseSlot::check_group(accessor, &self.canonical, deadline).await?;
        match &self.legacy {
            Some(legacy) => ResponseSlot::check_group(accessor, legacy, deadline).await,
            None => Ok(()),
        }
    }

    /// Returns the canonical slot, and the legacy one if only that has a record.
    pub(super) async fn look_up(
        &self,
        accessor: &Accessor,
        deadline: Instant,
    ) -> Result<(ResponseSlot, Option<ResponseSlot>), Error> {
        let slot = ResponseSlot::look_up(accessor, self.canonical.clone(), deadline).await?;
        let (None, Some(seal)) = (&slot.found, &self.legacy) else {
            return Ok((slot, None));
        };
        let legacy = ResponseSlot::look_up(accessor, seal.clone(), deadline).await?;
        Ok((slot, legacy.found.is_some().then_some(legacy)))
    }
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
