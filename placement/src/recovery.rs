//! The placement replica's part of a group recovery (router/protocols/group-recovery.md).

use bytes::Bytes;
use caucus_api::recovery::{CatalogRecovery, ForcedReplica};
use caucus_planted as planted;
use caucus_ring::Revision;

use crate::catalog::Command;
use crate::propose::{ProposalError, propose};
use crate::service::Placement;

impl Placement {
    /// Records the recovery of data groups in the catalog.
    ///
    /// # Errors
    ///
    /// This replica is not the leader, or the catalog rejects the change.
    pub async fn record_recovery(&self, recovery: CatalogRecovery) -> Result<(), String> {
        let term = self.group.leadership().term;
        match propose(&self.group, term, &Command::Recover(recovery)).await {
            Ok(_) => Ok(()),
            Err(ProposalError::NotLeader { .. }) => Err("the node is not the leader".to_owned()),
            Err(ProposalError::Unknown(reason)) => Err(reason),
            Err(ProposalError::Refused(refusal)) => Err(refusal.to_string()),
        }
    }

    /// Makes this replica on `node` the only member of the placement group. The new ceiling and the catalog change
    /// precede the membership in the log, so the replica cannot grant a revision or plan a change without them.
    ///
    /// # Errors
    ///
    /// The catalog would reject the change, or the replica has changed or stopped.
    pub async fn resume_alone(&self, node: u32, forced: ForcedReplica) -> Result<(), String> {
        let recovery = forced.catalog.ok_or("the catalog change is missing")?;
        let recover = Command::Recover(recovery);
        if self.view.map().is_none() {
            // A power loss has discarded the applied state, and only a commit restores it from the log.
            let (term, index) = (forced.term_min, forced.membership_index);
            let committed = self.group.force_commit(term, index).await;
            committed.map_err(|error| error.to_string())?;
        }
        let trial = (*self.view.catalog()).clone().apply(recover.clone());
        trial.response.map_err(|refusal| refusal.to_string())?;
        let ceiling = planted::unless(planted::REVISIONS_REPEAT, forced.ceiling, 0);
        // The adopted accounts decide whether the ceiling is a follower's frontier, which this command cannot raise.
        let commands = [recover, Command::RaiseCeiling(Revision(ceiling))];
        let commands = commands.map(|command| Bytes::from(command.encode()));
        let expected = (forced.term_min, forced.membership_index);
        let resumed = self.group.force_sole_voter(node, expected, commands.into());
        resumed.await.map_err(|error| error.to_string())
    }
}
