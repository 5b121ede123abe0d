//! The contract of a write: what it does with preconditions, with `Idempotency-Key` and with unknown fields.
//!
//! Each operation declares its contract, and the dispatcher enforces it. The defaults are safe: an operation that declares
//! nothing refuses preconditions and has its response recorded.

mod fields;
mod malformed;

use bytes::Bytes;
use caucus_api::ConditionKind;
use caucus_router::Outcome;
use http::header::HeaderName;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

pub use self::fields::BodyShapes;
use crate::payload::Payload;
use crate::problem::{Code, Problem, invalid};
use crate::query::Query;
use crate::{body, condition, idempotency, media};

const IGNORED: HeaderName = HeaderName::from_static("caucus-ignored");
const WARNING: HeaderName = HeaderName::from_static("caucus-warning");

/// What a write does with `If-Match` and `If-None-Match`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PreconditionUse {
    /// The handler evaluates them.
    Evaluated,
    /// The write changes only a target that exists, which satisfies `If-Match: *`.
    Existing,
    /// The write only creates its target, which satisfies `If-None-Match: *`.
    Absent,
    /// The operation changes nothing, so no instruction can be violated.
    ReadOnly,
    /// The write refuses all preconditions.
    #[default]
    Refused,
}

/// What a write does with `Idempotency-Key`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum IdempotencyUse {
    /// The handler stores the key in the transaction of the write.
    Atomic,
    /// The dispatcher claims the request and records a successful response. A retry runs if the claim has expired.
    #[default]
    Recorded,
    /// Like `Recorded`, but an interrupted request never runs again.
    AtMostOnce,
    /// Each retry runs, as a keepalive must.
    Repeated,
    /// The write refuses the header.
    Refused,
}

/// The declarations of one operation.
#[derive(Default)]
pub struct WriteContract {
    /// The use of `If-Match` and `If-None-Match`.
    pub preconditions: PreconditionUse,
    /// The use of `Idempotency-Key`.
    pub idempotency: IdempotencyUse,
    /// The query parameters that select another write, whose response is recorded. The first match applies.
    pub variants: Vec<(&'static str, PreconditionUse)>,
    /// `None` if the body is a value, or if its parser rejects all unknown fields.
    pub body: Option<BodyShapes>,
    /// Whether the handler fails for malformed JSON. Any other handler ignores such a body.
    pub requires_json: bool,
    /// The size limit of the body, if it is not the default.
    pub body_bytes_max: Option<usize>,
}

impl WriteContract {
    /// Gives an outcome to an administrative write that was interrupted. Its handler may have failed while it waited for the
    /// placement group.
    pub fn with_outcome(&self, mut problem: Problem) -> Problem {
        if self.preconditions != PreconditionUse::ReadOnly
            && matches!(problem.code, Code::Unavailable | Code::Deadline)
            && matches!(problem.outcome, None | Some(Outcome::Read))
        {
            problem.outcome = Some(Outcome::Unknown);
        }
        problem
    }

