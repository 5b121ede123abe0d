//! Tests of the problems and the advice for full disks.

use std::collections::BTreeMap;

use super::*;
use crate::placement::DiskReport;

const SPACE: &str = "free or add at least 100 MiB of disk space on node 3";

/// A low disk with these MiB of history, live data and other files.
fn disk(sizes: [u64; 3]) -> DiskReport {
    let [history_bytes, live_bytes, other_bytes] = sizes.map(|mib| mib << 20);
    DiskReport {
        is_low: true,
        free_bytes: 28 << 20,
        needed_bytes: 100 << 20,
        history_bytes,
        live_bytes,
        other_bytes,
        snapshot_bytes: 0,
    }
}

fn low(sizes: [u64; 3]) -> Reports {
    let mut reports = Reports::healthy(3);
    reports.about(3).low_space = true;
    reports.about(3).disk = Some(disk(sizes));
    reports
}

fn advice(reports: &Reports, kind: Kind) -> String {
    let found = reports.problems().into_iter().find(|it| it.kind == kind);
    found.expect("a problem of this kind").advice
}

#[test]
fn the_advice_depends_on_what_has_filled_the_disk() {
    for (sizes, start) in [
        ([900, 5, 0], "run `caucus compact --keep 0s`"),
        ([80, 80, 0], "delete keys"),
        ([80, 80, 120], "delete keys"),
        ([99, 900, 200], "delete keys"),
        ([99, 200, 900], "remove other files"),
        ([10, 10, 10], SPACE),
    ] {
        let advice = advice(&low(sizes), Kind::DiskFull);
        assert!(advice.starts_with(start), "{sizes:?}: {advice}");
        assert!(advice.ends_with(SPACE), "{sizes:?}: {advice}");
        assert_eq!(advice.contains("compact"), advice.contains("under a hold"));
    }
}

#[test]
fn larger_other_files_precede_the_history_unless_writes_fail() {
    let mut reports = low([100, 5, 9000]);
    let degraded = advice(&reports, Kind::DiskFull);
    assert!(degraded.starts_with("remove other files"), "{degraded}");
    assert!(degraded.contains("; or run `caucus compact"), "{degraded}");
    reports.contact(1).no_space = true;
    assert!(advice(&reports, Kind::DiskFull).starts_with("run `caucus compact"));
    reports.about(3).disk = None;
    assert!(advice(&reports, Kind::DiskFull).contains("even under a hold"));
}

#[test]
fn a_paused_node_is_rebuilt_after_the_compaction_if_the_others_form_a_quorum() {
    for (sizes, start) in [
        ([900, 5, 0], "run `caucus compact --keep 0s`"),
        ([30, 900, 0], "delete 70 MiB of keys"),
    ] {
        let mut reports = low(sizes);
        reports.about(3).is_out_of_space = true;
        let found = advice(&reports, Kind::DiskFull);
        assert!(found.starts_with(start), "{found}");
        assert!(found.contains("then run `caucus group rebuild 1 --node 3`,"));
        reports.replica(2).has_read_errors = true;
        assert!(advice(&reports, Kind::DiskFull).starts_with(SPACE));
    }
}

#[test]
fn a_node_that_refuses_a_snapshot_has_a_full_disk_above_its_reserve() {
    let mut reports = Reports::healthy(3);
    reports.about(3).disk = Some(DiskReport {
        is_low: false,
        snapshot_bytes: 80 << 20,
        ..disk([900, 5, 0])
    });
    let expected = "free or add at least 120 MiB of disk space on node 3, because the node needs 80 MiB of snapshots to catch up";
    assert_eq!(advice(&reports, Kind::DiskFull), expected);
}

#[test]
fn nodes_that_respond_without_a_full_disk_may_have_lost_their_data() {
    let disks = BTreeMap::from([1, 2, 3].map(|node| (NodeId(node), DiskReport::default())));
    let map = map(3);
    let problems = View::new(&map, None).with_queried_disks(&disks).problems();
    assert!(problems[0].advice.ends_with("disaster recovery runbook"));
}

#[test]
fn no_compaction_is_advised_unless_it_can_reach_the_node() {
    let cases: [(Fault, bool); 4] = [
        (|r| r.contact(1).has_leader = false, false),
        (|r| r.replica(3).stopped = "no space".to_owned(), false),
        (
            |r| {
                r.about(3).is_out_of_space = true;
                r.about(2).leaving = true;
            },
            false,
        ),
        (
            |r| {
                r.about(3).is_out_of_space = true;
                for replica in &mut r.about(1).replicas {
                    replica.contact.as_mut().expect("a contact").no_space = true;
                }
            },
            true,
        ),
    ];
    for (change, compacts) in cases {
        let mut reports = low([900, 900, 0]);
        change(&mut reports);
        let advice = advice(&reports, Kind::DiskFull);
        assert_eq!(advice.contains("caucus compact"), compacts, "{advice}");
        assert_eq!(advice.starts_with(SPACE), !compacts, "{advice}");
    }
}

#[test]
fn the_advice_for_other_problems_names_the_full_disk() {
    let mut reports = low([0; 3]);
    reports.contact(1).has_leader = false;
    reports.replica(3).stopped = "no space".to_owned();
    for kind in [Kind::NoQuorum, Kind::ReplicaStopped] {
        let advice = advice(&reports, kind);
        assert!(advice.starts_with("free disk space on node 3"), "{advice}");
    }
    reports.node(3).silent_ms = 2000;
    assert!(advice(&reports, Kind::NodeSilent).starts_with("free or add at least 128 MiB"));
}

#[test]
fn the_space_for_an_exited_or_paused_node_covers_the_writes_that_it_has_missed() {
    // The MiB of the stores of nodes 1 to 3, and those of the growth and a snapshot.
    for (stores, missed) in [
        ([0_u64, 0, 0], 0_u64),
        ([40, 30, 50], 40),
        ([70, 80, 50], 110),
    ] {
        let mut reports = low([0; 3]);
        for (node, mib) in (1..).zip(stores) {
            reports.about(node).disk_bytes = mib << 20;
        }
        let amount = |mib: u64| format!("free or add at least {} MiB ", mib + missed);
        assert!(advice(&reports, Kind::DiskFull).starts_with(SPACE));
        reports.about(3).is_out_of_space = true;
        let paused = advice(&reports, Kind::DiskFull);
        assert!(paused.starts_with(&amount(100)), "{paused}");
        // The 28 MiB that were free at the last report no longer count.
        reports.node(3).silent_ms = 2000;
        let exited = advice(&reports, Kind::NodeSilent);
        assert!(exited.starts_with(&amount(128)), "{exited}");
    }
}

#[test]
fn full_disks_are_named_without_a_placement_leader() {
    let (map, mut disks) = (map(3), BTreeMap::from([(NodeId(3), disk([900, 5, 0]))]));
    let problems = View::new(&map, None).with_queried_disks(&disks).problems();
    let kinds = Vec::from_iter(problems.iter().map(|it| it.kind));
    assert_eq!(kinds, [Kind::NoQuorum, Kind::DiskFull]);
    assert!(problems[0].advice.starts_with("start a majority"));
    assert!(problems[1].problem.contains("node 3 is full (28 MiB free"));
    assert!(problems[1].advice.starts_with(SPACE), "{problems:?}");

    disks.insert(NodeId(1), DiskReport::default());
    let problems = View::new(&map, None).with_queried_disks(&disks).problems();
    assert_eq!(problems.len(), 2);
    assert!(problems[0].advice.starts_with("free disk space on node 3 "));
}
