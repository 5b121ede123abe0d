//! Tests that accepted commands complete, or that the status names their obstacle.

use std::time::Duration;

use caucus_api::placement::BlockedWork;
use caucus_raft::Position;
use caucus_ring::{GroupId, NodeId, ReplicaId, Ring, Rule, RuleEntry, Vnode};

use super::WorkTracker;
use crate::CatalogView;
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, NodeChange, Rebuild, SetRules};
use crate::controller::next_change;
use crate::operate::{completion, new_groups};
use crate::planner::scaling_tests::{cluster_of, join};
use crate::planner::{PlannerLimits, VnodeLoad, Weights};
use crate::scheduler::tests::{healthy, vnode_move};
use crate::scheduler::{
    Constraints, Decision, Health, NodeImpairment, Policy, Proposal, WaitReason,
};

const GROUP: GroupId = GroupId(1);

struct OperatedCatalog {
    catalog: Catalog,
    health: Health,
}

impl OperatedCatalog {
    /// The placement group and one data group are on the first three nodes.
    fn new(nodes: u32) -> OperatedCatalog {
        let mut catalog = cluster_of(64, 3, 1);
        let health = healthy(&catalog, &Weights::default());
        (4..=nodes).for_each(|id| join(&mut catalog, id, id));
        let mut cluster = OperatedCatalog { catalog, health };
        cluster.apply(Command::Pause(true));
        cluster.settle();
        cluster.health.usable = (1..=nodes).map(NodeId).collect();
        cluster.health.reporting = cluster.health.live();
        cluster
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply(command).response.unwrap();
        let stored = Catalog::decode(&self.catalog.encode(), self.catalog.ceiling()).unwrap();
        assert_eq!(stored.pending().replicas, self.catalog.pending().replicas);
    }

    fn drain(&mut self, node: u32) {
        self.apply(Command::ChangeNode(NodeId(node), NodeChange::Drain));
    }

    fn kill(&mut self, node: u32) {
        self.health.silent.insert(NodeId(node));
        self.health.reporting.remove(&NodeId(node));
    }

    fn fill(&mut self, node: u32) {
        self.impair(&[node], NodeImpairment::Full);
    }

    fn impair(&mut self, nodes: &[u32], impairment: NodeImpairment) {
        let entries = nodes.iter().map(|node| (NodeId(*node), impairment));
        self.health.impaired.extend(entries);
    }

    fn store(&mut self, bytes: u64) {
        let load = VnodeLoad {
            bytes,
            ..VnodeLoad::default()
        };
        let loads = [(Vnode(0), load)].into();
        self.health.weights = Weights::new(&Ring::new(64).unwrap(), &loads, &[], 1);
    }

    fn round(&self) -> (Option<Command>, Vec<Decision>) {
        next_change(&self.catalog, &self.health, PlannerLimits::default())
    }

    /// Runs the controller, and completes its membership changes.
    fn settle(&mut self) {
        for _ in 0..50 {
            let Some(command) = self.round().0 else {
                return;
            };
            self.apply(command);
            for (group, change) in self.catalog.pending().replicas {
                let number = change.number;
                self.apply(Command::EndReplicas(ChangeId { group, number }));
            }
        }
        panic!("the controller does not converge");
    }

    fn nodes(&self, group: GroupId) -> Vec<u32> {
        let replicas = &self.catalog.group(group).unwrap().replicas;
        let mut nodes = Vec::from_iter(replicas.iter().map(|it| it.node.0));
        nodes.sort_unstable();
        nodes
    }

    fn tracked(&self, seconds: u64) -> WorkTracker {
        let mut tracker = WorkTracker::default();
        for now in [0, seconds].map(Duration::from_secs) {
            tracker.record(
                &self.catalog,
                &self.health,
                &self.round().1,
                PlannerLimits::default(),
                now,
            );
        }
        tracker
    }

    fn blocked(&self) -> Vec<BlockedWork> {
        self.tracked(2).blocked().to_vec()
    }

    fn wait_reason(&self, command: Command) -> Option<WaitReason> {
        let constraints = Constraints::new(&self.catalog, &self.health, PlannerLimits::default());
        constraints.wait_reason(&Proposal::new(Policy::Operator, String::new(), command))
    }

    /// Runs the controller, which must leave no work blocked.
    fn finish(&mut self) {
        self.settle();
        assert!(self.tracked(9999).blocked().is_empty());
    }
}

fn change(from: Option<u32>, to: Option<u32>) -> Command {
    let (group, from, to) = (GROUP, from.map(NodeId), to.map(NodeId));
    Command::ChangeReplicas(ChangeReplicas { group, to, from })
}

fn draining_one_of_seven() -> OperatedCatalog {
    let mut cluster = OperatedCatalog::new(8);
    cluster.apply(Command::SetReplication(7));
    cluster.settle();
    cluster.drain(2);
    cluster
}

