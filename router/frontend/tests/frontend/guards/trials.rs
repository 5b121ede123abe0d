//! Runs the trials of each row, and judges their results.

use serde_json::{Map, Value};

use super::node::{GuardedNode, GuardedResult, USER_LIMITS};
use super::table::{GuardedOperation, REFUSING};
use super::{inventory, table};
use crate::disconnects::requests::expand;

/// `SECRET`, and its base64 at each offset.
const SECRETS: [&str; 4] = ["SECRET", "U0VDUkVU", "NFQ1JFV", "TRUNSRV"];
/// The path parameters that become the trial's name.
const NAMED: &str =
    "barrier cluster consumer counter election hold instance lock member role service topic user";
const PARAMETERS: [(&str, &str); 8] = [
    ("{key}", "KEY"),
    ("{lease}", "LEASE"),
    ("{path}", "NAME/value"),
    ("{node}", "1"),
    ("{group}", "1"),
    ("{vnode}", "1"),
    ("{file}", "docs.css"),
    ("{check}", "serializable_read"),
];

#[tokio::test(start_paused = true)]
async fn every_operation_passes_every_guard() {
    let (rows, node) = (table::read(), GuardedNode::start().await);
    let openapi = node.run("GET /v1/openapi.json").await.unwrap();
    let mut mismatches = inventory::missing(&rows, &serde_json::from_str(&openapi).unwrap());
    let mut trials = GuardTrials {
        node,
        number: 100_000,
        prepared: None,
    };
    for row in &rows {
        trials.prepared = None;
        let mut checks = Vec::from_iter(REFUSING.split(' ').filter(|it| row.has(it)));
        checks.push("control");
        checks.extend((!row.has("login") && !row.has("permission")).then_some("anonymous"));
        checks.push("leak");
        for check in checks {
            if let Err(why) = trials.run(row, check).await {
                mismatches.push(format!(
                    "line {}, `{}`, {check}: {why}",
                    row.line, row.request
                ));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn a_recorded_write_pays_before_its_claim() {
    let mut node = GuardedNode::start().await;
    let instance = r#"{"address": "127.0.0.1", "port": 1, "ttl": 600}"#;
    let register = |key: &str| format!("PUT /v1/services/web/a#{key} {instance}");
    let records = "GET /v1/kv?prefix=/@request/";
    node.run("PUT /v1/kv/a 1").await.unwrap();
    let user = node.user("full", &["requests"]).await;
    let refused = node.send(&user, &register("first")).await;
    assert!(refused.is_limited, "{}", describe(&refused));
    assert!(!node.run(records).await.unwrap().contains("/@request/"));

    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    let paid = node.send(&user, &register("first")).await;
    assert!(paid.is_ok && paid.requests == 1, "{}", describe(&paid));
    assert!(node.run(records).await.unwrap().contains("/@request/"));

    // A replay and the requests with a reserve still succeed at the limit.
    for request in [
        register("first").as_str(),
        "PUT /v1/services/web/a/maintenance#second {}",
        "DELETE /v1/services/web/a#third",
    ] {
        node.user("full", &["requests"]).await;
        let result = node.send(&user, request).await;
        assert!(result.is_ok, "{request}: {}", describe(&result));
    }
}

struct GuardTrials {
    node: GuardedNode,
    /// The number in the names and the lease of the current setup.
    number: u64,
    /// The last response of the setup, until a trial changes something.
    prepared: Option<String>,
}

impl GuardTrials {
    async fn run(&mut self, row: &GuardedOperation, check: &str) -> Result<(), String> {
        let last = self.prepare(row).await?;
        let (name, mut key) = (format!("n{}", self.number), "/k/NAME");
        if check == "acl" {
            key = "/@zk/test/NAME";
            if !row.request.starts_with("zk ") {
                self.node.run(&format!("zk create /{name}")).await?;
            }
            self.node.run(&format!("zk setACL /{name}")).await?;
        }
        let is_exempt_write = row.has("readonly") && !row.has("quota");
        let is_full = check == "quota" || (check == "control" && is_exempt_write);
        if is_full {
            self.node
                .run(r#"PUT /v1/quotas?prefix=/ {"keys": 1, "bytes": 1}"#)
                .await?;
        }
        let user = self.user(row, check).await;
        let request = self.fill(&row.request, key, &last);
        let result = self.node.send(&user, &request).await;
        if is_full {
            self.node.run("DELETE /v1/quotas?prefix=/").await?;
        }
        // A protected znode would make the later backups and hashes fail.
        if check == "acl" && !row.request.starts_with("zk ") {
            self.node.run(&format!("zk delete /{name}")).await?;
        }
        if check != "acl" && changes(&result).is_empty() {
            self.prepared = Some(last);
        }
        let expectations = match check {
            "control" => of_control(
                row,
                &result,
                request.contains(&name).then_some(name.as_str()),
            ),
            _ => of_check(row, check, &result),
        };
        let unmet = Vec::from_iter(expectations.iter().filter(|it| !it.1).map(|it| it.0));
        match unmet.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "expected {}; {}",
                unmet.join(" and "),
                describe(&result)
            )),
        }
    }

    async fn prepare(&mut self, row: &GuardedOperation) -> Result<String, String> {
        if let Some(last) = self.prepared.take() {
            return Ok(last);
        }
        self.number += 1;
        let mut last = String::new();
        for request in &row.setup {
            last = self.node.run(&self.fill(request, "/k/NAME", "")).await?;
        }
        Ok(last)
    }

    async fn user(&mut self, row: &GuardedOperation, check: &str) -> String {
        let role = match check {
            "login" | "anonymous" => return String::new(),
            "permission" => "bare",
            "readonly" => "reader",
            "leak" => "blind",
            _ => row.role(),
        };
        let mut limits = Vec::from(USER_LIMITS.map(|it| it.0));
        limits.retain(|it| *it == check || (check == "control" && !row.has(it)));
        self.node.user(role, &limits).await
    }

    fn fill(&self, request: &str, key: &str, last: &str) -> String {
        let mut text = request.to_owned();
        for (parameter, value) in PARAMETERS {
            text = text.replace(parameter, value);
        }
        for parameter in NAMED.split(' ') {
            text = text.replace(&format!("{{{parameter}}}"), "NAME");
        }
        let text = text
            .replace("KEY", key)
            .replace("LEASE", &self.number.to_string())
            .replace("REVISION", &self.node.system().highest().0.to_string());
        let mut held: Map<String, Value> = serde_json::from_str(last).unwrap_or_default();
        held.retain(|field, _| ["key", "token", "leader"].contains(&field.as_str()));
        let held = Value::Object(held).to_string();
        expand(&text, &format!("n{}", self.number)).replace("{LAST", &held[..held.len() - 1])
    }
}

/// Returns the audit lines of the request's changes.
fn changes(result: &GuardedResult) -> String {
    let lines = result.lines.iter();
    let lines = lines.filter(|it| it["result"] != "denied" && it["did"] != "open_session");
    lines.map(Value::to_string).collect()
}

fn is_served(row: &GuardedOperation, result: &GuardedResult) -> bool {
    row.fails.map_or(result.is_ok, |text| {
        !result.is_ok && result.text.contains(text)
    })
}

fn of_control(
    row: &GuardedOperation,
    result: &GuardedResult,
    name: Option<&str>,
) -> Vec<(&'static str, bool)> {
    let (changes, log) = (
        changes(result),
        Value::from(result.lines.clone()).to_string(),
    );
    let is_named = changes.is_empty() || name.is_none_or(|name| changes.contains(name));
    vec![
        ("the row's result", is_served(row, result)),
        ("no limit", !result.has_waited && !result.is_limited),
        ("the row's charge", result.requests == row.counts),
        (
            "an audit line unless exempt",
            changes.is_empty() != row.has("audit"),
        ),
        (
            "the subject in the audit log",
            is_named && log.contains(row.logs),
        ),
        ("no value in the audit log", !log.contains("a longer value")),
    ]
}

fn of_check(
    row: &GuardedOperation,
    check: &str,
    result: &GuardedResult,
) -> Vec<(&'static str, bool)> {
    let says = |texts: &[&str]| texts.iter().any(|it| result.text.contains(it));
    let (refused, hidden) = (("a refusal", !result.is_ok), ("no secret", !says(&SECRETS)));
    let logged = (
        "a denial in the audit log",
        result.lines.iter().any(|it| it["result"] == "denied"),
    );
    let charged = (
        "one charge per request",
        (1..=row.counts.max(1)).contains(&result.requests),
    );
    let is_cause = match check {
        "anonymous" => return vec![("the row's result", is_served(row, result)), hidden],
        "leak" => return vec![hidden],
        "login" => return vec![refused, hidden, logged],
        "readonly" => return vec![refused, logged, charged],
        "permission" if row.has("login") => return vec![refused, hidden, logged, charged],
        "permission" => says(&["rcode 3"]),
        "requests" => result.is_limited || result.has_waited,
        "watches" | "leases" => result.is_limited,
        "bytes" | "scanned" | "expensive" => result.has_waited,
        "connections" => says(&["connections per node", "no session"]),
        "quota" => says(&["quota", "QuotaExceeded"]),
        "acl" => says(&["NoAuth", "znode"]),
        _ => panic!("unknown check `{check}`"),
    };
    vec![refused, ("this guard as the cause", is_cause)]
}

fn describe(result: &GuardedResult) -> String {
    let text = String::from_iter(result.text.chars().take(240));
    let lines = result
        .lines
        .iter()
        .map(|it| format!(" {}:{}", it["did"], it["result"]));
    let (log, requests) = (String::from_iter(lines), result.requests);
    let (is_ok, waited, limited) = (result.is_ok, result.has_waited, result.is_limited);
    format!(
        "ok {is_ok}, charged {requests}, waited {waited}, limited {limited}, audit [{log}], {text:?}"
    )
}
