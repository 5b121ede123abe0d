//! Tests of the placement client and the map follower against real peer ports.

mod support;

use std::sync::Arc;
use std::time::Duration;

use caucus_api::placement::error::Code;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    Error, FollowMap, LastGranted, LastGrantedRevision, Map, Operate, Request, Response,
};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_node_client::{Leading, Maps, PlacementClient, PlacementError};
use caucus_peer::{Frame, Link};
use caucus_ring::{ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, Rules};
use prost::Message;
use support::{Server, peers};
use tokio::time::Instant;

fn client(servers: &[&Server]) -> PlacementClient {
    let seeds = servers.iter().map(|server| server.addr.clone()).collect();
    PlacementClient::new(peers(), seeds)
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

fn respond(link: &Link, question: &Frame, body: PlacementResponseBody) {
    let response = Response {
        body: Some(body),
        ..Response::default()
    };
    let body = response.encode_to_vec().into();
    link.send_now(question.reply(body)).unwrap();
}

fn error(code: Code, leader_addr: &str) -> PlacementResponseBody {
    PlacementResponseBody::Error(Error {
        code: code as i32,
        message: "because".to_owned(),
        leader_addr: leader_addr.to_owned(),
    })
}

fn last_granted(revision: u64) -> PlacementResponseBody {
    PlacementResponseBody::LastGranted(LastGrantedRevision {
        revision,
        ..LastGrantedRevision::default()
    })
}

/// Sends a request in the background while the test acts as the servers.
fn spawn_call(
    client: &PlacementClient,
) -> tokio::task::JoinHandle<Result<PlacementResponseBody, PlacementError>> {
    let client = client.clone();
    tokio::spawn(async move {
        let question = PlacementRequestBody::LastGranted(LastGranted::default());
        client.call(question, soon()).await
    })
}

#[tokio::test]
async fn client_follows_redirects_and_caches_the_leader() {
    let (mut first, mut second) = (Server::start().await, Server::start().await);
    let client = client(&[&first]);
    let pending = spawn_call(&client);
    let (link, question) = first.next().await;
    respond(&link, &question, error(Code::NotLeader, &second.addr));
    let (link, question) = second.next().await;
    respond(&link, &question, last_granted(5));
    assert_eq!(pending.await.unwrap(), Ok(last_granted(5)));

    let pending = spawn_call(&client);
    let (link, question) = second.next().await;
    respond(&link, &question, last_granted(6));
    assert_eq!(pending.await.unwrap(), Ok(last_granted(6)));
}

#[tokio::test]
async fn a_client_without_a_map_reconnects_to_an_address_that_redirects_to_itself() {
    for has_map in [false, true] {
        let mut server = Server::start().await;
        let client = client(&[&server]);
        client.learn(has_map.then_some(server.addr.as_str()).into_iter());
        let pending = spawn_call(&client);
        let (first, question) = server.next().await;
        respond(&first, &question, error(Code::NotLeader, &server.addr));
        let (second, question) = server.next().await;
        respond(&second, &question, last_granted(5));
        assert_eq!(pending.await.unwrap(), Ok(last_granted(5)));
        assert_eq!(first.id() == second.id(), has_map);
    }
}

#[tokio::test]
async fn redirects_prefer_replicas_and_never_name_the_node_itself() {
    let client = PlacementClient::new(peers(), vec!["own".to_owned(), "seed".to_owned()]);
    let targets = || [0, 1, 2].map(|turn| client.redirect_target("own", turn).unwrap());
    assert_eq!(targets(), ["seed"; 3]);
    client.learn(["a", "own", "b"].into_iter());
    assert_eq!(targets(), ["a", "b", "a"]);
}

#[tokio::test]
async fn any_response_can_report_a_new_leader() {
    let mut server = Server::start().await;
    let client = client(&[&server]);
    let running = tokio::spawn(Maps::default().follow(client.clone()));
    for term in [1, 8] {
        let (link, question) = server.next().await;
        let request_body = Request::decode(question.body.clone()).unwrap().body;
        let Some(PlacementRequestBody::FollowMap(FollowMap { term: wanted, .. })) = request_body
        else {
            panic!("{request_body:?}");
        };
        assert_eq!(wanted, term, "the poll must name the first unknown term");
        // Only the leader has changed.
        let response = Response {
            body: Some(PlacementResponseBody::Map(Map::default())),
            leading: Some(Leading { node: 2, term: 7 }),
        };
        let sent = link.send_now(question.reply(response.encode_to_vec().into()));
        sent.unwrap();
    }
    assert_eq!(client.leading(), Leading { node: 2, term: 7 });
    running.abort();
}

#[tokio::test]
async fn client_rotates_through_replicas_when_no_leader_is_known() {
    let (mut first, mut second) = (Server::start().await, Server::start().await);
    let gone = Server::start().await;
    let client = client(&[&gone, &first, &second]);
    gone.stop().await;
    let pending = spawn_call(&client);
    let (link, question) = first.next().await;
    respond(&link, &question, error(Code::Unavailable, ""));
    let (link, question) = second.next().await;
    respond(&link, &question, error(Code::NotLeader, ""));
    let (link, question) = first.next().await;
    // Two replicas that redirect to each other do not trap the client.
    respond(&link, &question, error(Code::NotLeader, &second.addr));
    let (link, question) = second.next().await;
    respond(&link, &question, last_granted(8));
    assert_eq!(pending.await.unwrap(), Ok(last_granted(8)));
}

#[tokio::test]
async fn rejections_are_final_and_deadlines_are_enforced() {
    let mut server = Server::start().await;
    let client = client(&[&server]);
    let pending = spawn_call(&client);
    let (link, question) = server.next().await;
    respond(&link, &question, error(Code::Refused, ""));
    let refused = PlacementError::Refused("because".to_owned());
    assert_eq!(pending.await.unwrap(), Err(refused));

    let deadline = Instant::now() + Duration::from_millis(20);
    let question = PlacementRequestBody::LastGranted(LastGranted::default());
    let error = client.call(question, deadline).await.unwrap_err();
    assert!(matches!(error, PlacementError::Unavailable { .. }));
}

#[tokio::test]
async fn requests_with_short_deadlines_abandon_an_unresponsive_leader() {
    let (mut first, mut second) = (Server::start().await, Server::start().await);
    let client = client(&[&first, &second]);
    let pending = spawn_call(&client);
    let (link, question) = first.next().await;
    respond(&link, &question, last_granted(5));
    assert_eq!(pending.await.unwrap(), Ok(last_granted(5)));
    // Shorter than the attempt timeout, so each request expires before its attempt fails.
    let little = Duration::from_millis(20);
    let mut pending = 0;
    while second.frames.is_empty() {
        assert!(
            pending < 50,
            "the client keeps using the unresponsive leader"
        );
        let question = PlacementRequestBody::LastGranted(LastGranted::default());
        let error = client.call(question, Instant::now() + little).await;
        assert!(matches!(error, Err(PlacementError::Unavailable { .. })));
        pending += 1;
    }
    let (link, question) = second.next().await;
    respond(&link, &question, last_granted(6));
}

fn map(epoch: u64) -> ClusterMap {
    ClusterMap::new(MapContent {
        splits: Default::default(),
        epoch: Epoch(epoch),
        cluster_id: ClusterId([7; 16]),
        vnodes: 64,
        rules: Rules::default(),
        nodes: Vec::new(),
        groups: Vec::new(),
        placement: Group {
            id: GroupId::PLACEMENT,
            state: GroupState::Active,
            replicas: Vec::new(),
        },
        owners: vec![GroupId::PLACEMENT; 64],
        pending: Default::default(),
    })
    .unwrap()
}

fn known_epoch(question: &Frame) -> u64 {
    match Request::decode(question.body.clone()).unwrap().body {
        Some(PlacementRequestBody::FollowMap(follow)) => follow.known_epoch,
        other => panic!("{other:?}"),
    }
}

fn map_response(epoch: u64) -> PlacementResponseBody {
    PlacementResponseBody::Map(Map {
        epoch,
        map: map(epoch).encode().into(),
    })
}

#[tokio::test]
async fn map_epoch_never_decreases() {
    let (mut first, mut second) = (Server::start().await, Server::start().await);
    let maps = Maps::default();
    let running = tokio::spawn(maps.clone().follow(client(&[&first, &second])));
    assert_eq!(maps.epoch(), Epoch(0));

    let (link, question) = first.next().await;
    assert_eq!(known_epoch(&question), 0);
    respond(&link, &question, map_response(3));
    maps.reach(Epoch(3)).await;
    assert_eq!(maps.current().unwrap().epoch(), Epoch(3));

    // The follower stays on the replica that had a new map, and ignores an older map from it.
    let (link, question) = first.next().await;
    assert_eq!(known_epoch(&question), 3);
    respond(&link, &question, map_response(2));
    let (_, question) = second.next().await;
    assert_eq!(known_epoch(&question), 3, "the stale map must be ignored");
    maps.publish(Arc::new(map(2)));
    assert_eq!(maps.epoch(), Epoch(3));

    // The poll is pending on the second replica when a caller encounters epoch 5.
    maps.refresh(Epoch(5));
    let (link, question) = first.next().await;
    respond(&link, &question, map_response(5));
    maps.reach(Epoch(5)).await;

    running.abort();
}

#[tokio::test]
async fn maps_below_the_floor_are_ignored() {
    let mut replica = Server::start().await;
    let maps = Maps::default();
    let running = tokio::spawn(maps.clone().follow(client(&[&replica])));
    let mut content = map(3).content().clone();
    content.pending.level = caucus_ring::FormatLevel::FLOOR.number() - 1;
    let old = Map {
        epoch: 3,
        map: ClusterMap::new(content).unwrap().encode().into(),
    };

    let (link, request) = replica.next().await;
    respond(&link, &request, PlacementResponseBody::Map(old));
    let (link, request) = replica.next().await;
    assert!(maps.current().is_none());
    assert_eq!(known_epoch(&request), 0);

    respond(&link, &request, map_response(4));
    maps.reach(Epoch(4)).await;
    running.abort();
}

#[tokio::test]
async fn map_epoch_does_not_decrease_across_a_restart() {
    for (received, expected) in [(3, 5), (6, 6)] {
        let mut replica = Server::start().await;
        let maps = Maps::after_restart(Some(Arc::new(map(5))));
        let running = tokio::spawn(maps.clone().follow(client(&[&replica])));
        let (link, question) = replica.next().await;
        assert!(maps.current().is_none());
        respond(&link, &question, map_response(received));
        maps.reach(Epoch(received)).await;
        assert_eq!(maps.epoch(), Epoch(expected));
        running.abort();
    }
}

#[tokio::test]
async fn only_idempotent_operations_are_repeated_after_an_unknown_outcome() {
    assert_single_attempt(Operation::AddGroups(1)).await;
    assert_single_attempt(Operation::ChangeAccounts(Default::default())).await;
    assert_single_attempt(Operation::Plan(Default::default())).await;
}

async fn assert_single_attempt(operation: Operation) {
    let mut server = Server::start().await;
    let client = client(&[&server]);
    let operation = Some(operation);
    let request = PlacementRequestBody::Operate(Operate { operation });
    let pending = tokio::spawn(async move { client.call(request, soon()).await });
    // The first response answers the probe.
    for response in [last_granted(1), error(Code::Unavailable, "")] {
        let (link, question) = server.next().await;
        respond(&link, &question, response);
    }
    let last = format!("{}: because", server.addr);
    let expected = Err(PlacementError::Unavailable { last });
    assert_eq!(pending.await.unwrap(), expected);
}

#[tokio::test]
async fn a_request_for_a_plan_closes_its_own_link_when_the_caller_leaves() {
    for operation in [
        Operation::Forecast(Default::default()),
        Operation::CheckPlan(Default::default()),
        Operation::Plan(Default::default()),
    ] {
        let mut server = Server::start().await;
        let client = client(&[&server]);
        let operation = Some(operation);
        let request = PlacementRequestBody::Operate(Operate { operation });
        let caller = client.clone();
        let pending = tokio::spawn(async move { caller.call(request, soon()).await });
        let (shared, probe) = server.next().await;
        respond(&shared, &probe, last_granted(1));
        let (own, _) = server.next().await;
        assert_ne!(own.id(), shared.id());
        pending.abort();
        tokio::time::timeout_at(soon(), own.gone()).await.unwrap();
        assert!(!shared.is_gone());
    }
}

#[tokio::test]
async fn a_forecast_is_resent_only_after_its_replica_has_missed_a_heartbeat() {
    let (mut other, mut leader) = (Server::start().await, Server::start().await);
    let client = client(&[&other, &leader]);
    let operation = Some(Operation::Forecast(Default::default()));
    let request = PlacementRequestBody::Operate(Operate { operation });
    let pending = tokio::spawn(async move { client.call(request, soon()).await });
    let (link, probe) = other.next().await;
    respond(&link, &probe, error(Code::NotLeader, &leader.addr));
    let (shared, probe) = leader.next().await;
    respond(&shared, &probe, last_granted(1));
    let (own, forecast) = leader.next().await;
    let (_, heartbeat) = leader.next().await;
    respond(&shared, &heartbeat, last_granted(1));
    let (_, missed) = leader.next().await;
    assert_eq!(missed.body, probe.body);
    let (link, resent) = other.next().await;
    assert_eq!(resent.body, forecast.body);
    let response = PlacementResponseBody::OperationResult(Box::default());
    respond(&link, &resent, response.clone());
    assert_eq!(pending.await.unwrap(), Ok(response));
    tokio::time::timeout_at(soon(), own.gone()).await.unwrap();
}
