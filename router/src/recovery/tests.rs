//! Plans for surveys of a cluster with five nodes.

mod relations;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_api::recovery::{
    DataSurvey, DoubtfulReplica, GroupMember, NodeSurvey, PartnerCommits, RecoveryStep,
    ReplicaSurvey, VoterSet,
};
use caucus_ring::{
    ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, Node, NodeId,
    PendingChanges, Replica, ReplicaId, ReplicaRole, Roles, Rules, SplitDirectory, SplitMode,
    SplitRange, Splits, Vnode, VnodeMove, VnodeRanges, VnodeSet,
};

use super::discovery::discover;
use super::plan::{plan, plan_after_fence};
use super::survey::ClusterSurvey;
use super::{RecoveryError, RecoveryReport};

/// The nodes of groups 0 to 3. Data group `g` owns the vnodes whose number modulo 3 is `g - 1`.
const NODES: [[u32; 3]; 4] = [[1, 2, 3], [1, 2, 3], [1, 2, 4], [3, 4, 5]];
const VNODES: u16 = 9;

fn member(group: u32, node: u32) -> GroupMember {
    let replica = u64::from(10 * group + node);
    GroupMember {
        group,
        replica,
        node,
    }
}

fn content() -> MapContent {
    let group = |id: u32| Group {
        id: GroupId(id),
        state: GroupState::Active,
        replicas: Vec::from(NODES[id as usize].map(|node| Replica {
            id: ReplicaId(member(id, node).replica),
            node: NodeId(node),
            role: ReplicaRole::Voter,
        })),
    };
    let node = |id| Node {
        id: NodeId(id),
        peer_address: format!("host{id}:1"),
        client_address: format!("host{id}:2"),
        zone: String::new(),
        roles: Roles::ALL,
    };
    MapContent {
        epoch: Epoch(1),
        cluster_id: ClusterId::default(),
        vnodes: VNODES.into(),
        rules: Rules::default(),
        nodes: (1..=5).map(node).collect(),
        groups: (1..=3).map(group).collect(),
        placement: group(0),
        owners: (0..VNODES)
            .map(|it| GroupId(u32::from(it % 3 + 1)))
            .collect(),
        splits: Splits::default(),
        pending: PendingChanges::default(),
    }
}

fn owned(group: u32) -> VnodeRanges {
    let vnodes = (0..VNODES).filter(|it| u32::from(it % 3 + 1) == group);
    vnodes.map(Vnode).collect::<VnodeSet>().into()
}

fn survey_of(content: MapContent, living: &[u32]) -> ClusterSurvey {
    let replica = |group: u32, node| ReplicaSurvey {
        member: member(group, node),
        last_term: 1,
        last_index: 10,
        applied: 10,
        voters: vec![VoterSet {
            members: NODES[group as usize].map(|node| member(group, node)).into(),
        }],
        data: (group > 0).then(|| DataSurvey {
            resolved: 100,
            owned: owned(group).to_packed().into(),
            ..DataSurvey::default()
        }),
        ..ReplicaSurvey::default()
    };
    let node = |id: &u32| {
        let groups = (0..4).filter(|group| NODES[*group as usize].contains(id));
        let replicas = groups.map(|group| replica(group, *id)).collect();
        (
            *id,
            NodeSurvey {
                replicas,
                ..NodeSurvey::default()
            },
        )
    };
    ClusterSurvey {
        map: Arc::new(ClusterMap::new(content).unwrap()),
        nodes: living.iter().map(node).collect(),
    }
}

fn replica_of(survey: &mut ClusterSurvey, group: u32, node: u32) -> &mut ReplicaSurvey {
    let mut replicas = survey.nodes.get_mut(&node).unwrap().replicas.iter_mut();
    replicas.find(|it| it.member.group == group).unwrap()
}

fn data_of(survey: &mut ClusterSurvey, group: u32, node: u32) -> &mut DataSurvey {
    replica_of(survey, group, node).data.as_mut().unwrap()
}

