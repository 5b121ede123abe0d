//! A data group without a quorum affects only the operations that the manual lists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use caucus_tests::http::Client;
use caucus_tests::ports::zookeeper_address;
use caucus_tests::process::run_at;
use caucus_tests::stream::ResponseLines;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, sources};
use caucus_zookeeper_wire::client::Client as ZkClient;
use caucus_zookeeper_wire::{Acl, Create, Request};
use serde_json::{Value, json};

const GROUPS: u64 = 3;
const VNODES: u64 = 4096;
/// The timeouts of the requests that should work, and of those that should fail.
const LONG_TIMEOUT_S: u64 = 20;
const SHORT_TIMEOUT_S: u64 = 2;

/// The rows of the manual's table that are not single requests.
const GRANTS: &str = "a lease grant without an ID";
const MOVE: &str = "a vnode move between healthy groups";
const REPAIR: &str = "the repair of a healthy group";
const ZOOKEEPER: &str = "a ZooKeeper session or request for a tree in a healthy group";
const DNS: &str = "a DNS lookup, which returns the last known instances of the lost group";
const RULES: &str = "a change of the routing rules that affects the lost group";

/// The requests that precede the outage. [`OutageCluster::expand`] describes the placeholders.
const SETUP: &str = r#"PUT /v1/kv/{app}/x 1
PUT /v1/kv/{lost}/x 1
PUT /v1/kv/{moved}/x 1
PUT /v1/services/{lost_service}/plain {"address": "127.0.0.1", "port": 1}
POST /v1/leases {"ttl": 600, "lease": "{lease}"}
POST /v1/leases {"ttl": 600, "lease": "{lost_lease}"}
POST /v1/leases {"ttl": 600, "lease": "{mixed_lease}"}
PUT /v1/kv/{lost}/leased?lease={mixed_lease} 1"#;

/// The other rows of the table, each with its requests.
const OPERATIONS: &str = r#"a read or write of a key in a healthy group
GET /v1/kv/{app}/x
GET /v1/kv/{app}/x?consistency=global
GET /v1/kv/{app}/x?consistency=serializable
PUT /v1/kv/{app}/y 1
DELETE /v1/kv/{app}/y
POST /v3/kv/put {"key": "<{app}/z>"}
POST /v3/kv/range {"key": "<{app}/z>"}

a write or linearizable read of a key in the lost group
GET /v1/kv/{lost}/x
PUT /v1/kv/{lost}/x 2

a transaction across healthy groups
POST /v1/txn {"then": [{"put": {"key": "{app}/t", "value": 1}}, {"put": {"key": "{other}/t", "value": 1}}]}

a transaction with a key in the lost group
POST /v1/txn {"then": [{"put": {"key": "{app}/u", "value": 1}}, {"put": {"key": "{lost}/u", "value": 1}}]}

a listing, watch or deletion of a prefix in healthy groups
GET /v1/kv?prefix={app}/
GET /v1/watch?prefix={app}/&from={revision}
POST /v1/txn {"then": [{"delete": {"prefix": "{other}/"}}]}

a listing, watch or deletion of a prefix that spans all groups, such as `/app/`
GET /v1/kv?prefix=/app/
GET /v1/watch?prefix=/app/&from={revision}
POST /v1/txn {"then": [{"delete": {"prefix": "/none/"}}]}

a request for a lease in a healthy group
POST /v1/leases/{lease}/keepalive
PUT /v1/kv/{other}/leased?lease={lease} 1
GET /v1/leases/{lease}?keys
DELETE /v1/leases/{lease}

a request for a lease in the lost group
POST /v1/leases/{lost_lease}/keepalive
PUT /v1/kv/{app}/leased?lease={lost_lease} 1
DELETE /v1/leases/{lost_lease}

the revocation of a lease with a key in the lost group
DELETE /v1/leases/{mixed_lease}

a request for a lock, an election, a barrier, a counter, members, a topic or a configuration in a healthy group
POST /v1/locks/{@lock}/acquire {"ttl": 600}
POST /v1/elections/{@election}/campaign {"ttl": 600}
PUT /v1/barriers/{@barrier}
POST /v1/counters/{@counter}/add {}
POST /v1/members/{@member} {"ttl": 600}
POST /v1/topics/{@topic}/message 1
GET /v1/topics/{@topic}/messages?from=first
PUT /v1/config/{@config}/x 1
GET /v1/config/{@config}/x

