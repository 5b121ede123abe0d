//! Decides which groups need a recovery and from which replicas they continue. The module does no I/O.

use std::collections::BTreeSet;

use caucus_api::recovery::{GroupMember, ReplicaSurvey};
use caucus_ring::{Group, GroupId};

use super::survey::ClusterSurvey;
use super::{
    RecoveredGroup, RecoveryError, RecoveryReport, SetAsideReplica, ownership, transactions,
};

/// A recovery that is possible in the surveyed state.
#[derive(Debug)]
pub(super) struct RecoveryPlan<'a> {
    pub(super) survey: &'a ClusterSurvey,
    /// The best replica of each group, in group order.
    pub(super) survivors: Vec<&'a ReplicaSurvey>,
    /// The vnode moves that a recovered catalog must treat as flipped.
    pub(super) flipped_moves: Vec<u64>,
}

/// Plans the recovery of the `named` groups, or of all groups without a quorum if none is named.
pub(super) fn plan<'a>(
    survey: &'a ClusterSurvey,
    named: &BTreeSet<u32>,
) -> Result<RecoveryPlan<'a>, RecoveryError> {
    let map = &survey.map;
    if let Some(unknown) = named.iter().find(|id| map.group(GroupId(**id)).is_none()) {
        return Err(RecoveryError::UnknownGroup(*unknown));
    }
    check_settled(survey, named)?;
    let groups = [map.placement()].into_iter().chain(map.groups());
    let broken: Vec<&Group> = groups.filter(|group| !has_quorum(survey, group)).collect();
    let chosen = choose(&broken, named)?;
    let survivors = chosen.iter().map(|group| survivor(survey, group));
    let survivors = survivors.collect::<Result<Vec<_>, _>>()?;
    let ids = chosen.iter().map(|group| group.id).collect();
    Ok(RecoveryPlan {
        survey,
        survivors,
        flipped_moves: ownership::check(survey, &ids)?,
    })
}

/// Plans the recovery of the `confirmed` groups again. A superseded recovery may have resumed some of them before the fence.
pub(super) fn plan_after_fence<'a>(
    survey: &'a ClusterSurvey,
    confirmed: &BTreeSet<u32>,
) -> Result<RecoveryPlan<'a>, RecoveryError> {
    let has_resumed = |id: u32| {
        let group = survey.map.group(GroupId(id));
        group.is_some_and(|group| has_quorum(survey, group))
    };
    let mut named = confirmed.clone();
    // The report of the loss depends only on the data groups.
    if named.len() > 1 && has_resumed(GroupId::PLACEMENT.0) {
        named.remove(&GroupId::PLACEMENT.0);
    }
    if let Some(id) = named.iter().find(|id| has_resumed(**id)) {
        let why = format!("group {id} has regained its quorum");
        return Err(RecoveryError::Interrupted(why));
    }
    plan(survey, &named).map_err(after_fence)
}

/// Corrects the remedy of a refusal that only the sealed logs have revealed.
fn after_fence(error: RecoveryError) -> RecoveryError {
    match error {
        RecoveryError::Refused(why) => RecoveryError::Refused(format!(
            "{why}; the lost nodes are already fenced and cannot be started, but `caucus recover` can still read their data \
             directories"
        )),
        error => error,
    }
}

/// Returns the refusal for a cluster in which every group has a quorum.
pub(super) fn unnecessary() -> RecoveryError {
    RecoveryError::Refused("every group has a quorum and needs no recovery".to_owned())
}

/// Whether a settled survey shows no group to recover.
pub(super) fn has_all_quorums(survey: &ClusterSurvey) -> bool {
    plan(survey, &BTreeSet::new()).is_err_and(|error| error == unnecessary())
}