fn report(survey: &ClusterSurvey, named: &[u32]) -> Result<RecoveryReport, RecoveryError> {
    Ok(plan(survey, &named.iter().copied().collect())?.report(survey))
}

#[track_caller]
fn assert_refused(survey: &ClusterSurvey, named: &[u32], reason: &str) {
    let error = report(survey, named).unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn groups_without_a_quorum_continue_from_their_survivors() {
    let survey = survey_of(content(), &[3, 4, 5]);
    let all = report(&survey, &[]).unwrap();
    let groups = all
        .groups
        .iter()
        .map(|it| (it.group, it.node, it.complete_revision));
    assert!(groups.eq([(0, 3, None), (1, 3, Some(100)), (2, 4, Some(100))]));
    assert_eq!(
        (&all.lost_nodes, all.consistent_revision),
        (&BTreeSet::from([1, 2]), None)
    );
    assert_eq!(report(&survey, &[0, 1, 2]), Ok(all));
    assert_eq!(report(&survey, &[0]).unwrap().groups.len(), 1);
    assert_refused(
        &survey,
        &[1],
        "groups 0, 1, 2 have no quorum and must be recovered together",
    );
}

#[test]
fn unnecessary_or_impossible_recovery_is_refused() {
    assert_refused(
        &survey_of(content(), &[2, 3, 4, 5]),
        &[],
        "every group has a quorum",
    );
    assert_refused(
        &survey_of(content(), &[3, 4, 5]),
        &[3],
        "group 3 has a quorum",
    );
    assert_refused(&survey_of(content(), &[3, 4, 5]), &[4], "there is no group");
    assert_refused(
        &survey_of(content(), &[3, 5]),
        &[],
        "group 2 has no surviving replica",
    );
    let mut survey = survey_of(content(), &[3, 4, 5]);
    replica_of(&mut survey, 1, 3).leader = 1;
    assert_refused(
        &survey,
        &[],
        "node 1 does not respond to this node, but still leads group 1",
    );
}

#[test]
fn stopped_replicas_that_could_form_a_quorum_prevent_a_recovery() {
    let mut survey = survey_of(content(), &[1, 2, 3, 4, 5]);
    for node in [4, 5] {
        let replicas = &mut survey.nodes.get_mut(&node).unwrap().replicas;
        replicas.retain(|it| it.member.group != 3);
    }
    assert_refused(&survey, &[3], "a quorum of stopped replicas");
    survey.nodes.remove(&5);
    assert_eq!(report(&survey, &[3]).unwrap().groups[0].node, 3);
}

#[test]
fn starting_node_allows_only_the_recovery_of_the_placement_group() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    let starting = survey.nodes.get_mut(&4).unwrap();
    (starting.is_starting, starting.replicas) = (true, Vec::new());
    assert_refused(&survey, &[], "recover group 0 first");
    assert!(report(&survey, &[0]).is_ok());
}

#[test]
fn placement_replica_survives_with_an_unapplied_log() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    replica_of(&mut survey, 0, 3).applied = 0;
    assert!(report(&survey, &[0]).is_ok());
    replica_of(&mut survey, 0, 3).last_index = 0;
    assert_refused(&survey, &[0], "no surviving replica");
}

#[test]
fn data_replica_survives_with_an_unapplied_log() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    let replica = replica_of(&mut survey, 1, 3);
    (replica.applied, replica.data) = (0, None);
    let planned = report(&survey, &[]).unwrap();
    assert_eq!(planned.groups[1].complete_revision, Some(0));
    assert_eq!(planned.consistent_revision, Some(0));
    replica_of(&mut survey, 1, 3).applied = 10;
    assert_refused(&survey, &[], "group 1 has no surviving replica");
}

