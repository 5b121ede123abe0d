//! The owner of a registration, its options, maintenance, and reads without a quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use caucus_tests::http::Client;
use caucus_tests::json::assert_fields;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, parts};
use serde_json::{Value, json};

use super::serve;

/// Registers an instance, and returns the revision of the registration.
fn register(client: &mut Client, target: &str, body: &Value) -> u64 {
    let response = client.put(target, body);
    response.done();
    let revision = response.header("caucus-revision").expect("a revision");
    revision.parse().expect("a number")
}

fn plain(port: u16) -> Value {
    json!({"address": "127.0.0.1", "port": port, "ttl": 600})
}

fn checked(port: u16, check: Value) -> Value {
    json!({"address": "127.0.0.1", "port": port, "check": check})
}

#[test]
fn registrations_have_owners_options_and_maintenance() {
    let cluster = &DevCluster::start(Options::nodes(1));
    let port = serve(Arc::new(AtomicU16::new(200)));
    parts!(
        only_the_owner_changes_a_registration(&mut cluster.client(1), port),
        a_repeated_registration_keeps_the_health(cluster, port),
        options_have_their_own_key(&mut cluster.client(1), port),
        invalid_options_are_refused(&mut cluster.client(1), port),
        no_heartbeat_overrides_maintenance(cluster),
        a_successor_inherits_only_an_operators_maintenance(&mut cluster.client(1)),
        a_registration_can_start_in_maintenance(cluster),
        no_probe_overrides_maintenance(&mut cluster.client(1)),
        only_a_silent_instance_expires_in_maintenance(&mut cluster.client(1)),
    );
}

fn only_the_owner_changes_a_registration(client: &mut Client, port: u16) {
    // Several services cover transactions within one group and across groups.
    let with_check = checked(port, json!({"tcp": port, "interval": 3600}));
    for (number, body) in [&plain(port), &with_check].repeat(3).iter().enumerate() {
        let target = format!("/v1/services/owned{number}/one");
        let old = register(client, &target, body);
        let new = register(client, &target, body);
        assert_eq!(client.get(&target).done()["revision"], new);
        let statuses = |client: &mut Client, revision: u64| {
            let at = |path: &str| format!("{target}{path}?registered={revision}");
            [
                client.post(&at("/heartbeat"), &json!({})).status,
                client.put(&at("/maintenance"), &json!({})).status,
                client.delete(&at("/maintenance")).status,
                client.delete(&at("")).status,
            ]
        };
        assert_eq!(statuses(client, old), [412; 4]);
        assert_eq!(statuses(client, new), [204; 4]);
        assert_eq!(statuses(client, new), [404; 4]);
    }
}

fn a_repeated_registration_keeps_the_health(cluster: &DevCluster, port: u16) {
    let (mut client, target) = (cluster.client(1), "/v1/services/repeated/one");
    let body = checked(port, json!({"http": "/", "interval": 3600}));
    let mut seen = NdjsonMessages::open(&cluster.address(1), "/v1/services/repeated/watch");
    // The watch shows the status at the registration's own revision, before any probe.
    let mut first_status = |client: &mut Client, name: &str, value: Value| {
        let mut body = body.clone();
        body[name] = value;
        let revision = register(client, target, &body);
        let mut messages = std::iter::repeat_with(|| seen.expect_next());
        let message = messages.find(|it| it["revision"] == revision);
        message.expect("a message")["instances"][0]["status"].clone()
    };
    for (name, value, expected) in [
        ("tags", json!(["first"]), "critical"),
        ("tags", json!(["second"]), "passing"),
        ("weight", json!(2), "passing"),
        ("check", json!({"http": "/", "interval": 60}), "passing"),
        ("status", json!("critical"), "critical"),
        ("check", json!({"http": "/b", "interval": 60}), "critical"),
    ] {
        assert_eq!(first_status(&mut client, name, value), expected, "{name}");
        client
            .post(&format!("{target}/heartbeat"), &json!({}))
            .done();
    }
}

fn options_have_their_own_key(client: &mut Client, port: u16) {
    let (target, key) = ("/v1/services/options/one", "/v1/kv//@service/options");
    for mut check in [
        json!({"http": "/a", "port": port, "failures": 3, "successes": 2}),
        json!({"https": "/a", "tls_server_name": "web.example"}),
        json!({"grpc": ""}),
        json!({"grpc": "db", "tls": true, "tls_skip_verify": true, "port": port}),
    ] {
        (check["interval"], check["timeout"]) = (json!(3600), json!(2));
        let mut body = checked(port, check.clone());
        body["weight"] = json!(65535);
        register(client, target, &body);
        let shown = client.get(target).done();
        assert_fields(&shown, &json!({"check": check, "weight": 65535}));
        assert_eq!(
            client.get("/v1/services/options").done()["instances"][0]["check"],
            check
        );
        // The options have their own key, because a reader drops an instance with any other field.
        let mut released = checked(port, json!({"tcp": port, "interval": 3600, "timeout": 2}));
        released["ttl"] = json!(10806);
        assert_eq!(
            client.get(&format!("{key}/i/one")).done()["value"],
            released
        );
    }
    register(client, target, &plain(port));
    assert_eq!(client.get(target).done().get("weight"), None);
    assert_eq!(client.get(&format!("{key}/e/one")).status, 404);

    // A checked instance has no lease that would remove its options.
    register(
        client,
        target,
        &checked(port, json!({"grpc": "", "interval": 3600})),
    );
    client.delete(target).done();
    assert_eq!(client.get(&format!("{key}/e/one")).status, 404);
}