#[test]
fn one_of_seven_replicas_is_replaced() {
    let mut cluster = draining_one_of_seven();
    cluster.finish();
    assert_eq!(cluster.nodes(GROUP), [1, 3, 4, 5, 6, 7, 8]);
    join(&mut cluster.catalog, 9, 9);
    assert!(cluster.catalog.refusal(&change(None, Some(9))).is_some());
}

#[test]
fn a_rejected_repair_does_not_block_other_changes() {
    let mut cluster = draining_one_of_seven();
    // A group with the last replica ID makes the catalog reject every new replica.
    let Ok(Command::CreateGroups(mut groups)) = new_groups(&cluster.catalog, &cluster.health, 1)
    else {
        panic!("no group is planned");
    };
    groups[0].replicas[0].id = ReplicaId(u64::MAX - 1);
    cluster.apply(Command::CreateGroups(groups));
    cluster.apply(Command::ActivateGroup(GroupId(2)));
    let (command, decisions) = cluster.round();
    assert_eq!(command, None);
    assert!(
        decisions
            .iter()
            .any(|decision| decision.wait_reason == Some(WaitReason::Rejected))
    );
    cluster.apply(Command::SetReplication(5));
    cluster.settle();
    assert_eq!(cluster.nodes(GROUP).len(), 5);
}

#[test]
fn unfit_nodes_take_no_replicas() {
    let faults: [fn(&mut OperatedCatalog, u32); 2] = [OperatedCatalog::fill, OperatedCatalog::kill];
    for fault in faults {
        let mut cluster = OperatedCatalog::new(5);
        fault(&mut cluster, 4);
        assert!(cluster.wait_reason(change(None, Some(4))).is_some());
        cluster.drain(2);
        cluster.settle();
        assert_eq!(cluster.nodes(GROUP), [1, 3, 5]);
        cluster.apply(new_groups(&cluster.catalog, &cluster.health, 1).unwrap());
        assert_eq!(cluster.nodes(GroupId(2)), [1, 3, 5]);
        cluster.drain(3);
        let blocked = cluster.blocked();
        assert!(blocked[0].why.contains("node 4"), "{blocked:?}");
        assert!(blocked[0].remedy.ends_with("`caucus node undrain 3`"));
        fault(&mut cluster, 5);
        assert!(new_groups(&cluster.catalog, &cluster.health, 1).is_err());
    }
}

#[test]
fn a_target_that_fills_up_is_replaced_and_backs_off() {
    let mut cluster = OperatedCatalog::new(5);
    cluster.drain(2);
    cluster.apply(change(Some(2), Some(4)));
    cluster.fill(4);
    let tracker = cluster.tracked(1);
    let counts = [9, 10].map(|now| tracker.overflowed(Duration::from_secs(now)).len());
    assert_eq!(counts, [1, 0]);
    cluster.settle();
    assert_eq!(cluster.nodes(GROUP), [1, 3, 5]);
}

#[test]
fn overflows_during_a_backoff_do_not_extend_it() {
    let mut cluster = OperatedCatalog::new(5);
    let mut tracker = WorkTracker::default();
    cluster.fill(4);
    for (seconds, end) in [(0, 10), (1, 10), (10, 30)] {
        cluster.apply(change(Some(2), Some(4)));
        let (limits, now) = (PlannerLimits::default(), Duration::from_secs(seconds));
        tracker.record(&cluster.catalog, &cluster.health, &[], limits, now);
        let counts = [end - 1, end].map(|at| tracker.overflowed(Duration::from_secs(at)).len());
        assert_eq!(counts, [1, 0], "at {seconds} s");
        cluster.settle();
    }
}

#[test]
fn a_change_is_reported_when_its_target_dies_or_its_time_is_up() {
    let mut cluster = OperatedCatalog::new(4);
    cluster.apply(change(Some(2), Some(4)));
    assert_eq!(
        [1799, 1800].map(|now| cluster.tracked(now).blocked().len()),
        [0, 1]
    );
    cluster.kill(4);
    assert!(
        cluster.blocked()[0]
            .remedy
            .ends_with("`caucus node drain 4`")
    );
    cluster.drain(4);
    cluster.settle();
    assert!(cluster.blocked().is_empty());
}

#[test]
fn the_removal_of_a_needed_voter_is_rolled_back() {
    let mut cluster = OperatedCatalog::new(3);
    cluster.apply(Command::SetReplication(2));
    cluster.apply(change(Some(3), None));
    cluster.kill(2);
    let wait_reason = WaitReason::NeededVoter(GROUP, NodeId(3));
    assert_eq!(
        cluster.wait_reason(change(Some(3), None)),
        Some(wait_reason)
    );
    assert_eq!(cluster.blocked()[0].why, wait_reason.why());
    let number = cluster.catalog.pending().replicas[&GROUP].number;
    let undo = Command::UndoReplicas(ChangeId {
        group: GROUP,
        number,
    });
    assert_eq!(cluster.round().0, Some(undo));
    cluster.finish();
    assert_eq!(cluster.nodes(GROUP), [1, 3]);
}