#[test]
fn new_group_that_has_lost_its_only_candidate_is_recovered() {
    let mut content = content();
    content.groups[2].state = GroupState::Bootstrapping;
    for owner in content.owners.iter_mut().filter(|it| it.0 == 3) {
        *owner = GroupId(1);
    }
    let mut survey = survey_of(content, &[1, 2, 4, 5]);
    for node in [4, 5] {
        *replica_of(&mut survey, 3, node) = ReplicaSurvey {
            member: member(3, node),
            term: 1,
            ..ReplicaSurvey::default()
        };
    }
    assert_eq!(report(&survey, &[]).unwrap().groups[0].group, 3);
    // A replica that has not voted initializes the group itself.
    replica_of(&mut survey, 3, 4).term = 0;
    assert_refused(&survey, &[], "every group has a quorum");
}

#[test]
fn survivor_that_stops_after_its_choice_interrupts_the_recovery() {
    for group in [0, 1] {
        let mut survey = survey_of(content(), &[3, 4, 5]);
        let mut learner = replica_of(&mut survey, group, 3).clone();
        (learner.member, learner.last_index, learner.applied) = (member(group, 5), 9, 9);
        survey.nodes.get_mut(&5).unwrap().replicas.push(learner);
        let (fenced, mut later) = (plan(&survey, &BTreeSet::new()).unwrap(), survey.clone());
        assert_eq!(fenced.check_survivors_run(&later), Ok(()));
        let replicas = &mut later.nodes.get_mut(&3).unwrap().replicas;
        replicas.retain(|it| it.member.group != group);
        assert_eq!(report(&later, &[]).unwrap().groups[group as usize].node, 5);
        let checked = fenced.check_survivors_run(&later);
        assert!(matches!(checked, Err(RecoveryError::Interrupted(_))));
    }
}

#[test]
fn later_recovery_supersedes_the_steps_and_surveys_of_an_earlier_one() {
    let mut first = survey_of(content(), &[3, 4, 5]);
    first.start_generation();
    let (mut second, lost) = (first.clone(), first.lost_nodes());
    assert_eq!(second.check_continues(&first, &lost), Ok(()));
    second.start_generation();
    assert!(second.check_continues(&first, &lost).is_err());
    let step = first.request(3, RecoveryStep::Accounts(0));
    assert!(step.lineage.is_some());
    assert!(!step.is_superseded_by(first.generation().as_ref()));
    assert!(step.is_superseded_by(second.generation().as_ref()));
}

#[test]
fn only_a_resumed_data_group_interrupts_a_fenced_recovery() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    let confirmed = BTreeSet::from([0, 1, 2]);
    let interrupted = RecoveryError::Interrupted("group 1 has regained its quorum".to_owned());
    for (group, expected) in [(0, Ok(2)), (1, Err(interrupted))] {
        let members = vec![member(group, 3)];
        replica_of(&mut survey, group, 3).voters = vec![VoterSet { members }];
        let planned = plan_after_fence(&survey, &confirmed);
        assert_eq!(planned.map(|it| it.survivors.len()), expected);
    }
}

#[test]
fn later_term_beats_a_longer_log() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    replica_of(&mut survey, 3, 3).last_index = 99;
    replica_of(&mut survey, 3, 4).last_term = 2;
    assert_eq!(survey.best(GroupId(3)).unwrap().member.node, 4);
}

#[test]
fn transactions_that_a_survivor_lacks_are_reported() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    let shared = |group, commits: &[(u64, u64)]| PartnerCommits {
        group,
        known_above: 0,
        commits: commits.iter().copied().collect(),
    };
    // Group 1 has applied attempts 80 and 101, has prepared 103, and lacks 105.
    data_of(&mut survey, 3, 5).partners =
        vec![shared(1, &[(80, 81), (101, 102), (103, 104), (105, 106)])];
    let own = data_of(&mut survey, 1, 3);
    (own.partners, own.attempts) = (vec![shared(3, &[(101, 102)])], vec![103]);
    // Attempt 103 is certain to complete only while its coordinator stores the decision.
    assert_eq!(report(&survey, &[]).unwrap().consistent_revision, Some(103));
    data_of(&mut survey, 3, 5).attempts = vec![103];
    let found = report(&survey, &[]).unwrap();
    assert_eq!(
        (found.partial_transactions, found.consistent_revision),
        (vec![106], Some(105))
    );
    data_of(&mut survey, 3, 5).partners[0].known_above = 101;
    assert_eq!(report(&survey, &[]).unwrap().consistent_revision, Some(100));
}

