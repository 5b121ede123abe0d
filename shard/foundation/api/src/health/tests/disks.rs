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
        ([100, 5, 9000], "run `caucus compact --keep 0s`"),
        ([99, 900, 200], "delete keys"),
        ([99, 200, 900], "remove other files"),
        ([10, 10, 10], SPACE),
    ] {
        let advice = advice(&low(sizes), Kind::DiskFull);
        assert!(advice.starts_with(start), "{sizes:?}: {advice}");
        assert!(advice.ends_with(SPACE), "{sizes:?}: {advice}");
    }
}

#[test]
fn no_compaction_is_advised_unless_it_can_reach_the_node() {
    let cases: [(Fault, bool); 4] = [
        (|r| r.contact(1).has_leader = false, false),
        (|r| r.replica(3).stopped = "no space".to_owned(), false),
        (|r| r.about(3).is_out_of_space = true, false),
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
    assert!(advice(&reports, Kind::NodeSilent).starts_with(SPACE));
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
