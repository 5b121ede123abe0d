//! Tests the planner against a real catalog.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{
    ClusterId, FormatLevel, GroupId, NodeId, Replica, ReplicaId, ReplicaRole, Ring, Roles,
};

use super::*;
use crate::catalog::{
    Catalog, ChangeId, ClusterSettings, Command, CommandOutput, InitCluster, MoveStep,
    RegisterNode, StorageUuid,
};
use crate::scheduler::tests::{healthy, next_of};
use crate::scheduler::{self, Policy, Timers};

/// Returns the scheduler's next command on vnodes.
fn rebalance(
    catalog: &Catalog,
    limits: PlannerLimits,
    weights: &Weights,
    is_due: bool,
) -> Option<Command> {
    let mut health = healthy(catalog, weights);
    if !is_due {
        health.timers = Timers::default();
    }
    let policies = [
        Policy::FillGroups,
        Policy::EmptyGroup,
        Policy::PlannedMoves,
        Policy::Balance,
    ];
    next_of(&policies, catalog, &health, limits)
}

/// Returns the scheduler's next move of a replica.
fn move_replica(catalog: &Catalog) -> Option<Command> {
    let health = healthy(catalog, &Weights::default());
    next_of(
        &[Policy::Replicas],
        catalog,
        &health,
        PlannerLimits::default(),
    )
}

fn forecast(catalog: &Catalog, weights: &Weights) -> scheduler::Forecast {
    scheduler::forecast(
        catalog,
        &healthy(catalog, weights),
        PlannerLimits::default(),
    )
}

/// Returns a new cluster at the latest format level, without groups.
pub(crate) fn catalog(vnodes: u32, groups_wanted: u32, nodes: &[(Roles, &str)]) -> Catalog {
    let mut catalog = Catalog::new();
    let settings = ClusterSettings {
        cluster_id: ClusterId([1; 16]),
        vnodes,
        groups_wanted,
        replication: 3,
        created_at_ms: 0,
    };
    let voter = Replica {
        id: ReplicaId(1),
        node: NodeId(1),
        role: ReplicaRole::Voter,
    };
    let init = InitCluster {
        settings,
        placement: vec![voter],
        rules: Vec::new(),
    };
    assert!(catalog.apply(Command::InitCluster(init)).response.is_ok());
    let raise = Command::RaiseLevel(FormatLevel::LATEST.number());
    assert!(catalog.apply(raise).response.is_ok());
    for (id, (roles, zone)) in (1..).zip(nodes) {
        let node = registered(id, *roles, zone);
        assert!(catalog.apply(node).response.is_ok());
    }
    catalog
}

pub(crate) fn registered(id: u32, roles: Roles, zone: &str) -> Command {
    Command::RegisterNode(RegisterNode {
        id: NodeId(id),
        storage: StorageUuid([id as u8; 16]),
        peer_address: "peer:1".to_owned(),
        client_address: "client:1".to_owned(),
        zone: zone.to_owned(),
        roles,
        level: FormatLevel::LATEST.number(),
    })
}

pub(crate) fn all(catalog: &Catalog) -> BTreeSet<NodeId> {
    catalog.nodes().map(|record| record.node.id).collect()
}

const ROUTER: Roles = Roles {
    router: true,
    shard: false,
    placement: false,
};

