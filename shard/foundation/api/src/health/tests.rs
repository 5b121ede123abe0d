//! Tests of the health model, on reports that differ from a healthy cluster's in one respect.

mod disks;
mod following;
mod redundancy;
mod repair;

use caucus_accounts::{Alarm, AlarmKind};
use caucus_ring::{
    ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, Node, NodeId, Replica,
    ReplicaId, ReplicaRole, Roles, Rules,
};

use super::{Access, HealthProblem, Kind, Status, View};
use crate::placement::{
    Contact, HealthSummary, LaggingWatches, NodeReport, NodeStatus, Overload, ReplicaReport,
};

const GROUP: GroupId = GroupId(1);

fn replica_id(group: GroupId, node: u32) -> u64 {
    u64::from(10 * group.0 + node)
}

/// Every node has a replica of the placement group and of one data group.
fn map(nodes: u32) -> ClusterMap {
    ClusterMap::new(content(nodes)).expect("a valid map")
}

fn content(nodes: u32) -> MapContent {
    let node = |number| Node {
        id: NodeId(number),
        peer_address: format!("node-{number}"),
        client_address: String::new(),
        zone: String::new(),
        roles: Roles::ALL,
    };
    let group = |id| {
        let replica = |node| Replica {
            id: ReplicaId(replica_id(id, node)),
            node: NodeId(node),
            role: ReplicaRole::Voter,
        };
        Group {
            id,
            state: GroupState::Active,
            replicas: (1..=nodes).map(replica).collect(),
        }
    };
    MapContent {
        splits: Default::default(),
        epoch: Epoch(1),
        cluster_id: ClusterId([1; 16]),
        vnodes: 8,
        rules: Rules::default(),
        nodes: (1..=nodes).map(node).collect(),
        groups: vec![group(GROUP)],
        placement: group(GroupId::PLACEMENT),
        owners: vec![GROUP; 8],
        pending: Default::default(),
    }
}

struct Reports(Vec<NodeReport>);

impl Reports {
    /// Node 1 leads both groups.
    fn healthy(nodes: u32) -> Reports {
        let replica = |group: GroupId, node| ReplicaReport {
            group: group.0,
            replica: replica_id(group, node),
            last: 100_000,
            applied: 100_000,
            stopped: String::new(),
            has_read_errors: false,
            contact: Some(Contact {
                term: 1,
                leads: node == 1,
                has_leader: true,
                ..Contact::default()
            }),
        };
        let seen = |node| NodeReport {
            node,
            silent_ms: 300,
            unheard: false,
            rebuilds: None,
            about: Some(NodeStatus {
                release: "1.0.0".to_owned(),
                replicas: vec![replica(GroupId::PLACEMENT, node), replica(GROUP, node)],
                ..NodeStatus::default()
            }),
        };
        Reports((1..=nodes).map(seen).collect())
    }

    fn node(&mut self, node: usize) -> &mut NodeReport {
        &mut self.0[node - 1]
    }

    fn about(&mut self, node: usize) -> &mut NodeStatus {
        self.node(node).about.as_mut().expect("a report")
    }

    /// A node's replica of the data group.
    fn replica(&mut self, node: usize) -> &mut ReplicaReport {
        &mut self.about(node).replicas[1]
    }

    fn contact(&mut self, node: usize) -> &mut Contact {
        self.replica(node).contact.as_mut().expect("a contact")
    }

    /// The problems; the summary must agree with them.
    fn problems(&self) -> Vec<HealthProblem> {
        let map = map(self.0.len() as u32);
        let view = View::new(&map, Some(&self.0));
        let (problems, summary) = (view.problems(), view.summary());
        assert_eq!(summary.status(), Status::of(&problems), "{problems:?}");
        assert!(problems.iter().all(|problem| summary.has(problem.kind)));
        problems
    }

    fn reasons_not_to_stop(&self, node: u32) -> String {
        let map = map(self.0.len() as u32);
        let view = View::new(&map, Some(&self.0));
        view.reasons_not_to_stop(NodeId(node), 500).join("; ")
    }
}

type Fault = fn(&mut Reports);

