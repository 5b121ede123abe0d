//! The audit log: one JSON line for each write, operator action and permission denial. Lines contain keys, but never
//! values, passwords or tokens.

use bytes::Bytes;
use caucus_accounts::Access;
use caucus_api::shard::{Span, Txn};
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use caucus_router::{Error, LeaseError, Outcome};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::mpsc;

use super::{AccountChangeError, AuthAction};
use crate::Frontend;
use crate::json::name;

/// The maximum number of queued lines. When the queue is full, requests block, so no line is dropped.
const WAITING_MAX: usize = 10_000;
/// The maximum number of keys listed in one line.
const KEYS_MAX: usize = 20;

/// The sending side of the audit log.
#[derive(Debug, Clone)]
pub struct Audit(mpsc::Sender<String>);

impl Audit {
    /// Creates the sender and the receiver. Lines have no trailing newline.
    pub fn new() -> (Audit, mpsc::Receiver<String>) {
        let (sender, lines) = mpsc::channel(WAITING_MAX);
        (Audit(sender), lines)
    }
}

/// An audit line that lacks only its result.
pub(super) struct AuditDraft(Value);

/// Maps an error to the `result` field of an audit line.
pub(super) trait AuditResult {
    fn audit_result(&self) -> &'static str;
}

impl AuditResult for Error {
    fn audit_result(&self) -> &'static str {
        match self.outcome {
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

impl AuditResult for caucus_client::PlacementError {
    fn audit_result(&self) -> &'static str {
        "failed"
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

    /// Completes an audit line and queues it.
    pub(super) async fn note(&self, draft: Option<AuditDraft>, result: &str) {
        if let Some(AuditDraft(mut line)) = draft
            && let Some(Audit(lines)) = &self.shared.audit
        {
            line["result"] = result.into();
            // The receiver is closed only when the node is shutting down.
            _ = lines.send(line.to_string()).await;
        }
    }

    /// Records a result in the audit log and returns it. Takes the result rather than the future, which would be stored
    /// twice.
    pub(super) async fn audited<T, E: AuditResult>(
        &self,
        draft: Option<AuditDraft>,
        done: Result<T, E>,
    ) -> Result<T, E> {
        if draft.is_some() {
            let result = done.as_ref().map_or_else(E::audit_result, |_| "done");
            self.note(draft, result).await;
        }
        done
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
        self.note(draft, "denied").await;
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
