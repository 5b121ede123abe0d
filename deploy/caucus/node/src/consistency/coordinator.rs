//! The leader's part in a check: it chooses the log index, collects the digests and distributes the result.

use std::time::Duration;

use caucus_api::consistency::{Comparison, VoterDigest};
use caucus_api::placement::consistency_check::Outcome;
use caucus_api::placement::consistency_request::Step;
use caucus_api::placement::consistency_response::State;
use caucus_api::placement::{ConsistencyCheck, ConsistencyRequest, ConsistencyResponse};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_metrics::BackgroundTask;
use caucus_raft::Group;
use caucus_ring::GroupId;
use futures::future::join_all;

use super::participant::CAPTURE_WITHIN;
use super::{CHECKS, Checker};

/// The maximum number of attempts to find an index that no voter has passed and all voters reach.
const CAPTURE_ATTEMPTS_MAX: usize = 12;
/// The timeout of a request that waits for the voter's rate limit or disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// A voter of the group that is checked.
struct CheckedVoter {
    group: u32,
    replica: u64,
    node: u32,
    peer_addr: String,
}

impl Checker {
    /// Checks a group that this node leads.
    pub(super) async fn check(&self, leader: &Group) {
        let voters = self.voters(leader);
        let (mut index, mut outvoted) = (leader.progress().last, Vec::new());
        let (mut outcome, mut detail) = (
            Outcome::Incomplete,
            "the group's membership is changing".to_owned(),
        );
        if !voters.is_empty() {
            let mut comparison;
            (index, comparison) = self.compare(leader, &voters).await;
            if comparison.differs() {
                tracing::warn!(
                    group = leader.id(),
                    index,
                    ?comparison,
                    "replicas differ; comparing them again"
                );
                let (second_index, second) = self.compare(leader, &voters).await;
                (index, comparison) = (second_index, comparison.confirmed_by(second));
            }
            (outcome, detail) = comparison.outcome();
            if let Comparison::Outvoted(nodes) = comparison {
                outvoted = nodes;
            }
        }
        let is_outvoted = |voter: &&CheckedVoter| outvoted.contains(&voter.node);
        for voter in voters.iter().filter(is_outvoted) {
            let request = ConsistencyRequest {
                is_outvoted: true,
                ..voter.request(Step::Conclude, index)
            };
            // The voter may have missed the mismatch, and would then yield to copies of a wrong replica.
            if leader.is_disputed() || self.call(voter, request).await.state() != State::Done {
                outcome = Outcome::Mismatch;
            }
        }
        let mut check = ConsistencyCheck {
            group: leader.id(),
            index,
            time_ms: (self.context.settings.router.unix_ms)(),
            outcome: outcome.into(),
            detail,
            ..ConsistencyCheck::default()
        };
        if outcome == Outcome::Consistent {
            self.check_relations(&mut check).await;
        }
        report(&check);
        self.finish(&check);
        let conclude = |voter| {
            let request = ConsistencyRequest {
                check: Some(check.clone()),
                ..CheckedVoter::request(voter, Step::Conclude, index)
            };
            self.call(voter, request)
        };
        join_all(voters.iter().map(conclude)).await;
    }

    /// Compares a group with the catalog and the other groups. The outcome stays that of the replicas, so a failure here
    /// neither causes nor prolongs a mismatch.
    async fn check_relations(&self, check: &mut ConsistencyCheck) {
        let serving = self.context.roles.0.load_full();
        let Some(router) = serving.map(|serving| serving.router.clone()) else {
            (check.is_partial, check.detail) =
                (true, "the leader's node is not serving".to_owned());
            return;
        };
        let (group, mut texts) = (GroupId(check.group), Vec::<String>::new());
        let commits = match router.check_relations(Some(group)).await {
            Ok(found) => {
                check.is_unreconciled = !found.is_empty();
                texts.extend(found.iter().map(ToString::to_string));
                router.check_commits(group).await
            }
            Err(error) => Err(error),
        };
        match commits {
            Ok(None) => {}
            Ok(Some(first)) => {
                // A recovery reports this loss, and the records stay after the operator has reverted the keys.
                check.is_unreconciled |= router.lost_node_count() == 0;
                texts.push(format!(
                    "transactions from revision {first} were only partly applied: `caucus kv undo` can revert their keys"
                ));
            }
            Err(error) => {
                check.is_partial = true;
                texts.push(format!(
                    "the comparison with the catalog and the other groups failed: {error}"
                ));
            }
        }
        check.detail = texts.join("; ");
        if check.is_unreconciled {
            BackgroundTask::ConsistencyCheck.failed(&check.detail);
        }
        check.time_ms = (self.context.settings.router.unix_ms)();
    }

