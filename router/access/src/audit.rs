//! Who did what, from where: a line of JSON for each write, each act of an operator, and each refusal for want of a right.
//! Keys stand in it, and no values, passwords or tokens.

use bytes::Bytes;
use caucus_accounts::Access;
use caucus_api::shard::{Span, Txn};
use caucus_api::{TxnOp, ZnodeStepKind, znode};
use caucus_router::{Error, LeaseError, Outcome};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::mpsc;

use super::{Asks, Unchanged};
use crate::Frontend;
use crate::json::name;

/// Lines that wait to be written. When there are more, requests wait with them: none is left out.
const WAITING_MAX: usize = 10_000;
/// Keys that one line names.
const KEYS_MAX: usize = 20;

/// Where the lines go.
#[derive(Debug, Clone)]
pub struct Audit(mpsc::Sender<String>);

impl Audit {
    /// And where they come out, each without its end.
    pub fn new() -> (Audit, mpsc::Receiver<String>) {
        let (sender, lines) = mpsc::channel(WAITING_MAX);
        (Audit(sender), lines)
    }
}

/// A line that lacks only what came of it.
pub(super) struct Draft(Value);

/// What came of an act.
pub(super) trait Fate {
    fn fate(&self) -> &'static str;
}

impl Fate for Error {
    fn fate(&self) -> &'static str {
        match self.outcome {
            Outcome::Unknown => "unknown",
            Outcome::Read | Outcome::NotApplied => "failed",
        }
    }
}

impl Fate for LeaseError {
    fn fate(&self) -> &'static str {
        match self {
            LeaseError::Store(error) => error.fate(),
            LeaseError::NotFound | LeaseError::Exists => "failed",
        }
    }
}

impl Fate for Unchanged {
    fn fate(&self) -> &'static str {
        match self {
            Unchanged::Failed(error) => error.fate(),
            Unchanged::Refused(_) | Unchanged::Other(..) => "failed",
        }
    }
}

impl Fate for caucus_client::PlacementError {
    fn fate(&self) -> &'static str {
        "failed"
    }
}

impl Frontend {
    /// Whether somebody wants to know what is done here.
    #[inline]
    pub(super) fn is_audited(&self) -> bool {
        self.shared.audit.is_some()
    }

    /// Begins a line; nothing, if nobody wants to know, or the node itself does it.
    pub(super) fn draft(&self, did: &str, about: impl FnOnce() -> Value) -> Option<Draft> {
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
        Some(Draft(line))
    }

    /// Writes a line down.
    pub(super) async fn note(&self, draft: Option<Draft>, result: &str) {
        if let Some(Draft(mut line)) = draft
            && let Some(Audit(lines)) = &self.shared.audit
        {
            line["result"] = result.into();
            // Nobody reads any more: the node is stopping.
            _ = lines.send(line.to_string()).await;
        }
    }

    /// Writes down what came of something, and gives it back. Not the work itself: a future that is handed on takes its
    /// place in memory twice.
    pub(super) async fn noted<T, E: Fate>(
        &self,
        draft: Option<Draft>,
        done: Result<T, E>,
    ) -> Result<T, E> {
        if draft.is_some() {
            let result = done.as_ref().map_or_else(E::fate, |_| "done");
            self.note(draft, result).await;
        }
        done
    }

    /// Writes down that somebody had no right to something.
    pub(super) async fn note_denial(&self, asks: &Asks<'_>) {
        let access = |access| match access {
            Access::Read => "read",
            Access::Write | Access::ReadWrite => "write",
        };
        let draft = match asks {
            Asks::SignedIn => self.draft("enter", || Value::Null),
            Asks::Compact => self.draft("compact", || Value::Null),
            Asks::Lease(id) => self.draft("use_lease", || id.to_string().into()),
            Asks::Duty(duty) => {
                let duty = format!("{duty:?}").to_lowercase();
                self.draft(&duty, || Value::Null)
            }
            Asks::Key(wanted, key) => self.draft(access(*wanted), || keys([*key].into_iter())),
            Asks::Range(wanted, start, end) => {
                self.draft(access(*wanted), || Value::from(vec![range(start, end)]))
            }
            Asks::Txn(txn) => self.draft("txn", || written(txn)),
        };
        self.note(draft, "denied").await;
    }
}

/// Some keys.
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

/// What a transaction may write; null: nothing.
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
            Some(TxnOp::Znodes(asked)) => {
                let written = asked.steps.iter();
                let written = written.filter(|step| step.kind() != ZnodeStepKind::Check);
                found.extend(written.map(|step| one(&znode::key_of_step(&asked.root, step))));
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