#[test]
fn catalog_accepts_the_initial_plan_and_arcs_are_balanced() {
    for (nodes, groups) in [(1, 1), (2, 3), (3, 6), (5, 10), (32, 64)] {
        let mut catalog = catalog(4096, groups, &vec![(Roles::ALL, ""); nodes]);
        let plan = initial(&catalog, &all(&catalog)).unwrap();
        assert_eq!(plan, initial(&catalog, &all(&catalog)).unwrap());
        assert_eq!(
            plan.iter().flat_map(|it| &it.replicas).count(),
            groups as usize * nodes.min(3)
        );
        catalog.apply(Command::CreateGroups(plan)).response.unwrap();
        assert_eq!(catalog.check(), Ok(()));

        let ring = Ring::new(4096).unwrap();
        let mut arcs = vec![0_u128; groups as usize];
        for (owner, arc) in catalog.owners().iter().zip(ring.arcs()) {
            arcs[owner.0 as usize - 1] += u128::from(*arc);
        }
        let mean = (1_u128 << 64) / u128::from(groups);
        assert!(arcs.iter().all(|arc| *arc <= mean + mean / 20), "{arcs:?}");
        assert_eq!(
            initial(&catalog, &all(&catalog)),
            Err(PlanningError::GroupsExist)
        );
    }
}

#[test]
fn only_usable_shards_get_replicas() {
    let nodes = [
        (Roles::ALL, ""),
        (ROUTER, ""),
        (Roles::ALL, ""),
        (Roles::ALL, ""),
    ];
    let catalog = catalog(64, 0, &nodes);
    let groups = initial(&catalog, &BTreeSet::from([1, 2, 3].map(NodeId))).unwrap();
    // Two groups per usable shard node.
    assert_eq!(groups.len(), 4);
    for group in &groups {
        let mut nodes: Vec<u32> = group.replicas.iter().map(|r| r.node.0).collect();
        nodes.sort_unstable();
        assert_eq!(nodes, [1, 3]);
    }
    let leaders = groups
        .iter()
        .filter(|group| group.replicas[0].node == NodeId(1));
    assert_eq!(leaders.count(), 2);
    assert_eq!(
        initial(&catalog, &BTreeSet::from([NodeId(2)])),
        Err(PlanningError::NoShardNode)
    );
    assert_eq!(
        initial(&Catalog::new(), &BTreeSet::new()),
        Err(PlanningError::NotInitialized)
    );
}

#[test]
fn replica_ids_continue_after_the_placement_group() {
    let catalog = catalog(
        64,
        2,
        &[(Roles::ALL, "a"), (Roles::ALL, "b"), (Roles::ALL, "a")],
    );
    let groups = initial(&catalog, &all(&catalog)).unwrap();
    let ids: Vec<u64> = groups
        .iter()
        .flat_map(|g| &g.replicas)
        .map(|r| r.id.0)
        .collect();
    assert_eq!(ids, [2, 3, 4, 5, 6, 7]);
    assert_eq!(groups[0].id, GroupId(1));
}

/// Returns weights without any load, based on arc length alone.
fn arcs_alone() -> Weights {
    Weights::new(&Ring::new(4096).unwrap(), &BTreeMap::new(), &[], 1)
}

/// Returns a catalog with active groups.
pub(crate) fn serving(vnodes: u32, groups: u32) -> Catalog {
    let mut catalog = catalog(vnodes, groups, &[(Roles::ALL, ""); 3]);
    let create = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    let activations = (1..=groups).map(GroupId).map(Command::ActivateGroup);
    for command in std::iter::once(create).chain(activations) {
        assert!(catalog.apply(command).response.is_ok());
    }
    catalog
}

/// Starts a move with the command, and finishes it.
pub(crate) fn complete_move(catalog: &mut Catalog, command: Command) {
    let response = catalog.apply(command).response;
    let Ok(CommandOutput::Moving(number)) = response else {
        panic!("{response:?}");
    };
    for step in [MoveStep::Flip, MoveStep::End] {
        assert!(
            catalog
                .apply(Command::StepMove(number, step))
                .response
                .is_ok()
        );
    }
}

/// Executes the planner's steps until there are none. Returns the moved vnodes, once per move.
fn settle(catalog: &mut Catalog, weights: &Weights) -> Vec<caucus_ring::Vnode> {
    let mut moved = Vec::new();
    while let Some(command) = rebalance(catalog, PlannerLimits::default(), weights, true) {
        if let Command::Plan(_) = command {
            assert!(catalog.apply(command).response.is_ok());
            continue;
        }
        let Command::BeginMove(begin) = &command else {
            panic!("{command:?}");
        };
        moved.extend(begin.vnodes.iter());
        complete_move(catalog, command);
        assert!(moved.len() <= 3 * 4096, "rebalancing does not converge");
    }
    moved
}

