//! Normalises responses by removing the details in which equivalent servers may differ.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::Value;
use tonic::Status;

use super::{STEPS, ScriptStep};
use crate::etcdserverpb::compare::TargetUnion;
use crate::etcdserverpb::range_request::SortTarget;
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{
    Compare, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::mvccpb::KeyValue;

/// The base of the placeholders that refer to steps, above all real revisions.
const NAMES: i64 = 1 << 60;

/// Returns the placeholder for the revision after a step, for use in a request.
pub(super) fn revision_of(step: usize) -> i64 {
    NAMES + i64::try_from(step).unwrap_or_default()
}

fn step_of(revision: i64) -> Option<usize> {
    let step = usize::try_from(revision.checked_sub(NAMES)?).ok()?;
    (step < STEPS).then_some(step)
}

/// The revisions that a server assigned to the steps.
pub(super) struct Revisions {
    base: i64,
    made: BTreeMap<i64, usize>,
    /// The revision after each step.
    after: Vec<i64>,
}

impl Revisions {
    pub(super) fn new(base: i64) -> Self {
        Self {
            base,
            made: BTreeMap::new(),
            after: Vec::with_capacity(STEPS),
        }
    }

    /// Records the revision that a step created.
    pub(super) fn made(&mut self, step: usize, header: Option<&ResponseHeader>) {
        let revision = header.map_or(0, |header| header.revision);
        self.made.entry(revision).or_insert(step);
    }

    pub(super) fn step_ends(&mut self) {
        let last = self.made.last_key_value();
        self.after
            .push(last.map_or(self.base, |(revision, _)| *revision));
    }

    /// Replaces the placeholders in a request with real revisions.
    pub(super) fn resolve(&self, step: &mut ScriptStep) {
        match step {
            ScriptStep::Range(request) => self.resolve_range(request),
            ScriptStep::Txn(request) => self.resolve_txn(request),
            ScriptStep::Compact(request) => self.replace(&mut request.revision),
            ScriptStep::Put(_) | ScriptStep::DeleteRange(_) => {}
        }
    }

    fn replace(&self, revision: &mut i64) {
        if let Some(step) = step_of(*revision) {
            *revision = self.after.get(step).copied().unwrap_or(self.base);
        }
    }

    fn resolve_range(&self, request: &mut RangeRequest) {
        for revision in [
            &mut request.revision,
            &mut request.min_mod_revision,
            &mut request.max_mod_revision,
            &mut request.min_create_revision,
            &mut request.max_create_revision,
        ] {
            self.replace(revision);
        }
    }

    fn resolve_txn(&self, request: &mut TxnRequest) {
        for Compare { target_union, .. } in &mut request.compare {
            if let Some(
                TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision),
            ) = target_union
            {
                self.replace(revision);
            }
        }
        for operation in request.success.iter_mut().chain(&mut request.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(request)) => self.resolve_range(request),
                Some(Request::RequestTxn(request)) => self.resolve_txn(request),
                _ => {}
            }
        }
    }

    /// Returns a response in readable form.
    pub(super) fn respond(&self, response: &impl Serialize) -> String {
        readable(response, &|name, revision| match name {
            // A server's revision may be ahead of the last write without any visible change.
            "revision" => self.at(revision),
            _ => self.exactly(revision),
        })
    }

    fn at(&self, revision: i64) -> String {
        match self.made.range(..=revision).next_back() {
            Some((_, step)) => format!("step {step}"),
            None if revision == 0 => "none".to_owned(),
            None if revision < self.base => format!("{revision}, before the start"),
            None => "start".to_owned(),
        }
    }

    /// Names a key's revision. It must belong to a step, unless another client is writing.
    fn exactly(&self, revision: i64) -> String {
        match self.made.get(&revision) {
            Some(step) => format!("step {step}"),
            None if revision <= self.base => "before the start".to_owned(),
            None => format!("{revision}, not written by any step"),
        }
    }
}