#[test]
fn a_lower_factor_keeps_the_replica_that_has_space() {
    let mut cluster = OperatedCatalog::new(3);
    cluster.fill(1);
    cluster.fill(2);
    cluster.apply(Command::SetReplication(1));
    cluster.settle();
    assert_eq!(cluster.nodes(GROUP), [3]);
}

#[test]
fn a_group_that_cannot_start_is_discarded() {
    let group = GroupId(2);
    for command in [
        Command::EmptyGroup(group, true),
        Command::ChangeNode(NodeId(4), NodeChange::Drain),
    ] {
        let mut cluster = OperatedCatalog::new(5);
        cluster.apply(new_groups(&cluster.catalog, &cluster.health, 1).unwrap());
        cluster.kill(4);
        cluster.kill(5);
        cluster.apply(command);
        assert_eq!(cluster.blocked()[0].what, "the start of group 2");
        let map = cluster.catalog.cluster_map().unwrap();
        assert_eq!(
            [0, 1, 2].map(|id| map.is_in_use(GroupId(id))),
            [true, true, false]
        );
        cluster.finish();
        assert!(cluster.catalog.group(group).is_none());
    }
}

#[test]
fn a_new_group_that_has_lost_its_candidate_has_a_remedy() {
    let group = GroupId(2);
    let mut cluster = OperatedCatalog::new(5);
    cluster.apply(new_groups(&cluster.catalog, &cluster.health, 1).unwrap());
    cluster.kill(4);
    assert!(cluster.blocked().is_empty());
    let remedy = cluster.tracked(60).blocked()[0].remedy.clone();
    assert!(remedy.starts_with("start node 4"), "{remedy}");
    assert!(remedy.ends_with("`caucus group remove 2`"), "{remedy}");
    cluster.apply(Command::EmptyGroup(group, true));
    cluster.settle();
    assert!(cluster.catalog.group(group).is_none());
}

#[test]
fn the_controller_sees_work_that_starts_without_a_new_epoch() {
    let (mut cluster, view) = (OperatedCatalog::new(4), CatalogView::new());
    for (index, change) in [(1, NodeChange::Drain), (2, NodeChange::DrainAndRemove)] {
        cluster.apply(Command::ChangeNode(NodeId(4), change));
        view.publish(&cluster.catalog, Position { term: 1, index });
    }
    assert!(view.catalog().due_removal().is_some());
}

#[test]
fn commands_that_can_complete_are_accepted_on_impaired_nodes() {
    use NodeImpairment::{Corrupt, Low, Overdue, Stalled, StopReserved, Stopping};
    for impairment in [Low(1), Corrupt, Stalled, Stopping, Overdue, StopReserved] {
        let mut cluster = OperatedCatalog::new(4);
        cluster.health.awaits_reports = true;
        cluster.impair(&[4], impairment);
        cluster.apply(new_groups(&cluster.catalog, &cluster.health, 1).unwrap());
        assert_eq!(cluster.nodes(GroupId(2)), [1, 2, 3]);
        assert_eq!(cluster.wait_reason(change(Some(3), Some(4))), None);
        cluster.impair(&[2], impairment);
        for command in [change(Some(3), None), change(Some(3), Some(4))] {
            let stops_writes = impairment == Low(1);
            assert_eq!(cluster.wait_reason(command).is_some(), stops_writes);
        }
        cluster.impair(&[1, 3], impairment);
        cluster.apply(new_groups(&cluster.catalog, &cluster.health, 1).unwrap());
        assert_eq!(cluster.nodes(GroupId(3)).len(), 3);
    }
}

#[test]
fn a_drain_uses_a_low_disk_as_the_last_resort_if_the_replica_fits() {
    for (last_low, bytes, expected) in [(4, 10, [1, 3, 5]), (5, 10, [1, 3, 4]), (5, 200, [1, 2, 3])]
    {
        let mut cluster = OperatedCatalog::new(5);
        cluster.impair(&[1, 2, 3, 4, last_low], NodeImpairment::Low(100));
        cluster.store(bytes);
        cluster.drain(2);
        cluster.settle();
        assert_eq!(cluster.nodes(GROUP), expected);
        assert_eq!(cluster.blocked().is_empty(), bytes == 10);
    }
}

