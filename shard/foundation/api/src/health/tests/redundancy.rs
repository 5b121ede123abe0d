//! Tests of missing replicas, the spread over zones and the tolerated failures.

use caucus_ring::{ClusterMap, NodeId, StopReservation};

use super::{Reports, content, map};
use crate::health::{Kind, View};

/// Returns a map with one node for each zone. The first `voters` nodes hold the replicas.
fn zoned(zones: &str, voters: usize) -> ClusterMap {
    let mut content = content(zones.len() as u32);
    for (node, zone) in content.nodes.iter_mut().zip(zones.chars()) {
        node.zone = zone.to_string();
    }
    content.placement.replicas.truncate(voters);
    content.groups[0].replicas.truncate(voters);
    content.pending.replication = Some(3);
    ClusterMap::new(content).expect("a valid map")
}

#[test]
fn the_tolerated_failures_follow_from_the_zones_of_the_voters() {
    let cases = [
        ("abc", 3, (1, 1), false),
        ("aba", 3, (1, 0), false),
        ("abac", 3, (1, 0), true),
        ("abab", 3, (1, 0), false),
        ("abcab", 5, (2, 1), false),
        ("abcde", 5, (2, 2), false),
        ("aaabcb", 5, (2, 0), true),
    ];
    for (zones, voters, (nodes, tolerated_zones), warns) in cases {
        let (map, reports) = (zoned(zones, voters), Reports::healthy(zones.len() as u32));
        let view = View::new(&map, Some(&reports.0));
        let tolerance = view.tolerance();
        assert_eq!(
            (tolerance.nodes, tolerance.zones),
            (nodes, Some(tolerated_zones)),
            "{zones}"
        );
        assert_eq!(!view.warnings().is_empty(), warns, "{zones}");
        assert_eq!(view.problems(), [], "{zones}");
    }
}

#[test]
fn a_failed_voter_lowers_the_tolerance() {
    let (map, mut reports) = (map(5), Reports::healthy(5));
    let tolerance = |reports: &Reports| View::new(&map, Some(&reports.0)).tolerance();
    assert_eq!(
        (tolerance(&reports).nodes, tolerance(&reports).zones),
        (2, None)
    );
    reports.node(5).silent_ms = 9000;
    assert_eq!(tolerance(&reports).nodes, 1);
    reports.about(4).stall_ms = 2000;
    assert_eq!(tolerance(&reports).nodes, 0);
    assert_eq!(View::new(&map, None).tolerance().nodes, 0);
}

#[test]
fn a_group_below_the_replication_factor_is_a_problem() {
    let (map, reports) = (zoned("a", 1), Reports::healthy(1));
    let problems = View::new(&map, Some(&reports.0)).problems();
    let found = Vec::from_iter(problems.iter().map(|it| (it.kind, &*it.problem)));
    let expected = "replicas of group 1 are missing: the replication factor is 3";
    assert_eq!(found, [(Kind::ReplicasMissing, expected)]);
}

#[test]
fn a_reservation_blocks_the_stop_of_all_other_nodes() {
    let (mut content, reports) = (content(5), Reports::healthy(5));
    content.pending.stop = Some(StopReservation {
        number: 1,
        node: NodeId(2),
        seconds: 60,
    });
    let map = ClusterMap::new(content).expect("a valid map");
    let reasons = |node| View::new(&map, Some(&reports.0)).reasons_not_to_stop(NodeId(node), 500);
    assert!(reasons(2).is_empty());
    assert_eq!(reasons(3), ["node 2 has reserved its stop"]);
}
