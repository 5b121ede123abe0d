//! Proposes a catalog command and waits for its result.

use std::time::Duration;

use bytes::Bytes;
use caucus_raft::{Group, ProposeError};
use tokio::time::timeout;

use crate::catalog::{Command, CommandOutput, Refusal};
use crate::machine::ApplyResult;

/// After this timeout, the leader is assumed to have lost its quorum. The proposal may still be applied later.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a proposal failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProposalError {
    /// The command was not appended to the log.
    NotLeader { leader: Option<u32> },
    /// The command may have been applied, or may be applied later. Every command is safe to propose again.
    Unknown(String),
    /// The catalog rejected the command and is unchanged.
    Refused(Refusal),
}

/// Proposes a command in `term` and waits until it is applied locally.
pub(crate) async fn propose(
    group: &Group,
    term: u64,
    command: &Command,
) -> Result<CommandOutput, ProposalError> {
    let proposed = async {
        let reply = group.propose(term, Bytes::from(command.encode())).await?;
        reply.await
    };
    let reply = match timeout(PROPOSE_TIMEOUT, proposed).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(ProposeError::NotLeader { leader })) => {
            return Err(ProposalError::NotLeader { leader });
        }
        Ok(Err(error @ (ProposeError::Unknown | ProposeError::Stopped(_)))) => {
            return Err(ProposalError::Unknown(error.to_string()));
        }
        Err(_) => {
            let reason = "the placement group did not commit in time";
            return Err(ProposalError::Unknown(reason.to_owned()));
        }
    };
    match reply.take::<ApplyResult>() {
        Some(result) => result.map_err(ProposalError::Refused),
        None => Err(ProposalError::Unknown(
            "the catalog returned no result".to_owned(),
        )),
    }
}