/// Returns the total arc length of each group.
fn arcs(catalog: &Catalog, ring: &Ring) -> Vec<u128> {
    let groups = catalog.groups().map(|group| {
        let owners = catalog.owners().iter().zip(ring.arcs());
        let own = owners.filter(|(owner, _)| **owner == group.id);
        own.map(|(_, arc)| u128::from(*arc)).sum()
    });
    groups.collect()
}

fn length(ring: &Ring, vnode: caucus_ring::Vnode) -> u128 {
    u128::from(ring.arc(vnode).unwrap())
}

#[test]
fn new_groups_get_their_share_and_no_vnode_moves_twice() {
    let mut catalog = catalog(4096, 3, &[(Roles::ALL, ""); 3]);
    let ring = Ring::new(4096).unwrap();
    let first = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    let more = |catalog: &mut Catalog, command| {
        assert!(catalog.apply(command).response.is_ok());
        let groups: Vec<GroupId> = catalog.groups().map(|group| group.id).collect();
        for group in groups {
            assert!(
                catalog
                    .apply(Command::ActivateGroup(group))
                    .response
                    .is_ok()
            );
        }
    };
    more(&mut catalog, first);
    assert_eq!(
        rebalance(&catalog, PlannerLimits::default(), &arcs_alone(), true),
        None,
        "the groups are balanced"
    );
    for count in [1, 8] {
        let others = arcs(&catalog, &ring).len() as u128;
        let command =
            Command::CreateGroups(more_groups(&catalog, &all(&catalog), None, count).unwrap());
        more(&mut catalog, command);
        let planned = forecast(&catalog, &arcs_alone());
        assert_eq!(planned.waits_for, None);
        let planned = planned
            .steps
            .moves
            .iter()
            .flat_map(|moved| moved.vnodes.iter());
        let planned: u128 = planned.map(|vnode| length(&ring, vnode)).sum();
        let mut moved = settle(&mut catalog, &arcs_alone());
        let arc: u128 = moved.iter().map(|vnode| length(&ring, *vnode)).sum();
        assert!(
            planned.abs_diff(arc) * 10 <= arc,
            "forecast {planned}, moved {arc}"
        );
        let count = count as u128;
        let least = (1_u128 << 64) * count / (others + count);
        assert!(arc * 10 <= least * 11, "moved {arc}, minimum {least}");
        let all = moved.len();
        moved.sort_unstable();
        moved.dedup();
        assert_eq!(moved.len(), all);
        let shares = arcs(&catalog, &ring);
        let mean = (1_u128 << 64) / shares.len() as u128;
        let is_even = |share: &u128| share.abs_diff(mean) * 20 <= mean;
        assert!(shares.iter().all(is_even), "{shares:?}");
    }
    assert!(
        catalog
            .apply(Command::EmptyGroup(GroupId(4), true))
            .response
            .is_ok()
    );
    settle(&mut catalog, &arcs_alone());
    assert_eq!(arcs(&catalog, &ring)[3], 0);
    only_by_itself(&mut catalog);
}