/// Faults of node 3: the change, the kind and text of the problem, and the reason not to stop another node.
const FAULTS: [(Fault, Kind, &str, &str); 12] = [
    (
        |r| r.about(3).is_certificate_expired = true,
        Kind::CertificateExpired,
        "peer certificate",
        "has an expired certificate",
    ),
    (
        |r| r.about(3).stall_ms = 61_000,
        Kind::NodeStalled,
        "has waited 61.0 s for its disk",
        "is stalled",
    ),
    (
        |r| r.node(3).silent_ms = 2000,
        Kind::NodeSilent,
        "silent for 2 s",
        "is silent",
    ),
    (
        |r| r.node(3).unheard = true,
        Kind::NodeSilent,
        "has not reported",
        "is silent",
    ),
    (
        |r| r.about(3).leaving = true,
        Kind::NodeStopping,
        "shutting down",
        "is shutting down",
    ),
    (
        |r| r.about(3).catching_up = true,
        Kind::NodeCatchingUp,
        "not caught up",
        "is catching up",
    ),
    (
        |r| r.about(3).low_space = true,
        Kind::DiskFull,
        "is full",
        "has a full disk",
    ),
    (
        |r| r.about(3).corruption = "7.sst".to_owned(),
        Kind::Corruption,
        "7.sst",
        "has a corrupt store",
    ),
    (
        |r| r.replica(3).stopped = "bad block".to_owned(),
        Kind::ReplicaStopped,
        "bad block",
        "has a stopped replica",
    ),
    (
        |r| r.about(3).replicas.truncate(1),
        Kind::ReplicaStopped,
        "not running",
        "has a stopped replica",
    ),
    (
        |r| (r.contact(1).silent, r.contact(1).out_of_sync) = (vec![13], vec![13]),
        Kind::NodeUnreachable,
        "does not respond to the leader of group 1",
        "is not in sync",
    ),
    (
        |r| (r.replica(3).last, r.contact(1).out_of_sync) = (0, vec![13]),
        Kind::ReplicaBehind,
        "100000 entries behind",
        "is not in sync",
    ),
];

#[test]
fn a_starting_node_has_stopped_replicas_only_after_a_failure() {
    let kinds = |change: fn(&mut NodeStatus)| {
        let mut reports = Reports::healthy(3);
        reports.about(3).catching_up = true;
        reports.about(3).replicas.truncate(1);
        change(reports.about(3));
        let map = map(3);
        let view = View::new(&map, Some(&reports.0));
        assert!(!view.reasons_not_to_stop(NodeId(2), 500).is_empty());
        Vec::from_iter(view.problems().iter().map(|it| it.kind))
    };
    let both = [Kind::NodeCatchingUp, Kind::ReplicaStopped];
    assert_eq!(kinds(|_| ()), both[..1]);
    assert_eq!(kinds(|it| it.has_failed_start = true), both);
    assert_eq!(kinds(|it| it.replicas.clear()), both);
    assert_eq!(kinds(|it| it.catching_up = false), both[1..]);
}

#[test]
fn writes_fail_if_a_quorum_needs_a_hung_disk() {
    let mut reports = Reports::healthy(3);
    (reports.about(2).stall_ms, reports.about(3).stall_ms) = (2000, 9000);
    assert_eq!(Status::of(&reports.problems()), Status::Degraded);
    reports.about(2).stall_ms = 9000;
    let problems = reports.problems();
    assert_eq!(
        (problems[0].status, problems[0].kind),
        (Status::Unavailable, Kind::NodeStalled)
    );
    assert!(
        problems[0].problem.ends_with("writes to group 1 fail"),
        "{problems:?}"
    );
}

#[test]
fn a_connection_limit_does_not_prevent_the_restart_that_raises_it() {
    let mut reports = Reports::healthy(3);
    for node in 1..=3 {
        reports.about(node).reached_connection_limits = vec!["a setting".to_owned()];
    }
    let problems = reports.problems();
    assert_eq!(Status::of(&problems), Status::Degraded);
    assert_eq!(problems[2].kind, Kind::ConnectionLimit);
    assert_eq!(reports.reasons_not_to_stop(3), "");
}

