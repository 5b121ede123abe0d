//! Configuration files: their bytes, syntax warnings and schemas, and the users and numbers of their versions.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::json::assert_fields;
use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

const BROKEN_YAML: &[u8] = b"a: 1\nb: secret: 2\n";

#[test]
fn files_are_stored_checked_and_versioned() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    caucus_tests::parts!(
        files_keep_their_bytes(client),
        malformed_files_cause_warnings(client),
        warnings_fit_into_a_proxy_buffer(client),
        schemas_cover_only_declared_formats(client),
        violations_name_their_lines(client),
        the_command_line_declares_formats(&cluster),
        rewound_metadata_reissues_no_version(&cluster),
        history_pages_skip_a_gap(&cluster),
        versions_record_the_user(&cluster),
    );
}

fn put_file(client: &mut Client, target: &str, content_type: &str, bytes: &[u8]) -> HttpResponse {
    let headers = [("content-type", content_type)];
    let response = client.request("PUT", &format!("/v1/config/{target}"), &headers, bytes);
    response.expect("the node responds")
}

fn warnings(response: &HttpResponse) -> Vec<&str> {
    response.done();
    let headers = response.headers.iter();
    let warnings = headers.filter(|(name, _)| name == "caucus-warning");
    warnings.map(|(_, value)| value.as_str()).collect()
}

#[track_caller]
fn violation(response: &HttpResponse) -> Value {
    response.assert_problem(422, "schema_violation");
    response.json()["violations"][0].clone()
}

fn pool_schema() -> Value {
    let pool = json!({"required": ["size"], "properties": {"size": {"maximum": 10}}});
    json!({"properties": {"pool": pool}})
}

fn files_keep_their_bytes(client: &mut Client) {
    for (content_type, bytes) in [
        ("text/json", "\u{feff} { \"a\": 1.10 }\r\n".as_bytes()),
        ("application/yaml", b"\xff\xfea\0:\0\n\0"),
        ("application/toml", b"a = 1\r\n"),
        ("text/x-java-properties; charset=iso-8859-1", b"a=\xe9\n"),
        ("text/x-dotenv", b"A=1"),
    ] {
        let published = put_file(client, "bytes/a", content_type, bytes);
        assert_eq!(warnings(&published), [""; 0], "{content_type}");
        assert_eq!(client.get("/v1/config/bytes/a?raw").body, bytes);
        let expected = match std::str::from_utf8(bytes) {
            Ok(text) => json!({"value": text}),
            Err(_) => json!({"value64": BASE64_STANDARD.encode(bytes)}),
        };
        assert_fields(&client.get("/v1/config/bytes/a").done(), &expected);
    }
}

fn malformed_files_cause_warnings(client: &mut Client) {
    for (name, content_type, bytes, format) in [
        ("a.yml", "text/plain", BROKEN_YAML, "yaml"),
        ("b", "application/yaml", BROKEN_YAML, "yaml"),
        ("c.json", "text/json", b"{\n\"secret\"}", "json"),
        ("d.toml", "text/plain", b"a = 1\nb = secret", "toml"),
        ("e.properties", "text/plain", b"\na=\\usecret", "properties"),
        ("f", "text/x-java-properties", b"\na=\xe9", "properties"),
        (".env.production", "text/plain", b"A=1\nsecret", "env"),
    ] {
        let path = format!("broken/{name}");
        let validated = put_file(client, &format!("{path}?validate"), content_type, bytes);
        let syntax = &validated.done()["syntax"];
        assert_fields(syntax, &json!({"format": format, "line": 2}));
        let published = put_file(client, &path, content_type, bytes);
        let [warning] = warnings(&published)[..] else {
            panic!("{published:?}");
        };
        let cause = syntax["message"].as_str().expect("a message");
        assert!(
            warning.starts_with(&format!("`{path}` has invalid")),
            "{warning}"
        );
        assert!(warning.ends_with(&format!("line 2: {cause}")), "{warning}");
        assert!(!warning.contains("secret"), "{warning}");
        assert_eq!(client.get(&format!("/v1/config/{path}?raw")).body, bytes);
    }
    let text = put_file(client, "broken/a.txt?validate", "text/plain", BROKEN_YAML);
    assert_eq!(text.done(), json!({"path": "broken/a.txt", "schemas": 0}));
}