/// Checks what a pause and the limits block, starting from twelve balanced groups.
fn only_by_itself(catalog: &mut Catalog) {
    let more = Command::CreateGroups(more_groups(catalog, &all(catalog), None, 1).unwrap());
    for command in [
        more,
        Command::Pause(true),
        Command::ActivateGroup(GroupId(13)),
    ] {
        assert!(catalog.apply(command).response.is_ok());
    }
    let weights = arcs_alone();
    assert_eq!(
        rebalance(catalog, PlannerLimits::default(), &weights, true),
        None,
        "a pause stops automatic moves"
    );
    let waits_for = forecast(catalog, &weights).waits_for.unwrap();
    assert!(waits_for.contains("caucus rebalance resume"), "{waits_for}");
    let emptied = Command::EmptyGroup(GroupId(5), true);
    assert!(catalog.apply(emptied).response.is_ok());
    assert_eq!(forecast(catalog, &weights).waits_for, None);
    assert!(rebalance(catalog, PlannerLimits::default(), &weights, false).is_some());
    let none = PlannerLimits {
        moves: 0,
        ..PlannerLimits::default()
    };
    assert_eq!(rebalance(catalog, none, &weights, true), None);
}

/// Returns a catalog with three active, balanced groups.
fn even_groups() -> Catalog {
    let mut catalog = catalog(4096, 3, &[(Roles::ALL, ""); 3]);
    let first = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    let begun = (1..=3).map(|group| Command::ActivateGroup(GroupId(group)));
    for command in std::iter::once(first).chain(begun) {
        assert!(catalog.apply(command).response.is_ok());
    }
    catalog
}

#[test]
fn busy_vnodes_weigh_more_and_an_oversized_vnode_stays() {
    let mut catalog = even_groups();
    let ring = Ring::new(4096).unwrap();
    let load = |writes| VnodeLoad {
        writes,
        ..VnodeLoad::default()
    };
    let of_first = ring
        .iter()
        .filter(|vnode| catalog.owners()[usize::from(vnode.0)] == GroupId(1));
    let of_first: Vec<caucus_ring::Vnode> = of_first.take(40).collect();
    let idle = of_first.iter().map(|vnode| (*vnode, load(1.0))).collect();
    let weights = Weights::new(&ring, &idle, &[], 3);
    assert_eq!(weights, arcs_alone(), "a low request rate is ignored");
    let busy = of_first.iter().map(|vnode| (*vnode, load(100.0))).collect();
    let weights = Weights::new(&ring, &busy, &[], 3);
    assert!(is_uneven(&catalog, &weights));
    assert_eq!(
        rebalance(&catalog, PlannerLimits::default(), &weights, false),
        None,
        "rebalancing is not due yet"
    );
    settle(&mut catalog, &weights);
    assert!(!is_uneven(&catalog, &weights));
    let stayed = of_first
        .iter()
        .filter(|vnode| catalog.owners()[usize::from(vnode.0)] == GroupId(1));
    assert!(
        (8..=20).contains(&stayed.count()),
        "the busy vnodes are spread over all groups"
    );

    let hot = of_first[0];
    let owner = catalog.owners()[usize::from(hot.0)];
    assert_eq!(heaviest(&catalog, &weights), None);
    let weights = Weights::new(&ring, &BTreeMap::from([(hot, load(9000.0))]), &[], 3);
    assert_eq!(heaviest(&catalog, &weights), Some(hot));
    let moved = settle(&mut catalog, &weights);
    assert!(!moved.contains(&hot) && !moved.is_empty());
    let left = catalog.owners().iter().filter(|group| **group == owner);
    assert!(
        left.count() < 600,
        "the hot vnode's group keeps fewer other vnodes"
    );
}

#[test]
fn restarted_node_regains_leadership() {
    let catalog = even_groups();
    let weights = arcs_alone();
    let leads = |nodes: [u32; 3]| (1..).map(GroupId).zip(nodes.map(NodeId)).collect();
    let next = |leaders| {
        lead(
            &catalog,
            &leaders,
            &all(&catalog),
            None,
            &weights,
            &BTreeSet::new(),
        )
        .pop()
    };
    assert_eq!(next(leads([2, 3, 1])), None);
    let (group, to) = next(leads([1, 1, 2])).unwrap();
    assert!(group <= GroupId(2) && to == NodeId(3));
    let without = BTreeSet::from([1, 2].map(NodeId));
    assert_eq!(
        lead(
            &catalog,
            &leads([1, 1, 2]),
            &without,
            None,
            &weights,
            &BTreeSet::new()
        ),
        []
    );
}

