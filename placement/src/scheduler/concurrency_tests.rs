//! Tests the limits per node. The controller runs in *waves*: it starts all changes that it can, and those complete together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_ring::{FormatLevel, GroupId, NodeId, Ring, Roles};

use super::forecast::settled;
use super::policy::Condition;
use super::tests::{healthy, keep_group_count};
use super::{Action, Decision, Health, Policy, Timers, WaitReason, forecast, schedule};
use crate::catalog::{
    Catalog, ChangeId, ChangeReplicas, Command, NodeChange, PlanCommand, RegisterNode, ScaleGroups,
    StorageUuid,
};
use crate::controller::next_change;
use crate::planner::{self, PlannerLimits, Weights};
use crate::work::LoadTracker;

const VNODES: u32 = 1024;

/// A cluster whose node `n` is in zone `n % 3`.
#[derive(Clone)]
struct ZonedCluster {
    catalog: Catalog,
    health: Health,
    limits: PlannerLimits,
}

impl ZonedCluster {
    fn new(nodes: u32, groups: u32) -> ZonedCluster {
        let catalog = planner::tests::catalog(VNODES, groups, &[]);
        let weights = Weights::new(&Ring::new(VNODES).unwrap(), &BTreeMap::new(), &[], 1);
        let mut cluster = ZonedCluster {
            health: healthy(&catalog, &weights),
            catalog,
            limits: PlannerLimits::default(),
        };
        cluster.join(1..=nodes);
        let groups = planner::initial(&cluster.catalog, &cluster.health.usable).unwrap();
        cluster.apply(Command::CreateGroups(groups));
        cluster.catalog = settled(&cluster.catalog);
        cluster.converge();
        cluster
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply(command).response.unwrap();
    }

    fn join(&mut self, ids: impl Iterator<Item = u32>) {
        for id in ids {
            self.apply(Command::RegisterNode(RegisterNode {
                id: NodeId(id),
                storage: StorageUuid([id as u8; 16]),
                peer_address: format!("peer:{id}"),
                client_address: "client:1".to_owned(),
                zone: format!("zone-{}", id % 3),
                roles: Roles::ALL,
                level: FormatLevel::LATEST.number(),
            }));
            self.health.usable.insert(NodeId(id));
        }
    }

    fn set_dead(&mut self, is_dead: impl Fn(u32) -> bool) {
        let all = planner::tests::all(&self.catalog).into_iter();
        (self.health.dead, self.health.usable) = all.partition(|node| is_dead(node.0));
    }

    /// Starts all changes that can start, and returns their commands.
    fn start_wave(&mut self) -> Vec<Command> {
        let mut started = Vec::new();
        while let Some(command) = next_change(&self.catalog, &self.health, self.limits).0 {
            self.apply(command.clone());
            started.push(command);
        }
        started
    }

    /// Runs waves until the controller is idle.
    fn converge(&mut self) -> Vec<Vec<Command>> {
        let mut waves = Vec::new();
        loop {
            let wave = self.start_wave();
            if wave.is_empty() {
                return waves;
            }
            self.catalog = settled(&self.catalog);
            waves.push(wave);
            assert!(waves.len() < 500, "the controller does not converge");
        }
    }

    fn holds(&self) -> Vec<WaitReason> {
        let (_, decisions) = next_change(&self.catalog, &self.health, self.limits);
        decisions.iter().filter_map(|it| it.wait_reason).collect()
    }

    fn counts(&self) -> BTreeMap<NodeId, usize> {
        planner::replica_counts(&self.catalog, &self.catalog.pending())
    }

    /// Loses zone 0, and lets its nodes return after the repairs.
    fn with_returning_zone(mut self) -> ZonedCluster {
        self.set_dead(|node| node % 3 == 0);
        self.converge();
        self.set_dead(|_| false);
        self
    }
}

/// Returns the nodes that receive data replicas.
fn receivers(commands: &[Command]) -> Vec<NodeId> {
    let receiver = |command: &Command| {
        let Command::ChangeReplicas(change) = command else {
            return None;
        };
        change.to.filter(|_| change.group != GroupId::PLACEMENT)
    };
    commands.iter().filter_map(receiver).collect()
}

#[test]
fn a_zone_returns_in_as_many_waves_at_any_size_and_copies_each_group_once() {
    for nodes in [12, 48] {
        let mut cluster = ZonedCluster::new(nodes, 2 * nodes).with_returning_zone();
        let waves = cluster.converge();
        assert!(waves.len() <= 9, "{} waves for {nodes} nodes", waves.len());
        for wave in &waves {
            let all = receivers(wave);
            assert_eq!(BTreeSet::from_iter(&all).len(), all.len(), "{wave:?}");
        }
        let returned = receivers(&waves.concat());
        assert!(10 * returned.len() <= 22 * nodes as usize, "{returned:?}");
        let counts = cluster.counts();
        assert!((3..=nodes).step_by(3).all(|it| counts[&NodeId(it)] == 6));
    }
}

