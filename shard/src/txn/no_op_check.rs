//! The no-op check of cross-group transactions. The groups' leaders predict the outcome before anything is locked or
//! gets a revision.
//!
//! As in a single group, the prediction is not a proof. One request per group almost always suffices: it determines the
//! branch, and usually whether that branch writes.

use std::time::Duration;

use caucus_api::shard::{Evaluate, Prepare, Unit, Write};
use caucus_api::txn::changes_if_all_hold;
use caucus_api::{ReplyBody, TxnOp};
use caucus_state::txn;
use tokio::time::{Instant, timeout_at};

use super::TxnCoordinator;
use super::attempt::split_prepare;
use crate::write::job::WriteJob;

/// The timeout of the check, after which the transaction is executed.
const NO_OP_CHECK_TIMEOUT: Duration = Duration::from_millis(250);

impl TxnCoordinator {
    /// Replies `Skipped` if a transaction appears to be a no-op, and executes it otherwise.
    pub(crate) fn guess(&self, job: WriteJob, write: Write) {
        let Some((write, prepare)) = split_prepare(write) else {
            return self.send(job);
        };
        // In this case each group performs the check when it receives the Prepare.
        if prepare.txn.as_ref().is_some_and(changes_if_all_hold) {
            return self.settle(job, (write, prepare), true);
        }
        let Ok(place) = self.parts.waiting.clone().try_acquire_owned() else {
            return self.settle(job, (write, prepare), false);
        };
        let this = self.clone();
        tokio::spawn(async move {
            let until = job.deadline.min(Instant::now() + NO_OP_CHECK_TIMEOUT);
            let guess = timeout_at(until, this.changes_nothing(&write, &prepare, until)).await;
            drop(place);
            match guess {
                Ok(Some(true)) => job.caller.respond(ReplyBody::Skipped(Unit {}), 0),
                Ok(Some(false) | None) | Err(_) => this.settle(job, (write, prepare), false),
            }
        });
    }

    /// Whether a transaction appears to be a no-op; `None` if a group gave no usable response.
    async fn changes_nothing(
        &self,
        write: &Write,
        prepare: &Prepare,
        deadline: Instant,
    ) -> Option<bool> {
        let tree = prepare.txn.as_ref()?;
        let request = Evaluate {
            txn: Some(tree.clone()),
            guess: true,
            ..Evaluate::default()
        };
        let path = match txn::has_compares(tree) {
            false => txn::path(tree, &[]),
            true => {
                let found = self
                    .call_all(write, &prepare.participants, &request, deadline)
                    .await
                    .ok()?;
                let parts = found.into_iter().map(|body| match body {
                    ReplyBody::Prepared(part) if part.problems.is_empty() => Some(part),
                    _ => None,
                });
                let parts = parts.collect::<Option<Vec<_>>>()?;
                txn::path(tree, &txn::holds(tree, &txn::merge_parts(&parts)))
            }
        };
        let mut removes = false;
        for step in txn::chosen(tree, &path) {
            match &step.operation.operation {
                Some(TxnOp::Range(_)) => {}
                Some(TxnOp::Remove(_)) => removes = true,
                _ => return Some(false),
            }
        }
        if !removes {
            return Some(true);
        }
        let request = Evaluate {
            responses: true,
            path,
            ..request
        };
        let responses = self
            .call_all(write, &prepare.participants, &request, deadline)
            .await
            .ok()?;
        Some(
            responses
                .iter()
                .all(|body| matches!(body, ReplyBody::Skipped(_))),
        )
    }
}