a lookup, a heartbeat or a registration, for a service in a healthy group
PUT /v1/services/{@service}/plain {"address": "127.0.0.1", "port": 1, "ttl": 600}
POST /v1/services/{@service}/plain/heartbeat {"status": "warning"}
GET /v1/services/{@service}
PUT /v1/services/{@service}/checked {"address": "127.0.0.1", "port": {port}, "check": {"tcp": {port}, "interval": 5}}

an etcd lock whose name selects a healthy group, such as `/locks/job`
POST /v3/lock/lock {"name": "<{locks}>"}

an etcd lock whose name spans all groups, such as `/job`
POST /v3/lock/lock {"name": "</job>"}

a listing of all leases, locks, services or topics, and Prometheus discovery
GET /v1/leases
GET /v1/locks
GET /v1/services
GET /v1/topics
GET /v1/discovery/prometheus

a backup or a compaction
GET /v1/backup
POST /v3/kv/compaction {"revision": 3}

`/readyz` and the cluster's status
GET /readyz
GET /v1/cluster

etcd's `/health`
GET /health"#;

/// Returns whether each operation in the manual's table works.
fn documented_outcomes() -> BTreeMap<String, bool> {
    let path = sources::root().join("docs/operate/failures.md");
    let page = std::fs::read_to_string(path).expect("the page exists");
    let (_, table) = page.split_once("| operation | outcome |").expect("a table");
    let rows = table.lines().skip(2).take_while(|row| row.starts_with('|'));
    let outcomes = rows.map(|row| {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        assert!(["works", "fails"].contains(&cells[2]), "{row}");
        (cells[1].to_owned(), cells[2] == "works")
    });
    outcomes.collect()
}

/// Sends `METHOD TARGET BODY`, and returns an error if the request is unavailable. Panics if the request is invalid.
fn send(address: &str, request: &str, timeout_s: u64) -> Result<(), String> {
    let mut parts = request.splitn(3, ' ');
    let [method, target, body]: [&str; 3] =
        std::array::from_fn(|_| parts.next().unwrap_or_default());
    let (seconds, grpc_timeout) = (timeout_s.to_string(), format!("{timeout_s}S"));
    let mut headers = vec![
        ("caucus-timeout", seconds.as_str()),
        ("grpc-timeout", grpc_timeout.as_str()),
    ];
    if !body.is_empty() {
        headers.push(("content-type", "application/json"));
    }
    let response = if target.starts_with("/v1/watch") {
        headers.push(("accept", "application/x-ndjson"));
        match ResponseLines::open(address, (method, target), &headers, b"").expect(request) {
            Ok(lines) => return await_change(lines, timeout_s),
            Err(response) => response,
        }
    } else {
        // A backup may end in the middle of its body.
        let sent = Client::new(address).request(method, target, &headers, body.as_bytes());
        sent.map_err(|error| error.to_string())?
    };
    match response.status {
        200..300 => Ok(()),
        503 | 504 => Err(response.text()),
        status => panic!("{request}: {status} {}", response.text()),
    }
}

fn await_change(mut lines: ResponseLines, timeout_s: u64) -> Result<(), String> {
    lines.set_response_timeout(Duration::from_secs(timeout_s));
    while let Some(line) = lines.line().map_err(|error| error.to_string())? {
        let message: Value = serde_json::from_slice(&line).expect("a line of JSON");
        if message["event"] == "changes" {
            return Ok(());
        }
    }
    Err("the watch ended without a change".to_owned())
}

/// Whether a node's DNS port returns an address for a service.
fn has_dns_record(address: &str, service: &str) -> bool {
    let mut server: SocketAddr = address.parse().expect("an address");
    server.set_port(server.port() + 3);
    // The header announces one question, which ends with the root label, type A and class IN.
    let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in [service, "service", "caucus"] {
        query.push(u8::try_from(label.len()).expect("a short label"));
        query.extend_from_slice(label.as_bytes());
    }
    query.extend_from_slice(&[0, 0, 1, 0, 1]);
    let socket = UdpSocket::bind((server.ip(), 0)).expect("a socket");
    let timeout = Some(Duration::from_secs(1));
    socket.set_read_timeout(timeout).expect("a valid timeout");
    socket.send_to(&query, server).expect("the query is sent");
    let mut response = [0_u8; 512];
    // Byte 7 counts the answers.
    socket.recv(&mut response).is_ok() && response[7] > 0
}

/// Opens a ZooKeeper session, and creates an ephemeral znode.
fn create_znode(address: &str) {
    let request = Request::Create(Create {
        path: "/a".to_owned(),
        data: None,
        acl: vec![Acl {
            permissions: 31,
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        }],
        flags: 1,
    });
    let address = zookeeper_address(address).to_string();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut client = ZkClient::open(&address, 40_000).await.expect("a session");
        let reply = client.call(request).await.expect("a response");
        reply.response.expect("the znode is created");
    });
}

