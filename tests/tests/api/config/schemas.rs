//! JSON Schemas for configuration values.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::sync::Barrier;

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::json::assert_fields;
use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

#[test]
fn schemas_are_enforced() {
    let cluster = DevCluster::start(Options::nodes(3));
    let client = &mut cluster.client(1);
    caucus_tests::parts!(
        publications_and_rollbacks(client),
        layers(client),
        preconditions(client),
        content_types(client),
        the_largest_publication(client),
        external_references(&cluster),
        bundled_files(&cluster),
        identifiers_of_bundled_files(&cluster),
        concurrent_changes(&cluster),
        restore_and_permissions(&cluster),
        publisher_needs_no_permission_on_schemas(),
        a_corrupt_schema_blocks_publications(client),
    );
}

fn put(client: &mut Client, target: &str, body: Value) -> HttpResponse {
    client.put(&format!("/v1/config/{target}"), &body)
}

fn size_up_to(maximum: u64) -> Value {
    json!({"type": "object", "properties": {"size": {"maximum": maximum}}})
}

#[track_caller]
fn assert_too_large(response: HttpResponse, path: &str) {
    response.assert_problem(422, "schema_violation");
    let expected = json!({"path": path, "field": "/size", "keyword": "maximum"});
    assert_fields(&response.json()["violations"][0], &expected);
    assert_eq!(response.json()["outcome"], "not_applied");
}

fn publications_and_rollbacks(client: &mut Client) {
    let large = json!({"size": 99});
    let first = |client: &mut Client| {
        client
            .send_as("first", ("PUT", "/v1/config/app/pool"), &large)
            .done()
    };
    let published = first(client);
    assert_too_large(put(client, "app/pool?schema", size_up_to(10)), "app/pool");
    client
        .get("/v1/config/app/pool?schema")
        .assert_problem(404, "schema_not_found");
    put(client, "app/pool?schema&force", size_up_to(10)).done();
    assert_eq!(first(client), published, "a retry keeps its result");

    assert_too_large(put(client, "app/pool", large.clone()), "app/pool");
    assert_too_large(put(client, "app/pool?validate", large.clone()), "app/pool");
    assert_eq!(
        put(client, "app/pool?validate", json!({})).done()["schemas"],
        1
    );
    put(client, "app/pool?validate=false", json!({})).assert_problem(400, "bad_query_value");
    assert_eq!(
        put(client, "app/pool", json!({"size": 5})).done()["version"],
        2
    );
    let both =
        json!({"set": [{"path": "other/a", "value": 1}, {"path": "app/pool", "value": large}]});
    assert_too_large(client.post("/v1/config", &both), "app/pool");
    assert_eq!(client.get("/v1/config/other/a").status, 404);

    let rollback = |client: &mut Client, version: u64| {
        client.post(
            &format!("/v1/config/app/pool?rollback={version}"),
            &Value::Null,
        )
    };
    client.delete("/v1/config/app/pool").done();
    assert_too_large(rollback(client, 1), "app/pool");
    rollback(client, 2).done();
    rollback(client, 3).done();
    for existed in [true, false] {
        assert_eq!(
            client.delete("/v1/config/app/pool?schema").done()["deleted"],
            existed
        );
    }
    rollback(client, 1).done();
}

fn layers(client: &mut Client) {
    put(client, "shop/base/db/pool", json!({"size": 8})).done();
    put(client, "shop/base/pool", json!("another name")).done();
    assert_too_large(
        put(client, "shop/*/db/pool?schema", size_up_to(7)),
        "shop/base/db/pool",
    );
    put(client, "shop/*/db/pool?schema", size_up_to(10)).done();
    put(client, "shop/eu/db/pool?schema", size_up_to(20)).done();
    for (path, shown) in [("shop/new/db/pool", 10), ("shop/eu/db/pool", 20)] {
        assert_too_large(put(client, path, json!({"size": 11})), path);
        let found = client.get(&format!("/v1/config/{path}?schema")).done();
        assert_eq!(found["schema"], size_up_to(shown));
    }
    for (after, path, more) in [
        ("", "shop/*/db/pool", true),
        ("&after=shop/*/db/pool", "shop/eu/db/pool", false),
    ] {
        let page = client
            .get(&format!("/v1/config/shop/?schema&limit=1{after}"))
            .done();
        assert_eq!(page["schemas"][0]["path"], path);
        assert_eq!(page["more"], more);
    }
}