#[test]
fn a_drain_waits_until_the_replica_fits_above_the_reserve() {
    let mut cluster = OperatedCatalog::new(5);
    cluster.store(100 << 20);
    cluster.health.headroom = [4, 5].map(|id| (NodeId(id), 99 << 20)).into();
    assert_eq!(cluster.wait_reason(change(Some(2), Some(4))), None);
    cluster.drain(2);
    cluster.settle();
    assert_eq!(cluster.nodes(GROUP), [1, 2, 3]);
    let blocked = cluster.blocked();
    let why = "node 4 lacks the disk space for a copy of 100 MiB";
    assert!(blocked[0].why.contains(why), "{blocked:?}");
    assert!(blocked[0].remedy.starts_with("give node 4 disk space"));
    cluster.health.headroom.insert(NodeId(5), 100 << 20);
    cluster.settle();
    assert_eq!(cluster.nodes(GROUP), [1, 3, 5]);
}

#[test]
fn a_reserved_stop_delays_a_drain_but_blocks_no_running_copy() {
    let mut cluster = OperatedCatalog::new(4);
    cluster.impair(&[4], NodeImpairment::StopReserved);
    cluster.apply(change(Some(2), Some(4)));
    assert!(cluster.blocked().is_empty());
    cluster.drain(2);
    assert!(
        cluster.blocked()[0]
            .remedy
            .starts_with("restart node 4, or wait")
    );
}

#[test]
fn the_time_limit_of_a_copy_grows_with_its_size() {
    let mut cluster = OperatedCatalog::new(4);
    cluster.store(10_000 << 20);
    cluster.apply(change(Some(2), Some(4)));
    let counts = [11_799, 11_800].map(|now| cluster.tracked(now).blocked().len());
    assert_eq!(counts, [0, 1]);
}

#[test]
fn a_rebuild_leaves_a_failed_node() {
    let faults: [fn(&mut OperatedCatalog, u32); 2] = [OperatedCatalog::fill, OperatedCatalog::kill];
    for fault in faults {
        for (failed, rejoins) in [(3, false), (4, true)] {
            let mut cluster = OperatedCatalog::new(4);
            let record = cluster.catalog.group(GROUP).unwrap();
            let (group, replica) = (GROUP, record.replica_on(NodeId(3)).unwrap().id);
            cluster.apply(Command::Rebuild(Rebuild {
                group,
                replica,
                is_automatic: false,
            }));
            fault(&mut cluster, failed);
            let number = cluster.catalog.pending().replicas[&GROUP].number;
            let command = completion(
                &cluster.catalog,
                &cluster.health,
                ChangeId { group, number },
            );
            cluster.apply(Command::decode(&command.encode()).unwrap());
            assert_eq!(cluster.nodes(GROUP).contains(&3), rejoins);
            cluster.settle();
            assert_eq!(cluster.nodes(GROUP).len(), 3);
        }
    }
}

#[test]
fn the_eighth_replica_can_be_rolled_back() {
    let mut cluster = draining_one_of_seven();
    cluster.apply(change(Some(2), Some(8)));
    cluster.fill(8);
    cluster.settle();
    assert_eq!(cluster.nodes(GROUP), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn a_silent_learner_does_not_count_against_the_quorum() {
    let mut cluster = OperatedCatalog::new(4);
    cluster.apply(change(Some(3), Some(4)));
    let live = [1, 2].map(NodeId).into();
    assert!(crate::planner::unready_groups(&cluster.catalog, &live).is_empty());
}

#[test]
fn a_new_leader_blames_no_node_for_a_waiting_plan() {
    let mut cluster = OperatedCatalog::new(3);
    cluster.apply(Command::Pause(false));
    cluster.health.reporting.clear();
    let constraints = Constraints::new(&cluster.catalog, &cluster.health, PlannerLimits::default());
    let proposal = Proposal::new(
        Policy::PlannedReplicas,
        String::new(),
        change(Some(3), None),
    );
    assert_eq!(
        constraints.wait_reason(&proposal),
        Some(WaitReason::AwaitsReports)
    );
}

#[test]
fn a_stuck_move_names_the_rule_change_behind_it() {
    let catalog = cluster_of(64, 3, 2);
    let health = healthy(&catalog, &Weights::default());
    let mut cluster = OperatedCatalog { catalog, health };
    cluster.apply(vnode_move(&cluster.catalog, 1, 2));
    cluster.health.unready.insert(GroupId(2));
    let names_rules = |cluster: &OperatedCatalog| {
        let blocked = super::explain(&cluster.catalog, &cluster.health);
        assert!(blocked[0].remedy.contains("rebalance abort"), "{blocked:?}");
        blocked[0].why.contains("routing rules")
    };
    assert!(!names_rules(&cluster));
    let (prefix, rule) = (b"/a/".to_vec(), Rule::WholeKey);
    cluster.apply(Command::SetRules(SetRules {
        expected_version: 0,
        entries: vec![RuleEntry { prefix, rule }],
    }));
    assert!(names_rules(&cluster));
}
