//! The audit log: one JSON line for each write, operator action and permission denial. Lines contain keys, but never
//! values, passwords or tokens.
//!
//! ```text
//!  draft ─▶ admit_change: the log accepts lines ─▶ the change ─▶ audited: the line, with its result
//! ```
//!
//! Only an admitted draft can record a change, so a change that cannot be audited is refused before it is applied.

mod denials;
mod queue;
mod subjects;

use caucus_accounts::Access;
use caucus_api::Failure;
use caucus_api::placement::OperationResult;
use caucus_api::shard::{Txn, TxnDone};
use caucus_node_client::PlacementError;
use caucus_router::{Error, LeaseError, Outcome, Reason, Transacted};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

use self::denials::DenialSource;
pub use self::queue::Audit;
use self::subjects::range;
pub(crate) use self::subjects::{keys, text_prefix, written};
use super::{AccountChangeError, AuthAction};
use crate::{Accessor, Principal, not_applied};

/// An audit line that lacks only its result.
pub(super) struct AuditDraft(Value, Option<Box<Txn>>);

/// The audit line of an admitted change. It is queued on drop, so a change whose client disconnects is recorded too.
pub(super) struct PendingAuditLine {
    audit: Audit,
    line: Value,
    result: &'static str,
    /// The transaction, whose result determines the written keys.
    txn: Option<Box<Txn>>,
}

impl Drop for PendingAuditLine {
    fn drop(&mut self) {
        if !self.line.is_null() {
            self.line["result"] = self.result.into();
            if self.result == "failed" {
                subjects::summarize(&mut self.line);
            }
            for line in subjects::split(self.line.take()) {
                self.audit.push_change(line);
            }
        }
    }
}

impl PendingAuditLine {
    /// Sets a subject that only the result reveals.
    pub(super) fn set_subject(&mut self, about: Value) {
        self.line["about"] = about;
    }

    /// Narrows the line of a transaction to its executed writes.
    pub(super) fn narrow(&mut self, done: &TxnDone) {
        if let Some(txn) = self.txn.take() {
            self.set_subject(subjects::executed(&txn, done));
        }
    }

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
        let AuditDraft(line, txn) = draft?;
        Some(PendingAuditLine {
            line,
            txn,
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

/// Like [`audited`], and narrows the line of a transaction to its executed writes.
pub(super) fn audited_txn(
    line: Option<PendingAuditLine>,
    done: Result<Transacted, Error>,
) -> Result<Transacted, Error> {
    let Some(mut line) = line else {
        return done;
    };
    if let Ok(transacted) = &done {
        if transacted.done.problem.is_some() {
            line.result = "failed";
            return done;
        }
        line.narrow(&transacted.done);
    }
    audited(Some(line), done)
}

/// Like [`audited`], for an operator request, whose refusal is a part of the response.
pub(super) fn audited_operation(
    line: Option<PendingAuditLine>,
    done: Result<OperationResult, PlacementError>,
) -> Result<OperationResult, PlacementError> {
    if let Some(mut line) = line {
        line.result = match done.as_ref().map(|it| it.refusal.as_str()) {
            Ok("") => "done",
            // An interrupted transfer may have changed the leader.
            Ok("unavailable") => "unknown",
            Ok(_) => "failed",
            Err(error) => error.audit_result(),
        };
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
        match self {
            PlacementError::Unavailable { .. } => "unknown",
            PlacementError::Refused(_)
            | PlacementError::NotSent(_)
            | PlacementError::Invalid(_) => "failed",
        }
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

impl Accessor {
    /// Whether the audit log is enabled.
    #[inline]
    pub(super) fn is_audited(&self) -> bool {
        self.shared.audit.is_some()
    }

    /// The audit log, if it records the principal's changes.
    pub(super) fn audit_log(&self) -> Option<&Audit> {
        let audit = self.shared.audit.as_ref();
        audit.filter(|_| !matches!(self.principal(), Principal::System))
    }

    /// Starts an audit line. Returns `None` if the audit log is disabled or the principal is the system.
    pub(super) fn draft(&self, did: &str, about: impl FnOnce() -> Value) -> Option<AuditDraft> {
        self.audit_log()?;
        let user = match self.principal() {
            Principal::Restore(user) => user.as_deref(),
            principal => principal.name(),
        };
        let now_ms = (self.options().unix_ms)();
        let now = OffsetDateTime::from_unix_timestamp_nanos(i128::from(now_ms) * 1_000_000);
        let now = now.ok().and_then(|now| now.format(&Rfc3339).ok());
        let mut line = json!({
            "time": now,
            "user": user,
            "from": self.caller.from.map(|from| from.to_string()),
            "did": did,
        });
        let about = about();
        if !about.is_null() {
            line["about"] = about;
        }
        Some(AuditDraft(line, None))
    }

    /// Starts an audit line if the transaction may write. Its result belongs to [`audited_txn`].
    pub(super) fn draft_of(&self, txn: &Txn) -> Option<AuditDraft> {
        let about = self.is_audited().then(|| written(txn));
        let about = about.filter(|about| !about.is_null())?;
        let AuditDraft(line, _) = self.draft("txn", || about)?;
        Some(AuditDraft(line, Some(Box::new(txn.clone()))))
    }

    /// Waits until the audit log has room for the principal's changes.
    pub(super) async fn admit_changes(
        &self,
        deadline: Instant,
    ) -> Result<AuditAdmission<'_>, Error> {
        let audit = self.audit_log();
        if let Some(audit) = audit {
            let confirmed = audit.confirm(deadline).await;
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

    /// Records a completed action that a failing audit log must not prevent. The lines have a budget, as denials do.
    pub async fn record_action(&self, did: &str, lease: Option<u64>) {
        let draft = self.draft(did, || lease.map(|id| id.to_string()).into());
        self.record_within_budget(draft, "done").await;
    }

    /// Records a denied request.
    pub(super) async fn record_denial(&self, draft: Option<AuditDraft>) {
        self.record_within_budget(draft, "denied").await;
    }

    fn record_within_budget<'a>(
        &'a self,
        draft: Option<AuditDraft>,
        result: &'a str,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(AuditDraft(mut line, _)) = draft
                && let Some(audit) = &self.shared.audit
            {
                line["result"] = result.into();
                subjects::summarize(&mut line);
                let source = match self.user_name() {
                    Some(user) => DenialSource::User(user.to_owned()),
                    None => DenialSource::Anonymous(self.caller.from.map(|from| from.ip())),
                };
                if audit.admit_denial(source, &line) {
                    audit.push_denial(line).await;
                }
            }
        })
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
            |did| AuditAdmission(Some(&audit)).begin(Some(AuditDraft(json!({ "did": did }), None)));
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

    #[test]
    fn an_unanswered_operator_request_may_have_been_applied() {
        let last = String::new();
        assert_eq!(
            PlacementError::Unavailable { last }.audit_result(),
            "unknown"
        );
    }
}