#[test]
fn the_repairs_of_a_lost_zone_use_all_nodes_and_those_of_a_node_stay_in_its_zone() {
    let cluster = ZonedCluster::new(24, 48);
    let mut zone = cluster.clone();
    zone.set_dead(|node| node % 3 == 0);
    assert!(receivers(&zone.start_wave()).len() >= 15);
    let mut node = cluster;
    node.set_dead(|node| node == 24);
    let started = receivers(&node.start_wave());
    assert!(started.len() >= 5 && started.iter().all(|it| it.0 % 3 == 0));
}

#[test]
fn a_repair_does_not_wait_for_a_leader_that_sends_a_replica_for_balancing() {
    let mut cluster = ZonedCluster::new(12, 24);
    let led = cluster.catalog.groups();
    let led = led.filter(|it| it.replica_on(NodeId(1)).is_some());
    cluster.health.leaders = led.map(|it| (it.id, NodeId(1))).collect();
    let groups = Vec::from_iter(cluster.health.leaders.keys().copied());
    cluster.join(13..=15);
    let change = |at: usize| ChangeReplicas {
        group: groups[at],
        to: Some(NodeId(13 + at as u32)),
        from: None,
    };
    let wait_reason = |cluster: &ZonedCluster, at, extra| {
        let (catalog, health) = (&cluster.catalog, &cluster.health);
        let slots = super::CopySlots::new(catalog, &catalog.pending(), health, cluster.limits);
        slots.change_hold(&change(at), extra)
    };
    let full = Some(WaitReason::NodeLimit(
        NodeId(1),
        "balance.replica_changes_per_node",
    ));
    cluster.apply(Command::ChangeReplicas(change(0)));
    assert_eq!(wait_reason(&cluster, 1, 0), full);
    assert_eq!(wait_reason(&cluster, 1, super::REPAIR_SLOTS), None);
    cluster.apply(Command::ChangeReplicas(change(1)));
    assert_eq!(wait_reason(&cluster, 2, super::REPAIR_SLOTS), full);
}

#[test]
fn the_cluster_wide_limits_apply_if_they_are_set_and_are_named() {
    let mut cluster = ZonedCluster::new(12, 24);
    (cluster.limits.moves, cluster.limits.replica_changes) = (3, 2);
    let mut lost = cluster.clone();
    lost.set_dead(|node| node % 3 == 0);
    // Balancing leaves a slot for repairs.
    for (mut changing, count) in [(lost, 2), (cluster.clone().with_returning_zone(), 1)] {
        assert_eq!(changing.start_wave().len(), count);
        let holds = changing.holds();
        assert!(holds.contains(&WaitReason::Limit("balance.replica_changes")));
    }
    cluster.join(13..=24);
    cluster.start_wave();
    cluster.catalog = settled(&cluster.catalog);
    cluster.start_wave();
    assert_eq!(cluster.catalog.pending().moves.len(), 3);
    assert!(
        cluster
            .holds()
            .contains(&WaitReason::Limit("balance.moves"))
    );
}

#[test]
fn growth_adds_and_fills_groups_before_any_replica_moves() {
    for (before, after) in [(3, 12), (12, 24)] {
        let mut cluster = ZonedCluster::new(before, before);
        cluster.join(before + 1..=after);
        cluster.health.timers = Timers::default();
        assert_eq!(cluster.start_wave(), []);
        assert!(
            cluster
                .holds()
                .contains(&WaitReason::Waits(Condition::Resharding))
        );
        let plan = forecast(&cluster.catalog, &cluster.health, cluster.limits).steps;
        assert_eq!(plan.replicas, []);

        cluster.health.timers = Timers::ignored();
        let predicted = cluster.catalog.clone().with_completed_moves(&plan.moves);
        let waves = cluster.converge();
        assert_eq!(receivers(&waves.concat()), []);
        assert_eq!(cluster.catalog.owners(), predicted.owners());
        assert!(cluster.counts().values().all(|count| *count == 3));
    }
}

#[test]
fn replicas_move_if_the_new_groups_are_blocked_or_not_planned() {
    let mut cluster = ZonedCluster::new(6, 6);
    cluster.join(7..=12);
    let manual = PlannerLimits {
        is_auto: false,
        ..cluster.limits
    };
    let plan = forecast(&cluster.catalog, &cluster.health, manual).steps;
    assert!(plan.new_groups.is_empty() && !plan.replicas.is_empty());
    cluster.health.unready.insert(GroupId(1));
    assert!(receivers(&cluster.start_wave()).len() >= 4);
}