#[test]
fn unapplied_log_of_a_partner_may_hide_partial_transactions() {
    let consistent = |it: &ClusterSurvey| report(it, &[]).unwrap().consistent_revision;
    let mut survey = survey_of(content(), &[3, 4, 5]);
    let leader = replica_of(&mut survey, 3, 5);
    (leader.leader, leader.last_index) = (5, 11);
    assert_eq!(consistent(&survey), None);
    data_of(&mut survey, 1, 3).resolved = 90;
    replica_of(&mut survey, 2, 4).applied = 5;
    assert_eq!(consistent(&survey), Some(90));
}

#[test]
fn malformed_list_of_vnodes_is_refused() {
    let mut survey = survey_of(content(), &[3, 4, 5]);
    data_of(&mut survey, 1, 3).frozen.insert(1, vec![0xff]);
    assert_refused(&survey, &[], "malformed list");
}

#[test]
fn survivor_that_missed_a_move_is_refused() {
    let mut moved = content();
    moved.owners[0] = GroupId(3);
    assert_refused(
        &survey_of(moved, &[3, 4, 5]),
        &[],
        "group 1 and the cluster map disagree",
    );
}

/// Returns the keys of vnode 0 from `/a/m` to the end of their directory.
fn upper_range() -> VnodeRanges {
    VnodeRanges::range(Vnode(0), b"/a/m", b"/a0")
}

#[test]
fn survivor_that_missed_a_split_or_a_merge_is_refused() {
    let mut split = content();
    split.splits.directories.push(SplitDirectory {
        prefix: b"/a/".to_vec(),
        vnode: Vnode(0),
        mode: SplitMode::Manual,
        ranges: vec![SplitRange {
            start: b"/a/m".to_vec(),
            group: GroupId(3),
        }],
        target: None,
    });
    let mut survey = survey_of(split, &[3, 4, 5]);
    let mut extended = owned(3);
    extended.union_with(&upper_range());
    for node in [3, 4, 5] {
        data_of(&mut survey, 3, node).owned = extended.to_packed().into();
    }
    assert_refused(&survey, &[], "group 1 and the cluster map disagree");
    data_of(&mut survey, 1, 3).owned = owned(1).difference(&upper_range()).to_packed().into();
    assert!(report(&survey, &[]).is_ok());
    survey.map = Arc::new(ClusterMap::new(content()).unwrap());
    assert_refused(&survey, &[], "group 1 and the cluster map disagree");
}

#[test]
fn move_with_a_frozen_source_is_flipped() {
    for vnodes in [VnodeRanges::from(VnodeSet::single(Vnode(0))), upper_range()] {
        let mut moving = content();
        let known = VnodeMove {
            from: GroupId(1),
            to: GroupId(3),
            vnodes: vnodes.clone(),
            is_flipped: false,
        };
        moving.pending.moves.insert(7, known);
        let mut survey = survey_of(moving, &[3, 4, 5]);
        let flipped = plan(&survey, &BTreeSet::new()).unwrap().flipped_moves;
        assert!(flipped.is_empty());
        let source = data_of(&mut survey, 1, 3);
        source.owned = owned(1).difference(&vnodes).to_packed().into();
        source.frozen = BTreeMap::from([(7, vnodes.to_packed())]);
        assert_eq!(plan(&survey, &BTreeSet::new()).unwrap().flipped_moves, [7]);
    }
}

