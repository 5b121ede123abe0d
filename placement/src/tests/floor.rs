//! Tests the raise of the format level, and the gate in front of a catalog below the floor.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_accounts::{Change, ChangeEnvelope};
use caucus_api::placement::error::Code;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::plan_status::PlanState;
use caucus_api::placement::{
    AccountsSince, Activate, FindMember, GrantRequest, LastGranted, MoveReport, Operate, Register,
    Report, Request, TimesQuery,
};
use caucus_api::{PlacementRequestBody as RequestBody, PlacementResponseBody as ResponseBody};
use caucus_engine::memory::MemoryEngine;
use caucus_ring::{FormatLevel, GroupId, NodeId, PlannedMove, Revision, Vnode, VnodeSet};
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::cluster::{
    LIMIT, PlacementTestNode, call_placement, client, leader, log, map_at, register, start,
};
use super::controller::{beginning, decide, node};
use crate::catalog::{Catalog, Command, GroupRatio, NodeChange, Plan, PlanCommand};
use crate::controller;
use crate::planner::tests::{all, complete_move};
use crate::planner::{self, PlannerLimits};
use crate::scheduler::Health;

const FLOOR: u32 = FormatLevel::FLOOR.number();
const LATEST: u32 = FormatLevel::LATEST.number();
const DAY: Duration = Duration::from_secs(24 * 3600);

fn apply(catalog: &mut Catalog, command: Command) {
    catalog.apply(command).response.unwrap();
}

fn next(catalog: &Catalog, health: &Health) -> Option<Command> {
    decide(catalog, health, &beginning())
}

/// Returns a new cluster with three registered nodes.
fn new_cluster() -> Catalog {
    let mut catalog = Catalog::new();
    let init = next(&catalog, &Health::default()).unwrap();
    apply(&mut catalog, init);
    for id in 1..=3 {
        apply(&mut catalog, node(id, true));
    }
    catalog
}

/// Returns a cluster that the first release has created, and that has since been raised to `level`.
fn cluster_at(level: u32) -> Catalog {
    let mut catalog = new_cluster();
    let groups = planner::initial(&catalog, &all(&catalog)).unwrap();
    apply(&mut catalog, Command::CreateGroups(groups));
    for group in 1..=4 {
        apply(&mut catalog, Command::ActivateGroup(GroupId(group)));
    }
    apply(&mut catalog, Command::RaiseLevel(level));
    catalog
}

/// Returns a health in which the first nodes are up, and report these levels.
fn reporting(levels: &[u32]) -> Health {
    let levels: BTreeMap<NodeId, u32> = (1..).map(NodeId).zip(levels.iter().copied()).collect();
    Health {
        usable: levels.keys().copied().collect(),
        levels,
        ..Health::default()
    }
}

#[test]
fn an_old_cluster_is_raised_without_reports() {
    for level in 1..FLOOR {
        let raise = next(&cluster_at(level), &Health::default());
        assert_eq!(raise, Some(Command::RaiseLevel(LATEST)), "level {level}");
    }
}

#[test]
fn nothing_is_scheduled_before_the_raise() {
    let mut catalog = cluster_at(FLOOR - 1);
    apply(&mut catalog, node(4, true));
    apply(
        &mut catalog,
        Command::ChangeNode(NodeId(3), NodeChange::Drain),
    );
    let health = reporting(&[LATEST; 4]);
    let limits = PlannerLimits::default();
    let (raise, decisions) = controller::decide(&catalog, &health, &beginning(), limits);
    assert_eq!(raise, Some(Command::RaiseLevel(LATEST)));
    assert!(decisions.is_empty());
    apply(&mut catalog, raise.unwrap());
    let repair = next(&catalog, &health);
    assert!(
        matches!(repair, Some(Command::ChangeReplicas(_))),
        "{repair:?}"
    );
}

/// Returns the stored form of a catalog after its first field, which is the epoch.
fn without_epoch(catalog: &Catalog) -> Vec<u8> {
    let epoch = catalog.epoch().0.encode_to_vec();
    catalog.encode().strip_prefix(&epoch[..]).unwrap().to_vec()
}

/// `caucus cluster upgrade` of release 0.6.0 proposed the raise to the floor.
#[test]
fn the_raise_has_the_effect_of_an_operators_upgrade() {
    for level in 1..FLOOR {
        let mut raised = cluster_at(level);
        let mut upgraded = raised.clone();
        let raise = next(&raised, &Health::default()).unwrap();
        apply(&mut raised, raise);
        apply(&mut upgraded, Command::RaiseLevel(FLOOR));
        apply(&mut upgraded, Command::RaiseLevel(LATEST));
        assert_eq!(
            without_epoch(&raised),
            without_epoch(&upgraded),
            "level {level}"
        );
        assert_eq!(raised.accounts(), upgraded.accounts());
        assert!(!raised.splits().is_auto, "the operator must opt in");
        assert!(
            !raised.holds().unwrap().is_enabled,
            "the operator must opt in"
        );
    }
}