fn warnings_fit_into_a_proxy_buffer(client: &mut Client) {
    let name = "é".repeat(400);
    let file = |n| json!({"path": format!("many/{n}{name}.yaml"), "value": format!("{name}: 1\n{name}: 2")});
    let body = json!({"set": Vec::from_iter((0..64).map(file))});
    let published = client.post("/v1/config", &body);
    let warnings = warnings(&published);
    assert!(warnings[0].contains("YAML at line 2"), "{warnings:?}");
    assert!(
        warnings[4].starts_with("further malformed files"),
        "{warnings:?}"
    );
    assert!(warnings.concat().len() < 2500, "{warnings:?}");
}

fn schemas_cover_only_declared_formats(client: &mut Client) {
    let (mut schema, file) = (pool_schema(), b"pool: {size: 1}");
    client.put("/v1/config/opt/a.yaml?schema", &schema).done();
    for content_type in ["text/plain", "application/yaml"] {
        let found = violation(&put_file(client, "opt/a.yaml", content_type, file));
        assert!(
            found["message"].to_string().contains("--formats yaml"),
            "{found}"
        );
    }
    let json_file = |size: u32| format!("\u{feff}{{\"pool\": {{\"size\": {size}}}}}\n");
    put_file(client, "opt/a.yaml", "text/json", json_file(10).as_bytes()).done();
    let large = put_file(client, "opt/a.yaml", "text/json", json_file(11).as_bytes());
    assert_eq!(violation(&large)["field"], "/pool/size");

    schema["x-caucus-formats"] = json!(["xml"]);
    let unknown = client.put("/v1/config/opt/a.yaml?schema", &schema);
    unknown.assert_problem(400, "invalid_schema");
    schema["x-caucus-formats"] = json!(["yaml"]);
    client.put("/v1/config/opt/a.yaml?schema", &schema).done();
    for content_type in ["text/plain", "application/yaml"] {
        put_file(client, "opt/a.yaml", content_type, file).done();
    }
    violation(&put_file(client, "opt/a.yaml", "application/toml", b""));
    // A replacement cannot silently drop the declaration on which the current value depends.
    violation(&client.put("/v1/config/opt/a.yaml?schema", &pool_schema()));
}

fn violations_name_their_lines(client: &mut Client) {
    let mut schema = pool_schema();
    schema["x-caucus-formats"] = json!(["yaml", "toml", "env"]);
    schema["properties"]["PORT"] = json!({"pattern": "^[0-9]+$"});
    client.put("/v1/config/lines/a?schema", &schema).done();
    let (yaml, size) = ("application/yaml", "/pool/size");
    for (content_type, file, field, line) in [
        (yaml, "pool: {size: 1}\n---\npool:\n  size: 11", size, 4),
        (yaml, "a: &a\n  size: 11\npool:\n  <<: *a", size, 2),
        (yaml, "a: 1\npool:\n  b: 1", size, 2),
        (yaml, "a: 1\na: 2", "", 2),
        ("application/toml", "a = 1\n[pool]\nsize = 11", size, 3),
        ("text/x-dotenv", "A=1\nPORT=x", "/PORT", 2),
    ] {
        let response = put_file(client, "lines/a", content_type, file.as_bytes());
        assert_fields(
            &violation(&response),
            &json!({"field": field, "line": line}),
        );
        assert!(response.text().contains(&format!("`lines/a`, line {line}")));
    }
}