/// Node 5 has moved and is known to node 3. Node 6 has joined and is known to node 5. Node 7 is not a member.
#[test]
fn survey_follows_announcements_beyond_a_stale_map() {
    let mut newer = content();
    let joined = Node {
        id: NodeId(6),
        peer_address: "host6:1".to_owned(),
        ..newer.nodes[0].clone()
    };
    newer.nodes.push(joined);
    newer.epoch = Epoch(2);
    let newer = ClusterMap::new(newer).unwrap();
    let respond = |node: u32, addr: &str| {
        let (next, at) = match (node, addr) {
            (3, "own:1") => (5, "moved:1"),
            (5, "moved:1") => (6, "host6:1"),
            (6, "host6:1") | (7, "host7:1") => (7, "host7:1"),
            _ => return None,
        };
        let map = if node == 6 {
            newer.encode()
        } else {
            Vec::new()
        };
        Some(NodeSurvey {
            map: map.into(),
            addresses: [(next, at.to_owned())].into(),
            ..NodeSurvey::default()
        })
    };
    let inspect = |node, addr: String, _| std::future::ready(respond(node, &addr));
    let (stale, own) = (survey_of(content(), &[]).map, vec![(3, "own:1".to_owned())]);
    let survey = futures::executor::block_on(discover(stale, own, &BTreeSet::new(), inspect));
    assert_eq!(survey.map.epoch(), Epoch(2));
    assert_eq!(survey.lost_nodes(), BTreeSet::from([1, 2, 4, 7]));
    assert_eq!(survey.address(5).unwrap(), "moved:1");
}

#[test]
fn address_that_is_announced_during_the_wait_gets_another_survey() {
    let first = survey_of(content(), &[3, 4]);
    let mut second = first.clone();
    let announced = [(1, "host1:1"), (4, "other:1"), (5, "moved:1")];
    second.nodes.get_mut(&3).unwrap().addresses =
        announced.map(|it| (it.0, it.1.to_owned())).into();
    assert_eq!(second.announced_since(&first), BTreeSet::from([5]));
    assert!(second.announced_since(&second).is_empty());
}

#[test]
fn a_recovery_continues_the_generation_that_one_node_has_prepared() {
    let mut survey = survey_of(content(), &[3, 4]);
    let first = survey.next_generation().unwrap();
    assert_eq!(first.generation(), 1);
    survey.nodes.get_mut(&4).unwrap().lineage = Some(first);
    assert_eq!(survey.next_generation().unwrap().generation(), 2);
}

#[test]
fn replicas_that_may_be_better_are_set_aside() {
    let set_aside = |change: fn(&mut ClusterSurvey)| {
        let mut survey = survey_of(content(), &[3, 4, 5]);
        let mut learner = replica_of(&mut survey, 1, 3).clone();
        (learner.member, learner.last_index, learner.applied) = (member(1, 5), 9, 9);
        survey.nodes.get_mut(&5).unwrap().replicas.push(learner);
        change(&mut survey);
        let found = report(&survey, &[]).unwrap().set_aside;
        Vec::from_iter(found.iter().map(|it| (it.member.node, it.reason)))
    };
    fn doubt(survey: &mut ClusterSurvey, node: u32, is_disputed: bool) {
        // Group 3 has a quorum, which rebuilds its replica as usual.
        let doubtful = [1, 3].map(|group| DoubtfulReplica {
            member: member(group, node),
            term: 1,
            is_disputed,
        });
        survey.nodes.get_mut(&node).unwrap().doubtful = doubtful.into();
    }
    assert!(set_aside(|_| ()).is_empty());
    assert_eq!(set_aside(|it| doubt(it, 4, false)), [(4, "stopped")]);
    assert_eq!(set_aside(|it| doubt(it, 3, true)), [(5, "disputed")]);
    let sealed = set_aside(|it| replica_of(it, 1, 3).last_term = 1_000_002);
    assert_eq!(sealed, [(5, "possibly_newer")]);
}
