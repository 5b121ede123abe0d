//! Checks of the cluster-wide state.

use std::time::Duration;

use caucus_cli::endpoints::{self, ApiRequest, Endpoints, Error};
use caucus_cli::fatal::Fatal;
use caucus_http_types::cluster::{Cluster, ClusterStatus, NodeInfo, NodeState};
use caucus_http_types::rebalance::{Held, Rebalance};
use caucus_server::FormatLevel;
use hyper::Method;
use serde::de::DeserializeOwned;

use super::finding::Finding;
use super::{exposure, nodes, watchdog};

/// The difference in replica counts at which nodes count as unbalanced.
const REPLICAS_APART: u64 = 3;
/// The smallest difference in leader counts that is reported. A small difference means little, because one group may
/// have the load of two others.
const LEADS_APART: u64 = 3;

/// Runs all checks that work over the network.
pub(super) async fn examine(
    cluster: &endpoints::Cluster,
    watch: Duration,
) -> Result<Vec<Finding>, Fatal> {
    let endpoints = cluster.connect()?;
    let seen: Cluster = match get(&endpoints, "/v1/cluster").await {
        Ok(seen) => seen,
        Err(error) => return Ok(vec![unexamined(&error)]),
    };
    let mut found = health(&seen);
    found.extend(warnings(&seen));
    found.push(level(&seen));
    let auth = get(&endpoints, "/v1/auth").await;
    found.extend(check("users", auth, |auth| {
        vec![exposure::users(&seen.nodes, &auth)]
    }));
    let moves = get(&endpoints, "/v1/rebalance").await;
    found.extend(check("balance", moves, |moves: Rebalance| {
        balance(&seen, moves.paused)
    }));
    // Without a placement leader, the request would wait for its timeout.
    if seen.status != ClusterStatus::Unavailable {
        let blockers = get(&endpoints, "/v1/rebalance/explain").await;
        found.extend(check("skew", blockers, skew));
    }
    let nodes = nodes::watch(&seen.nodes, cluster, watch).await;
    let is_whole = seen.nodes.iter().all(|node| node.suspect != Some(true));
    found.extend(exposure::peer_ports(&seen.nodes, &nodes));
    found.extend(watchdog::examine(&nodes, is_whole));
    Ok(found)
}

/// Runs a check on a response, or reports the failure of its request.
fn check<T>(
    what: &str,
    response: Result<T, Error>,
    findings: impl FnOnce(T) -> Vec<Finding>,
) -> Vec<Finding> {
    match response {
        Ok(response) => findings(response),
        // The node's release lacks the route.
        Err(error) if error.code() == Some("not_found") => Vec::new(),
        Err(error) => {
            let why = format!("the check did not run: {error}");
            vec![Finding::warning(what, why, "run the command again")]
        }
    }
}

/// Reports why the cluster's state cannot be read.
fn unexamined(error: &Error) -> Finding {
    let remedy = match error.code() {
        Some("not_signed_in" | "permission_denied") => {
            "specify the secret file with --secret FILE, or a user with the `status` privilege with --user or --cert"
        }
        _ => "check that the nodes are running and read their logs; specify them with --endpoints",
    };
    Finding::critical("cluster", error.to_string(), remedy)
}

async fn get<T: DeserializeOwned>(endpoints: &Endpoints, path: &str) -> Result<T, Error> {
    let request = ApiRequest::new(Method::GET, path.to_owned()).fail_fast();
    endpoints.send_for(&request).await
}

/// Converts the problems of `caucus cluster status` into findings: unresponsive nodes, groups without a leader, lagging
/// replicas and mixed releases.
fn health(seen: &Cluster) -> Vec<Finding> {
    let problems = seen.problems.iter().map(|problem| {
        let (why, remedy) = (&problem.problem, &problem.advice);
        match problem.status == ClusterStatus::Unavailable {
            true => Finding::critical("cluster", why, remedy),
            false => Finding::warning("cluster", why, remedy),
        }
    });
    let found: Vec<Finding> = problems.collect();
    if !found.is_empty() {
        return found;
    }
    let (nodes, groups) = (seen.nodes.len(), seen.groups.len());
    let why = format!("healthy, as reported by its {nodes} nodes; {groups} groups");
    vec![Finding::ok("cluster", why)]
}

fn warnings(seen: &Cluster) -> impl Iterator<Item = Finding> {
    seen.warnings.iter().map(|warning| {
        let (problem, advice) = (&warning.problem, &warning.advice);
        match warning.kind.as_str() {
            // A limit that the load does not approach must not change the exit code.
            "idempotency_rate" => Finding::ok("idempotency", format!("{problem}; {advice}")),
            _ => Finding::warning("cluster", problem, advice),
        }
    })
}

/// Checks whether the cluster uses the highest format level that all of its nodes support.
fn level(seen: &Cluster) -> Finding {
    let used = seen.level;
    let floor = FormatLevel::FLOOR.number();
    if used < floor {
        return Finding::critical(
            "format level",
            format!(
                "the cluster uses level {used}, and a rolling upgrade to this release requires level {floor}"
            ),
            &format!(
                "upgrade all nodes to release {} and run `caucus cluster upgrade`, or stop all nodes and start them with this \
                 release",
                FormatLevel::FLOOR.release()
            ),
        );
    }
    // The level of an unresponsive node is unknown.
    let known = seen.nodes.iter().map(|node| node.level.unwrap_or(used));
    let known = known.min().unwrap_or(used);
    match known > used {
        true => Finding::warning(
            "format level",
            format!("all nodes support level {known}, but the cluster uses {used}"),
            "caucus cluster upgrade (no node can be downgraded afterwards)",
        ),
        false => Finding::ok("format level", format!("the cluster uses level {used}")),
    }
}

