//! The audit log: one JSON line for each write, operator action and permission denial. Lines contain keys, but never
//! values, passwords or tokens.
//!
//! ```text
//!  draft ─▶ admit_change: the log accepts lines ─▶ the change ─▶ audited: the line, with its result
//! ```
//!
//! Only an admitted draft can record a change, so a change that cannot be audited is refused before it is applied.

mod queue;

use bytes::Bytes;
use caucus_accounts::Access;
use caucus_api::shard::{Span, Txn};
use caucus_api::{Failure, TxnOp, ZnodeStepKind, znode};
use caucus_client::PlacementError;
use caucus_router::{Error, LeaseError, Outcome, Reason};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

pub use self::queue::Audit;
use super::{AccountChangeError, AuthAction};
use crate::json::name;
use crate::{Frontend, not_applied};

/// The maximum number of keys listed in one line.
const KEYS_MAX: usize = 20;

/// An audit line that lacks only its result.
pub(super) struct AuditDraft(Value);

/// The audit line of an admitted change. It is queued on drop, so a change whose client disconnects is recorded too.
pub(super) struct PendingAuditLine {
    audit: Audit,
    line: Value,
    result: &'static str,
}

impl Drop for PendingAuditLine {
    fn drop(&mut self) {
        if !self.line.is_null() {
            self.line["result"] = self.result.into();
            self.audit.push_change(self.line.take());
        }
    }
}

impl PendingAuditLine {
    /// Drops the line of a change that was not applied, and that the node admits again.
    pub(super) fn discard(mut self) {
        self.line = Value::Null;
    }
}

/// The proof that the audit log accepts lines, or that the principal's changes are not audited.
pub(super) struct AuditAdmission<'a>(Option<&'a Audit>);

impl AuditAdmission<'_> {
    /// Begins the line of a change that is about to be sent.
    pub(super) fn begin(&self, draft: Option<AuditDraft>) -> Option<PendingAuditLine> {
        Some(PendingAuditLine {
            line: draft?.0,
            audit: self.0?.clone(),
            result: "unknown",
        })
    }
}

/// Records a result in the audit log and returns it. Takes the result rather than the future, which would be stored twice.
pub(super) fn audited<T, E: AuditResult>(
    line: Option<PendingAuditLine>,
    done: Result<T, E>,
) -> Result<T, E> {
    if let Some(mut line) = line {
        line.result = done.as_ref().map_or_else(E::audit_result, |_| "done");
    }
    done
}

/// Maps an error to the `result` field of an audit line.
pub(super) trait AuditResult {
    fn audit_result(&self) -> &'static str;
}

impl AuditResult for Error {
    fn audit_result(&self) -> &'static str {
        match matches!(self.reason, Reason::ResultsForgotten { .. }) {
            true => "done",
            false => self.outcome.audit_result(),
        }
    }
}

impl AuditResult for Outcome {
    fn audit_result(&self) -> &'static str {
        match self {
            Outcome::Unknown => "unknown",
            Outcome::Read | Outcome::NotApplied => "failed",
        }
    }
}

impl AuditResult for LeaseError {
    fn audit_result(&self) -> &'static str {
        match self {
            LeaseError::Store(error) => error.audit_result(),
            LeaseError::NotFound | LeaseError::Exists => "failed",
        }
    }
}

impl AuditResult for AccountChangeError {
    fn audit_result(&self) -> &'static str {
        match self {
            AccountChangeError::Failed(error) => error.audit_result(),
            AccountChangeError::Refused(_) | AccountChangeError::Other(..) => "failed",
        }
    }
}

impl AuditResult for PlacementError {
    fn audit_result(&self) -> &'static str {
        "failed"
    }
}

impl AuditResult for Failure {
    fn audit_result(&self) -> &'static str {
        match self {
            Failure::Unavailable { unknown: true, .. } | Failure::Deadline { unknown: true } => {
                "unknown"
            }
            _ => "failed",
        }
    }
}

impl Frontend {
    /// Whether the audit log is enabled.
    #[inline]
    pub(super) fn is_audited(&self) -> bool {
        self.shared.audit.is_some()
    }

    /// Starts an audit line. Returns `None` if the audit log is disabled or the principal is the system.
    pub(super) fn draft(&self, did: &str, about: impl FnOnce() -> Value) -> Option<AuditDraft> {
        if !self.is_audited() || self.is_system() {
            return None;
        }
        let now_ms = (self.options().unix_ms)();
        let now = OffsetDateTime::from_unix_timestamp_nanos(i128::from(now_ms) * 1_000_000);
        let now = now.ok().and_then(|now| now.format(&Rfc3339).ok());
        let mut line = json!({
            "time": now,
            "user": self.principal().name(),
            "from": self.caller.from.map(|from| from.to_string()),
            "did": did,
        });
        let about = about();
        if !about.is_null() {
            line["about"] = about;
        }
        Some(AuditDraft(line))
    }

