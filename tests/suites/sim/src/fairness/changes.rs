//! Probes that change or check the group whose keys the load locks. Each lasts until its background work is complete.

use std::sync::Arc;

use caucus_api::placement::consistency_check::Outcome;
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::set_split::Action;
use caucus_api::placement::{
    EmptyGroup, LeavingNode, MoveReplica, MoveVnodes, Plan, PlannedMove, RebuildReplica, SetRoute,
    SetSplit, TransferPlacement,
};
use caucus_api::shard::TransferLead;
use caucus_api::shard::lead_transfer::Refusal;
use caucus_api::{ReplyBody, RequestBody};
use caucus_ring::{ClusterMap, GroupId, NodeId, Rule, RuleEntry, Vnode, wire};
use tokio::time::{Duration, sleep};

use super::operator::operate;
use super::prober::{HOT, POLL_INTERVAL, ProbeScript, Prober, describe, probe, require};

/// The time within which a change must be complete.
const CHANGE_BOUND: Duration = Duration::from_secs(30);

/// These scripts run sequentially. The last ones use up the spare group and the spare node.
pub(super) const SCRIPTS: &[ProbeScript] = &[
    |client| Box::pin(check_consistency(client)),
    |client| Box::pin(rebuild_replica(client)),
    |client| Box::pin(split_and_merge(client)),
    |client| Box::pin(set_route(client)),
    |client| Box::pin(move_vnode(client)),
    |client| Box::pin(apply_plan(client)),
    |client| Box::pin(transfer_leadership(client)),
    |client| Box::pin(move_replica(client)),
    |client| Box::pin(replace_group(client)),
    |client| Box::pin(drain_node(client)),
    |client| Box::pin(transfer_oracle(client)),
];

/// The current location of the directory whose keys the load locks.
struct LockedDirectory {
    map: Arc<ClusterMap>,
    vnode: Vnode,
    group: GroupId,
    /// The group's preferred leader.
    node: NodeId,
}

impl LockedDirectory {
    fn locate(client: &Prober) -> Option<LockedDirectory> {
        let map = client.router.map()?;
        let (vnode, group) = map.locate(&client.key(1, HOT));
        let node = map.group(group)?.preferred_leader()?;
        Some(LockedDirectory {
            map,
            vnode,
            group,
            node,
        })
    }

    /// Returns a group without a directory of the load, so that the transactions still span groups after a move.
    fn spare_group(&self, client: &Prober) -> Option<GroupId> {
        let used = [0, 1, 2].map(|directory| self.map.locate(&client.key(directory, HOT)).1);
        let mut groups = self.map.groups().iter().map(|group| group.id);
        groups.find(|group| !used.contains(group))
    }

    fn spare_node(&self) -> Option<NodeId> {
        let group = self.map.group(self.group)?;
        let mut nodes = self.map.nodes().iter();
        Some(
            nodes
                .find(|node| node.roles.shard && group.replica_on(node.id).is_none())?
                .id,
        )
    }
}

/// The effect of a change. A change that the cluster has rolled back lacks it.
enum ChangeGoal {
    /// The locked key belongs to this group.
    Owner(GroupId),
    Replica(GroupId, NodeId),
    RulesAfter(u64),
    Groups(usize),
    Drained(NodeId),
}

impl ChangeGoal {
    fn is_reached(&self, client: &Prober, epoch: u64) -> bool {
        let Some(map) = client.router.map().filter(|map| map.epoch().0 >= epoch) else {
            return false;
        };
        let (pending, mut groups) = (map.pending(), map.groups().iter().chain([map.placement()]));
        let has_effect = match *self {
            Self::Owner(group) => map.locate(&client.key(1, HOT)).1 == group,
            Self::Replica(id, node) => {
                groups.any(|it| it.id == id && it.replica_on(node).is_some())
            }
            Self::RulesAfter(version) => map.rules().version() > version,
            Self::Groups(count) => map.groups().len() == count,
            Self::Drained(node) => groups.all(|it| it.replica_on(node).is_none()),
        };
        has_effect
            && pending.moves.is_empty()
            && pending.replicas.is_empty()
            && map.groups().iter().all(|it| it.state.can_serve())
    }
}

async fn change(
    client: &Prober,
    name: &'static str,
    operation: Operation,
    goal: ChangeGoal,
) -> Option<()> {
    let completion = async move {
        let epoch = operate(client, operation).await?.epoch;
        while !goal.is_reached(client, epoch) {
            sleep(POLL_INTERVAL).await;
        }
        Ok::<(), String>(())
    };
    client
        .within(name, CHANGE_BOUND, Box::pin(completion))
        .await
}

async fn check_consistency(client: Prober) -> Option<()> {
    let group = LockedDirectory::locate(&client)?.group;
    probe!(client.consistency(group, true))?;
    let completion = Box::pin(await_check(&client, group));
    client
        .within("consistency-check", CHANGE_BOUND, completion)
        .await
}

async fn await_check(client: &Prober, group: GroupId) -> Result<(), String> {
    loop {
        sleep(POLL_INTERVAL).await;
        let status = client.router.consistency(group, false, client.deadline());
        if let Some(check) = status.await.map_err(describe)?.last {
            return require(check.outcome() == Outcome::Consistent, check);
        }
    }
}