fn invalid_options_are_refused(client: &mut Client, port: u16) {
    let target = "/v1/services/invalid/one";
    for (mut check, cause) in [
        (json!({"http": "/", "https": "/"}), "either"),
        (json!({"https": "health"}), "starts with `/`"),
        (json!({"tcp": port, "port": port}), "no `port`"),
        (json!({"http": "/", "port": 0}), "`port`"),
        (json!({"http": "/", "tls": true}), "use `https`"),
        (json!({"grpc": "", "tls_skip_verify": true}), "with `tls`"),
        (
            json!({"https": "/", "tls_server_name": "a b"}),
            "white space",
        ),
        (json!({"grpc": "a".repeat(1025)}), "grpc"),
        (json!({"tcp": port, "failures": 0}), "`failures`"),
        (json!({"tcp": port, "successes": 101}), "`successes`"),
    ] {
        check["interval"] = json!(1);
        let refused = client.put(target, &checked(port, check));
        assert_eq!(refused.status, 400, "{cause}");
        assert!(refused.text().contains(cause), "{}", refused.text());
    }
    for weight in [-1, 0, 65536] {
        let body = json!({"address": "127.0.0.1", "port": port, "weight": weight});
        assert_eq!(client.put(target, &body).status, 400, "{weight}");
    }
    let long = json!({"reason": "a".repeat(1025)});
    let refused = client.put(&format!("{target}/maintenance"), &long);
    assert!(refused.text().contains("1024"), "{}", refused.text());
    assert_eq!(client.get("/v1/services/invalid?consistency=x").status, 400);
}

fn no_heartbeat_overrides_maintenance(cluster: &DevCluster) {
    let (mut client, target) = (cluster.client(1), "/v1/services/drained/one");
    let (maintenance, beat) = (
        format!("{target}/maintenance"),
        format!("{target}/heartbeat"),
    );
    let revision = register(&mut client, target, &plain(1));
    let mut seen = NdjsonMessages::open(&cluster.address(1), "/v1/services/drained/watch?changes");
    seen.expect_next();
    client.put(&maintenance, &json!({"reason": "disk"})).done();
    let hidden = json!({"status": "critical", "note": "maintenance: disk", "maintenance": "disk"});
    let changed = &seen.expect_next()["instances"][0];
    assert_fields(changed, &hidden);
    assert_eq!(changed["revision"], revision);

    register(&mut client, target, &plain(1));
    for status in ["passing", "critical", "warning"] {
        client
            .post(&beat, &json!({"status": status, "note": "slow"}))
            .done();
        assert_fields(&client.get(target).done(), &hidden);
    }
    let targets = client
        .get("/v1/discovery/prometheus?service=drained")
        .done();
    let labels = json!({"__meta_caucus_health": "critical", "__meta_caucus_maintenance": "true"});
    assert_fields(&targets[0]["labels"], &labels);
    for _ in 0..2 {
        client.delete(&maintenance).done();
        let shown = client.get(target).done();
        assert_fields(&shown, &json!({"status": "warning", "note": "slow"}));
        assert_eq!(shown.get("maintenance"), None);
    }
}

fn a_successor_inherits_only_an_operators_maintenance(client: &mut Client) {
    let target = "/v1/services/succeeded/one";
    for (is_owned, port, expected) in [
        (false, 2, "critical"),
        (true, 1, "passing"),
        (true, 2, "passing"),
    ] {
        let revision = register(client, target, &plain(1));
        let query = match is_owned {
            true => format!("?registered={revision}"),
            false => String::new(),
        };
        client
            .put(&format!("{target}/maintenance{query}"), &json!({}))
            .done();
        register(client, target, &plain(port));
        assert_eq!(
            client.get(target).done()["status"],
            expected,
            "{is_owned} {port}"
        );
        client.delete(target).done();
    }

    // A registration's own maintenance does not replace the operator's, which would then end with that registration.
    let (maintenance, mut body) = (format!("{target}/maintenance"), plain(1));
    register(client, target, &body);
    client.put(&maintenance, &json!({"reason": "disk"})).done();
    body["maintenance"] = json!("warm-up");
    let revision = register(client, target, &body);
    let owned = format!("{maintenance}?registered={revision}");
    client.put(&owned, &json!({"reason": "draining"})).done();
    register(client, target, &plain(2));
    assert_eq!(client.get(target).done()["maintenance"], "disk");

    // A registration restores the maintenance that a heartbeat has reported, for the same owner.
    client.delete(target).done();
    body["maintenance_by_operator"] = json!(true);
    register(client, target, &body);
    let revision = register(client, target, &plain(2));
    let beat = format!("{target}/heartbeat");
    assert_eq!(client.post(&beat, &json!({})).status, 204);
    let reported = client.post(&format!("{beat}?registered={revision}"), &json!({}));
    let expected = json!({"maintenance": "warm-up", "maintenance_by_operator": true});
    assert_eq!(reported.done(), expected);
}