/// Checks whether replicas and leaders are balanced across the live nodes.
fn balance(seen: &Cluster, is_paused: bool) -> Vec<Finding> {
    let is_live = |it: &&NodeInfo| it.state == NodeState::Up && it.roles.shard;
    let nodes: Vec<&NodeInfo> = seen.nodes.iter().filter(is_live).collect();
    let ends = |what: &str, count: fn(&NodeInfo) -> u64| {
        let least = nodes.iter().min_by_key(|it| count(it))?;
        let most = nodes.iter().max_by_key(|it| count(it))?;
        let (high, low) = (count(most), count(least));
        let why = format!(
            "node {} has {high} {what}, node {} has {low}",
            most.node, least.node
        );
        Some((high - low, why))
    };
    let mean = seen.groups.len() / nodes.len().max(1);
    let replicas = ends("replicas", |it| it.replicas).filter(|(apart, _)| *apart >= REPLICAS_APART);
    let leads =
        ends("leads", |it| it.leads).filter(|(apart, _)| *apart >= LEADS_APART.max(mean as u64));
    let mut found = Vec::new();
    if is_paused {
        let why = "automatic rebalancing is paused by an operator";
        let remedy = "caucus rebalance resume";
        found.push(Finding::warning("balance", why, remedy));
    }
    if let Some((_, why)) = replicas {
        let remedy = "replicas are rebalanced automatically; to see what blocks them: caucus rebalance explain";
        found.push(Finding::warning("balance", why, remedy));
    }
    if let Some((_, why)) = leads {
        let remedy = "leaders are rebalanced by load within minutes; to move one now: caucus group transfer-leader";
        found.push(Finding::warning("balance", why, remedy));
    }
    if found.is_empty() {
        let why = "replicas and leaders are balanced across the nodes";
        found.push(Finding::ok("balance", why));
    }
    found
}

/// Reports the hot or large directories that overload their groups, and why they are not split.
fn skew(blockers: Vec<Held>) -> Vec<Finding> {
    let found = blockers.into_iter().filter(|it| it.skew).map(|it| {
        let why = format!("{}: {}", it.what, it.why);
        Finding::warning("skew", why, &it.remedy.unwrap_or_default())
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::finding::Severity;
    use super::*;

    fn parsed<T: DeserializeOwned>(json: Value) -> T {
        serde_json::from_value(json).unwrap()
    }

    fn node(number: u64, replicas: u64, leads: u64) -> Value {
        json!({
            "node": number, "state": "up", "roles": {"shard": true}, "level": 15,
            "replicas": replicas, "leads": leads,
        })
    }

    fn seen(nodes: &[Value]) -> Cluster {
        parsed(json!({"level": 15, "nodes": nodes, "groups": vec![json!({}); 6]}))
    }

    #[test]
    fn problems_keep_their_severity_and_advice() {
        let found = health(&parsed(json!({"problems": [
            {"status": "unavailable", "problem": "no leader", "advice": "start nodes"},
            {"status": "degraded", "problem": "node 3 is silent", "advice": "start it"},
        ]})));
        assert_eq!(
            found[0],
            Finding::critical("cluster", "no leader", "start nodes")
        );
        assert_eq!(found[1].severity, Severity::Warning);
        assert_eq!(health(&seen(&[]))[0].severity, Severity::Ok);
    }

    #[test]
    fn only_skew_blockers_are_reported() {
        let found = skew(parsed(json!([
            {"what": "a key range of group 1", "why": "it is being copied", "remedy": null},
            {"what": "the hot directory `/a/`", "why": "it is pinned", "remedy": "unpin it", "skew": true},
        ])));
        let why = "the hot directory `/a/`: it is pinned";
        assert_eq!(found, [Finding::warning("skew", why, "unpin it")]);
    }

    #[test]
    fn unfinalized_upgrade_causes_a_warning() {
        let mut cluster = seen(&[node(1, 6, 2), node(2, 6, 2)]);
        assert_eq!(level(&cluster).severity, Severity::Ok);
        cluster.level = 14;
        assert_eq!(level(&cluster).severity, Severity::Warning);
        // An unresponsive node may run an older release.
        cluster.nodes[1].level = None;
        assert_eq!(level(&cluster).severity, Severity::Ok);
        cluster.level = 13;
        assert_eq!(level(&cluster).severity, Severity::Critical);
    }

    #[test]
    fn only_a_large_imbalance_causes_a_warning() {
        let well = seen(&[node(1, 6, 3), node(2, 6, 2), node(3, 4, 1)]);
        assert_eq!(balance(&well, false)[0].severity, Severity::Ok);
        let mut uneven = seen(&[node(1, 6, 3), node(2, 6, 3), node(3, 3, 0)]);
        let found = balance(&uneven, false);
        assert_eq!(found.len(), 2);
        assert_eq!(found[0].why, "node 2 has 6 replicas, node 3 has 3");
        // A draining node is expected to have no replicas.
        uneven.nodes[2].state = NodeState::Draining;
        assert_eq!(balance(&uneven, false)[0].severity, Severity::Ok);
        assert_eq!(balance(&uneven, true)[0].severity, Severity::Warning);
    }

    #[test]
    fn a_refusal_asks_for_credentials() {
        let problem = serde_json::from_value(json!({"code": "not_signed_in"})).unwrap();
        let remedy = unexamined(&Error::Refused(problem)).remedy.unwrap();
        assert!(remedy.contains("--user"));
    }

    #[test]
    fn a_failed_request_does_not_pass_its_check() {
        let error = Error::NoAnswer {
            endpoint: "a".to_owned(),
            reason: "timed out".to_owned(),
            unsent: false,
        };
        let found = check("skew", Err(error), skew);
        assert_eq!(found[0].severity, Severity::Warning);
    }
}
