//! The model of the results that transactions store from format level 13.

use caucus_api::shard::{Answer, Outcome, Placed, Ranged, TxnDone, Write};
use caucus_api::{OutcomeKind, TxnOpAnswer, WriteAction};
use prost::Message;

use super::super::check::same;
use super::GroupModel;
use crate::WriteVerdict;

/// The first response to a transaction.
pub(super) struct ModelResponse {
    path: Vec<bool>,
    /// `None` for a cross-group transaction, because the model has only one group's share.
    answers: Option<Vec<Answer>>,
}

impl GroupModel {
    pub(super) fn note_response(&mut self, write: &Write, verdict: &WriteVerdict) {
        let (revision, path, answers) = match (&write.action, verdict.clone()) {
            (_, WriteVerdict::Txn(done)) => (done.revision, done.path, Some(done.answers)),
            (Some(WriteAction::Settle(_)), WriteVerdict::Committed { revision, path, .. }) => {
                (revision, path, None)
            }
            _ => return,
        };
        let response = ModelResponse { path, answers };
        self.responses.insert(revision, response);
    }

    /// Checks the stored results in a replica's verdict, and reduces the verdict to what the model predicts.
    pub(in super::super) fn check_results(&self, verdict: &mut WriteVerdict) -> Result<(), String> {
        match verdict {
            WriteVerdict::Prepared { part, .. } => part.answers.clear(),
            WriteVerdict::Done(it) if self.responses.contains_key(&it.revision) => {
                return Err(format!("{it:?} has no stored path"));
            }
            WriteVerdict::Repeated(stored) => {
                let revision = stored.revision;
                let first = self.responses.get(&revision);
                first.ok_or("results below level 13")?.check(stored)?;
                *verdict = WriteVerdict::Done(Outcome {
                    kind: OutcomeKind::Txn as i32,
                    revision,
                    ..Outcome::default()
                });
            }
            _ => {}
        }
        Ok(())
    }
}

impl ModelResponse {
    fn check(&self, stored: &TxnDone) -> Result<(), String> {
        same!(stored.path, self.path, "the stored path");
        let Some(answers) = &self.answers else {
            return Ok(());
        };
        if stored.answers.is_empty() && may_be_omitted(answers) {
            return Ok(());
        }
        same!(stored.answers.len(), answers.len(), "the stored results");
        let aside = Some(TxnOpAnswer::Ranged(Ranged {
            more: true,
            ..Ranged::default()
        }));
        let pairs = stored.answers.iter().zip(answers);
        for (stored, first) in pairs.filter(|(stored, _)| stored.answer != aside) {
            same!(stored, first, "a stored result");
        }
        Ok(())
    }
}

/// Whether results are constant or large, or include a read, which may depend on values that followers skip.
fn may_be_omitted(answers: &[Answer]) -> bool {
    let constant = Some(TxnOpAnswer::Placed(Placed::default()));
    let is_read = |it: &Answer| matches!(it.answer, Some(TxnOpAnswer::Ranged(_)));
    answers.iter().all(|it| it.answer == constant)
        || answers.iter().map(Message::encoded_len).sum::<usize>() > 1024
        || answers.iter().any(is_read)
}
