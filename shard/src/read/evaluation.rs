//! Evaluates this group's part of a transaction on a snapshot, without changing anything.

use caucus_api::shard::{Evaluate, Part, Txn, TxnDone};
use caucus_api::{Failure, ReplyBody};
use caucus_engine::Reader;
use caucus_state::ReplicaView;
use caucus_state::budget::Budget;
use caucus_state::txn::{self, ExecError, View};
use caucus_state::versions::ReadAt;

use super::metered::MeteredReader;
use super::{scan_failure, unconfirmed};
use crate::failure::engine_failure;

/// Returns the response and the highest revision in it, or `None` if the transaction exceeds an inline `budget`.
pub(super) fn evaluate(
    request: &Evaluate,
    budget: Option<Budget>,
    replica: &ReplicaView,
    scanned: &mut u64,
) -> Option<Result<(ReplyBody, u64), Failure>> {
    let snapshot = replica.engine.snapshot();
    let metered = budget.map(|budget| MeteredReader::new(snapshot.as_ref(), budget));
    let reader: &dyn Reader = match &metered {
        Some(metered) => metered,
        None => snapshot.as_ref(),
    };
    let response = evaluate_on(reader, request, replica, scanned);
    match metered.and_then(MeteredReader::interruption) {
        None => Some(response.map(|body| (body, 0))),
        Some(interrupted) => scan_failure(interrupted).map(Err),
    }
}

fn evaluate_on(
    reader: &dyn Reader,
    request: &Evaluate,
    replica: &ReplicaView,
    scanned: &mut u64,
) -> Result<ReplyBody, Failure> {
    let scope = &replica.scope;
    let Some(rules_version) = request.rules_version else {
        let reason = "the request has no version of the routing rules";
        return Err(Failure::Invalid(reason.to_owned()));
    };
    let vnodes = scope.vnodes(&request.vnodes, rules_version)?;
    let tree = request.txn.as_ref();
    let tree = tree.ok_or_else(|| Failure::Invalid("the request has no transaction".to_owned()))?;
    let store = txn::LocalStore {
        reader,
        storage: replica.storage,
        routing: scope.routing(rules_version)?,
        vnodes: &vnodes,
        occupied: &replica.occupied,
        compacted: replica.history_floor,
        cache: None,
        records: None,
        needs_response: true,
        charges_unused_values: false,
        charges_metadata: true,
        unix_ms: None,
        clears_content_type: false,
        leases: None,
        ownership: None,
    };
    if request.guess {
        return unconfirmed::guess(tree, request, store);
    }
    // A read-only transaction may read at the revision at which it is evaluated.
    let revision = request.revision.max(request.base.saturating_add(1));
    let mut view = View::new(store, ReadAt::Revision(request.base), revision);
    let response = respond(tree, request, &mut view);
    *scanned = view.scanned_bytes.get();
    response
}

fn respond(tree: &Txn, request: &Evaluate, view: &mut View<'_>) -> Result<ReplyBody, Failure> {
    if !request.responses {
        let part = survey(tree, view).map_err(engine_failure)?;
        return Ok(ReplyBody::Prepared(part));
    }
    match txn::respond(tree, &request.path, view) {
        Ok(responses) => Ok(ReplyBody::Txn(TxnDone {
            revision: request.revision,
            path: request.path.clone(),
            responses,
            ..TxnDone::default()
        })),
        Err(ExecError::Engine(error)) => Err(engine_failure(error)),
        Err(ExecError::Problem(problem)) => Ok(ReplyBody::Txn(TxnDone {
            problem: Some(problem),
            ..TxnDone::default()
        })),
    }
}

/// Evaluates the compares of a transaction.
pub(super) fn survey(tree: &Txn, view: &View<'_>) -> Result<Part, caucus_engine::Error> {
    match txn::survey(tree, view) {
        // The operations are validated when they are executed.
        Ok(compared) => Ok(Part {
            compared,
            ..Part::default()
        }),
        Err(ExecError::Engine(error)) => Err(error),
        Err(ExecError::Problem(problem)) => Ok(Part {
            problems: vec![problem],
            ..Part::default()
        }),
    }
}
