//! Tests cluster creation, from an empty log to data groups, as routers and nodes see it.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::error::Code;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    Activate, Activated, FollowMap, Leads, LeavingNode, MoveReplica, MoveReport, Operate, Register,
    Report, Request, leaving_node, move_report, move_status,
};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_engine::memory::MemoryEngine;
use caucus_node_client::{PlacementClient, PlacementError};
use caucus_ring::{FormatLevel, GroupId, GroupState};

use super::cluster::{
    LIMIT, PlacementTestNode, call_placement, client, leader, log, map_at, peers, register, start,
    start_serving,
};
use crate::catalog::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_becomes_a_cluster() {
    let members = start(&[MemoryEngine::new()], 1).await;
    let (client, addr) = (client(&members), members[&1].addr.clone());
    let (node, cluster_id) = register(&client, &members, 0).await;
    // Node id 1 is reserved for the voter, so this node gets the next id.
    assert_eq!((node, cluster_id), (2, vec![1; 16]));
    let map = map_at(&client, &addr, |map| map.has_owners()).await;
    assert_eq!(map.groups().len(), 2);
    assert_eq!(map.placement().replicas[0].id.0, 11);

    // An in-process request without a link. There is no newer map yet.
    let follow = PlacementRequestBody::FollowMap(FollowMap {
        known_epoch: map.epoch().0,
        wait_ms: 0,
        ..FollowMap::default()
    });
    let request = Request { body: Some(follow) };
    match members[&1].placement.handle(request).await.body {
        Some(PlacementResponseBody::Map(none)) => {
            assert!(none.map.is_empty() && none.epoch == map.epoch().0)
        }
        other => panic!("{other:?}"),
    }
    for _ in 0..2 {
        let activate = PlacementRequestBody::Activate(Activate { group: 1 });
        assert_eq!(
            call_placement(&client, activate).await,
            PlacementResponseBody::Activated(Activated {})
        );
    }
    let active = map_at(&client, &addr, |map| map.epoch().0 == 5).await;
    let state = active.group(GroupId(1)).unwrap().state;
    assert_eq!(state, GroupState::Active);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_created_once_enough_nodes_register() {
    let engines: Vec<MemoryEngine> = (0..3).map(|_| MemoryEngine::new()).collect();
    let members = start(&engines, 3).await;
    let client = client(&members);
    for node in 1..=2 {
        register(&client, &members, node).await;
    }
    // Every replica serves the map that it has applied.
    for member in members.values() {
        let map = map_at(&client, &member.addr, |map| map.nodes().len() == 2).await;
        assert!(!map.has_owners());
    }
    // The paused controller creates no groups, but the node is registered.
    members
        .values()
        .for_each(|member| member.placement.pause(true));
    register(&client, &members, 3).await;
    for member in members.values() {
        let map = map_at(&client, &member.addr, |map| map.nodes().len() == 3).await;
        assert!(!map.has_owners());
    }
    members
        .values()
        .for_each(|member| member.placement.pause(false));
    for member in members.values() {
        let map = map_at(&client, &member.addr, |map| map.has_owners()).await;
        assert_eq!(map.groups().len(), 6);
        assert!(map.groups().iter().all(|group| group.replicas.len() == 3));
    }
    reports_reach_the_leader(&members, &client).await;
}

async fn reports_reach_the_leader(
    members: &BTreeMap<u32, PlacementTestNode>,
    client: &PlacementClient,
) {
    let leading = leader(members).await;
    let map = members[&leading].placement.view().map().unwrap();
    let replica = map.group(GroupId(1)).unwrap().replica_on(2.into()).unwrap();
    let leads = Leads {
        group: 1,
        term: 7,
        replica: replica.id.0,
    };
    // An unknown replica is ignored.
    let wrong = Leads {
        group: 2,
        term: 7,
        replica: 999,
    };
    let report = Report {
        node: 2,
        leads: vec![leads, wrong],
        ..Report::default()
    };
    match call_placement(client, PlacementRequestBody::Report(report.clone())).await {
        PlacementResponseBody::Reported(reported) => {
            assert_eq!(reported.epoch, map.epoch().0);
            assert_eq!(reported.leads, [leads]);
            assert!(reported.suspects.is_empty());
        }
        other => panic!("{other:?}"),
    }
    let (_, follower) = members.iter().find(|(node, _)| **node != leading).unwrap();
    let body = Some(PlacementRequestBody::Report(report));
    match follower.placement.handle(Request { body }).await.body {
        Some(PlacementResponseBody::Error(error)) => {
            assert_eq!(error.code(), Code::NotLeader);
            assert_eq!(error.leader_addr, members[&leading].addr);
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_are_rejected() {
    let members = start(&[MemoryEngine::new()], 1).await;
    leader(&members).await;
    let placement = &members[&1].placement;
    let send_request = |count| {
        PlacementRequestBody::GrantRequest(caucus_api::placement::GrantRequest {
            count,
            ..Default::default()
        })
    };
    let register = PlacementRequestBody::Register(Default::default());
    for body in [
        None,
        Some(send_request(0)),
        Some(send_request(u32::MAX)),
        Some(register),
    ] {
        let description = format!("{body:?}");
        match placement.handle(Request { body }).await.body {
            Some(PlacementResponseBody::Error(error)) => {
                assert_eq!(error.code(), Code::Invalid, "{description}")
            }
            other => panic!("{description}: {other:?}"),
        }
    }
    let client = client(&members);
    register_is_refused(&client, &members).await;
    // A request that fails to decode also gets a response.
    let peer = peers(0).peer(&members[&1].addr);
    let garbage = bytes::Bytes::from_static(&[0xff; 9]);
    let response = peer
        .call(caucus_peer::Service::Placement, garbage, LIMIT)
        .await;
    let response: caucus_api::placement::Response =
        prost::Message::decode(response.unwrap()).unwrap();
    assert!(
        matches!(response.body, Some(PlacementResponseBody::Error(error)) if error.code() == Code::Invalid)
    );
}

async fn register_is_refused(client: &PlacementClient, members: &BTreeMap<u32, PlacementTestNode>) {
    register(client, members, 1).await;
    let other = PlacementRequestBody::Register(caucus_api::placement::Register {
        node: 1,
        storage_id: vec![1; 16].into(),
        peer_addr: "n:1".to_owned(),
        client_addr: "n:2".to_owned(),
        shard: true,
        level: FormatLevel::LATEST.number(),
        ..Default::default()
    });
    let deadline = tokio::time::Instant::now() + LIMIT;
    let refused = client.call(other, deadline).await.unwrap_err();
    assert!(matches!(refused, PlacementError::Refused(_)), "{refused}");
}

/// A replica on the new node would prevent it from replacing the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_is_not_moved_to_a_new_node_at_the_address_of_another() {
    let members = start(&[MemoryEngine::new()], 1).await;
    let (client, member) = (client(&members), &members[&1]);
    register(&client, &members, 1).await;
    map_at(&client, &member.addr, |map| map.has_owners()).await;
    member.placement.pause(true);
    // Both nodes get the same peer address.
    for node in [4, 5] {
        register(&client, &members, node).await;
    }
    let (group, from, to) = (1, 0, 5);
    let operation = Some(Operation::MoveReplica(MoveReplica { group, from, to }));
    match member.placement.operate(Operate { operation }).await {
        Ok(PlacementResponseBody::OperationResult(result)) => {
            assert_eq!(result.refusal, "in_progress");
            assert!(result.detail.contains("replace node 4"), "{result:?}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_early_removal_of_a_dead_node_reports_its_silence() {
    let members = start_serving(&[MemoryEngine::new()]).await;
    let client = client(&members);
    for node in [1, 4] {
        register(&client, &members, node).await;
    }
    // Node 4 has just registered with a new leader, and then sends no reports.
    for (pause_s, expected) in [(0, "node 4 is up"), (2, "has been silent")] {
        tokio::time::sleep(Duration::from_secs(pause_s)).await;
        let operation = Some(Operation::Node(LeavingNode {
            node: 4,
            change: leaving_node::Change::Remove.into(),
            is_dead: true,
            heir: 0,
        }));
        let response = members[&1].placement.operate(Operate { operation }).await;
        let Ok(PlacementResponseBody::OperationResult(result)) = &response else {
            panic!("{response:?}");
        };
        assert_eq!(result.refusal, "node_alive");
        assert!(result.detail.contains(expected), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_drains_leave_enough_nodes_for_a_raised_factor() {
    let members = start(&[MemoryEngine::new()], 1).await;
    let (client, member) = (client(&members), &members[&1]);
    register(&client, &members, 1).await;
    map_at(&client, &member.addr, |map| map.has_owners()).await;
    member.placement.pause(true);
    for node in 4..=8 {
        let body = PlacementRequestBody::Register(Register {
            node,
            storage_id: vec![node as u8; 16].into(),
            peer_addr: format!("127.0.0.1:{node}"),
            client_addr: format!("n{node}:2"),
            shard: true,
            level: FormatLevel::LATEST.number(),
            ..Register::default()
        });
        call_placement(&client, body).await;
    }
    log(member, Command::SetReplication(5)).await;
    let drain = async |node| {
        let report = Report {
            node,
            ..Report::default()
        };
        call_placement(&client, PlacementRequestBody::Report(report)).await;
        let operation = Some(Operation::Node(LeavingNode {
            node,
            change: leaving_node::Change::Drain.into(),
            ..LeavingNode::default()
        }));
        match member.placement.operate(Operate { operation }).await {
            Ok(PlacementResponseBody::OperationResult(result)) => result.refusal,
            other => panic!("{other:?}"),
        }
    };
    let mut refusals = <[String; 2]>::from(tokio::join!(drain(5), drain(6)));
    refusals.sort();
    assert_eq!(refusals, ["", "too_few_nodes"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_step_of_a_move_does_not_wait_for_the_log() {
    let engines = [MemoryEngine::new()];
    let members = start(&engines, 1).await;
    let client = client(&members);
    register(&client, &members, 0).await;
    map_at(&client, &members[&1].addr, |map| map.has_owners()).await;
    engines[0].hold_syncs();
    let restart = |number: u64| {
        PlacementRequestBody::MoveReport(MoveReport {
            r#move: number,
            step: move_report::Step::Again.into(),
        })
    };
    match call_placement(&client, restart(0)).await {
        PlacementResponseBody::MoveStatus(status) => {
            assert_eq!(status.state(), move_status::State::Over);
        }
        other => panic!("{other:?}"),
    }
    // The leader may not have applied the start of this move yet.
    let deadline = tokio::time::Instant::now() + Duration::from_millis(100);
    assert!(client.call(restart(7), deadline).await.is_err());
    engines[0].release_syncs();
}