fn preconditions(client: &mut Client) {
    let revision = put(client, "app/b?schema", json!({})).done()["revision"].clone();
    let tag = format!("\"{revision}\"");
    for (method, body, status) in [
        ("PUT", "true", 200),
        ("PUT", "true", 412),
        ("DELETE", "", 412),
    ] {
        let response = client.request(
            method,
            "/v1/config/app/b?schema",
            &[("if-match", &tag)],
            body.as_bytes(),
        );
        assert_eq!(response.expect("the node responds").status, status);
    }
}

fn content_types(client: &mut Client) {
    put(client, "app/c?schema", json!({"enum": ["on", 7]})).done();
    for (content_type, body, status) in [
        ("Text/Plain; charset=utf-8", "on", 200),
        ("text/plain", "7", 422),
        ("application/json", "\u{feff}7", 200),
        ("application/vnd.caucus.integer", "7", 200),
        ("application/yaml", "7", 422),
    ] {
        let response = client.request(
            "PUT",
            "/v1/config/app/c",
            &[("content-type", content_type)],
            body.as_bytes(),
        );
        assert_eq!(
            response.expect("the node responds").status,
            status,
            "{content_type}"
        );
    }
    let repeated = br#"{"required": ["size"], "required": []}"#;
    let response = client.request("PUT", "/v1/config/app/c?schema&force", &[], repeated);
    response
        .expect("the node responds")
        .assert_problem(400, "invalid_schema");
}

/// The reads and comparisons of schemas fit into a transaction with the most paths and namespaces.
fn the_largest_publication(client: &mut Client) {
    let set = Vec::from_iter((0..64).map(|n| json!({"path": format!("n{n}/base/a"), "value": 1})));
    let body = json!({"set": set});
    for _ in 0..4 {
        client.post("/v1/config", &body).done();
    }
    for n in 0..64 {
        put(client, &format!("n{n}?policy"), json!({"versions_max": 1})).done();
    }
    client
        .send_as("largest", ("POST", "/v1/config"), &body)
        .done();
}

fn external_references(cluster: &DevCluster) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("the socket is open");
    let address = listener.local_addr().expect("the socket is bound");
    let file = cluster.dir().join("referenced.json");
    std::fs::write(&file, "{}").expect("the directory is writable");
    for uri in [
        format!("http://{address}/a"),
        format!("file://{}", file.display()),
    ] {
        for keyword in ["$ref", "$schema", "$dynamicRef"] {
            put(
                &mut cluster.client(1),
                "app/d?schema",
                json!({keyword: uri}),
            )
            .assert_problem(400, "invalid_schema");
        }
    }
    let error = listener.accept().expect_err("no node has connected");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