#[test]
fn replicas_move_to_new_nodes_and_keep_zone_diversity() {
    let zones = ["a", "b", "c", "a", "b", "c"].map(|zone| (Roles::ALL, zone));
    let mut catalog = catalog(64, 6, &zones[..3]);
    let first = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    assert!(catalog.apply(first).response.is_ok());
    for group in 1..=6 {
        let begun = Command::ActivateGroup(GroupId(group));
        assert!(catalog.apply(begun).response.is_ok());
    }
    assert_eq!(move_replica(&catalog), None);
    for (id, (roles, zone)) in (4..).zip(&zones[3..]) {
        let node = registered(id, *roles, zone);
        assert!(catalog.apply(node).response.is_ok());
    }
    let nodes = all(&catalog);
    let planned = forecast(&catalog, &Weights::default());
    let planned = planned.steps.replicas.iter();
    let planned = planned.filter(|it| it.group != GroupId::PLACEMENT).count();
    let mut moved = 0;
    while let Some(command) = move_replica(&catalog) {
        let Command::ChangeReplicas(change) = command else {
            panic!("{command:?}");
        };
        let response = catalog.apply(command).response;
        let Ok(CommandOutput::Changing(number)) = response else {
            panic!("{response:?}");
        };
        if let Some(Command::ChangeReplicas(next)) = move_replica(&catalog) {
            assert!(next.group != change.group && next.to != change.to);
        }
        let end = Command::EndReplicas(ChangeId {
            group: change.group,
            number,
        });
        assert!(catalog.apply(end).response.is_ok());
        moved += 1;
        assert!(moved <= 18, "replica balancing does not converge");
    }
    assert_eq!(moved, planned);
    for group in catalog.groups() {
        let zone = |replica: &caucus_ring::Replica| replica.node.0 % 3;
        let zones: BTreeSet<u32> = group.replicas.iter().map(zone).collect();
        assert_eq!(zones.len(), 3, "{group:?}");
    }
    let count = |node: &NodeId| {
        let groups = catalog.groups();
        groups
            .filter(|group| group.replica_on(*node).is_some())
            .count()
    };
    assert!(
        nodes
            .iter()
            .map(count)
            .all(|count| (2..=4).contains(&count))
    );
}

#[test]
fn blocked_changes_have_a_reason_and_a_remedy() {
    let mut catalog = catalog(64, 2, &[(Roles::ALL, ""); 3]);
    let first = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    let drain = Command::ChangeNode(NodeId(3), crate::catalog::NodeChange::Drain);
    for command in [
        first,
        Command::ActivateGroup(GroupId(1)),
        Command::ActivateGroup(GroupId(2)),
    ] {
        assert!(catalog.apply(command).response.is_ok());
    }
    assert_eq!(explain(&catalog, &all(&catalog)), []);
    for command in [registered(4, Roles::ALL, ""), drain, Command::Pause(true)] {
        assert!(catalog.apply(command).response.is_ok());
    }
    let nodes = BTreeSet::from([1, 2, 3].map(NodeId));
    let held = explain(&catalog, &nodes);
    let about = |what: &str| held.iter().find(|held| held.what.contains(what));
    assert!(about("automatic rebalancing").is_some_and(|held| held.remedy.contains("resume")));
    assert!(about("node 4").is_some_and(|held| held.why.contains("silent")));
    let health = scheduler::Health {
        usable: nodes,
        ..Default::default()
    };
    let waiting = crate::progress::explain(&catalog, &health);
    let stuck = waiting
        .iter()
        .find(|it| it.what.contains("the replicas of group 1"))
        .unwrap();
    assert!(stuck.why.contains("no node that is up"), "{stuck:?}");
}
