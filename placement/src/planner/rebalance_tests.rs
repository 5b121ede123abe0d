//! Tests of the loads that a plan of vnode moves leads to.

use std::collections::BTreeMap;

use caucus_ring::{PlannedMove, Ring, Vnode};

use super::tests::{all, complete_move, serving};
use super::{VnodeLoad, Weights, balance, group_weights, is_uneven, more_groups};
use crate::catalog::{Catalog, Command, MOVED_VNODES_MAX};

const VNODES: u32 = 4096;

fn add_groups(catalog: &mut Catalog, count: usize) {
    let groups = more_groups(catalog, &all(catalog), None, count).unwrap();
    let activations = Vec::from_iter(groups.iter().map(|it| Command::ActivateGroup(it.id)));
    for command in std::iter::once(Command::CreateGroups(groups)).chain(activations) {
        catalog.apply(command).response.unwrap();
    }
}

/// Returns the weights of a ring in which only the `hot` vnodes have requests, all at the same rate.
fn weights_with(hot: &[Vnode]) -> Weights {
    let load = VnodeLoad {
        reads: 1e6,
        ..VnodeLoad::default()
    };
    let loads = BTreeMap::from_iter(hot.iter().map(|vnode| (*vnode, load)));
    Weights::new(&Ring::new(VNODES).unwrap(), &loads, &[], 1)
}

/// Returns the load of each group after the planned moves, in ascending order.
fn planned_loads(catalog: &Catalog, weights: &Weights) -> Vec<u64> {
    let mut loads = BTreeMap::from_iter(catalog.groups().map(|group| (group.id, 0)));
    loads.extend(group_weights(catalog, weights));
    for planned in balance(catalog, weights) {
        let weight: u64 = planned.vnodes.iter().map(|vnode| weights.of(vnode)).sum();
        *loads.get_mut(&planned.from).unwrap() -= weight;
        *loads.get_mut(&planned.to).unwrap() += weight;
    }
    let mut loads = Vec::from_iter(loads.into_values());
    loads.sort_unstable();
    loads
}

fn assert_within_percent(percent: u64, loads: &[u64]) {
    let mean = loads.iter().sum::<u64>() / loads.len() as u64;
    let is_near = |load: &u64| load.abs_diff(mean) * 100 <= mean * percent;
    assert!(loads.iter().all(is_near), "{loads:?}");
}

#[test]
fn one_plan_balances_a_doubling_of_a_hundred_groups() {
    let mut catalog = serving(VNODES, 100);
    add_groups(&mut catalog, 100);
    assert_within_percent(5, &planned_loads(&catalog, &weights_with(&[])));
}

/// Returns vnodes of the same group.
fn neighbors<const N: usize>(catalog: &Catalog) -> [Vnode; N] {
    let owners = catalog.owners();
    let mut same = (0..VNODES as u16).filter(|it| owners[usize::from(*it)] == owners[0]);
    std::array::from_fn(|_| Vnode(same.next().unwrap()))
}

#[test]
fn new_groups_get_their_share_beside_a_hot_spot_and_then_nothing_moves() {
    for is_colocated in [false, true] {
        let mut catalog = serving(VNODES, 6);
        let pair = neighbors::<2>(&catalog);
        let mut weights = weights_with(&pair[..1]);
        if is_colocated {
            weights = weights_with(&pair);
            weights.colocated = pair.into_iter().collect();
        }
        for others in [6, 7] {
            add_groups(&mut catalog, 1);
            assert_within_percent(7, &planned_loads(&catalog, &weights)[..others]);
            for planned in balance(&catalog, &weights) {
                assert!(!planned.vnodes.contains(pair[0]));
                for batch in Vec::from_iter(planned.vnodes.iter()).chunks(MOVED_VNODES_MAX) {
                    let vnodes = batch.iter().copied().collect();
                    let begin = Command::BeginMove(PlannedMove { vnodes, ..planned });
                    complete_move(&mut catalog, begin);
                }
            }
            assert!(!is_uneven(&catalog, &weights));
            assert!(balance(&catalog, &weights).is_empty());
        }
    }
}

#[test]
fn one_plan_separates_two_hot_vnodes_and_fills_the_new_groups() {
    let mut catalog = serving(VNODES, 6);
    add_groups(&mut catalog, 4);
    let weights = weights_with(&neighbors::<2>(&catalog));
    let loads = planned_loads(&catalog, &weights);
    assert!(loads[8] > 3 * loads[7], "{loads:?}");
    // The second hot vnode joins a group that has already received some other vnodes.
    assert_within_percent(10, &loads[..8]);
}

#[test]
fn a_hot_vnode_leaves_the_group_of_a_hot_spot_that_cannot_move() {
    let catalog = serving(VNODES, 6);
    let hot = neighbors::<3>(&catalog);
    let mut weights = weights_with(&hot);
    weights.colocated = hot[..2].iter().copied().collect();
    let moves = balance(&catalog, &weights);
    let is_moved = hot.map(|vnode| moves.iter().any(|it| it.vnodes.contains(vnode)));
    assert_eq!(is_moved, [false, false, true]);
}