/// Returns a request in readable form, with revisions shown as steps.
pub(super) fn request(step: &ScriptStep) -> String {
    let name = |_: &str, revision| match step_of(revision) {
        Some(step) => format!("step {step}"),
        None => revision.to_string(),
    };
    match step {
        ScriptStep::Range(request) => format!("range {}", readable(request, &name)),
        ScriptStep::Put(request) => format!("put {}", readable(request, &name)),
        ScriptStep::DeleteRange(request) => format!("delete {}", readable(request, &name)),
        ScriptStep::Txn(request) => format!("txn {}", readable(request, &name)),
        ScriptStep::Compact(request) => format!("compact {}", readable(request, &name)),
    }
}

pub(super) fn error(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// Returns JSON with keys and values as text, revisions as step names, and no server-specific fields.
fn readable(message: &impl Serialize, name: &dyn Fn(&str, i64) -> String) -> String {
    match serde_json::to_value(message) {
        Ok(mut value) => {
            rename(&mut value, name);
            value.to_string()
        }
        Err(error) => error.to_string(),
    }
}

fn rename(value: &mut Value, name: &dyn Fn(&str, i64) -> String) {
    match value {
        Value::Array(values) => values.iter_mut().for_each(|value| rename(value, name)),
        Value::Object(fields) => {
            for server in ["cluster_id", "member_id", "raft_term"] {
                fields.remove(server);
            }
            for (field, value) in fields {
                let Value::String(text) = value else {
                    rename(value, name);
                    continue;
                };
                if field.ends_with("revision")
                    && let Ok(revision) = text.parse()
                {
                    *text = name(field, revision);
                } else if ["key", "range_end", "value"].contains(&field.as_str())
                    && let Ok(bytes) = STANDARD.decode(&*text)
                {
                    *text = bytes.escape_ascii().to_string();
                }
            }
        }
        _ => {}
    }
}

/// Whether a transaction created a revision.
pub(super) fn wrote(response: &TxnResponse) -> bool {
    let mut responses = response.responses.iter();
    responses.any(|operation| match &operation.response {
        Some(Response::ResponsePut(_)) => true,
        Some(Response::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(Response::ResponseTxn(response)) => wrote(response),
        _ => false,
    })
}

/// Normalises the order of the range responses in a transaction.
pub(super) fn order_txn(request: &TxnRequest, response: &mut TxnResponse) {
    let operations = match response.succeeded {
        true => &request.success,
        false => &request.failure,
    };
    for (RequestOp { request }, operation) in operations.iter().zip(&mut response.responses) {
        match (request, &mut operation.response) {
            (Some(Request::RequestRange(request)), Some(Response::ResponseRange(response))) => {
                order(request, response);
            }
            (Some(Request::RequestTxn(request)), Some(Response::ResponseTxn(response))) => {
                order_txn(request, response);
            }
            _ => {}
        }
    }
}

/// Sorts ties by key, because their order is undefined. If a limit truncates the last tie, its members are undefined
/// too, so only their count is kept.
pub(super) fn order(request: &RangeRequest, response: &mut RangeResponse) {
    let Ok(target) = SortTarget::try_from(request.sort_target) else {
        return;
    };
    if target == SortTarget::Key {
        return;
    }
    // The values that a range in a transaction omits cannot be read afterwards, so its ties are unknown.
    let hidden = request.keys_only && target == SortTarget::Value;
    let equal = |a: &KeyValue, b: &KeyValue| hidden || by(target, a, b) == Ordering::Equal;
    let mut ordered = Vec::with_capacity(response.kvs.len());
    let groups: Vec<&[KeyValue]> = response.kvs.chunk_by(equal).collect();
    for (number, group) in groups.iter().enumerate() {
        let mut group = group.to_vec();
        group.sort_by(|a, b| a.key.cmp(&b.key));
        if response.more && number + 1 == groups.len() {
            for pair in &mut group {
                *pair = anonymous(target, pair);
            }
        }
        ordered.extend(group);
    }
    response.kvs = ordered;
}

fn by(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

/// Keeps only the field that the pair was sorted by.
fn anonymous(target: SortTarget, pair: &KeyValue) -> KeyValue {
    let mut kept = KeyValue::default();
    match target {
        SortTarget::Key => kept.key = pair.key.clone(),
        SortTarget::Version => kept.version = pair.version,
        SortTarget::Create => kept.create_revision = pair.create_revision,
        SortTarget::Mod => kept.mod_revision = pair.mod_revision,
        SortTarget::Value => kept.value = pair.value.clone(),
    }
    kept
}
