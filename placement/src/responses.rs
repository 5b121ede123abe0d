//! What all request handlers share: their errors, and proposals on behalf of a caller.

use caucus_api::PlacementResponseBody;
use caucus_api::placement::Error;
use caucus_api::placement::error::Code;
use caucus_ring::NodeId;

use crate::catalog::{Command, CommandOutput, Refusal};
use crate::machine::ApplyResult;
use crate::propose::{ProposalError, propose};
use crate::service::Placement;

/// The result of a request handler.
pub(crate) type Handled = Result<PlacementResponseBody, Error>;

impl Placement {
    /// Proposes a command, and returns the catalog's rejection for the caller to handle.
    pub(crate) async fn try_propose(&self, command: &Command) -> Result<ApplyResult, Error> {
        match propose(&self.group, self.leading_term()?, command).await {
            Ok(response) => Ok(Ok(response)),
            Err(ProposalError::NotLeader { leader }) => Err(self.not_leader(leader)),
            Err(ProposalError::Unknown(reason)) => Err(unavailable(&reason)),
            // The cluster is about to be initialized, so the caller should retry.
            Err(ProposalError::Refused(Refusal::NotInitialized)) => {
                Err(unavailable(&Refusal::NotInitialized.to_string()))
            }
            Err(ProposalError::Refused(refusal)) => Ok(Err(refusal)),
        }
    }

    /// Proposes a command on behalf of a group. A rejection is returned as unavailable, so that the group retries.
    pub(crate) async fn propose_for_group(
        &self,
        command: &Command,
    ) -> Result<CommandOutput, Error> {
        let response = self.try_propose(command).await?;
        response.map_err(|refusal| unavailable(&refusal.to_string()))
    }

    /// Returns the term in which this replica believes that it leads.
    pub(crate) fn leading_term(&self) -> Result<u64, Error> {
        let leadership = self.group.leadership();
        match leadership.here {
            true => Ok(leadership.term),
            false => Err(self.not_leader(leadership.leader)),
        }
    }

    /// Confirms the leadership with a quorum. The view then has every acknowledged change.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        let confirmed = self.group.confirm().await;
        confirmed.map(drop).map_err(|_| self.not_leader(None))
    }

    pub(crate) fn not_leader(&self, leader: Option<u32>) -> Error {
        let addr = leader.and_then(|node| {
            let catalog = self.view.catalog();
            let known = catalog.node(NodeId(node));
            let known = known.map(|record| record.node.peer_address.clone());
            known.or_else(|| self.seeds.get(&node).cloned())
        });
        Error {
            code: Code::NotLeader as i32,
            message: "this replica is not the leader of the placement group".to_owned(),
            leader_addr: addr.unwrap_or_default(),
        }
    }
}

pub(crate) fn unavailable(reason: &str) -> Error {
    failed(Code::Unavailable, format!("placement: {reason}"))
}

pub(crate) fn unexpected_output() -> Error {
    unavailable("the catalog returned an unexpected result type")
}

pub(crate) fn invalid(reason: &str) -> Error {
    failed(Code::Invalid, format!("invalid request: {reason}"))
}

pub(crate) fn failed(code: Code, message: String) -> Error {
    Error {
        code: code as i32,
        message,
        leader_addr: String::new(),
    }
}