    /// Refuses the instructions that the write would violate. Returns the use of the request's idempotency key if the
    /// dispatcher must act on it, and the parts of the request that have no effect.
    pub async fn admit(
        &self,
        parts: &Parts,
        query: &Query,
        payload: &mut Payload,
    ) -> Result<(Option<IdempotencyUse>, IgnoredParts), Problem> {
        let variant = self.variants.iter().find(|it| query.selects(it.0));
        let (preconditions, key_use) = match variant {
            Some((_, preconditions)) => (*preconditions, IdempotencyUse::Recorded),
            None => (self.preconditions, self.idempotency),
        };
        preconditions.check(&parts.headers)?;
        if let Some(most) = self.body_bytes_max {
            payload.set_bytes_max(most);
        }
        let mut ignored = IgnoredParts::default();
        if let Some(shapes) = &self.body {
            let body = match payload.peek().await {
                // A handler that reads the body reports its size. The others accept any size.
                Err(problem) if problem.code == Code::BodyTooLarge => Bytes::new(),
                // The missing part of a body may restrict the write.
                read => read?,
            };
            let writes = preconditions != PreconditionUse::ReadOnly;
            ignored.names = shapes.unknown_fields(&body, writes)?;
            let json = body::strip_bom(&body).trim_ascii();
            ignored.has_malformed_body =
                !self.requires_json && !json.is_empty() && media::check_json(json).is_err();
            if ignored.has_malformed_body && writes {
                malformed::check(json)?;
            }
        }
        if key_use == IdempotencyUse::Atomic || !parts.headers.contains_key(idempotency::HEADER) {
            return Ok((None, ignored));
        }
        if key_use == IdempotencyUse::Refused {
            return Err(invalid(format!(
                "{} does not support Idempotency-Key; use PUT, DELETE or POST on a single key, or /v1/txn",
                parts.uri.path()
            )));
        }
        if key_use == IdempotencyUse::Repeated {
            ignored.names.push("Idempotency-Key".to_owned());
            return Ok((None, ignored));
        }
        Ok((Some(key_use), ignored))
    }
}

impl PreconditionUse {
    fn check(self, headers: &HeaderMap) -> Result<(), Problem> {
        if matches!(self, PreconditionUse::Evaluated | PreconditionUse::ReadOnly) {
            return Ok(());
        }
        let is_satisfied = match condition::of_write(headers)?.and_then(|it| it.kind) {
            // The target has no ETag, so it matches none.
            None | Some(ConditionKind::RevisionIsNot(_)) => true,
            Some(ConditionKind::RevisionIs(_)) => false,
            Some(ConditionKind::Present(_)) => self == PreconditionUse::Existing,
            Some(ConditionKind::Absent(_)) => self == PreconditionUse::Absent,
        };
        match is_satisfied {
            true => Ok(()),
            false => Err(invalid(
                "this operation cannot evaluate the given If-Match or If-None-Match; omit the header to write unconditionally",
            )),
        }
    }
}

/// Runs the steps of a write. Any error after a change has an unknown outcome, whatever the failed step reports.
pub async fn run_steps<T>(
    steps: impl Future<Output = Result<T, Problem>> + Unpin,
) -> Result<T, Problem> {
    match caucus_access::changes::track(steps).await {
        (Err(problem), true) => Err(problem.possibly_applied()),
        (result, _) => result,
    }
}

/// The parts of a request that have no effect.
#[derive(Default)]
pub struct IgnoredParts {
    /// The names of fields and headers.
    pub names: Vec<String>,
    has_malformed_body: bool,
}

impl IgnoredParts {
    /// Reports the parts in the headers of a successful response.
    pub fn report(&self, headers: &mut HeaderMap) {
        if !self.names.is_empty()
            && let Ok(names) = HeaderValue::try_from(self.names.join(", "))
        {
            headers.insert(IGNORED, names);
        }
        if self.has_malformed_body {
            let warning = "the request body is not valid JSON, and was ignored";
            headers.append(WARNING, HeaderValue::from_static(warning));
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_access::changes::{record, record_rollback};

    use super::*;

    async fn outcome_after(steps: &[fn()]) -> Option<Outcome> {
        let write = Box::pin(async {
            for step in steps {
                step();
                tokio::task::yield_now().await;
            }
            Err::<(), Problem>(invalid("refused").of_write())
        });
        run_steps(write).await.unwrap_err().outcome
    }

    #[tokio::test]
    async fn an_error_after_a_change_has_an_unknown_outcome() {
        let steps: [fn(); 2] = [record, record_rollback];
        assert_eq!(outcome_after(&steps[..1]).await, Some(Outcome::Unknown));
        assert_eq!(outcome_after(&[]).await, Some(Outcome::NotApplied));
        assert_eq!(outcome_after(&steps).await, Some(Outcome::NotApplied));
    }
}