#[test]
fn a_raised_cluster_keeps_its_size() {
    let mut catalog = cluster_at(1);
    for id in 4..=6 {
        apply(&mut catalog, node(id, true));
    }
    assert_eq!(catalog.group_ratio(), None);
    apply(&mut catalog, Command::RaiseLevel(LATEST));
    let ratio = GroupRatio {
        groups: 4,
        nodes: 6,
    };
    assert_eq!(catalog.group_ratio(), Some(ratio));
    assert!(planner::group_target(&catalog, &all(&catalog)).is_none());
}

#[test]
fn the_raise_adopts_the_queued_moves() {
    let mut catalog = cluster_at(2);
    let from = catalog.owners()[0];
    let step = PlannedMove {
        from,
        to: GroupId(from.0 % 4 + 1),
        vnodes: VnodeSet::single(Vnode(0)),
    };
    let plan = Plan {
        epoch: catalog.epoch(),
        moves: vec![step.clone()],
    };
    apply(&mut catalog, Command::Plan(plan));
    assert!(
        catalog
            .refusal(&Command::Plans(PlanCommand::Abort))
            .is_some()
    );
    assert_eq!(catalog.plans().count(), 0);
    apply(&mut catalog, Command::RaiseLevel(LATEST));
    let states = |catalog: &Catalog| Vec::from_iter(catalog.plans().map(|plan| plan.state));
    assert_eq!(states(&catalog), [PlanState::Running]);
    let begin = next(&catalog, &reporting(&[LATEST; 3])).unwrap();
    assert_eq!(begin, Command::BeginMove(step));
    complete_move(&mut catalog, begin);
    assert_eq!(states(&catalog), [PlanState::Completed]);
}

#[test]
fn a_new_cluster_starts_at_the_lowest_level_of_its_nodes() {
    for (levels, expected) in [
        (&[LATEST, LATEST, LATEST][..], LATEST),
        (&[LATEST, FLOOR, LATEST], FLOOR),
        (&[LATEST + 1; 3], LATEST),
        // The silent node may return with the previous release.
        (&[LATEST, LATEST], FLOOR),
    ] {
        let mut catalog = new_cluster();
        let health = reporting(levels);
        let raise = next(&catalog, &health).unwrap();
        assert_eq!(raise, Command::RaiseLevel(expected), "{levels:?}");
        apply(&mut catalog, raise);
        assert!(catalog.splits().is_auto && catalog.holds().unwrap().is_enabled);
        let create = next(&catalog, &health);
        assert!(
            matches!(create, Some(Command::CreateGroups(_))),
            "{create:?}"
        );
    }
}

#[test]
fn no_group_is_created_below_the_floor() {
    let mut catalog = new_cluster();
    let health = reporting(&[LATEST, FLOOR - 1, LATEST]);
    assert_eq!(next(&catalog, &health), None);
    apply(&mut catalog, Command::RaiseLevel(FLOOR - 1));
    assert_eq!(next(&catalog, &health), None);
}

#[test]
fn a_cluster_stays_at_the_floor_for_a_day_and_until_all_nodes_are_upgraded() {
    let catalog = cluster_at(FLOOR);
    for (levels, led_for, is_raised) in [
        (&[LATEST; 3][..], DAY - Duration::from_secs(1), false),
        (&[LATEST, FLOOR, LATEST], DAY, false),
        (&[LATEST, LATEST], DAY, false),
        (&[LATEST; 3], DAY, true),
    ] {
        let health = Health {
            led_for,
            ..reporting(levels)
        };
        let expected = is_raised.then_some(Command::RaiseLevel(LATEST));
        assert_eq!(next(&catalog, &health), expected, "{levels:?} {led_for:?}");
    }
}

/// Starts a group whose log holds a cluster at `level` that has granted revisions. Its controller is paused.
async fn start_at(engines: &[MemoryEngine], level: u32) -> BTreeMap<u32, PlacementTestNode> {
    // The controller waits for more nodes than the test registers.
    let members = start(engines, 9).await;
    let leading = &members[&leader(&members).await];
    map_at(&client(&members), &leading.addr, |_| true).await;
    for member in members.values() {
        member.placement.pause(true);
    }
    for id in 1..=3 {
        register(&client(&members), &members, id).await;
    }
    let catalog = leading.placement.view().catalog();
    let groups = planner::initial(&catalog, &all(&catalog)).unwrap();
    log(leading, Command::CreateGroups(groups)).await;
    log(leading, Command::RaiseCeiling(Revision(1000))).await;
    log(leading, Command::RaiseLevel(level)).await;
    members
}

async fn handle(node: &PlacementTestNode, body: RequestBody) -> ResponseBody {
    let request = Request { body: Some(body) };
    node.placement.handle(request).await.body.unwrap()
}

