//! Tests of missing replicas, the spread over zones and the tolerated failures.

use caucus_ring::{ClusterMap, NodeId, ReplicaChange, ReplicaRole, StopReservation};

use super::{Reports, content, map};
use crate::health::{Kind, View};
use crate::placement::{BlockedWork, Reported};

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

#[test]
fn a_full_node_without_replicas_needs_no_compaction() {
    let map = zoned("aaaa", 3);
    for (node, stores_history) in [(3, true), (4, false)] {
        let mut reports = Reports::healthy(4);
        reports.about(node).low_space = true;
        let view = View::new(&map, Some(&reports.0));
        assert_eq!(view.nearly_full_nodes().len(), usize::from(stores_history));
        assert_eq!(
            view.problems()[0].advice.contains("compact"),
            stores_history
        );
    }
}

#[test]
fn blocked_work_is_a_problem_and_paused_work_a_warning() {
    let (map, reports) = (map(3), Reports::healthy(3));
    for is_paused in [false, true] {
        let work = [BlockedWork {
            is_paused,
            ..BlockedWork::default()
        }];
        let view = View::new(&map, Some(&reports.0)).with_blocked_work(&work);
        assert_eq!(view.summary().has(Kind::WorkBlocked), !is_paused);
        assert_eq!(view.warnings().len(), usize::from(is_paused));
    }
}

#[test]
fn only_the_removal_of_a_suspect_node_is_recommended() {
    let (map, mut reports) = (map(3), Reports::healthy(3));
    reports.node(3).silent_ms = 5000;
    for (suspects, is_recommended) in [(vec![], false), (vec![3], true)] {
        let reported = Reported {
            suspects,
            ..Reported::default()
        };
        let view = View::new(&map, Some(&reports.0)).with_findings(&reported);
        assert_eq!(view.problems()[0].advice.contains("--dead"), is_recommended);
    }
}

#[test]
fn the_advice_for_a_lost_quorum_names_the_joining_voter() {
    let mut content = content(2);
    content.placement.replicas[1].role = ReplicaRole::Learner;
    let change = ReplicaChange {
        number: 1,
        joins: Some(content.placement.replicas[1].id),
        leaves: None,
    };
    content
        .pending
        .replicas
        .insert(content.placement.id, change);
    let map = ClusterMap::new(content).expect("a valid map");
    let problems = View::new(&map, None).problems();
    assert!(problems[0].advice.starts_with("start all of nodes 1, 2 "));
}
