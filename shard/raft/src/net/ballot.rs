//! Handling of vote requests from other replicas.
//!
//! This module decides whether a leader is still alive, using the configured lease. openraft's own lease is longer; see
//! [`crate::campaign`].

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;

use super::receive::ReplicaReceiver;
use crate::types::{LogId, TypeConfig, Vote};
use crate::wire;

impl ReplicaReceiver {
    pub(super) async fn vote(&self, request: wire::VoteRequest) -> wire::VoteResponse {
        let mut rpc = VoteRequest::new(request.vote.into(), request.last.map(Into::into));
        if request.pre_vote {
            return self.would_vote(rpc).await.unwrap_or_default();
        }
        if !request.transfer && self.has_leader() {
            let vote = self.raft.server_metrics().borrow_watched().vote;
            return refusal(vote, None);
        }
        // A transfer from the leader that this replica follows bypasses openraft's lease.
        let current = self.raft.with_raft_state(|state| *state.vote_ref()).await;
        rpc.leadership_transfer_from = current.ok();
        match self.raft.vote(rpc).await {
            Ok(response) => wire::VoteResponse {
                vote: Some(response.vote.into()),
                granted: response.vote_granted,
                last: response.last_log_id.map(Into::into),
            },
            Err(_) => wire::VoteResponse::default(),
        }
    }

    /// Handles a pre-vote request, which changes no state. Returns `None` if the replica has stopped.
    async fn would_vote(&self, rpc: VoteRequest<TypeConfig>) -> Option<wire::VoteResponse> {
        let look = |state: &openraft::RaftState<TypeConfig>| {
            (*state.vote_ref(), state.log_ids.last().copied())
        };
        let (vote, last) = self.raft.with_raft_state(look).await.ok()?;
        let refused = refusal(vote, last);
        let granted = !self.has_leader() && rpc.last_log_id >= last && rpc.vote >= vote;
        Some(wire::VoteResponse { granted, ..refused })
    }

    /// Returns whether the group has a live leader, which may be this replica.
    fn has_leader(&self) -> bool {
        let lives = |silence: Option<Duration>| silence.is_some_and(|silence| silence < self.lease);
        let last_contact = self.last_contact.silence();
        let acked = self.raft.as_leader().ok();
        let acked = acked.and_then(|leader| leader.last_quorum_acked());
        lives(last_contact) || lives(acked.map(|acked| acked.elapsed()))
    }
}

fn refusal(vote: Vote, last: Option<LogId>) -> wire::VoteResponse {
    wire::VoteResponse {
        vote: Some(vote.into()),
        granted: false,
        last: last.map(Into::into),
    }
}