#[test]
fn impaired_checks_are_summed_over_their_owners_and_block_no_restart() {
    use crate::placement::{CheckImpairment, FaultyProber};
    let mut reports = Reports::healthy(3);
    for (owner, unverified_instances, instances) in [(1, 0, 2), (2, 1, 3)] {
        reports.about(owner).check_impairment = Some(CheckImpairment {
            unverified_instances,
            faulty_probers: vec![FaultyProber { node: 3, instances }],
        });
    }
    let problems = reports.problems();
    assert_eq!(Status::of(&problems), Status::Degraded);
    assert_eq!(
        Vec::from_iter(problems.iter().map(|it| &*it.problem)),
        [
            "the health checks of 1 service instance have no evidence, and keep the last status",
            "node 3 cannot probe 5 service instances that other nodes can probe"
        ]
    );
    assert!(problems[0].advice.contains("the log of node 2 "));
    assert!(problems[1].advice.contains("the log of nodes 1, 2 "));
    assert_eq!(reports.reasons_not_to_stop(3), "");
}

#[test]
fn lasting_watch_lag_is_a_warning_that_blocks_no_restart() {
    let (map, mut reports) = (map(3), Reports::healthy(3));
    let lag = |behind, oldest_ms| Some(LaggingWatches { behind, oldest_ms });
    let shown = |reports: &Reports| {
        let view = View::new(&map, Some(&reports.0));
        let warnings = view.warnings().into_iter().map(|it| it.problem);
        (view.watch_lag(), String::from_iter(warnings))
    };
    reports.about(1).lagging_watches = lag(100, 999);
    assert_eq!(shown(&reports), (None, String::new()));
    reports.about(2).lagging_watches = lag(1, 9999);
    assert_eq!(shown(&reports), (lag(1, 9999), String::new()));

    reports.about(2).lagging_watches = lag(1, 10_000);
    reports.about(3).lagging_watches = lag(4, 61_500);
    let both = "5 watches are behind on nodes 2, 3, the oldest for 61 s";
    assert_eq!(shown(&reports), (lag(5, 61_500), both.to_owned()));
    assert!(reports.problems().is_empty());
    assert_eq!(reports.reasons_not_to_stop(1), "");

    reports.node(3).silent_ms = 5000;
    let one = "1 watch is behind on node 2, the oldest for 10 s";
    assert_eq!(shown(&reports), (lag(1, 10_000), one.to_owned()));
}

#[test]
fn overload_is_a_warning_that_names_its_nodes_and_queues() {
    let (map, mut reports) = (map(3), Reports::healthy(3));
    let warnings = |reports: &Reports| View::new(&map, Some(&reports.0)).warnings();
    let overload = |queue: &str, shed_requests, long_wait_ms| Overload {
        queues: vec![queue.to_owned()],
        shed_requests,
        long_wait_ms,
    };
    assert!(warnings(&reports).is_empty());
    reports.about(1).overload = Some(overload("admission", 0, 2500));
    reports.about(3).overload = Some(overload("write", 700, 0));
    let both = warnings(&reports).remove(0);
    let problem = "nodes 1, 3 are overloaded: 700 recent requests were refused or dropped, and requests have waited for up to 2.5 s";
    assert_eq!((both.kind, &*both.problem), ("overloaded", problem));
    assert!(both.advice.contains("`admission`, spread the clients"));
    assert!(both.advice.contains("`write`, check the disks"));
    assert!(reports.problems().is_empty());
    assert_eq!(reports.reasons_not_to_stop(1), "");

    reports.node(3).silent_ms = 5000;
    let problem = "node 1 is overloaded: requests have waited for up to 2.5 s";
    assert_eq!(warnings(&reports)[0].problem, problem);
}

