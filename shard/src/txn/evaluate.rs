//! Evaluates a transaction at a revision in all its groups, without changing anything: its compares, its path and its
//! responses.

use std::collections::BTreeMap;

use caucus_api::shard::{Evaluate, Participant, Prepare, Problem, Txn, TxnDone, Write};
use caucus_api::{Failure, ProblemKind, ReplyBody, RequestBody};
use caucus_state::txn;
use futures::future::try_join_all;
use tokio::time::Instant;

use super::TxnCoordinator;
use crate::read::ReadRequest;

impl TxnCoordinator {
    /// Returns a transaction's response on the state at `base`, without a revision of its own. Returns `None` if the
    /// groups' results do not form a response.
    pub(super) async fn evaluate(
        &self,
        write: &Write,
        prepare: &Prepare,
        base: u64,
        deadline: Instant,
    ) -> Result<Option<TxnDone>, Failure> {
        let Some(tree) = &prepare.txn else {
            return Ok(None);
        };
        let groups = prepare.participants.as_slice();
        let evaluate = Evaluate {
            txn: Some(tree.clone()),
            base,
            revision: base.saturating_add(1),
            ..Evaluate::default()
        };
        let path = match txn::has_compares(tree) {
            // Without compares the path is already known.
            false => txn::path(tree, &[]),
            true => {
                let found = self.call_all(write, groups, &evaluate, deadline).await?;
                let parts = found.into_iter().map(|body| match body {
                    ReplyBody::Prepared(part) => Some(part),
                    _ => None,
                });
                let Some(parts) = parts.collect::<Option<Vec<_>>>() else {
                    return Ok(None);
                };
                // A compare that a group could not evaluate is neither true nor false.
                if let Some(problem) = parts.iter().flat_map(|part| &part.problems).next() {
                    return Ok(Some(refused(*problem)));
                }
                txn::path(tree, &txn::holds(tree, &txn::merge_parts(&parts)))
            }
        };
        let evaluate = Evaluate {
            responses: true,
            path: path.clone(),
            ..evaluate
        };
        let (mut parts, mut problems) = (Vec::new(), Vec::<Problem>::new());
        for body in self.call_all(write, groups, &evaluate, deadline).await? {
            let ReplyBody::Txn(done) = body else {
                return Ok(None);
            };
            if done.forgotten {
                // The response was too large for a frame.
                return Ok(Some(refused(Problem {
                    operation: 0,
                    kind: ProblemKind::TooManyBytes as i32,
                })));
            }
            problems.extend(done.problem);
            parts.push(done.responses);
        }
        if parts.len() < groups.len() {
            return Ok(None);
        }
        if let Some(problem) = txn::first_problem(tree, &path, &problems) {
            return Ok(Some(refused(problem)));
        }
        Ok(Some(TxnDone {
            responses: txn::merge_responses(tree, &path, parts),
            path,
            ..TxnDone::default()
        }))
    }

    /// Wraps a single-group transaction as a cross-group one with a single participant.
    pub(super) fn alone(&self, write: &Write, tree: &Txn) -> Result<Prepare, Failure> {
        let scope = self.parts.replica.published.view().scope.clone();
        let routing = scope.routing(write.rules_version)?;
        let vnodes = txn::vnodes(tree, routing, &scope.owned)
            .map_err(|error| Failure::Invalid(error.to_string()))?;
        Ok(Prepare {
            txn: Some(tree.clone()),
            coordinator: self.this_group(),
            participants: vec![Participant {
                group: self.this_group(),
                vnodes: vnodes.to_packed().into(),
            }],
            ..Prepare::default()
        })
    }

    /// Sends an evaluation to some groups and returns their responses.
    pub(super) async fn call_all(
        &self,
        write: &Write,
        groups: &[Participant],
        evaluate: &Evaluate,
        deadline: Instant,
    ) -> Result<Vec<ReplyBody>, Failure> {
        let shares: BTreeMap<u32, _> = groups
            .iter()
            .map(|participant| (participant.group, participant.vnodes.clone()))
            .collect();
        let requests = shares.into_iter().map(|(group, vnodes)| {
            let request = Evaluate {
                vnodes,
                rules_version: Some(write.rules_version),
                ..evaluate.clone()
            };
            async move {
                if group != self.this_group() || request.guess {
                    return self
                        .call_group(group, RequestBody::Evaluate(request), deadline)
                        .await;
                }
                let set = request
                    .txn
                    .as_ref()
                    .map(txn::read_write_set)
                    .unwrap_or_default();
                let what = ReadRequest::Evaluate(request, set);
                self.read_state(what, write.rules_version, deadline).await
            }
        });
        try_join_all(requests).await
    }
}

pub(super) fn refused(problem: Problem) -> TxnDone {
    TxnDone {
        problem: Some(problem),
        ..TxnDone::default()
    }
}