#[test]
fn a_new_leader_starts_few_copies_until_it_knows_their_sizes() {
    let mut returning = ZonedCluster::new(12, 24).with_returning_zone();
    returning.health.awaits_sizes = true;
    assert_eq!(returning.start_wave().len(), 2);
    assert!(returning.holds().contains(&WaitReason::AwaitsReports));
    let mut growing = ZonedCluster::new(12, 24);
    growing.join(13..=24);
    growing.start_wave();
    (growing.catalog, growing.health.awaits_sizes) = (settled(&growing.catalog), true);
    growing.start_wave();
    assert_eq!(growing.catalog.pending().moves.len(), 2);
}

#[test]
fn a_repair_uses_another_zone_while_balancing_occupies_its_own() {
    let mut cluster = ZonedCluster::new(6, 12);
    cluster.join(7..=9);
    keep_group_count(&mut cluster.catalog);
    let lacks = |node| {
        let mut groups = cluster.catalog.groups();
        groups
            .find(|it| it.replica_on(NodeId(node)).is_none())
            .unwrap()
            .id
    };
    let copy = ChangeReplicas {
        group: lacks(3),
        to: Some(NodeId(3)),
        from: Some(NodeId(6)),
    };
    cluster.apply(Command::ChangeReplicas(copy));
    cluster.start_wave();
    assert!(cluster.catalog.pending().replicas.len() >= 3);
    cluster.set_dead(|node| node == 4 || node == 7);
    cluster.limits.replica_changes_per_node = 1;
    assert!(!receivers(&cluster.start_wave()).is_empty());
}

#[test]
fn the_rollback_of_any_step_ends_a_plan() {
    let mut cluster = ZonedCluster::new(12, 48);
    cluster.join(13..=18);
    cluster.limits.is_auto = false;
    let plan = forecast(&cluster.catalog, &cluster.health, cluster.limits).steps;
    let first = plan.replicas[0].group;
    cluster.apply(Command::Plans(PlanCommand::Apply(
        cluster.catalog.epoch(),
        plan,
    )));
    cluster.start_wave();
    let mut changes = cluster.catalog.pending().replicas.into_iter();
    let (group, change) = changes.find(|(group, _)| *group != first).unwrap();
    let number = change.number;
    cluster.apply(Command::UndoReplicas(ChangeId { group, number }));
    assert!(cluster.catalog.applied_plan().is_some());
    cluster.start_wave();
    assert!(cluster.catalog.applied_plan().is_none());
}

#[test]
fn vnode_moves_fill_the_slots_of_their_nodes() {
    let mut cluster = ZonedCluster::new(24, 48);
    cluster.join(25..=48);
    cluster.start_wave();
    cluster.catalog = settled(&cluster.catalog);
    cluster.start_wave();
    let (moves, mut stored) = (cluster.catalog.pending().moves, BTreeMap::new());
    for known in moves.values() {
        for replica in &cluster.catalog.group(known.to).unwrap().replicas {
            *stored.entry(replica.node).or_insert(0) += 1;
        }
    }
    assert!(moves.len() >= 12, "{}", moves.len());
    assert_eq!(stored.into_values().max(), Some(2));
}

#[test]
fn concurrent_moves_for_even_counts_are_never_passed_on() {
    let mut cluster = ZonedCluster::new(12, 48);
    cluster.join(13..=30);
    keep_group_count(&mut cluster.catalog);
    let mut applied = cluster.clone();
    let plan = forecast(&cluster.catalog, &cluster.health, cluster.limits).steps;
    let waves = cluster.converge();
    let copies = receivers(&waves.concat());
    assert!(copies.iter().all(|node| node.0 > 12), "{copies:?}");
    assert!(copies.len() <= plan.replicas.len() + 2);
    assert!(4 * waves.len() < copies.len(), "{}", waves.len());

    applied.limits.is_auto = false;
    let command = PlanCommand::Apply(applied.catalog.epoch(), plan.clone());
    applied.apply(Command::Plans(command));
    let waves = applied.converge();
    assert_eq!(waves.concat().len(), plan.replicas.len());
    assert!(3 * waves.len() < plan.replicas.len(), "{}", waves.len());
    assert!(applied.catalog.applied_plan().is_none());
}

#[test]
fn running_copies_count_towards_the_share_of_a_partly_returned_zone() {
    let mut cluster = ZonedCluster::new(12, 24).with_returning_zone();
    cluster.set_dead(|node| node == 9 || node == 12);
    (
        cluster.health.timers,
        cluster.limits.replica_changes_per_node,
    ) = (Timers::default(), 64);
    cluster.start_wave();
    assert_eq!([3, 6].map(|it| cluster.counts()[&NodeId(it)]), [6, 6]);
}

