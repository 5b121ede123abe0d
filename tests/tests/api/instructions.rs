//! No write ignores a precondition, an idempotency key or a field without saying so.

use std::collections::{BTreeMap, BTreeSet};

use caucus_tests::http::{Client, Connection, HttpResponse};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

const SCRIPT: &str = include_str!("instructions.txt");
/// A revision that no key has.
const OTHER_REVISION: u64 = 4_000_000_000;
const READ_ONLY: &str = "await_barrier check_lock close_session open_session sign_in";
/// The other successful operations of the walk whose retries run again.
const REPEATED: &str = "heartbeat keep_lease_alive keep_leases_alive upgrade";
/// A retry of these operations rewrites its queue entry, to take it over.
const QUEUED: &str = "acquire_lock campaign enter_barrier";

/// A write in the OpenAPI document.
struct DocumentedWrite {
    id: String,
    method: String,
    path: String,
    tag: Value,
    /// The schema of the body: `null` without a body, and `{}` for a value.
    schema: Value,
}

impl DocumentedWrite {
    fn is_in(&self, ids: &str) -> bool {
        ids.split(' ').any(|id| id == self.id)
    }
}

fn resolved<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    let target = schema["$ref"].as_str();
    let target = target.and_then(|path| document.pointer(&path[1..]));
    target.unwrap_or(schema)
}

fn field_names(schema: &Value) -> Vec<String> {
    let fields = schema["properties"].as_object().into_iter().flatten();
    fields.map(|(name, _)| name.clone()).collect()
}

fn writes(document: &Value) -> Vec<DocumentedWrite> {
    let mut writes = Vec::new();
    for (template, methods) in document["paths"].as_object().expect("paths") {
        let segments = template.split('/').map(|segment| match segment {
            "{lease}" | "{node}" | "{group}" => "77",
            "{path}" => "app/name",
            _ if segment.starts_with('{') => "name",
            _ => segment,
        });
        let path = Vec::from_iter(segments).join("/");
        for (method, operation) in methods.as_object().expect("methods") {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            writes.push(DocumentedWrite {
                id: operation["operationId"].as_str().expect("an ID").to_owned(),
                method: method.to_uppercase(),
                path: path.clone(),
                tag: operation["tags"].clone(),
                schema: resolved(document, schema).clone(),
            });
        }
    }
    writes.retain(|write| write.method != "GET");
    writes
}

fn send_with(
    client: &mut Client,
    (method, target): (&str, &str),
    header: (&str, &str),
    body: &Value,
) -> HttpResponse {
    let headers = [header, ("content-type", "application/json")];
    let sent = client.request(method, target, &headers, body.to_string().as_bytes());
    sent.expect("the node responds")
}

fn is_named(response: &HttpResponse, name: &str) -> bool {
    let names = response.header("caucus-ignored").unwrap_or_default();
    names.split(", ").any(|ignored| ignored == name)
}

fn with_field(body: &Value, name: &str, value: Value) -> Value {
    let mut body = body.clone();
    body[name] = value;
    body
}

/// Collects all findings, so that one run reports every operation that ignores an instruction.
struct InstructionWalk {
    client: Client,
    findings: Vec<String>,
}

impl InstructionWalk {
    fn require(&mut self, holds: bool, id: &str, what: &str, response: &HttpResponse) {
        if !holds {
            let (status, text) = (response.status, response.text());
            let finding = format!("{id}, {what}: {status} {text}");
            // A write that ignored its condition can block a later one, which ends the walk early.
            eprintln!("{finding}");
            self.findings.push(finding);
        }
    }

    fn false_conditions(&mut self, write: &DocumentedWrite, target: &str, body: &Value) {
        let (tag, request) = (format!("\"{OTHER_REVISION}\""), (&*write.method, target));
        let response = send_with(&mut self.client, request, ("if-match", &tag), body);
        let is_refused = response.status == 412 || response.text().contains("If-Match");
        self.require(is_refused, &write.id, "If-Match", &response);
        for (name, value) in [
            ("if_revision", json!(OTHER_REVISION)),
            ("dry_run", json!(true)),
        ] {
            if write.schema != json!({}) && write.schema["properties"][name].is_null() {
                let body = with_field(body, name, value);
                let response = self.client.send(&write.method, target, &body);
                self.require(response.status >= 400, &write.id, name, &response);
            }
        }
    }