fn the_command_line_declares_formats(cluster: &DevCluster) {
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    let dir = cluster.dir().display();
    let write = |name: &str, bytes: &[u8]| {
        std::fs::write(cluster.dir().join(name), bytes).expect("the directory is writable");
    };
    write("schema", pool_schema().to_string().as_bytes());
    write("large", b"pool:\n  size: 11\n");
    write("broken", BROKEN_YAML);
    run(&format!(
        "config schema set cli/*/a.yml {dir}/schema --formats yaml,toml"
    ))
    .succeeds();
    let schema = run("config schema get cli/*/a.yml").json()["schema"].clone();
    assert_eq!(schema["x-caucus-formats"], json!(["yaml", "toml"]));
    write("schema", schema.to_string().as_bytes());
    run(&format!(
        "config schema set cli/b {dir}/schema --formats env"
    ))
    .fails(2, &["differs"]);
    for command in ["config set", "config schema check"] {
        run(&format!("{command} cli/eu/a.yml --file {dir}/large"))
            .fails(1, &["line 2, field `/pool/size`"]);
        run(&format!("{command} cli/eu/b.yml --file {dir}/broken"))
            .assert_stderr(0, &["warning", "YAML at line 2"]);
    }
}

fn rewound_metadata_reissues_no_version(cluster: &DevCluster) {
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    let publish = |value: u64| run(&format!("config set rewound/a {value}")).json();
    let dump = cluster.dir().join("dump");
    publish(1);
    let export = run("kv export --prefix /@config/rewound/").succeeds();
    std::fs::write(&dump, export).expect("the directory is writable");
    for version in 2..=3 {
        assert_eq!(publish(version)["version"], version);
    }
    run(&format!("kv import {}", dump.display())).succeeds();
    assert_eq!(publish(4)["version"], 4);
    let client = &mut cluster.client(1);
    let metadata = "/v1/kv/%2F@config%2Frewound%2Fv%2Fa%00";
    client.get(metadata).done();
    client.delete(metadata);
    assert_eq!(client.get(metadata).status, 404);
    assert_eq!(publish(5)["version"], 5);
    for version in 1..=5 {
        let found = client.get(&format!("/v1/config/rewound/a?version={version}"));
        assert_eq!(found.done()["value"], version);
    }
    let history = client.get("/v1/config/rewound/a?history").done();
    assert_eq!(history["versions"].as_array().map(Vec::len), Some(5));
}

fn history_pages_skip_a_gap(cluster: &DevCluster) {
    let run = |command: &str| run_at(&cluster.endpoints(), command).succeeds();
    let (client, dump) = (&mut cluster.client(1), cluster.dir().join("gap"));
    let mut publish = |count: u64, versions_max: u64| {
        let policy = json!({"versions_max": versions_max});
        client.put("/v1/config/gap?policy", &policy).done();
        for value in 0..count {
            client.put("/v1/config/gap/a", &json!(value)).done();
        }
    };
    publish(2, 100);
    let export = run("kv export --prefix /@config/gap/");
    std::fs::write(&dump, export).expect("the directory is writable");
    publish(6, 1);
    run(&format!("kv import {}", dump.display()));
    publish(1, 100);
    for (before, versions, more) in [(10, [9, 8], true), (9, [8, 2], true), (8, [2, 1], false)] {
        let page = client.get(&format!("/v1/config/gap/a?history&limit=2&before={before}"));
        let page = page.done();
        let found = json!([
            page["versions"][0]["version"],
            page["versions"][1]["version"]
        ]);
        assert_eq!((found, &page["more"]), (json!(versions), &json!(more)));
    }
}

/// This part comes last, because it enables authentication.
fn versions_record_the_user(cluster: &DevCluster) {
    let run = |command: &str| run_at(&cluster.endpoints(), command);
    for command in [
        "config set users/a 1",
        "role set app --readwrite /@config/users/",
        "user set ann --roles app --new-password pw",
        "user set root --roles root --new-password pw",
        "auth enable",
        "config set users/a 2 --author root --user ann:pw",
        "config rollback users/a 1 --user root:pw",
        "config delete users/a --user ann:pw",
    ] {
        run(command).succeeds();
    }
    let history = run("config history users/a --user ann:pw").json();
    let versions = history["versions"].as_array().expect("a list");
    let users = Vec::from_iter(versions.iter().map(|version| version["user"].as_str()));
    assert_eq!(users, [Some("ann"), Some("root"), Some("ann"), None]);
    assert_eq!(versions[2]["author"], "root");
}