fn error_code(response: &ResponseBody) -> Option<Code> {
    let ResponseBody::Error(error) = response else {
        return None;
    };
    Some(error.code())
}

fn operate(operation: Operation) -> RequestBody {
    RequestBody::Operate(Operate {
        operation: Some(operation),
    })
}

fn grant() -> RequestBody {
    RequestBody::GrantRequest(GrantRequest {
        count: 1,
        ..GrantRequest::default()
    })
}

fn gated_requests() -> Vec<RequestBody> {
    let add_role = ChangeEnvelope {
        change: Some(Change::AddRole("reader".to_owned())),
    };
    vec![
        grant(),
        RequestBody::LastGranted(LastGranted::default()),
        RequestBody::Times(TimesQuery::default()),
        RequestBody::AccountsSince(AccountsSince::default()),
        RequestBody::Activate(Activate { group: 1 }),
        RequestBody::MoveReport(MoveReport::default()),
        operate(Operation::Pause(true)),
        operate(Operation::Holds(Default::default())),
        operate(Operation::ChangeAccounts(add_role.encode_to_vec().into())),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_only_lets_nodes_start_until_the_raise() {
    let members = start_at(&[MemoryEngine::new()], FLOOR - 1).await;
    let node = &members[&1];
    let placement = &node.placement;
    let applied = placement.view().applied();
    for request in gated_requests() {
        let response = handle(node, request.clone()).await;
        assert_eq!(
            error_code(&response),
            Some(Code::Unavailable),
            "{request:?}"
        );
    }
    assert_eq!(placement.unconfirmed_last_granted(), None);
    assert!(placement.pending_marks.all().is_empty());
    assert_eq!(placement.view().applied(), applied, "nothing is proposed");

    register(&client(&members), &members, 4).await;
    let report = Report {
        node: 4,
        ..Report::default()
    };
    let find = FindMember { replica: 11 };
    for request in [RequestBody::Report(report), RequestBody::FindMember(find)] {
        assert_eq!(error_code(&handle(node, request).await), None);
    }

    placement.pause(false);
    // The oracle starts its term without a request.
    let started = async {
        while placement.unconfirmed_last_granted().is_none() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LIMIT, started).await.expect("the oracle starts");
    assert_eq!(placement.view().catalog().level(), LATEST);
    for request in gated_requests() {
        let response = handle(node, request.clone()).await;
        assert_eq!(error_code(&response), None, "{request:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_raises_an_old_cluster_and_continues_above_its_ceiling() {
    let engines: Vec<MemoryEngine> = (0..3).map(|_| MemoryEngine::new()).collect();
    let mut members = start_at(&engines, 1).await;
    let first = leader(&members).await;
    let follower = &members[&(first % 3 + 1)];
    let response = handle(follower, operate(Operation::Pause(true))).await;
    assert_eq!(error_code(&response), Some(Code::NotLeader));

    // The next leader has no report or registration of any node.
    members.remove(&first).unwrap().stop().await;
    for member in members.values() {
        member.placement.pause(false);
    }
    let response = call_placement(&client(&members), grant()).await;
    assert!(matches!(response, ResponseBody::Granted(block) if block.first > 1000));
    let leading = &members[&leader(&members).await];
    assert_eq!(leading.placement.view().catalog().level(), LATEST);
}

/// The log of this cluster passes through a catalog that has groups and is below the floor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_raise_a_cluster_at_the_floor() {
    let engines = [MemoryEngine::new()];
    let mut members = start_at(&engines, FLOOR).await;
    members.remove(&1).unwrap().stop().await;
    let members = start(&engines, 1).await;
    let client = client(&members);
    call_placement(&client, grant()).await;
    for id in 1..=3 {
        register(&client, &members, id).await;
    }
    let node = &members[&1];
    assert_eq!(node.placement.view().catalog().level(), FLOOR);
    call_placement(&client, operate(Operation::Upgrade(Default::default()))).await;
    assert_eq!(node.placement.view().catalog().level(), LATEST);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_must_support_the_floor_to_register() {
    let members = start(&[MemoryEngine::new()], 9).await;
    let node = &members[&leader(&members).await];
    map_at(&client(&members), &node.addr, |_| true).await;
    for (level, expected) in [
        (0, Some(Code::Refused)),
        (FLOOR - 1, Some(Code::Refused)),
        (FLOOR, None),
    ] {
        let request = RequestBody::Register(Register {
            storage_id: vec![7; 16].into(),
            peer_addr: "n:1".to_owned(),
            client_addr: "n:2".to_owned(),
            shard: true,
            level,
            ..Register::default()
        });
        assert_eq!(error_code(&handle(node, request).await), expected);
        let registered = node.placement.view().catalog().nodes().count();
        assert_eq!(registered, usize::from(expected.is_none()));
    }
}
