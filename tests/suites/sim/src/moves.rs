//! Operator requests that move replicas and vnodes.

use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    Abort, EmptyGroup, LeavingNode, MoveReplica, MoveVnodes, Plan, PlannedMove,
};
use caucus_ring::{ClusterMap, Group, NodeId};

use crate::scene::deadline;
use crate::wire::HostId;
use crate::world::SimWorld;

/// The maximum number of groups.
const GROUPS_MAX: usize = 8;

/// Simulates an operator who moves a replica, drains a node or cancels a drain.
pub(crate) fn move_replica(world: &SimWorld, host: HostId, mut random: fastrand::Rng) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    world.hosts[host].spawn(async move {
        let Some(map) = alive.router.map() else {
            return;
        };
        let shards = map.nodes().iter().filter(|node| node.roles.shard);
        let shards: Vec<u32> = shards.map(|node| node.id.0).collect();
        let mut groups: Vec<&Group> = map.groups().iter().collect();
        groups.push(map.placement());
        let (Some(group), Some(node)) = (random.choice(&groups), random.choice(&shards)) else {
            return;
        };
        let draining = map.pending().draining.iter().next();
        let operation = match (random.u8(0..8), draining) {
            (0..3, Some(drained)) => change_node(drained.0, Change::Add),
            (0, None) => change_node(*node, Change::Drain),
            (kind, _) => {
                let is_free = |node: &&u32| group.replica_on(NodeId(**node)).is_none();
                let free: Vec<&u32> = shards.iter().filter(is_free).collect();
                let free = random.choice(&free).filter(|_| kind != 7);
                Operation::MoveReplica(MoveReplica {
                    group: group.id.0,
                    from: random
                        .choice(&group.replicas)
                        .map_or(0, |replica| replica.node.0),
                    to: free.map_or(*node, |free| **free),
                })
            }
        };
        // Many of these operations are rejected, and the response does not cover their completion, so it is ignored.
        drop(alive.router.operate(operation, deadline()).await);
    });
}

/// Simulates an operator who moves vnodes, adds or empties a group, or applies a plan.
pub(crate) fn move_vnodes(world: &SimWorld, host: HostId, mut random: fastrand::Rng) {
    let Some(alive) = world.hosts[host].alive() else {
        return;
    };
    world.hosts[host].spawn(async move {
        let Some(map) = alive.router.map() else {
            return;
        };
        let (Some(from), Some(to)) = (random.choice(map.groups()), random.choice(map.groups()))
        else {
            return;
        };
        let operation = match random.u8(0..12) {
            _ if map.pending().is_paused => Operation::Pause(false),
            2 => Operation::Abort(Abort {}),
            0 if map.groups().len() < GROUPS_MAX => Operation::AddGroups(1),
            1 => Operation::EmptyGroup(EmptyGroup {
                group: to.id.0,
                undo: map.pending().emptying.contains(&to.id),
            }),
            3 => Operation::Plan(Plan::default()),
            4 => {
                let others = map.groups().iter().filter(|group| group.id != from.id);
                let vnodes = some_of(&map, from, &mut random, 90);
                let moves = others.zip(vnodes.chunks(30)).map(|(to, some)| PlannedMove {
                    from: from.id.0,
                    to: to.id.0,
                    vnodes: some.to_vec(),
                });
                Operation::Plan(Plan {
                    // The epoch is occasionally stale.
                    epoch: map.epoch().0 - random.u64(0..4) / 3,
                    moves: moves.collect(),
                    ..Plan::default()
                })
            }
            _ => Operation::MoveVnodes(MoveVnodes {
                vnodes: some_of(&map, from, &mut random, 8),
                to: to.id.0,
            }),
        };
        // Many of these operations are rejected, and the response does not cover their completion, so it is ignored.
        drop(alive.router.operate(operation, deadline()).await);
    });
}

/// Returns up to `most` random vnodes of a group.
fn some_of(map: &ClusterMap, group: &Group, random: &mut fastrand::Rng, most: usize) -> Vec<u32> {
    let vnodes = map.ring().iter();
    let owned = vnodes.filter(|vnode| map.owner(*vnode) == group.id);
    let mut owned: Vec<u32> = owned.map(|vnode| vnode.0.into()).collect();
    random.shuffle(&mut owned);
    owned.truncate(random.usize(1..=most));
    owned
}

fn change_node(node: u32, change: Change) -> Operation {
    Operation::Node(LeavingNode {
        node,
        change: change.into(),
        ..LeavingNode::default()
    })
}
