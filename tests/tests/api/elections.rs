//! End-to-end tests of elections over HTTP, including node failures.

use caucus_tests::http::Client;
use caucus_tests::json::{assert_fields, count};
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::json;

const CAMPAIGN: &str = "/v1/elections/boss/campaign";
const OBSERVE: &str = "/v1/elections/boss/observe";
const PROCLAIM: &str = "/v1/elections/boss/proclaim";
const RESIGN: &str = "/v1/elections/boss/resign";

#[test]
fn first_candidate_becomes_leader() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let mut seen = NdjsonMessages::open(&cluster.address(3), OBSERVE);
    assert_eq!(seen.expect_next()["event"], "none");
    let nobody = client.get("/v1/elections/boss/leader");
    assert_eq!(nobody.problem_code(), "no_leader");
    let first = client
        .post(CAMPAIGN, &json!({"ttl": 30, "value": "one"}))
        .done();
    let message = seen.expect_next();
    assert_fields(&message, &json!({"value": "one", "token": first["token"]}));
    let late = client.post(CAMPAIGN, &json!({"ttl": 30, "wait": 0}));
    assert_eq!(late.problem_code(), "not_acquired");
    let second = cluster
        .client(2)
        .post_in_background(CAMPAIGN, json!({"ttl": 30, "value": {"n": 2}, "wait": 60}));
    wait_until("a second candidate", LIMIT, || {
        let shown = client.get("/v1/elections/boss").json();
        count(&shown["candidates"]) == 2
    });
    let mut proclaimed = first.clone();
    proclaimed["value"] = json!("one, still");
    client.post(PROCLAIM, &proclaimed).done();
    assert_eq!(seen.expect_next()["value"], json!("one, still"));
    let leader = client.get("/v1/elections/boss/leader").done();
    assert_fields(
        &leader,
        &json!({"value": "one, still", "token": first["token"]}),
    );
    assert!(
        second.try_recv().is_err(),
        "the second candidate is still waiting"
    );
    assert_eq!(client.post(RESIGN, &first).done()["resigned"], json!(true));
    let second = second
        .recv_timeout(LIMIT)
        .expect("the second candidate is elected")
        .done();
    assert!(second["token"].as_u64() > first["token"].as_u64());
    assert_eq!(seen.expect_next()["value"], json!({"n": 2}));
    assert_eq!(
        client.post(PROCLAIM, &proclaimed).problem_code(),
        "not_leading"
    );
    assert_eq!(client.post(RESIGN, &first).problem_code(), "not_leading");
    let listed = client.get("/v1/elections").done();
    assert_eq!(listed["elections"], json!(["boss"]));
    client.post(RESIGN, &second).done();
    assert_eq!(seen.expect_next()["event"], "none");
    leadership_expires(&mut client, &mut seen);
    bad_input(&mut client);
}

/// Leadership expires without keepalives.
fn leadership_expires(client: &mut Client, seen: &mut NdjsonMessages) {
    let brief = client
        .post(CAMPAIGN, &json!({"ttl": 1, "value": "brief"}))
        .done();
    assert_eq!(seen.expect_next()["token"], brief["token"]);
    assert_eq!(seen.expect_next()["event"], "none");
}

fn bad_input(client: &mut Client) {
    for body in [
        json!({"ttl": 0}),
        json!({"wait": -1}),
        json!({"x": 1}),
        json!({"lease": "g"}),
    ] {
        let refused = client.post(CAMPAIGN, &body);
        assert_eq!(refused.status, 400, "{}", refused.text());
    }
    let none = client.post(CAMPAIGN, &json!({"lease": "77"}));
    assert_eq!(none.problem_code(), "lease_not_found");
}

/// Leader tokens increase while nodes are killed, and an observer sees every leader in that order.
#[test]
fn leaders_never_overlap_across_crashes() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut token = 0;
    let mut tokens = Vec::new();
    let mut seen = NdjsonMessages::open(&cluster.address(3), OBSERVE);
    for node in [1, 2, 1, 2] {
        let responses = cluster
            .client(3)
            .post_in_background(CAMPAIGN, json!({"ttl": 30, "wait": 60}));
        cluster.kill(node);
        let elected = responses
            .recv_timeout(LIMIT)
            .expect("the campaign returns")
            .done();
        let next = elected["token"].as_u64().expect("a token");
        assert!(next > token, "{next} after {token}");
        token = next;
        tokens.push(next);
        let mut client = cluster.client(3);
        wait_for("the leader to resign", LIMIT, || {
            let resigned = client.post(RESIGN, &elected);
            (!resigned.is_retryable()).then_some(())
        });
        cluster.revive(node);
    }
    let mut delivered = Vec::new();
    while delivered.len() < tokens.len() {
        let message = seen.expect_next();
        if message["event"] == "leader" {
            delivered.push(message["token"].as_u64().expect("a token"));
        }
    }
    assert_eq!(delivered, tokens);
}