/// The files differ in their drafts and encodings, refer to each other, and use the same name for different definitions.
fn bundled_files(cluster: &DevCluster) {
    let dir = cluster.dir().join("bundle");
    std::fs::create_dir_all(dir.join("parts")).expect("the directory is writable");
    let write = |name: &str, bytes: Vec<u8>| {
        std::fs::write(dir.join(name), bytes).expect("the directory is writable")
    };
    let root = json!({
        "$id": "https://example.com/schemas/app.json",
        "properties": {"pool": {"$ref": "parts/my%20pool.json"}, "on": {"$ref": "https://example.com/schemas/on.json"}},
        "$defs": {"n": {"type": "string"}},
    });
    let pool = json!({
        "$schema": "http://json-schema.org/draft-04/schema#",
        "$ref": "#/definitions/pool",
        "definitions": {
            "pool": {"properties": {"size": {"$ref": "#/$defs/n"}, "name": {"$ref": "../app.json#/$defs/n"}}},
        },
        "$defs": {"n": {"maximum": 10, "exclusiveMaximum": true}},
    });
    write("app.json", format!("\u{feff}{root:#}").into_bytes());
    write(
        "parts/my pool.json",
        format!("\u{feff}{pool}\r\n")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect(),
    );
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    let set = format!("config schema set bundle/app {}/app.json", dir.display());
    let notice = "my pool.json, to which";
    run(&set).assert_stderr(1, &[notice, "`#/properties/on/$ref`", "another document"]);
    write(
        "on.json",
        br#"{"type": "null", "type": "boolean"}"#.to_vec(),
    );
    run(&set).assert_stderr(2, &["on.json", "more than once"]);
    write("on.json", br#"{"type": "boolean"}"#.to_vec());
    run(&set).succeeds();

    run(r#"config set bundle/app {"pool":{"size":9,"name":"a"},"on":true}"#).succeeds();
    run(r#"config set bundle/app {"pool":{"size":10,"name":1},"on":1}"#)
        .fails(1, &["`/pool/size`", "`/pool/name`", "`/on`"]);
    write("value.json", br#"{"on": 1}"#.to_vec());
    run(&format!(
        "config set bundle/app --file {}/value.json",
        dir.display()
    ))
    .fails(
        1,
        &["describes an object", "--content-type application/json"],
    );
}

/// A file resolves the URI that it declares, and no other file may declare that URI.
fn identifiers_of_bundled_files(cluster: &DevCluster) {
    let dir = cluster.dir().join("identifiers");
    std::fs::create_dir_all(&dir).expect("the directory is writable");
    let write = |name: &str, schema: Value| {
        std::fs::write(dir.join(name), schema.to_string()).expect("the directory is writable")
    };
    let write_part = |name: &str, id: &str| write(name, json!({"$id": id, "maximum": 10}));
    let (root, remote) = ("https://example.com/v1/app", "https://example.org/c.json");
    let properties = json!({"a": {"$ref": "a"}, "b": {"$ref": "/v1/b"}, "c": {"$ref": remote}, "d": {"$ref": "d.json"}});
    write("app.json", json!({"$id": root, "properties": properties}));
    write_part("a.json", "https://example.com/v1/a");
    write_part("b.json", "https://example.com/v1/b");
    write_part("c.json", "https://example.net/c.json");
    write_part("d.json", root);
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    let set = format!("config schema set ids/app {}/app.json", dir.display());
    run(&set).assert_stderr(2, &["d.json both declare the identifier", root]);
    write_part("d.json", "d.json");
    run(&set).assert_stderr(1, &["`#/properties/c/$ref`", "another document"]);
    write_part("c.json", remote);
    run(&set).succeeds();

    run(r#"config set ids/app {"a":10,"b":10,"c":10,"d":10}"#).succeeds();
    for name in ["a", "b", "c", "d"] {
        let publish = format!(r#"config set ids/app {{"{name}":11}}"#);
        run(&publish).fails(1, &["maximum of 10"]);
    }
}

/// Of a schema and a value that violates it, exactly one commits.
fn concurrent_changes(cluster: &DevCluster) {
    for round in 0..60 {
        let layer = ["base", "*"][round % 2];
        let start = &Barrier::new(2);
        let mut statuses = std::thread::scope(|scope| {
            let requests = [
                (
                    cluster.client(1),
                    format!("race/{layer}/{round}?schema"),
                    size_up_to(1),
                ),
                (
                    cluster.client(2),
                    format!("race/base/{round}"),
                    json!({"size": 2, "items": vec![0; round * 100]}),
                ),
            ];
            // An existing schema makes the publication validate between its read and its commit.
            put(
                &mut cluster.client(3),
                &requests[0].1,
                json!({"additionalProperties": {"items": {"minimum": 0}}}),
            )
            .done();
            let threads = requests.map(|(mut client, target, body)| {
                scope.spawn(move || {
                    start.wait();
                    put(&mut client, &target, body).status
                })
            });
            threads.map(|thread| thread.join().expect("the request completes"))
        });
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 422], "round {round}");
    }
}

/// Roles that predate schemas may name the exact key of the retention policy.
fn publisher_needs_no_permission_on_schemas() {
    let cluster = DevCluster::start(Options::nodes(1));
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    let file = cluster.dir().join("schema.json");
    std::fs::write(&file, size_up_to(10).to_string()).expect("the directory is writable");
    run(&format!("config schema set old/pool {}", file.display())).succeeds();
    let mut permissions = vec![json!({"access": "read", "key": "/@config/old/p"})];
    for part in ["v", "h", "m", "r", "a"] {
        permissions.push(json!({"access": "readwrite", "prefix": format!("/@config/old/{part}/")}));
    }
    cluster
        .client(1)
        .put("/v1/roles/publisher", &json!({"permissions": permissions}))
        .done();
    run("user set ann --roles publisher --new-password pw").succeeds();
    run("user set root --roles root --new-password pw").succeeds();
    run("auth enable").succeeds();

    let as_ann = |command: &str| run(&format!("config {command} --user ann:pw"));
    as_ann(r#"set old/pool {"size":10}"#).succeeds();
    let violate = r#"set old/pool {"size":11}"#;
    as_ann(violate).fails(1, &["schema_violation", "require read permission"]);
    for command in ["schema get old/pool", "set other/pool 1"] {
        as_ann(command).fails(1, &["permission_denied"]);
    }
    run("role set schemas --read /@config/old/p/ --user root:pw").succeeds();
    run("user set ann --roles publisher,schemas --user root:pw").succeeds();
    as_ann(violate).fails(1, &["maximum of 10"]);
}

fn restore_and_permissions(source: &DevCluster) {
    let dir = source.dir().display();
    std::fs::write(
        format!("{dir}/schema.json"),
        format!("\u{feff}{}\r\n", size_up_to(10)),
    )
    .expect("the directory is writable");
    let set_schema = format!("config schema set cli/pool {dir}/schema.json");
    for command in [&set_schema, &format!("backup create {dir}/backup")] {
        run_at(&source.endpoints(), &command[..]).succeeds();
    }
    let restored = DevCluster::start(Options::nodes(1));
    let run = |command: &str| run_at(&restored.endpoints(), command);
    run(&format!("restore {dir}/backup")).succeeds();
    let writes = ["v", "h", "m", "r", "a"].map(|part| format!("--readwrite /@config/cli/{part}/"));
    run(&format!(
        "role set publisher --read /@config/cli/p {}",
        writes.join(" ")
    ))
    .succeeds();
    run("user set ann --roles publisher --new-password pw").succeeds();
    run("user set root --roles root --new-password pw").succeeds();
    run("auth enable").succeeds();

    let as_ann = |command: &str| run(&format!("{command} --user ann:pw"));
    for command in ["config set", "config schema check"] {
        as_ann(&format!(r#"{command} cli/pool {{"size":11}}"#))
            .fails(1, &["field `/size`", "maximum of 10"]);
        as_ann(&format!(r#"{command} cli/pool {{"size":10}}"#)).succeeds();
    }
    assert_eq!(
        as_ann("config schema get cli/pool").json()["schema"],
        size_up_to(10)
    );
    assert_eq!(
        as_ann("config schema list cli").json()["schemas"][0]["path"],
        "cli/pool"
    );
    for command in [
        &set_schema,
        "config schema delete cli/pool",
        "config schema get app/c",
    ] {
        as_ann(command).fails(1, &["permission_denied"]);
    }
    assert_eq!(
        run("config schema delete cli/pool --user root:pw").json()["deleted"],
        true
    );
}

fn a_corrupt_schema_blocks_publications(client: &mut Client) {
    client
        .put("/v1/kv/%2F@config%2Fapp%2Fp%2Fe", &json!({"$ref": "#"}))
        .done();
    put(client, "app/e", json!(1)).assert_problem(400, "invalid_schema");
    put(client, "app/e?schema", json!(true)).done();
    put(client, "app/e", json!(1)).done();
}