/// Rejects a survey that may not show which replicas are really lost.
fn check_settled(survey: &ClusterSurvey, named: &BTreeSet<u32>) -> Result<(), RecoveryError> {
    let mut replicas = survey.nodes.values().flat_map(|node| &node.replicas);
    let is_led_by_absent =
        |it: &&ReplicaSurvey| it.leader != 0 && !survey.nodes.contains_key(&it.leader);
    if let Some(follower) = replicas.find(is_led_by_absent) {
        return Err(RecoveryError::Unsettled(format!(
            "node {} does not respond to this node, but still leads group {}; check the network, or stop that node",
            follower.leader, follower.member.group
        )));
    }
    let is_shard = |id: u32| survey.map.node(id.into()).is_some_and(|it| it.roles.shard);
    let mut nodes = survey.nodes.iter();
    match nodes.find(|(id, node)| node.is_starting && is_shard(**id)) {
        Some((id, _)) if !named.iter().eq([&GroupId::PLACEMENT.0]) => {
            Err(RecoveryError::Unsettled(format!(
                "node {id} has not started its data replicas yet; if the placement group has no quorum, recover group 0 first"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the replicas that satisfy `counts` are a quorum, by the membership of the group's best replica.
fn is_quorum(survey: &ClusterSurvey, group: &Group, counts: impl Fn(u64, u32) -> bool) -> bool {
    let is_majority = |voters: Vec<(u64, u32)>| {
        2 * voters.iter().filter(|it| counts(it.0, it.1)).count() > voters.len()
    };
    match survey.best(group.id).filter(|best| !best.voters.is_empty()) {
        Some(best) => best
            .voters
            .iter()
            .all(|set| is_majority(set.members.iter().map(|it| (it.replica, it.node)).collect())),
        None => {
            let voters = group.replicas.iter().filter(|it| it.role.votes());
            is_majority(voters.map(|it| (it.id.0, it.node.0)).collect())
        }
    }
}

/// Whether a new group has lost its first candidate after the vote. The other replicas know no membership, so they cannot
/// campaign, and their votes prevent them from initializing the group.
fn lacks_candidate(survey: &ClusterSurvey, group: &Group) -> bool {
    let running = || survey.replicas(group.id);
    let runs = |replica: u64| running().any(|it| it.member.replica == replica);
    let mut assigned = group.replicas.iter();
    !group.state.can_serve()
        && running().all(|it| it.voters.is_empty() && it.term > 0)
        && assigned.all(|it| runs(it.id.0) || !survey.nodes.contains_key(&it.node.0))
}

/// Whether a group has a leader, or can elect one.
fn has_quorum(survey: &ClusterSurvey, group: &Group) -> bool {
    let runs = |replica, _| {
        survey
            .replicas(group.id)
            .any(|it| it.member.replica == replica)
    };
    let responds = |_, node| survey.nodes.contains_key(&node);
    // A leader needs a moment to notice that its followers are gone.
    let is_led = survey.leader(group.id).is_some() && is_quorum(survey, group, responds);
    is_led || (is_quorum(survey, group, runs) && !lacks_candidate(survey, group))
}

/// Selects the groups to recover. Data groups are recovered together, because a transaction that is incomplete in one
/// of them may be visible only in another.
fn choose<'g>(
    broken: &[&'g Group],
    named: &BTreeSet<u32>,
) -> Result<Vec<&'g Group>, RecoveryError> {
    let ids: BTreeSet<u32> = broken.iter().map(|group| group.id.0).collect();
    let refused = |why: String| Err(RecoveryError::Refused(why));
    if let Some(id) = named.difference(&ids).next() {
        return refused(format!("group {id} has a quorum and needs no recovery"));
    }
    if ids.is_empty() {
        return Err(unnecessary());
    }
    if named.is_empty() || *named == ids {
        return Ok(broken.to_vec());
    }
    if named.iter().eq([&GroupId::PLACEMENT.0]) {
        return Ok(broken[..1].to_vec());
    }
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    refused(format!(
        "groups {} have no quorum and must be recovered together: name all of them, or use --all",
        ids.join(", ")
    ))
}

fn survivor<'a>(
    survey: &'a ClusterSurvey,
    group: &Group,
) -> Result<&'a ReplicaSurvey, RecoveryError> {
    let id = group.id;
    // After a power loss, a replica may have applied nothing of its log. A data replica applies it when it is sealed.
    let has_state = |best: &&ReplicaSurvey| match id {
        GroupId::PLACEMENT => best.last_index > 0,
        _ => best.data.is_some() || best.applied < best.last_index || !group.state.can_serve(),
    };
    let Some(best) = survey.best(id).filter(has_state) else {
        return Err(RecoveryError::Refused(format!(
            "group {id} has no surviving replica: start one of its nodes, or restore a backup into a new cluster"
        )));
    };
    // Only nodes are fenced. Stopped replicas on running nodes could start again and elect a second leader.
    let may_return =
        |replica, node| replica != best.member.replica && survey.nodes.contains_key(&node);
    if is_quorum(survey, group, may_return) && !lacks_candidate(survey, group) {
        return Err(RecoveryError::Refused(format!(
            "group {id} has a quorum of stopped replicas on running nodes: repair them, or stop those nodes to declare them lost"
        )));
    }
    Ok(best)
}

impl RecoveryPlan<'_> {
    /// Returns the surviving replica of the placement group, if the plan recovers that group.
    pub(super) fn placement(&self) -> Option<&ReplicaSurvey> {
        let first = self.survivors.first().copied();
        first.filter(|it| it.member.group == GroupId::PLACEMENT.0)
    }

    /// Returns the surviving replicas of data groups.
    pub(super) fn data_groups(&self) -> &[&ReplicaSurvey] {
        &self.survivors[usize::from(self.placement().is_some())..]
    }

    /// Whether every group has a quorum after this plan.
    pub(super) fn restores_all_quorums(&self) -> bool {
        let is_chosen = |id: GroupId| self.survivors.iter().any(|it| it.member.group == id.0);
        let mut groups = self.survey.map.groups().iter();
        groups.all(|group| is_chosen(group.id) || has_quorum(self.survey, group))
    }

    /// Fails if a survivor has stopped by a `later` survey. That replica is not protected, and the next best is not sealed.
    pub(super) fn check_survivors_run(&self, later: &ClusterSurvey) -> Result<(), RecoveryError> {
        for member in self.members() {
            let mut running = later.replicas(GroupId(member.group));
            if !running.any(|it| it.member == member) {
                return Err(RecoveryError::Interrupted(format!(
                    "the replica of group {} on node {} has stopped",
                    member.group, member.node
                )));
            }
        }
        Ok(())
    }

    pub(super) fn members(&self) -> Vec<GroupMember> {
        self.survivors.iter().map(|it| it.member).collect()
    }

    pub(super) fn set_aside(&self) -> Vec<SetAsideReplica> {
        let survivors = self.survivors.iter();
        survivors
            .flat_map(|it| self.survey.set_aside_for(it))
            .collect()
    }

    /// Describes what may be lost, given the state of the groups in `survey`.
    pub(super) fn report(&self, survey: &ClusterSurvey) -> RecoveryReport {
        let describe = |survivor: &&ReplicaSurvey| {
            let id = GroupId(survivor.member.group);
            let resolved = survey.data(id).map_or(0, |data| data.resolved);
            RecoveredGroup {
                group: id.0,
                node: survivor.member.node,
                replica: survivor.member.replica,
                complete_revision: (id != GroupId::PLACEMENT).then_some(resolved),
            }
        };
        let data_groups = self.data_groups().iter();
        let recovered: Vec<GroupId> = data_groups.map(|it| GroupId(it.member.group)).collect();
        let (partial_transactions, consistent_revision) = transactions::partial(survey, &recovered);
        RecoveryReport {
            lost_nodes: self.survey.lost_nodes(),
            groups: self.survivors.iter().map(describe).collect(),
            set_aside: self.set_aside(),
            partial_transactions,
            consistent_revision,
            disagreements: Vec::new(),
        }
    }
}
