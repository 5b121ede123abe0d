//! The model of the results that transactions store from format level 13.

use caucus_api::shard::{OpResponse, Outcome, Placed, Ranged, TxnDone, Write};
use caucus_api::{OutcomeKind, TxnOpResponse, WriteAction};
use prost::Message;

use super::super::check::same;
use super::GroupModel;
use crate::WriteVerdict;

/// The first response to a transaction.
pub(super) struct ModelResponse {
    path: Vec<bool>,
    /// `None` for a cross-group transaction, because the model has only one group's share.
    responses: Option<Vec<OpResponse>>,
}

impl GroupModel {
    pub(super) fn note_response(&mut self, write: &Write, verdict: &WriteVerdict) {
        let (revision, path, responses) = match (&write.action, verdict.clone()) {
            (_, WriteVerdict::Txn(done)) => (done.revision, done.path, Some(done.responses)),
            (Some(WriteAction::Settle(_)), WriteVerdict::Committed { revision, path, .. }) => {
                (revision, path, None)
            }
            _ => return,
        };
        let response = ModelResponse { path, responses };
        self.responses.insert(revision, response);
    }

    /// Checks the stored results in a replica's verdict, and reduces the verdict to what the model predicts.
    pub(in super::super) fn check_results(&self, verdict: &mut WriteVerdict) -> Result<(), String> {
        match verdict {
            WriteVerdict::Prepared { part, .. } => part.responses.clear(),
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
        let Some(responses) = &self.responses else {
            return Ok(());
        };
        if stored.responses.is_empty() && may_be_omitted(responses) {
            return Ok(());
        }
        same!(
            stored.responses.len(),
            responses.len(),
            "the stored results"
        );
        let aside = Some(TxnOpResponse::Ranged(Ranged {
            more: true,
            ..Ranged::default()
        }));
        let pairs = stored.responses.iter().zip(responses);
        for (stored, first) in pairs.filter(|(stored, _)| stored.response != aside) {
            same!(stored, first, "a stored result");
        }
        Ok(())
    }
}

/// Whether results are constant or large, or include a read, which may depend on values that followers skip.
fn may_be_omitted(responses: &[OpResponse]) -> bool {
    let constant = Some(TxnOpResponse::Placed(Placed::default()));
    let is_read = |it: &OpResponse| matches!(it.response, Some(TxnOpResponse::Ranged(_)));
    responses.iter().all(|it| it.response == constant)
        || responses.iter().map(Message::encoded_len).sum::<usize>() > 1024
        || responses.iter().any(is_read)
}
