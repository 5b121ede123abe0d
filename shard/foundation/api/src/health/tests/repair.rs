//! Tests of the decision to repair corrupt data, and of the matching advice.

use super::*;
use crate::health::Repair;
use crate::placement::Rebuilds;

/// The last node's replica of the data group is quarantined.
fn quarantined(nodes: u32) -> Reports {
    let (mut reports, last) = (Reports::healthy(nodes), nodes as usize);
    reports.replica(last).stopped = "quarantined".to_owned();
    reports.about(last).corrupt_replicas = vec![replica_id(GROUP, nodes)];
    reports.node(last).rebuilds = Some(Rebuilds {
        is_automatic: true,
        ..Rebuilds::default()
    });
    reports
}

fn rebuilds(reports: &mut Reports) -> &mut Rebuilds {
    reports.node(3).rebuilds.as_mut().expect("a new leader")
}

fn advice(view: &View<'_>, kind: Kind) -> String {
    let mut problems = view.problems().into_iter().rev();
    let problem = problems.find(|problem| problem.kind == kind);
    problem.expect("a problem of this kind").advice
}

#[test]
fn a_corrupt_replica_is_rebuilt_only_from_a_healthy_quorum() {
    let (automatic, by_hand) = ("automatically", "`caucus group rebuild 1 --node 3`");
    let cases: [(Fault, &str); 9] = [
        (|_| {}, automatic),
        (|r| r.about(2).catching_up = true, automatic),
        (|r| rebuilds(r).is_automatic = false, by_hand),
        (|r| rebuilds(r).exhausted = vec![1], by_hand),
        (|r| r.node(2).silent_ms = 2000, "node 2 is silent"),
        (|r| r.contact(1).out_of_sync = vec![12], "not in sync"),
        (|r| r.about(2).corruption = "7.sst".into(), "corrupt store"),
        (|r| r.replica(2).stopped = "too".into(), "stopped replica"),
        (|r| r.about(3).corruption = "7.sst".into(), "store aside"),
    ];
    let map = map(3);
    for (change, expected) in cases {
        let mut reports = quarantined(3);
        change(&mut reports);
        let view = View::new(&map, Some(&reports.0));
        let advice = advice(&view, Kind::ReplicaStopped);
        assert!(advice.contains(expected), "{advice}");
        let is_rebuilt = view.replicas_to_rebuild() == [(GROUP, ReplicaId(13))];
        assert_eq!(is_rebuilt, expected == automatic, "{advice}");
    }
}

#[test]
fn nothing_is_rebuilt_without_a_spare_voter() {
    for (map, nodes) in [(map(1), 1), (map(2), 2)] {
        let reports = quarantined(nodes);
        let view = View::new(&map, Some(&reports.0));
        assert_eq!(view.replicas_to_rebuild(), [], "{nodes} nodes");
        assert_ne!(view.repair(NodeId(nodes), None), Repair::Automatic);
    }
}

#[test]
fn a_store_is_set_aside_only_if_every_group_can_spare_the_node() {
    let (map, mut reports) = (map(3), quarantined(3));
    let repair = |reports: &Reports| View::new(&map, Some(&reports.0)).repair(NodeId(3), None);
    reports.about(3).corruption = "7.sst".to_owned();
    assert_eq!(repair(&reports), Repair::Automatic);
    reports.about(3).rejoin_obstacle = "no space".to_owned();
    assert_eq!(repair(&reports), Repair::Manual("no space".to_owned()));
    reports.about(2).replicas[0].stopped = "quarantined".to_owned();
    assert!(matches!(repair(&reports), Repair::Unsafe(why) if why.contains("group 0")));
}

#[test]
fn the_cluster_is_degraded_during_a_rebuild() {
    let mut reports = Reports::healthy(3);
    reports.node(3).rebuilds = Some(Rebuilds {
        running: vec![1],
        ..Rebuilds::default()
    });
    let [problem] = &reports.problems()[..] else {
        panic!("{:?}", reports.problems());
    };
    assert_eq!(problem.problem, "node 3 is rebuilding replicas (group 1)");
}

#[test]
fn the_last_copy_of_lost_writes_is_reported_and_never_repaired() {
    let (map, mut reports) = (map(3), quarantined(3));
    reports.about(3).contradicted_groups = vec![GROUP.0];
    let view = View::new(&map, Some(&reports.0));
    assert_eq!(view.replicas_to_rebuild(), []);
    assert!(matches!(view.repair(NodeId(3), None), Repair::Unsafe(_)));
    let other_group = view.repair(NodeId(3), Some(GroupId::PLACEMENT));
    assert_eq!(other_group, Repair::Automatic);
    for kind in [Kind::WritesLost, Kind::ReplicaStopped] {
        assert!(advice(&view, kind).contains("keep the data directory of node 3"));
    }
    reports.node(3).silent_ms = 60_000;
    assert!(
        View::new(&map, Some(&reports.0))
            .summary()
            .has(Kind::WritesLost)
    );
}

#[test]
fn a_replica_of_a_disputed_group_is_not_rebuilt_automatically() {
    let (map, mut reports) = (map(3), quarantined(3));
    reports.about(1).mismatches = vec![crate::placement::ConsistencyCheck {
        group: GROUP.0,
        ..Default::default()
    }];
    let view = View::new(&map, Some(&reports.0));
    assert!(view.replicas_to_rebuild().is_empty());
    assert!(advice(&view, Kind::ReplicaStopped).contains("the replicas differ"));
}

#[test]
fn lost_writes_are_reported_with_the_size_of_the_kept_data() {
    let (map, mut reports) = (map(3), quarantined(3));
    reports.about(3).contradicted_groups = vec![GROUP.0];
    reports.about(3).set_aside_bytes = 3 << 20;
    let problems = View::new(&map, Some(&reports.0)).problems();
    let text = "have lost (group 1), and keeps 3 MiB";
    assert!(problems.iter().any(|it| it.problem.ends_with(text)));
}

#[test]
fn data_that_is_set_aside_is_a_warning_with_its_size() {
    let (map, mut reports) = (map(3), Reports::healthy(3));
    reports.about(2).set_aside_groups = vec![GROUP.0];
    reports.about(2).set_aside_bytes = 3 << 20;
    let view = View::new(&map, Some(&reports.0));
    assert!(view.problems().is_empty());
    let warning = view.warnings().pop().expect("a warning").problem;
    assert!(warning.starts_with("node 2 has set aside 3 MiB, including group 1"));
}

#[test]
fn a_replica_with_recent_read_errors_supports_no_rebuild() {
    let (map, mut reports) = (map(3), quarantined(3));
    reports.replica(2).has_read_errors = true;
    let view = View::new(&map, Some(&reports.0));
    let reason = "group 1 would have no quorum: node 2 has read errors".to_owned();
    assert_eq!(view.repair(NodeId(3), Some(GROUP)), Repair::Unsafe(reason));
    assert!(view.replicas_to_rebuild().is_empty());
    assert_eq!(reports.reasons_not_to_stop(3), "");
}
