//! Leadership transfer: `POST /v1/groups/{g}/transfer-leader`, with `{"to": N}` or without a body.

use caucus_api::placement::TransferPlacement;
use caucus_api::placement::operate::Operation;
use caucus_api::shard::lead_transfer::Refusal;
use caucus_api::shard::{LeadTransfer, TransferLead};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_http_types::cluster::{self as shown, GroupLeader};
use caucus_ring::GroupId;
use tokio::time::{Duration, Instant, sleep};

use super::{any_group, change};
use crate::body;
use crate::call::HttpCall;
use crate::problem::{Code, Problem};
use crate::reply::Reply;

/// The wait for a newer map.
const MAP_PAUSE: Duration = Duration::from_millis(50);

/// Responds once leadership has moved, or immediately if the target is already the leader.
pub(super) async fn transfer(
    call: HttpCall<'_>,
    named: &str,
) -> Result<Reply<GroupLeader>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let group = any_group(accessor, named)?;
    let requested: shown::LeadTransfer = body::parse_optional(&call.payload.read().await?)?;
    let to = requested.to.unwrap_or(0);
    if requested.to == Some(0) {
        return Err(Problem::new(Code::InvalidRequest, "node ids start at 1"));
    }
    if group == GroupId::PLACEMENT.0 {
        let requested = Operation::TransferLead(TransferPlacement { to });
        let operated = change::done(accessor.operate(requested, deadline).await)?;
        return Ok(leads(group, operated.leader));
    }
    let request = RequestBody::TransferLead(TransferLead { to });
    let answered = loop {
        match accessor.call_group(group, &request, deadline).await? {
            // This node's map does not show the group as serving yet, or the group has just been removed.
            Err(Failure::Moved { .. }) if Instant::now() < deadline => {
                sleep(MAP_PAUSE).await;
                any_group(accessor, named)?;
            }
            answered => break answered,
        }
    };
    match answered.map(|reply| reply.body) {
        Ok(Some(ReplyBody::LeadTransfer(reported))) => described(group, to, reported),
        Ok(_) => Err(Problem::new(
            Code::Unavailable,
            "the leader returned an unexpected response type",
        )),
        Err(failure) => Err(Problem::new(Code::Unavailable, failure.to_string())),
    }
}

fn leads(group: u32, leader: u32) -> Reply<GroupLeader> {
    Reply::ok(&GroupLeader { group, leader })
}

fn described(group: u32, to: u32, reported: LeadTransfer) -> Result<Reply<GroupLeader>, Problem> {
    let refusal = Refusal::try_from(reported.refusal).map_err(|_| {
        let why = format!("the leader of group {group} refused the transfer for a reason that this release does not know");
        Problem::new(Code::Unavailable, why)
    })?;
    let (code, detail) = match refusal {
        Refusal::None => return Ok(leads(group, reported.leader)),
        Refusal::NoVoter if to == 0 => (
            Code::BadTarget,
            format!("group {group} has no other replica"),
        ),
        Refusal::NoVoter => (
            Code::BadTarget,
            format!("node {to} has no voting replica in group {group}"),
        ),
        Refusal::InProgress => (
            Code::InProgress,
            format!("a leadership transfer of group {group} is already in progress"),
        ),
        Refusal::Behind => (
            Code::ReplicaBehind,
            format!("the target replica of group {group} is lagging; retry when it has caught up"),
        ),
        Refusal::TargetNotElected => (
            Code::Unavailable,
            format!("group {group} has no leader yet: an election is in progress"),
        ),
    };
    Err(Problem::new(code, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_refusal_is_not_a_success() {
        let reported = LeadTransfer {
            refusal: 99,
            leader: 1,
        };
        assert_eq!(
            described(1, 2, reported).err().map(|problem| problem.code),
            Some(Code::Unavailable)
        );
    }
}