#[test]
fn failing_requests_are_a_problem_unless_another_one_explains_them() {
    let mut reports = Reports::healthy(3);
    reports.about(2).failing_writes = vec![GROUP.0, 99];
    reports.about(3).failing_writes = vec![GROUP.0];
    reports.about(3).stalled_watches = vec![GROUP.0];
    let problems = reports.problems();
    assert_eq!(Status::of(&problems), Status::Unavailable);
    let texts = Vec::from_iter(problems.iter().map(|it| &*it.problem));
    let expected = [
        "writes to group 1 fail on nodes 2, 3",
        "watches of group 1 stall on node 3",
    ];
    assert_eq!(texts, expected);

    reports.contact(1).has_leader = false;
    let [problem] = &reports.problems()[..] else {
        panic!("{:?}", reports.problems());
    };
    assert_eq!(problem.kind, Kind::NoQuorum);
    assert!(!problem.advice.contains("recover"), "{problem:?}");
}

#[test]
fn a_relayed_link_is_named() {
    let mut reports = Reports::healthy(3);
    reports.about(1).relayed_nodes = vec![3];
    let [problem] = &reports.problems()[..] else {
        panic!("{:?}", reports.problems());
    };
    assert_eq!(
        (problem.status, problem.kind),
        (Status::Degraded, Kind::LinkCut)
    );
    assert_eq!(
        problem.problem,
        "node 1 reaches node 3 only through another node"
    );
}

#[test]
fn faulty_voter_degrades_the_cluster_and_blocks_stopping_other_nodes() {
    assert_eq!(Reports::healthy(3).problems(), []);
    assert_eq!(Reports::healthy(3).reasons_not_to_stop(1), "");
    for (change, kind, text, reason) in FAULTS {
        let mut reports = Reports::healthy(3);
        change(&mut reports);
        let [problem] = &reports.problems()[..] else {
            panic!("{text}: {:?}", reports.problems());
        };
        assert_eq!((problem.status, problem.kind), (Status::Degraded, kind));
        assert!(problem.problem.contains(text), "{problem:?}");
        assert!(problem.problem.contains("node 3"), "{problem:?}");
        let reasons = reports.reasons_not_to_stop(2);
        assert!(reasons.contains(&format!("node 3 {reason}")), "{reasons}");
        let can_return = kind != Kind::CertificateExpired;
        assert_eq!(
            reports.reasons_not_to_stop(3).is_empty(),
            can_return,
            "{text}"
        );

        let mut five = Reports::healthy(5);
        change(&mut five);
        assert_eq!(five.reasons_not_to_stop(2), "", "{text}");
    }
}

#[test]
fn a_group_needs_a_reachable_leader_with_a_quorum_and_space() {
    let cases: [(&str, Fault, Access); 8] = [
        (
            "the placement leader cannot reach the leader",
            |r| {
                (r.contact(1).leads, r.contact(2).leads) = (false, true);
                r.about(1).replicas[0]
                    .contact
                    .as_mut()
                    .expect("a contact")
                    .silent = vec![2];
                r.about(2).replicas[0].contact = Some(Contact::default());
            },
            Access::Unavailable,
        ),
        (
            "the leader has lost its quorum",
            |r| r.contact(1).has_leader = false,
            Access::Unavailable,
        ),
        (
            "no quorum has space",
            |r| {
                (r.about(2).low_space, r.about(3).low_space) = (true, true);
                r.contact(1).no_space = true;
            },
            Access::ReadOnly,
        ),
        (
            "the new leader has not reported",
            |r| r.contact(1).leads = false,
            Access::ReadWrite,
        ),
        (
            "the old leader is silent",
            |r| r.node(1).silent_ms = 9000,
            Access::ReadWrite,
        ),
        (
            "one follower remains",
            |r| (r.node(1).silent_ms, r.node(2).silent_ms) = (2000, 2000),
            Access::Unavailable,
        ),
        (
            "the placement leader is new",
            |r| (r.node(1).unheard, r.node(2).unheard) = (true, true),
            Access::ReadWrite,
        ),
        (
            "no replica has contact with a leader",
            |r| (1..=3).for_each(|node| *r.contact(node) = Contact::default()),
            Access::Unavailable,
        ),
    ];
    let map = map(3);
    for (case, change, access) in cases {
        let mut reports = Reports::healthy(3);
        change(&mut reports);
        let summary = View::new(&map, Some(&reports.0)).summary();
        assert_eq!(summary.access(GROUP), access, "{case}");
        let is_unavailable = Status::of(&reports.problems()) == Status::Unavailable;
        assert_eq!(is_unavailable, access != Access::ReadWrite, "{case}");
    }
}