fn nodes_of(client: &mut Client, group: u64) -> BTreeSet<u64> {
    let group = client.get(&format!("/v1/groups/{group}")).done();
    let replicas = group["replicas"].as_array().expect("replicas").iter();
    BTreeSet::from_iter(replicas.filter_map(|replica| replica["node"].as_u64()))
}

fn move_replicas(address: &str, group: u64, nodes: [u64; 3]) {
    let old = nodes_of(&mut Client::new(address), group);
    let new = BTreeSet::from(nodes);
    for (from, to) in old.difference(&new).zip(new.difference(&old)) {
        let command = format!("group move-replica {group} --from {from} --to {to} --wait");
        // The cluster is healthy before the catalog records the start of a group, and refuses membership changes until then.
        wait_until("a replica move", LIMIT, || {
            let finished = run_at(&format!("http://{address}"), command.as_str());
            let is_starting = finished.stderr.contains("in_progress");
            if !is_starting {
                finished.succeeds();
            }
            !is_starting
        });
    }
}

/// Returns the vnode and the group of a key.
fn locate(client: &mut Client, key: &str) -> (u64, u64) {
    let place = client.get(&format!("/v1/ring?key={key}")).done();
    let number = |name: &str| place[name].as_u64().expect(name);
    (number("vnode"), number("group"))
}

/// Returns a name under a prefix whose directory belongs to a group, and that directory's vnode.
fn name_in(client: &mut Client, prefix: &str, group: u64) -> (String, u64) {
    let found = (0..1000).find_map(|number| {
        let (vnode, owner) = locate(client, &format!("{prefix}n{number}/x"));
        (owner == group).then(|| (format!("n{number}"), vnode))
    });
    found.expect("the group owns a third of the names")
}

/// Five nodes, of which nodes 4 and 5 have the majority of one group.
struct OutageCluster {
    cluster: DevCluster,
    /// The group that loses one replica, and the group that loses none.
    healthy: [u64; 2],
    placeholders: BTreeMap<String, String>,
}

impl OutageCluster {
    fn start() -> OutageCluster {
        let options = Options::nodes(5)
            .dns()
            .set(&format!("cluster.groups={GROUPS}"))
            .set(&format!("cluster.vnodes={VNODES}"))
            .set("balance.auto=false")
            .set("balance.suspect_after_seconds=5")
            .set("balance.dead_after_seconds=7");
        let cluster = DevCluster::start(options);
        let (address, mut client) = (cluster.address(1), cluster.client(1));
        let status = "cluster status --wait --wait-timeout 60";
        run_at(&format!("http://{address}"), status).succeeds();
        let (_, lost) = locate(&mut client, "/@checks/all/x");
        let healthy = [lost % GROUPS + 1, (lost + 1) % GROUPS + 1];
        std::thread::scope(|scope| {
            scope.spawn(|| move_replicas(&address, lost, [3, 4, 5]));
            scope.spawn(|| move_replicas(&address, healthy[0], [1, 2, 5]));
            scope.spawn(|| move_replicas(&address, healthy[1], [1, 2, 3]));
        });
        let mut placeholders = BTreeMap::new();
        let mut define = |name: &str, value: String| {
            placeholders.insert(format!("{{{name}}}"), value);
        };
        for (placeholder, prefix, group, leases) in [
            ("app", "/app/", healthy[0], "lease mixed_lease"),
            ("lost", "/app/", lost, "lost_lease"),
            ("other", "/app/", healthy[1], ""),
            ("locks", "/locks/", healthy[1], ""),
            ("moved", "/moved/", healthy[1], ""),
        ] {
            let (name, vnode) = name_in(&mut client, prefix, group);
            define(placeholder, format!("{prefix}{name}"));
            for (number, lease) in (1_u64..).zip(leases.split_whitespace()) {
                define(lease, format!("{:x}", number * VNODES + vnode));
            }
        }
        for kind in "barrier config counter election lock member service topic".split(' ') {
            let (name, _) = name_in(&mut client, &format!("/@{kind}/"), healthy[1]);
            define(&format!("@{kind}"), name);
        }
        define("lost_service", name_in(&mut client, "/@service/", lost).0);
        let (_, port) = address.rsplit_once(':').expect("a port");
        define("port", port.to_owned());
        OutageCluster {
            cluster,
            healthy,
            placeholders,
        }
    }