    /// Returns the voters, or none unless the map and the group's log agree on a settled membership.
    fn voters(&self, leader: &Group) -> Vec<CheckedVoter> {
        let members = leader
            .members()
            .filter(|it| it.is_committed && !it.is_joint);
        let Some((members, map)) = members.zip(self.maps.current()) else {
            return Vec::new();
        };
        let mut groups = map.groups().iter().chain([map.placement()]);
        let record = groups.find(|record| record.id.0 == leader.id());
        let voter = |replica: &u64| {
            let found = record?.replicas.iter().find(|it| it.id.0 == *replica)?;
            Some(CheckedVoter {
                group: leader.id(),
                replica: *replica,
                node: found.node.0,
                peer_addr: map.node(found.node)?.peer_address.clone(),
            })
        };
        let voters: Option<Vec<_>> = members.voters.iter().map(voter).collect();
        voters.unwrap_or_default()
    }

    async fn compare(&self, leader: &Group, voters: &[CheckedVoter]) -> (u64, Comparison) {
        let (index, states) = self.capture_all(leader, voters).await;
        let digests = voters.iter().zip(states).map(|(voter, state)| async move {
            let mut response = ConsistencyResponse {
                state: state.into(),
                ..ConsistencyResponse::default()
            };
            while response.state() == State::Hashing {
                response = self.call(voter, voter.request(Step::Hash, index)).await;
            }
            VoterDigest {
                node: voter.node,
                digest: (response.state() == State::Done).then_some(response.digest),
                basis: response.basis,
            }
        });
        (index, Comparison::of(&join_all(digests).await))
    }

    /// Makes the voters take snapshots at one index. In an idle group, that is the last index. In a busy group, it is an
    /// index far enough ahead that the requests arrive first.
    async fn capture_all(&self, leader: &Group, voters: &[CheckedVoter]) -> (u64, Vec<State>) {
        let (mut margin, mut has_waited, mut attempts) = (0, false, 0);
        loop {
            let index = leader.progress().last + margin;
            let calls = voters
                .iter()
                .map(|it| self.call(it, it.request(Step::Capture, index)));
            let states: Vec<State> = join_all(calls).await.iter().map(|it| it.state()).collect();
            attempts += 1;
            let is_behind = states.contains(&State::Behind);
            if attempts == CAPTURE_ATTEMPTS_MAX {
                return (index, states);
            } else if states.contains(&State::Ahead) {
                margin = (4 * margin).max(2);
            } else if is_behind && !states.contains(&State::Hashing) {
                // The writes have ended before that index.
                margin = 0;
            } else if !is_behind || std::mem::replace(&mut has_waited, true) {
                return (index, states);
            }
        }
    }

    /// A voter that does not respond counts as absent.
    async fn call(&self, voter: &CheckedVoter, request: ConsistencyRequest) -> ConsistencyResponse {
        let limit = match request.step() == Step::Hash || request.is_outvoted {
            true => STEP_TIMEOUT,
            false => 2 * CAPTURE_WITHIN,
        };
        let request = PlacementRequestBody::Consistency(request);
        let client = &self.context.client;
        match client.call_replica(&voter.peer_addr, request, limit).await {
            Ok(PlacementResponseBody::Consistency(response)) => *response,
            Ok(_) => ConsistencyResponse::default(),
            Err(error) => {
                BackgroundTask::ConsistencyCheck.retries(error);
                ConsistencyResponse::default()
            }
        }
    }
}

impl CheckedVoter {
    fn request(&self, step: Step, index: u64) -> ConsistencyRequest {
        ConsistencyRequest {
            step: step.into(),
            group: self.group,
            replica: self.replica,
            index,
            ..ConsistencyRequest::default()
        }
    }
}

/// Logs and counts a result.
fn report(check: &ConsistencyCheck) {
    let result = check.result();
    let (group, index, detail) = (check.group, check.index, &check.detail);
    match check.outcome() {
        Outcome::Consistent if !detail.is_empty() => {
            tracing::warn!(
                group,
                index,
                detail,
                "only the comparison of replicas passed"
            );
        }
        Outcome::Consistent => tracing::info!(group, index, "consistency check passed"),
        Outcome::Incomplete => {
            tracing::warn!(group, index, detail, "consistency check is incomplete")
        }
        Outcome::Quarantined | Outcome::Mismatch => {
            tracing::error!(group, index, result, detail, "consistency check failed");
        }
    }
    metrics::counter!(CHECKS, "result" => result).increment(1);
}