    /// Waits until the audit log has room for the principal's changes.
    pub(super) async fn admit_changes(
        &self,
        deadline: Instant,
    ) -> Result<AuditAdmission<'_>, Error> {
        let audit = self.shared.audit.as_ref().filter(|_| !self.is_system());
        if let Some(audit) = audit {
            let confirmed = Box::pin(audit.confirm(deadline)).await;
            confirmed.map_err(|()| not_applied(Reason::AuditFailing))?;
        }
        Ok(AuditAdmission(audit))
    }

    /// Admits one change, whose result the caller then passes to [`audited`]. A request without a draft needs no admission.
    pub(super) async fn admit_change(
        &self,
        draft: Option<AuditDraft>,
        deadline: Instant,
    ) -> Result<Option<PendingAuditLine>, Error> {
        match draft {
            Some(_) => Ok(self.admit_changes(deadline).await?.begin(draft)),
            None => Ok(None),
        }
    }

    /// Admits a request and records it as done, for a request whose line does not depend on its result.
    pub(super) async fn record_admitted(
        &self,
        draft: Option<AuditDraft>,
        deadline: Instant,
    ) -> Result<(), Error> {
        audited(self.admit_change(draft, deadline).await?, Ok(()))
    }

    /// Records a denied request.
    pub(super) async fn record_denial(&self, draft: Option<AuditDraft>) {
        if let Some(AuditDraft(mut line)) = draft
            && let Some(audit) = &self.shared.audit
        {
            line["result"] = "denied".into();
            audit.push_denial(line).await;
        }
    }

    /// Records a permission denial.
    pub(super) async fn audit_denial(&self, auth_action: &AuthAction<'_>) {
        let access = |access| match access {
            Access::Read => "read",
            Access::Write | Access::ReadWrite => "write",
        };
        let draft = match auth_action {
            AuthAction::SignedIn => self.draft("enter", || Value::Null),
            AuthAction::Compact => self.draft("compact", || Value::Null),
            AuthAction::Lease(id) => self.draft("use_lease", || id.to_string().into()),
            AuthAction::ClusterPrivilege(duty) => {
                let duty = format!("{duty:?}").to_lowercase();
                self.draft(&duty, || Value::Null)
            }
            AuthAction::Key(wanted, key) => {
                self.draft(access(*wanted), || keys([*key].into_iter()))
            }
            AuthAction::Range(wanted, start, end) => {
                self.draft(access(*wanted), || Value::from(vec![range(start, end)]))
            }
            AuthAction::Txn(txn) => self.draft("txn", || written(txn)),
        };
        self.record_denial(draft).await;
    }
}

/// Returns up to `KEYS_MAX` keys as JSON.
pub(super) fn keys<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Value {
    let keys = keys.take(KEYS_MAX).map(key);
    keys.collect::<Vec<_>>().into()
}

fn key(key: &[u8]) -> Value {
    let mut named = json!({});
    name(&mut named, "key", key);
    named
}

fn range(start: &[u8], end: &[u8]) -> Value {
    let mut named = json!({});
    name(&mut named, "from", start);
    if !end.is_empty() {
        name(&mut named, "to", end);
    }
    named
}

/// Returns the keys and ranges that a transaction may write, or null if there are none.
pub(super) fn written(txn: &Txn) -> Value {
    let mut found = Vec::new();
    collect(txn, &mut found);
    match found.is_empty() {
        true => Value::Null,
        false => found.into(),
    }
}

fn collect(txn: &Txn, found: &mut Vec<Value>) {
    for operation in txn.then.iter().chain(&txn.otherwise) {
        if found.len() >= KEYS_MAX {
            return;
        }
        let one = |written: &Bytes| key(written);
        match &operation.operation {
            Some(TxnOp::Place(place)) => found.push(one(&place.key)),
            Some(TxnOp::Change(change)) => found.push(one(&change.key)),
            Some(TxnOp::Sequence(sequence)) => found.push(one(&sequence.prefix)),
            Some(TxnOp::Remove(remove)) => found.extend(remove.span.as_ref().map(span)),
            Some(TxnOp::Znodes(requested)) => {
                let written = requested.steps.iter();
                let written = written.filter(|step| step.kind() != ZnodeStepKind::Check);
                found.extend(written.map(|step| one(&znode::key_of_step(&requested.root, step))));
            }
            Some(TxnOp::Txn(inner)) => collect(inner, found),
            Some(TxnOp::Range(_) | TxnOp::Lease(_)) | None => {}
        }
    }
}

fn span(span: &Span) -> Value {
    match span.range {
        true => range(&span.start, &span.end),
        false => key(&span.start),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_change_without_a_result_is_recorded_as_unknown() {
        let (sender, appended) = mpsc::channel();
        let append = move |text: &[u8]| sender.send(text.to_vec()).map_err(std::io::Error::other);
        let (audit, writing) = Audit::new(append, drop);
        let begin =
            |did| AuditAdmission(Some(&audit)).begin(Some(AuditDraft(json!({ "did": did }))));
        drop(begin("put"));
        begin("txn").unwrap().discard();
        assert_eq!(audited::<_, Error>(begin("delete"), Ok(())), Ok(()));
        drop(audit);
        writing.await;
        let text: Vec<u8> = appended.iter().flatten().collect();
        let lines = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
        let expected = [
            json!({ "did": "put", "result": "unknown" }),
            json!({ "did": "delete", "result": "done" }),
        ];
        assert_eq!(lines.map(Result::unwrap).collect::<Vec<_>>(), expected);
    }
}