    /// Sends a write with the fields of its siblings, and twice with one key. Returns the first response.
    fn twice(
        &mut self,
        write: &DocumentedWrite,
        target: &str,
        mut body: Value,
        mut foreign: BTreeSet<String>,
    ) -> HttpResponse {
        let (id, request) = (&*write.id, (&*write.method, target));
        foreign
            .retain(|name| write.schema != json!({}) && write.schema["properties"][name].is_null());
        let mut extended = body.clone();
        for name in &foreign {
            extended[name] = Value::Null;
        }
        if write.schema.get("additionalProperties").is_some() {
            let response = self.client.send(&write.method, target, &extended);
            self.require(response.status >= 400, id, "unknown fields", &response);
            foreign.clear();
        } else {
            body = extended;
        }
        let first = self.client.send_as(target, request, &body);
        if first.status >= 300 {
            let is_accepted = id == "batch" || !first.text().contains("Idempotency-Key");
            self.require(is_accepted, id, "the key", &first);
            return first;
        }
        for name in &foreign {
            self.require(is_named(&first, name), id, name, &first);
        }
        let before = kv::list(&mut self.client, "");
        let second = self.client.send_as(target, request, &body);
        let runs_again = write.is_in(REPEATED) || write.is_in(READ_ONLY);
        let is_reported = is_named(&second, "Idempotency-Key");
        self.require(is_reported == runs_again, id, "Caucus-Ignored", &second);
        let is_replayed = (first.status, &first.body) == (second.status, &second.body)
            && (write.is_in(QUEUED) || before == kv::list(&mut self.client, ""));
        self.require(runs_again || is_replayed, id, "the retry", &second);
        first
    }

    /// Sends each operation of a transaction and of a batch with each condition of their puts and deletes.
    fn nested(&mut self, document: &Value) {
        let schemas = &document["components"]["schemas"];
        let siblings = ["BatchPut", "BatchDelete", "TxnSpan"].map(|it| field_names(&schemas[it]));
        let mut conditions = BTreeSet::from_iter(siblings.concat());
        conditions.retain(|name| name.starts_with("if_"));
        for (target, list, schema) in [
            ("/v1/txn", "then", "TxnOperation"),
            ("/v1/batch", "operations", "BatchOperation"),
        ] {
            let variants = schemas[schema]["oneOf"].as_array().expect("variants");
            let names = variants.iter().filter_map(|it| it["$ref"].as_str());
            let names = names.filter_map(|path| path.rsplit('/').next());
            let verbs = Vec::from_iter(names.flat_map(|name| field_names(&schemas[name])));
            assert_eq!(verbs.len(), variants.len(), "{schema}");
            for verb in verbs {
                let fields = match verb.as_str() {
                    "put" => json!({"key": "/n", "value": 1}),
                    "increment" | "min" | "max" => json!({"key": "/n", "by": 1}),
                    "append" => json!({"key": "/n", "text": "1"}),
                    _ => json!({"key": "/n"}),
                };
                for name in &conditions {
                    let put = kv::put(&mut self.client, "/n", &json!(5));
                    let value = match name.as_str() {
                        "if_absent" => json!(true),
                        _ => json!(OTHER_REVISION),
                    };
                    let operation = with_field(&json!({}), &verb, with_field(&fields, name, value));
                    let response = self.client.post(target, &json!({ list: [operation] }));
                    let now = kv::get(&mut self.client, "/n").unwrap_or_default();
                    let what = format!("{verb} with {name}");
                    self.require(now["revision"] == put["revision"], target, &what, &response);
                }
            }
        }
    }
}

