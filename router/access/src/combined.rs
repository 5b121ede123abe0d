//! Reads and writes that several requests share (router/protocols/latches.md).

use caucus_api::shard::Txn;
use caucus_api::txn::TxnBuilder;
use caucus_router::Error;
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
    last: Option<(Accessor, Txn)>,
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
        caller.enter(AuthAction::Txn(&txn), deadline).await?;
        // A wait at the byte limit would delay the requests of other users.
        caller.charge_bytes(|| prost::Message::encoded_len(&txn));
        let line = caller.admit_txn(&mut txn, deadline).await?;
        self.lines.extend(line);
        self.last = Some((caller.clone(), txn));
        Ok(())
    }

    /// Executes the last admitted transaction, if there is one. Returns `false` if its compares failed.
    pub async fn commit(self, deadline: Instant) -> Result<bool, Error> {
        let Some((caller, txn)) = self.last else {
            return Ok(true);
        };
        let mut done = caller.shared.router.txn(txn, None, deadline).await;
        for line in self.lines {
            done = audited_txn(Some(line), done);
        }
        Ok(ExecutedTxn::new(done?, false)?.possible()?.held)
    }
}
