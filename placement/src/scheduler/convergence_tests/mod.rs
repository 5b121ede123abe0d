//! Under a steady load, the scheduler reaches a fixed point, never undoes its own move, and ends no worse than it began.
//! `lifecycle_tests` measures how long the scheduler takes after changes of the nodes.

mod copies;
mod lifecycle_tests;
mod modelled_cluster;
mod timed_cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_ring::{GroupId, NodeId};
use proptest::prelude::*;

use self::modelled_cluster::{ModelledCluster, NODES, STEP, Workload, key};
use super::WaitReason;

/// Longer than the longest cool-down and delay together.
const QUIET: Duration = Duration::from_secs(75 * 60);
const CONVERGENCE_MAX: Duration = Duration::from_secs(4 * 3600);

/// Returns the owner of each vnode, the owners of the keys of each workload, and the presence of each possible replica.
fn placement(cluster: &ModelledCluster) -> BTreeMap<String, Vec<u32>> {
    let map = cluster.map();
    let vnodes = map
        .ring()
        .iter()
        .map(|it| (format!("vnode {it}"), vec![map.owner(it).0]));
    let keys = cluster.workloads.iter().map(|workload| {
        let keys = workload.requests().flat_map(|(keys, _)| keys);
        (
            format!("{workload:?}"),
            keys.map(|key| map.locate(key.as_bytes()).1.0).collect(),
        )
    });
    let replicas = cluster.catalog.groups().flat_map(|group| {
        let is_on = move |node| vec![group.replica_on(NodeId(node)).is_some().into()];
        (1..=NODES).map(move |node| (format!("group {} on node {node}", group.id), is_on(node)))
    });
    vnodes.chain(keys).chain(replicas).collect()
}

/// Runs until the fixed point, and checks the three properties.
fn converge(cluster: &mut ModelledCluster) {
    let ((busiest, crossing), mut current) = (cluster.cost(), placement(cluster));
    let mut left = BTreeSet::new();
    let (mut elapsed, mut changed_at) = (Duration::ZERO, Duration::ZERO);
    let mut history = format!("{:?} without {:?}", cluster.workloads, cluster.dead);
    while elapsed < changed_at + QUIET {
        elapsed += STEP;
        if cluster.step() {
            changed_at = elapsed;
            for decision in cluster
                .decisions
                .iter()
                .filter(|it| it.wait_reason.is_none())
            {
                history += &format!(
                    "\n{elapsed:?}: {:?}: {}",
                    decision.proposal.policy, decision.proposal.what
                );
            }
            assert!(elapsed < CONVERGENCE_MAX, "no fixed point: {history}");
        }
        // A change completes in the next round.
        if elapsed <= changed_at + STEP {
            for (what, place) in placement(cluster) {
                let before = current.insert(what.clone(), place.clone()).unwrap();
                assert!(
                    !left.contains(&(what.clone(), place.clone())),
                    "{what} returns to {place:?} after {elapsed:?}: {history}"
                );
                left.extend((before != place).then_some((what, before)));
            }
        }
    }
    let after = cluster.cost();
    assert!(
        after.0 <= 1.001 * busiest && after.1 <= crossing,
        "{after:?} after {busiest}, {crossing}: {history}"
    );
}

/// Returns two directories in the same group, or in different groups.
fn directories(cluster: &ModelledCluster, are_together: bool) -> [u32; 2] {
    let place = |directory| cluster.map().locate(key(directory, 0).as_bytes());
    let fits =
        |it: &u32| place(*it).0 != place(1).0 && (place(*it).1 == place(1).1) == are_together;
    [1, (2..).find(fits).unwrap()]
}

fn groups_of(cluster: &ModelledCluster, workload: Workload) -> BTreeSet<GroupId> {
    let (map, keys) = (
        cluster.map(),
        workload.requests().flat_map(|(keys, _)| keys),
    );
    keys.map(|key| map.locate(key.as_bytes()).1).collect()
}

#[test]
fn a_contended_pair_stays_in_one_group_while_a_hot_directory_is_split() {
    for are_together in [false, true] {
        let mut cluster = ModelledCluster::new();
        let directories = directories(&cluster, are_together);
        let pair = Workload::Pair {
            directories,
            per_s: 1500,
        };
        let hot = Workload::Hot {
            directory: 0,
            per_s: 6000,
        };
        cluster.workloads = vec![pair, hot];
        converge(&mut cluster);
        // A new placement leader has seen no contention.
        cluster.forget();
        converge(&mut cluster);
        assert_eq!(groups_of(&cluster, pair).len(), 1);
        assert!(groups_of(&cluster, hot).len() >= 3);
    }
}

#[test]
fn split_directories_are_merged_when_their_transactions_begin_to_contend() {
    let mut cluster = ModelledCluster::new();
    let directories = directories(&cluster, false);
    let hot = Workload::Hot {
        directory: directories[0],
        per_s: 3000,
    };
    cluster.workloads = vec![hot];
    converge(&mut cluster);
    assert!(groups_of(&cluster, hot).len() > 1);
    let pair = Workload::Pair {
        directories,
        per_s: 1500,
    };
    cluster.workloads = vec![pair];
    converge(&mut cluster);
    assert_eq!(groups_of(&cluster, pair).len(), 1);
    let held = cluster.decisions.iter().filter(|it| it.is_skew());
    assert_eq!(
        Vec::from_iter(held.map(|it| it.wait_reason)),
        [Some(WaitReason::Colocated); 2]
    );
}

/// A period of steady load, with the node that is down during it.
fn phase() -> impl Strategy<Value = (Vec<Workload>, Option<u32>)> {
    let hot =
        (0..12_u32, 10..6000_u32).prop_map(|(directory, per_s)| Workload::Hot { directory, per_s });
    let pair =
        (0..12_u32, 1..12_u32, 200..2000_u32).prop_map(|(a, offset, per_s)| Workload::Pair {
            directories: [a, (a + offset) % 12],
            per_s,
        });
    let workloads = prop::collection::vec(prop_oneof![hot, pair], 1..4);
    (workloads, prop::option::weighted(0.3, 1..=NODES))
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::with_cases(12)
    })]

    #[test]
    fn the_scheduler_converges_after_each_shift_of_the_load(phases in prop::collection::vec(phase(), 1..4)) {
        let mut cluster = ModelledCluster::new();
        for (workloads, dead) in phases {
            cluster.shift(workloads);
            cluster.dead = dead.map(NodeId).into_iter().collect();
            converge(&mut cluster);
        }
    }
}