async fn rebuild_replica(client: Prober) -> Option<()> {
    let LockedDirectory { group, node, .. } = LockedDirectory::locate(&client)?;
    let operation = Operation::RebuildReplica(RebuildReplica {
        group: group.0,
        node: node.0,
        replica: 0,
    });
    let goal = ChangeGoal::Replica(group, node);
    change(&client, "Operate.rebuild_replica", operation, goal).await
}

async fn split_and_merge(client: Prober) -> Option<()> {
    let locked = LockedDirectory::locate(&client)?;
    let spare = locked.spare_group(&client)?;
    for (name, action, to) in [
        ("Operate.set_split", Action::Add, spare),
        ("Operate.set_split merge", Action::Merge, locked.group),
    ] {
        let operation = Operation::SetSplit(SetSplit {
            action: action.into(),
            prefix: client.key(1, ""),
            points: vec![client.key(1, HOT)],
            to: to.0,
        });
        change(&client, name, operation, ChangeGoal::Owner(to)).await?;
    }
    Some(())
}

/// The rule's prefix has no keys, but the change freezes the vnode of the locked ones.
async fn set_route(client: Prober) -> Option<()> {
    let goal = ChangeGoal::RulesAfter(client.router.map()?.rules().version());
    let rule = wire::RuleEntry::from(&RuleEntry {
        prefix: client.key(1, "routed/").to_vec(),
        rule: Rule::Segments(3),
    });
    let operation = Operation::SetRoute(SetRoute {
        prefix: rule.prefix.into(),
        kind: rule.kind,
        segments: rule.segments,
        version: None,
    });
    change(&client, "Operate.set_route", operation, goal).await
}

async fn move_vnode(client: Prober) -> Option<()> {
    let locked = LockedDirectory::locate(&client)?;
    let to = locked.spare_group(&client)?;
    let operation = Operation::MoveVnodes(MoveVnodes {
        vnodes: vec![u32::from(locked.vnode.0)],
        to: to.0,
    });
    change(
        &client,
        "Operate.move_vnodes",
        operation,
        ChangeGoal::Owner(to),
    )
    .await
}

async fn apply_plan(client: Prober) -> Option<()> {
    let locked = LockedDirectory::locate(&client)?;
    let to = locked.spare_group(&client)?;
    let query = operate(&client, Operation::Forecast(Default::default()));
    let operation = Operation::Plan(Plan {
        epoch: client.request("Operate.forecast", query).await?.epoch,
        moves: vec![PlannedMove {
            from: locked.group.0,
            to: to.0,
            vnodes: vec![u32::from(locked.vnode.0)],
        }],
        ..Plan::default()
    });
    change(&client, "Operate.plan", operation, ChangeGoal::Owner(to)).await
}

async fn transfer_leadership(client: Prober) -> Option<()> {
    let group = LockedDirectory::locate(&client)?.group;
    let transfer = async {
        let request = RequestBody::TransferLead(TransferLead { to: 0 });
        let reply = client
            .router
            .call_group(group.0, &request, client.deadline());
        let body = reply.await.map_err(describe)?.body;
        let is_done =
            matches!(&body, Some(ReplyBody::LeadTransfer(it)) if it.refusal() == Refusal::None);
        require(is_done, body)
    };
    client.request("Request.transfer_lead", transfer).await
}

async fn move_replica(client: Prober) -> Option<()> {
    let locked = LockedDirectory::locate(&client)?;
    let to = locked.spare_node()?;
    let operation = Operation::MoveReplica(MoveReplica {
        group: locked.group.0,
        from: locked.node.0,
        to: to.0,
    });
    let goal = ChangeGoal::Replica(locked.group, to);
    change(&client, "Operate.move_replica", operation, goal).await
}

async fn replace_group(client: Prober) -> Option<()> {
    let locked = LockedDirectory::locate(&client)?;
    let count = locked.map.groups().len();
    let goal = ChangeGoal::Groups(count + 1);
    change(&client, "Operate.add_groups", Operation::AddGroups(1), goal).await?;
    let operation = Operation::EmptyGroup(EmptyGroup {
        group: locked.group.0,
        undo: false,
    });
    change(
        &client,
        "Operate.empty_group",
        operation,
        ChangeGoal::Groups(count),
    )
    .await
}

async fn drain_node(client: Prober) -> Option<()> {
    let node = LockedDirectory::locate(&client)?.node;
    let operation = Operation::Node(LeavingNode {
        node: node.0,
        change: Change::Drain.into(),
        ..LeavingNode::default()
    });
    change(
        &client,
        "Operate.node",
        operation,
        ChangeGoal::Drained(node),
    )
    .await
}

async fn transfer_oracle(client: Prober) -> Option<()> {
    let transfer = operate(
        &client,
        Operation::TransferLead(TransferPlacement { to: 0 }),
    );
    client.request("Operate.transfer_lead", transfer).await?;
    client.write_unrelated_key().await.map(drop)
}