    /// Replaces `{app}` and the like with directories, `{@lock}` and the like with the names of recipes, and `{lease}` and the
    /// like with IDs. Only those with `lost` belong to the lost group. The text between `<` and `>` becomes Base64.
    fn expand(&self, request: &str) -> String {
        let mut request = request.to_owned();
        for (placeholder, value) in &self.placeholders {
            request = request.replace(placeholder.as_str(), value);
        }
        match request.split(['<', '>']).collect::<Vec<_>>()[..] {
            [before, text, after] => format!("{before}{}{after}", BASE64_STANDARD.encode(text)),
            _ => request.clone(),
        }
    }

    /// Stops the group, and waits until node 1 grants leases elsewhere. A random home would fail a third of the grants.
    fn lose_group(&mut self) {
        self.cluster.kill(4);
        self.cluster.kill(5);
        let address = self.cluster.address(1);
        let grant = |request: &str| (0..20).all(|_| send(&address, request, 1).is_ok());
        wait_until("lease grants to avoid the lost group", LIMIT, || {
            grant(r#"POST /v1/leases {"ttl": 600}"#)
                && grant(r#"POST /v3/lease/grant {"TTL": 600}"#)
        });
        let target = self.expand("/v1/kv/{app}/watched");
        let written = self.cluster.client(1).put(&target, &json!(1)).done();
        let revision = written["revision"].to_string();
        self.placeholders.insert("{revision}".to_owned(), revision);
    }

    /// Moves the vnode of a key to the first healthy group.
    fn move_vnode(&self, key: &str) {
        let mut client = self.cluster.client(1);
        let (vnode, _) = locate(&mut client, key);
        let request = json!({"vnodes": [vnode], "to": self.healthy[0]});
        wait_until("the vnode to change its group", LIMIT, || {
            // A busy machine can cause a rollback, so an idle cluster receives the request again.
            if client.get("/v1/rebalance").done()["moves"] == json!([]) {
                client.post("/v1/vnodes/move", &request);
            }
            locate(&mut client, key).1 == self.healthy[0]
        });
    }
}

#[test]
fn the_manual_lists_the_outcome_of_each_operation_while_a_group_is_lost() {
    let mut documented = documented_outcomes();
    for row in [GRANTS, MOVE, REPAIR, ZOOKEEPER, DNS] {
        assert_eq!(documented.remove(row), Some(true), "{row}");
    }
    assert_eq!(documented.remove(RULES), Some(false));
    let mut outage = OutageCluster::start();
    let address = outage.cluster.address(1);
    for request in SETUP.lines() {
        send(&address, &outage.expand(request), LONG_TIMEOUT_S).expect(request);
    }
    outage.move_vnode("/@zk/main/a");
    let service = outage.expand("{lost_service}");
    let await_dns = || wait_until("a DNS record", LIMIT, || has_dns_record(&address, &service));
    await_dns();
    // A move that has not ended would need its source, which can be the lost group.
    let mut client = outage.cluster.client(1);
    wait_until("the end of the move", LIMIT, || {
        client.get("/v1/rebalance").done()["moves"] == json!([])
    });
    outage.lose_group();
    await_dns();
    create_znode(&address);

    // The failing requests come last, because their transactions lock keys until they time out.
    let mut failing = Vec::new();
    for operation in OPERATIONS.split("\n\n") {
        let (row, requests) = operation.split_once('\n').expect("a row and its requests");
        let works = documented.remove(row).expect(row);
        for request in requests.lines().map(|request| outage.expand(request)) {
            match works {
                true => send(&address, &request, LONG_TIMEOUT_S).expect(&request),
                false => failing.push(request),
            }
        }
    }
    assert!(documented.is_empty(), "untested rows: {documented:?}");
    outage.move_vnode(&outage.expand("{moved}/x"));
    let mut client = outage.cluster.client(1);
    client.get(&outage.expand("/v1/kv/{moved}/x")).done();
    std::thread::scope(|scope| {
        // The cluster refuses the change after 3 s, while the repair waits for its node to be declared dead.
        let rule = r#"PUT /v1/routes?prefix=/routed/ {"rule": "key"}"#;
        let address = address.as_str();
        scope.spawn(move || send(address, rule, LONG_TIMEOUT_S).expect_err(rule));
        for request in &failing {
            scope.spawn(move || send(address, request, SHORT_TIMEOUT_S).expect_err(request));
        }
    });
    wait_until("the repair of the healthy group", LIMIT, || {
        nodes_of(&mut client, outage.healthy[0]) == BTreeSet::from([1, 2, 3])
    });
}