fn a_registration_can_start_in_maintenance(cluster: &DevCluster) {
    let (mut client, target) = (cluster.client(1), "/v1/services/withheld/one");
    let mut seen = NdjsonMessages::open(&cluster.address(1), "/v1/services/withheld/watch");
    seen.expect_next();
    let mut body = plain(1);
    body["maintenance"] = json!("warm-up");
    let hidden = json!({"status": "critical", "maintenance": "warm-up"});
    let shown = json!({"status": "passing"});
    for (body, expected) in [(&body, &hidden), (&plain(1), &shown), (&body, &hidden)] {
        register(&mut client, target, body);
        assert_fields(&seen.expect_next()["instances"][0], expected);
        let stored = client.get("/v1/kv//@service/withheld/h/one").done();
        assert_eq!(stored["value"]["status"], expected["status"]);
    }
    body["maintenance"] = json!("a".repeat(1025));
    assert!(client.put(target, &body).text().contains("1024"));
}

fn no_probe_overrides_maintenance(client: &mut Client) {
    let (target, code) = ("/v1/services/probed/one", Arc::new(AtomicU16::new(503)));
    let body = checked(serve(code.clone()), json!({"http": "/", "interval": 1}));
    register(client, target, &body);
    client
        .put(&format!("{target}/maintenance"), &json!({}))
        .done();
    code.store(200, Ordering::Relaxed);
    let health = "/v1/kv//@service/probed/h/one";
    wait_until("a passing probe", LIMIT, || {
        client.get(health).status == 200
    });
    // DNS reads only this status.
    assert_eq!(client.get(health).done()["value"]["status"], "critical");
    assert_fields(
        &client.get(target).done(),
        &json!({"status": "critical", "maintenance": ""}),
    );
    client.delete(&format!("{target}/maintenance")).done();
    assert_eq!(client.get(target).done()["status"], "passing");
}

fn only_a_silent_instance_expires_in_maintenance(client: &mut Client) {
    let [alive, silent] = ["alive", "silent"].map(|id| format!("/v1/services/expiring/{id}"));
    // The first instance would expire first.
    for target in [&alive, &silent] {
        register(
            client,
            target,
            &json!({"address": "127.0.0.1", "port": 1, "ttl": 3}),
        );
        client
            .put(&format!("{target}/maintenance"), &json!({}))
            .done();
    }
    wait_until("the silent instance to expire", LIMIT, || {
        client
            .post(&format!("{alive}/heartbeat"), &json!({}))
            .done();
        client.get(&silent).status == 404
    });
    assert_eq!(client.get(&alive).done()["maintenance"], "");
    assert_eq!(client.get("/v1/kv//@service/expiring/e/silent").status, 404);
}

#[test]
fn serializable_reads_need_no_quorum() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let (mut client, mut body) = (cluster.client(1), plain(1));
    body["weight"] = json!(7);
    register(&mut client, "/v1/services/web/one", &body);
    let instance = "/v1/services/web/one?consistency=serializable";
    let names = "/v1/services?consistency=serializable";
    wait_until("the node to have the instance", LIMIT, || {
        client.get(instance).status == 200 && client.get(names).text().contains("web")
    });
    cluster.kill(2);
    cluster.kill(3);
    wait_until("the loss of the quorum", LIMIT, || {
        client.get("/v1/services/web?timeout=0.2").status >= 500
    });
    let expected = json!({"id": "one", "status": "passing", "weight": 7});
    assert_fields(&client.get(instance).done(), &expected);
    let listed = client.get("/v1/services/web?healthy&consistency=serializable");
    assert_fields(&listed.done()["instances"][0], &expected);
    assert_eq!(client.get(names).done()["services"], json!(["web"]));
    let targets = client.get("/v1/discovery/prometheus?consistency=serializable");
    assert_eq!(targets.done()[0]["labels"]["__meta_caucus_weight"], "7");
    let watch = "/v1/services/web/watch?changes&consistency=serializable";
    let mut seen = NdjsonMessages::open(&cluster.address(1), watch);
    assert_fields(&seen.expect_next()["instances"][0], &expected);

    cluster.revive(2);
    wait_until("the return of the quorum", LIMIT, || {
        client.put("/v1/services/web/two", &body).status == 204
    });
    assert_eq!(seen.expect_next()["instances"][0]["id"], "two");
}