#[test]
fn surplus_groups_are_emptied_together_and_each_vnode_moves_once() {
    let mut cluster = ZonedCluster::new(12, 12);
    cluster.join(13..=24);
    cluster.converge();
    cluster.limits.is_auto = false;
    for change in [NodeChange::Drain, NodeChange::Remove] {
        (13..=24).for_each(|id| cluster.apply(Command::ChangeNode(NodeId(id), change)));
        cluster.converge();
    }
    cluster.set_dead(|_| false);
    cluster.limits.is_auto = true;
    let first = cluster.start_wave();
    let is_removal = |it: &&Command| matches!(it, Command::ScaleGroups(ScaleGroups::Remove(_)));
    assert_eq!(first.iter().filter(is_removal).count(), 12);
    assert!(cluster.catalog.pending().moves.len() >= 4);
    cluster.catalog = settled(&cluster.catalog);
    let mut paused = cluster.clone();
    paused.apply(Command::Pause(true));
    paused.start_wave();
    assert_eq!(paused.catalog.pending().moves.len(), 2);
    for command in cluster.converge().concat() {
        assert!(!matches!(command, Command::BeginMove(it) if it.to.0 > 12));
    }
    assert_eq!(cluster.catalog.groups().count(), 12);
    assert!(!planner::is_uneven(
        &cluster.catalog,
        &cluster.health.weights
    ));
}

/// Runs one round, and returns the transfers that the nodes then receive.
fn leader_round(
    cluster: &mut ZonedCluster,
    tracker: &mut LoadTracker,
    second: u64,
) -> Vec<(GroupId, NodeId)> {
    let (catalog, health) = (&cluster.catalog, &mut cluster.health);
    let (map, now) = (catalog.cluster_map().unwrap(), Duration::from_secs(second));
    tracker.add_load(health, (catalog, &map), cluster.limits, now);
    let decisions = schedule(catalog, health, cluster.limits);
    let is_transfer = |it: &Decision| matches!(it.proposal.action, Action::Transfer { .. });
    assert!(
        decisions
            .iter()
            .all(|it| is_transfer(it) && it.proposal.policy == Policy::Leaders)
    );
    tracker.record(catalog, health, &decisions);
    let orders = health.usable.iter().filter_map(|it| tracker.advice(*it));
    orders
        .map(|it| (GroupId(it.group), NodeId(it.to)))
        .collect()
}

/// Returns a cluster in which each group is led by the node that a rolling restart has restarted first.
fn after_rolling_restart(nodes: u32, groups: u32) -> ZonedCluster {
    let mut cluster = ZonedCluster::new(nodes, groups);
    for group in cluster.catalog.groups() {
        let first = group.replicas.iter().map(|it| it.node).min().unwrap();
        cluster.health.leaders.insert(group.id, first);
    }
    cluster.health.can_lead = cluster.health.usable.clone();
    cluster
}

#[test]
fn leaders_are_even_within_two_minutes_of_a_rolling_restart() {
    for (nodes, groups) in [(3, 12), (24, 24), (99, 198)] {
        let (mut cluster, mut tracker) = (after_rolling_restart(nodes, groups), Default::default());
        let mut unreported = Vec::new();
        for second in [0, 59].into_iter().chain(60..100) {
            let transfers = leader_round(&mut cluster, &mut tracker, second);
            assert!(second >= 60 || transfers.is_empty());
            // The next round does not know the new leaders yet.
            let reported = std::mem::replace(&mut unreported, transfers);
            cluster.health.leaders.extend(reported);
        }
        assert_eq!(
            schedule(&cluster.catalog, &cluster.health, cluster.limits),
            []
        );
        let leaders = cluster.health.leaders.values();
        let led = |node| leaders.clone().filter(|it| it.0 == node).count() as u32;
        assert!((1..=nodes).all(|node| led(node) == groups / nodes));
    }
}

#[test]
fn a_failed_transfer_is_repeated_after_a_minute_and_a_disputed_group_delays_no_other() {
    let (mut cluster, mut tracker) = (after_rolling_restart(3, 3), Default::default());
    cluster.health.disputed.insert(GroupId(1));
    cluster.health.catching_up.insert(NodeId(2));
    let rounds = [0, 60, 61, 119, 120].map(|at| leader_round(&mut cluster, &mut tracker, at));
    assert_eq!(rounds.each_ref().map(Vec::len), [0, 1, 0, 0, 1]);
    assert!(rounds[1][0].0 != GroupId(1) && rounds[1][0].1 == NodeId(3));
}