#[test]
fn the_cluster_is_unavailable_without_a_placement_leader() {
    let map = map(3);
    let view = View::new(&map, None);
    let problems = view.problems();
    assert_eq!(Status::of(&problems), Status::Unavailable);
    assert!(problems[0].advice.contains("1, 2, 3"), "{problems:?}");
    assert_eq!(view.reasons_not_to_stop(NodeId(1), 500).len(), 1);
    let summary = HealthSummary::without_placement();
    assert_eq!(summary.unavailable_in(&map), 2);
    assert_eq!(summary.status(), Status::Unavailable);
    assert_eq!(summary.access(GROUP), Access::Unavailable);
}

#[test]
fn failing_backups_and_mixed_releases_do_not_block_a_restart() {
    let mut reports = Reports::healthy(3);
    reports.about(1).backup_failure = "access denied".to_owned();
    reports.about(1).release = "1.1.0".to_owned();
    let problems = reports.problems();
    let texts: Vec<&str> = problems.iter().map(|found| &*found.problem).collect();
    let expected = [
        "backups fail on node 1: access denied",
        "nodes run different releases: 1.0.0 on nodes 2, 3; 1.1.0 on node 1",
    ];
    assert_eq!(texts, expected);
    assert_eq!(reports.reasons_not_to_stop(2), "");
}

#[test]
fn an_alarm_makes_the_cluster_read_only() {
    let (map, reports) = (map(3), Reports::healthy(3));
    let alarms = [AlarmKind::Corrupt, AlarmKind::NoSpace].map(|kind| Alarm {
        member: 1,
        kind: kind.into(),
    });
    let view = View::new(&map, Some(&reports.0)).with_alarms(&alarms);
    let texts: Vec<String> = view.problems().into_iter().map(|it| it.problem).collect();
    let expected = "a client has raised the alarm CORRUPT: all writes fail";
    assert_eq!(texts, [expected]);
    assert_eq!(view.summary().status(), Status::Unavailable);
    assert_eq!(view.summary().access(GROUP), Access::ReadOnly);
    assert!(view.reasons_not_to_stop(NodeId(2), 500).is_empty());
}

#[test]
fn a_stop_needs_recent_reports_and_a_spare_voter() {
    let mut reports = Reports::healthy(3);
    reports.node(3).silent_ms = 501;
    assert_eq!(reports.problems(), []);
    let expected = "groups 0, 1 would have no quorum: node 3 is silent";
    assert_eq!(reports.reasons_not_to_stop(2), expected);
    let reasons = Reports::healthy(1).reasons_not_to_stop(1);
    assert!(reasons.contains("only 0 of 1 voters"), "{reasons}");
}

#[test]
fn reports_of_earlier_releases_are_judged_by_liveness() {
    let mut reports = Reports::healthy(3);
    for node in 1..=3 {
        let replicas = &mut reports.about(node).replicas;
        replicas
            .iter_mut()
            .for_each(|replica| replica.contact = None);
    }
    assert_eq!(reports.problems(), []);
    assert_eq!(reports.reasons_not_to_stop(2), "");
    reports.0.iter_mut().for_each(|seen| seen.about = None);
    assert_eq!(reports.problems(), []);
    (reports.node(1).silent_ms, reports.node(2).silent_ms) = (5000, 5000);
    assert_eq!(Status::of(&reports.problems()), Status::Unavailable);
}

#[test]
fn a_mismatch_that_one_replica_reports_degrades_the_cluster() {
    let mut reports = Reports::healthy(3);
    reports
        .about(2)
        .mismatches
        .push(crate::placement::ConsistencyCheck {
            group: GROUP.0,
            detail: "no quorum agrees".to_owned(),
            ..Default::default()
        });
    let problems = reports.problems();
    let found: Vec<_> = problems.iter().map(|it| (it.kind, &*it.problem)).collect();
    let expected = "the replicas of group 1 differ: no quorum agrees";
    assert_eq!(found, [(Kind::ReplicasDiffer, expected)]);
}
