//! A transaction whose results are gone is an error, so that no caller can mistake it for an empty result.

use caucus_api::shard::TxnDone;
use caucus_ring::Revision;

use super::Transacted;
use crate::{Error, Outcome, Reason};

impl Transacted {
    /// Fails with [`Reason::ResultsForgotten`] if the results are gone.
    pub fn require_results(self) -> Result<Transacted, Error> {
        if !self.done.forgotten {
            return Ok(self);
        }
        Err(Error {
            reason: Reason::ResultsForgotten {
                revision: self.done.revision,
                path: self.done.path.into(),
            },
            outcome: Outcome::Unknown,
        })
    }

    /// Treats [`Reason::ResultsForgotten`] as success, for a caller that reads neither the branches nor the results.
    pub fn revision_only(error: Error) -> Result<Transacted, Error> {
        let Reason::ResultsForgotten { revision, path } = &error.reason else {
            return Err(error);
        };
        Ok(Transacted {
            done: TxnDone {
                revision: *revision,
                path: path.to_vec(),
                forgotten: true,
                ..TxnDone::default()
            },
            revision: Revision(*revision),
            position: None,
            scanned_bytes: 0,
        })
    }

    /// Like [`revision_only`](Self::revision_only), but unknown branches remain an error.
    pub fn branches_only(error: Error) -> Result<Transacted, Error> {
        match matches!(&error.reason, Reason::ResultsForgotten { path, .. } if path.is_empty()) {
            true => Err(error),
            false => Transacted::revision_only(error),
        }
    }
}
