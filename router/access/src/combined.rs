//! Reads and writes that several requests share (router/protocols/latches.md).

use std::pin::pin;

use caucus_api::shard::Txn;
use caucus_api::txn::TxnBuilder;
use caucus_router::{Error, Outcome, Reason};
use tokio::time::Instant;

use crate::audit::{PendingAuditLine, audited_txn};
use crate::{Accessor, AuthAction, ExecutedTxn};

impl Accessor {
    /// Authorizes a read that the node performs for several requests, and admits it under the user's limits.
    pub async fn admit_shared_read(&self, txn: TxnBuilder, deadline: Instant) -> Result<(), Error> {
        self.enter_txn(&txn.build(), deadline).await.map(drop)
    }
}

/// One write for several requests. Each request passes the checks of [`Accessor::txn`], and has its own audit line.
#[derive(Default)]
pub struct CombinedTxn {
    last: Option<Txn>,
    callers: Vec<Accessor>,
    /// The version of the accounts before the first permission check.
    checked: Option<u64>,
    lines: Vec<PendingAuditLine>,
}

impl CombinedTxn {
    /// Admits a transaction that includes the effects of the earlier ones, and replaces them. A refusal changes nothing.
    pub async fn supersede(
        &mut self,
        caller: &Accessor,
        txn: TxnBuilder,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut txn = txn.build();
        self.checked
            .get_or_insert(caller.shared.auth_cache.enforced());
        caller.enter(AuthAction::Txn(&txn), deadline).await?;
        // A wait at the byte limit would delay the requests of other users.
        caller.charge_bytes(|| prost::Message::encoded_len(&txn));
        let line = caller.admit_txn(&mut txn, deadline).await?;
        self.lines.extend(line);
        self.last = Some(txn);
        self.callers.push(caller.clone());
        Ok(())
    }

    /// Executes the last admitted transaction, if there is one. Returns `false` if its compares failed, or if a caller has
    /// lost the permission. The requests must then be admitted again.
    pub async fn commit(self, deadline: Instant) -> Result<bool, Error> {
        let Some((caller, txn)) = self.callers.last().zip(self.last) else {
            return Ok(true);
        };
        let action = AuthAction::Txn(&txn);
        let denial = || {
            self.callers
                .iter()
                .find_map(|caller| caller.denial_of(&action))
        };
        let work = pin!(caller.shared.router.txn(txn.clone(), None, deadline));
        let mut done = caller.authorized_while(self.checked, denial, work).await;
        for line in self.lines {
            done = audited_txn(Some(line), done);
        }
        if let Err(Error {
            reason: Reason::Denied(_),
            outcome: Outcome::NotApplied,
        }) = done
        {
            return Ok(false);
        }
        Ok(ExecutedTxn::new(done?, false)?.possible()?.held)
    }
}