#[test]
fn no_documented_write_ignores_an_instruction() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut walk = InstructionWalk {
        client: cluster.client(1),
        findings: Vec::new(),
    };
    let document = walk.client.get("/v1/openapi.json").json();
    walk.nested(&document);
    let writes = writes(&document);
    let lines = SCRIPT.lines().filter(|line| !line.starts_with('#'));
    let mut steps: Vec<Vec<&str>> = lines.map(|line| line.splitn(3, ' ').collect()).collect();
    // The other writes get an empty body, and may fail for that reason.
    let scripted = steps.len();
    for write in &writes {
        if steps.iter().all(|step| step[0] != write.id) {
            steps.push(vec![write.id.as_str(), "-", "{}"]);
        }
    }
    let mut responses = BTreeMap::<&str, String>::new();
    for (at, step) in steps.iter().enumerate() {
        let write = writes
            .iter()
            .find(|it| it.id == step[0])
            .expect("a known ID");
        let target = match step[1] {
            "-" => write.path.clone(),
            query => format!("{}?{query}", write.path),
        };
        let earlier = step[2].strip_prefix('@').map(|id| responses[id].as_str());
        let body: Value = serde_json::from_str(earlier.unwrap_or(step[2])).expect("JSON");
        if !write.is_in(READ_ONLY) {
            walk.false_conditions(write, &target, &body);
        }
        let siblings = writes.iter().filter(|it| it.tag == write.tag);
        let fields = BTreeSet::from_iter(siblings.flat_map(|it| field_names(&it.schema)));
        // The header has at most 32 names.
        let foreign = fields.into_iter().take(30).chain(["unknown".to_owned()]);
        let response = walk.twice(write, &target, body, foreign.collect());
        walk.require(
            at >= scripted || response.status < 300,
            step[0],
            "the script",
            &response,
        );
        responses.insert(step[0], response.text());
    }
    assert!(walk.findings.is_empty(), "{}", walk.findings.join("\n"));
}

#[test]
fn conditions_revisions_and_json_values_are_evaluated() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    conditional_updates(&mut client);
    conditional_operations(&mut client);
    json_values(&mut client);
}

fn conditional_updates(client: &mut Client) {
    for target in [
        "/v1/kv/a/b/increment",
        "/v1/kv/b/append",
        "/v1/counters/c/add",
    ] {
        let mut send = |name: &str, value: &str| {
            send_with(client, ("POST", target), (name, value), &json!({}))
        };
        send("if-match", "*").assert_problem(412, "condition_failed");
        send("if-match", "\"0\"").assert_problem(412, "condition_failed");
        let revision = send("if-none-match", "*").done()["revision"].clone();
        assert_eq!(
            send("if-none-match", "*").json()["found_revision"],
            revision
        );
        let tags = format!("\"{OTHER_REVISION}\", \"{revision}\"");
        send("if-none-match", &tags).assert_problem(412, "condition_failed");
        send("if-match", &tags).done();
        send("if-match", &tags).assert_problem(412, "condition_failed");
        send("if-none-match", &tags).done();
        send("if-match", "*").done();
    }
}

fn conditional_operations(client: &mut Client) {
    let old = kv::put(client, "/t/a", &json!("old"))["revision"].clone();
    let new = kv::put(client, "/t/a", &json!("new"))["revision"].clone();
    let txn = |revision: &Value| {
        json!({"then": [
            {"put": {"key": "/other/b", "value": 1}},
            {"txn": {"then": [{"delete": {"key": "/t/a", "if_revision": revision}}]}},
            {"get": {"key": "/t/a", "revision": old, "limit": 1}},
        ]})
    };
    let refused = client.post("/v1/txn", &txn(&old));
    refused.assert_problem(412, "condition_failed");
    assert_eq!(kv::get(client, "/other/b"), None);
    let applied = client.post("/v1/txn", &txn(&new));
    let done = applied.done();
    let deleted = json!([{"delete": {"deleted": 1}}]);
    assert_eq!(done["results"][1]["txn"]["results"], deleted);
    assert_eq!(done["results"][2]["get"]["items"][0]["value"], "old");
    assert_eq!(applied.header("caucus-ignored"), Some("limit"));
}

fn json_values(client: &mut Client) {
    kv::put(client, "j", &json!({"a": 1}));
    let txn = br#"{"if": [{"key": "j", "value": { "a": 1 }}]}"#;
    let compared = client.request("POST", "/v1/txn", &[], txn);
    assert_eq!(compared.expect("a response").done()["succeeded"], true);
    let appended = client.post("/v1/kv/j/append", &json!(2)).done();
    let bytes = "application/octet-stream";
    assert_eq!(appended["content_type"], bytes);
    assert_eq!(
        client.get("/v1/kv/j?raw").header("content-type"),
        Some(bytes)
    );
}

#[test]
fn delete_with_an_unreadable_body_keeps_the_key() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    client.put("/v1/kv/a", &json!(1)).done();
    let request =
        b"DELETE /v1/kv/a HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n\
                    f\r\n{\"if_revision\":\r\nno size\r\n";
    let mut connection = Connection::open(&cluster.address(1)).unwrap();
    let response = connection.send_raw(request, false).unwrap();
    response.assert_problem(400, "body_incomplete");
    client.get("/v1/kv/a").done();
}
