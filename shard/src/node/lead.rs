//! Leadership transfers that an operator requests.

use caucus_api::shard::LeadTransfer;
use caucus_api::shard::lead_transfer::Refusal;
use caucus_api::{Failure, ReplyBody};
use caucus_raft::{Group, TransferError};
use tokio::time::Instant;

/// Transfers leadership to the replica on node `to`, or to the best candidate if `to` is 0. Idempotent: if `to` already
/// leads, nothing changes.
pub(crate) async fn transfer(
    group: Group,
    to: u32,
    deadline: Instant,
) -> Result<ReplyBody, Failure> {
    let leadership = group.leadership();
    let own = leadership.leader.filter(|_| leadership.here);
    if to != 0 && own == Some(to) {
        return Ok(transfer_reply(Refusal::None, own));
    }
    let transfer_targets = group.transfer_targets();
    let mut wanted = transfer_targets
        .iter()
        .filter(|heir| to == 0 || heir.node == to);
    let Some(heir) = wanted.next() else {
        return Ok(transfer_reply(Refusal::NoVoter, own));
    };
    let limit = deadline.saturating_duration_since(Instant::now());
    let (refusal, leader) = match group.transfer_lead(heir.replica, limit).await {
        Ok(now) => (Refusal::None, now.leader),
        Err(TransferError::NotLeader) => {
            let leader = group.leadership().leader;
            return Err(Failure::NotLeader { leader });
        }
        Err(TransferError::Stopped(why)) => return Err(Failure::Internal(why)),
        Err(TransferError::NoVoter) => (Refusal::NoVoter, own),
        Err(TransferError::InProgress) => (Refusal::InProgress, own),
        Err(TransferError::Behind) => (Refusal::Behind, own),
        Err(TransferError::TargetNotElected) => (Refusal::TargetNotElected, None),
    };
    Ok(transfer_reply(refusal, leader))
}

fn transfer_reply(refusal: Refusal, leader: Option<u32>) -> ReplyBody {
    ReplyBody::LeadTransfer(LeadTransfer {
        refusal: refusal.into(),
        leader: leader.unwrap_or(0),
    })
}
