//! The ACLs of znodes hold in the HTTP API and in etcd's (router/protocols/znode-acls.md).

use std::net::SocketAddr;
use std::sync::Arc;

use caucus_access::{AccessPolicy, Accessor, Peer};
use caucus_api::shard::compare::Target;
use caucus_api::shard::{Compare, Put};
use caucus_api::txn::{TxnBuilder, below};
use caucus_follow::{Follower, FollowerSlot};
use caucus_router::{IdempotencyKey, Reason};
use caucus_tls::Stream;
use caucus_zookeeper_wire::{self as zk, Request};
use futures::FutureExt as _;
use futures::future::pending;

use super::clients::{self, ClientVerdict};
use super::messages;
use super::node::{RefusingConnector, deadline};
use super::table::fields;
use crate::disconnects::node::InProcessNode;
use crate::disconnects::{requests, socket, zookeeper};

/// The data of the protected znodes and of `/open`, as text and in base64.
const SECRET: [&str; 2] = ["swordfish", "c3dvcmRmaXNo"];
const PUBLIC: [&str; 2] = ["sunflower", "c3VuZmxvd2Vy"];
const REFUSAL: [&str; 2] = ["the ACL of the znode", "permission denied"];
/// The identity of the credentials `super:secret`.
const OWNER: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";
const COMPLETE: (&str, &str) = ("caucus-complete", "true");
/// `root:one` and `root:two`, of which the first is valid.
const ROOT_PASSWORD: (&str, &str) = ("authorization", "Basic cm9vdDpvbmU=");
const WRONG_PASSWORD: (&str, &str) = ("authorization", "Basic cm9vdDp0d28=");

/// The requests that name one znode. `EARLY` is a revision at which `/later` was still open.
const KEY_READS: &str = r#"GET /v1/kv/KEY
GET /v1/kv/KEY?consistency=global
GET /v1/kv/KEY?consistency=serializable
GET /v1/kv/KEY?revision=EARLY
GET /v1/kv/KEY?history
POST /v1/batch {"operations": [{"get": {"key": "KEY"}}]}
POST /v1/txn {"then": [{"get": {"key": "KEY"}}]}
POST /v3/kv/range {"key": "<KEY>"}
grpc KV/Range {"key": "<KEY>"}
grpc KV/Range {"key": "<KEY>", "serializable": true}
grpc KV/Range {"key": "<KEY>", "revision": EARLY}
grpc KV/Range {"key": "<KEY>", "revision": EARLY, "serializable": true}
grpc KV/RangeStream {"key": "<KEY>"}
grpc KV/Txn {"success": [{"request_range": {"key": "<KEY>", "revision": EARLY}}]}"#;
/// The listings and watches that cover all znodes.
const RANGE_READS: &str = r#"GET /v1/kv?prefix=/
GET /v1/kv?prefix=/@zk/test/&revision=EARLY
GET /v1/kv?prefix=/&consistency=serializable
GET /v1/watch?prefix=/&initial
GET /v1/watch?prefix=/&from=1&previous
POST /v3/kv/range {"key": "</>", "range_end": "<0>"}
grpc KV/Range {"key": "</>", "range_end": "<0>", "revision": EARLY}
grpc KV/RangeStream {"key": "</>", "range_end": "<0>"}
grpc Watch/Watch {"create_request": {"key": "</>", "range_end": "<0>", "start_revision": 1, "prev_kv": true}}"#;
const RANGE_TXNS: &str = r#"POST /v1/txn {"then": [{"get": {"prefix": "/"}}]}
grpc KV/Txn {"success": [{"request_range": {"key": "</>", "range_end": "<0>", "revision": EARLY}}]}
grpc KV/Txn {"success": [{"request_range": {"key": "</>", "range_end": "<0>", "serializable": true}}]}"#;
/// The requests whose results depend on the data without containing it.
const COMPARISONS: &str = r#"POST /v1/txn {"if": [{"key": "/@zk/test/closed", "value": 1}]}
POST /v1/txn {"if": [{"prefix": "/", "number": 1}], "then": [{"put": {"key": "/a", "value": 1}}]}
grpc KV/Txn {"compare": [{"key": "</@zk/test/closed>", "target": "VALUE", "value": "<s>"}]}
grpc KV/Txn {"success": [{"request_range": {"key": "</>", "range_end": "<0>", "sort_target": "VALUE", "keys_only": true}}]}
grpc Maintenance/HashKV {}
POST /v1/kv//@zk/test/inbox/append 1
grpc KV/Put {"key": "</@zk/test/inbox>", "value": "<swordfish>", "prev_kv": true}"#;
const COPIES: &str = "GET /v1/backup
GET /v1/backup?revision=EARLY
GET /v1/backup?after=1
GET /v1/standby/keys?revision=EARLY
GET /v1/standby/changes?after=1
grpc Maintenance/Snapshot {}";

/// A node with a tree. Authentication is disabled at first.
struct TreeNode {
    node: InProcessNode,
    http: Arc<caucus_http::Server>,
    zookeeper: caucus_zookeeper_server::Server,
    early: u64,
}

/// The common name of a client's certificate, or an empty text, and the headers of its requests.
type Caller<'a> = (&'a str, &'a [(&'static str, &'static str)]);
const ANONYMOUS: Caller<'static> = ("", &[]);
const ROOT: Caller<'static> = ("root", &[]);

fn acl(entries: &[(i32, &str, &str)]) -> Vec<zk::Acl> {
    let entry = |&(permissions, scheme, id): &(i32, &str, &str)| zk::Acl {
        permissions,
        scheme: scheme.to_owned(),
        id: id.to_owned(),
    };
    entries.iter().map(entry).collect()
}

fn create(path: &str, data: &'static str, entries: &[(i32, &str, &str)]) -> Request {
    Request::Create(zk::Create {
        path: path.to_owned(),
        data: Some(data.into()),
        acl: acl(entries),
        flags: 0,
    })
}

fn has(text: &str, forms: [&str; 2]) -> bool {
    forms.iter().any(|form| text.contains(form))
}

fn peer(certificate: &str) -> Peer {
    let mut peer = socket::peer(SocketAddr::from(([127, 0, 0, 1], 1)));
    peer.certificate = (!certificate.is_empty()).then(|| certificate.into());
    peer
}

impl TreeNode {
    async fn start(policy: AccessPolicy) -> TreeNode {
        let mut node = InProcessNode::start(&Default::default()).await;
        let (router, accounts) = (&node.serving().router, &node.serving().auth_cache);
        let follower = Follower::new(
            router.clone(),
            accounts.clone(),
            Arc::new(RefusingConnector),
        );
        node.accessor = Accessor::with_policy(router.clone(), accounts.clone(), None, policy);
        let slot = node.accessor.extension::<FollowerSlot>();
        slot.0.get_or_init(|| follower);
        let mut this = TreeNode {
            http: requests::server(&node.accessor),
            zookeeper: caucus_zookeeper_server::Server::new(
                node.accessor.clone(),
                zookeeper::options(),
            ),
            early: 0,
            node,
        };
        let (owner, world) = ((31, "digest", OWNER), (31, "world", "anyone"));
        this.as_owner(vec![
            create("/open", PUBLIC[0], &[world]),
            create("/closed", SECRET[0], &[owner]),
            create("/inbox", SECRET[0], &[owner, (2, "world", "anyone")]),
            create("/later", SECRET[0], &[world]),
        ])
        .await;
        this.early = this.node.accessor.granted(deadline()).await.unwrap().0;
        this.as_owner(vec![Request::SetAcl(zk::SetAcl {
            path: "/later".to_owned(),
            acl: acl(&[owner]),
            version: -1,
        })])
        .await;
        this
    }

    /// Sends ZooKeeper requests with the identity of the owner, and returns the responses.
    async fn as_owner(&self, mut pipeline: Vec<Request>) -> String {
        let auth = zk::Auth {
            scheme: "digest".to_owned(),
            proof: Some("super:secret".into()),
            ..Default::default()
        };
        pipeline.insert(0, Request::Auth(auth));
        let [near, far] = clients::connection();
        let server =
            self.zookeeper
                .serve_connection(Stream::Plain(far), peer(""), Default::default());
        let (is_ok, text) = exchange(clients::zookeeper(near, pipeline), server).await;
        assert!(is_ok, "{text}");
        text
    }

    async fn send(&self, (certificate, headers): Caller<'_>, line: &str) -> (bool, String) {
        let line = requests::expand(&line.replace("EARLY", &self.early.to_string()), "");
        let mut request = match fields(&line) {
            ["grpc", method, body] => messages::grpc(method, body),
            [method, target, body] => messages::http(method, target, body),
        };
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        let [near, far] = clients::connection();
        let server =
            self.http
                .serve_connection(Stream::Plain(far), peer(certificate), Default::default());
        exchange(clients::http(near, request), server).await
    }

    async fn run(&self, line: &str) -> String {
        let (is_ok, text) = self.send(ROOT, line).await;
        assert!(is_ok, "{line}: {text}");
        text
    }

    async fn assert_refused(&self, caller: Caller<'_>, line: &str) {
        let (_, text) = self.send(caller, line).await;
        assert!(has(&text, REFUSAL) && !has(&text, SECRET), "{line}: {text}");
    }

    /// Checks that a caller gets the open znode, and no protected one.
    async fn assert_restricted(&self, caller: Caller<'_>) {
        for line in KEY_READS.lines() {
            let (_, text) = self
                .send(caller, &line.replace("KEY", "/@zk/test/open"))
                .await;
            assert!(has(&text, PUBLIC), "{line}: {text}");
            for key in ["/@zk/test/closed", "/@zk/test/later"] {
                self.assert_refused(caller, &line.replace("KEY", key)).await;
            }
        }
        for line in RANGE_READS.lines().chain(RANGE_TXNS.lines()) {
            let (_, text) = self.send(caller, line).await;
            assert!(has(&text, PUBLIC) && !has(&text, SECRET), "{line}: {text}");
        }
        for line in COMPARISONS.lines() {
            self.assert_refused(caller, line).await;
        }
    }

    /// Checks that a caller gets the protected znodes.
    async fn assert_unrestricted(&self, caller: Caller<'_>) {
        let lines = [KEY_READS, RANGE_READS, RANGE_TXNS, COPIES].join("\n");
        for line in lines.replace("KEY", "/@zk/test/closed").lines() {
            let (_, text) = self.send(caller, line).await;
            assert!(has(&text, SECRET) && !has(&text, REFUSAL), "{line}: {text}");
        }
    }
}

async fn exchange(
    client: impl Future<Output = ClientVerdict>,
    server: impl Future,
) -> (bool, String) {
    let server = server.then(|_| pending::<ClientVerdict>());
    let done = tokio::select! {
        biased;
        done = client.boxed_local() => done,
        never = server.boxed_local() => never,
    };
    done.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_open_cluster_shows_protected_znodes_only_to_their_owner_and_to_root() {
    let node = TreeNode::start(AccessPolicy::default()).await;
    node.assert_restricted(ANONYMOUS).await;
    node.assert_restricted(("ann", &[])).await;
    // The user `root` does not exist yet.
    node.assert_unrestricted(ROOT).await;
    node.run(r#"PUT /v1/users/root {"roles": ["root"], "password": "one"}"#)
        .await;
    node.assert_unrestricted(("", &[ROOT_PASSWORD])).await;
    let get = "GET /v1/kv//@zk/test/closed";
    node.assert_refused(("", &[WRONG_PASSWORD]), get).await;
    for line in COMPARISONS.lines() {
        node.run(line).await;
    }
    let read = node
        .as_owner(messages::zookeeper("getData", "/closed"))
        .await;
    assert!(has(&read, SECRET), "{read}");
}

#[tokio::test(start_paused = true)]
async fn the_count_of_a_range_includes_omitted_znodes() {
    let node = TreeNode::start(AccessPolicy::default()).await;
    let count = |text: &str| -> u64 {
        let (_, rest) = text.split_once(r#""count":""#).expect("a count");
        rest.split('"').next().unwrap().parse().unwrap()
    };
    for options in ["", r#", "limit": "1""#, r#", "sort_order": "DESCEND""#] {
        let line = format!(r#"POST /v3/kv/range {{"key": "</>", "range_end": "<0>"{options}}}"#);
        let (_, text) = node.send(ANONYMOUS, &line).await;
        assert_eq!(count(&text), count(&node.run(&line).await), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_complete_or_fails() {
    let node = TreeNode::start(AccessPolicy::default()).await;
    for line in COPIES.lines() {
        let (_, text) = node.send(ANONYMOUS, line).await;
        assert!(
            text.contains("--secret") && !has(&text, SECRET),
            "{line}: {text}"
        );
    }
    for line in RANGE_READS.lines() {
        node.assert_refused(("", &[COMPLETE]), line).await;
    }
    let (is_ok, text) = node
        .send(("", &[COMPLETE]), "GET /v1/kv?prefix=/@zk/test/open")
        .await;
    assert!(is_ok && has(&text, PUBLIC), "{text}");
}

#[tokio::test(start_paused = true)]
async fn acls_bind_users_and_anonymous_networks_but_no_administrator() {
    let policy = AccessPolicy {
        anonymous_networks: vec!["127.0.0.0/8".parse().unwrap()],
        ..AccessPolicy::default()
    };
    let node = TreeNode::start(policy).await;
    node.as_owner(vec![
        create(
            "/ann",
            "for ann",
            &[(1, "sasl", "ann"), (1, "sasl", "anonymous")],
        ),
        create("/local", "for local users", &[(1, "ip", "127.0.0.0/8")]),
    ])
    .await;
    let all = r#""permissions": [{"prefix": "", "access": "readwrite"}]"#;
    node.run(&format!("PUT /v1/roles/all {{{all}}}")).await;
    node.run(&format!(
        r#"PUT /v1/roles/admin {{"duty": "admin", {all}}}"#
    ))
    .await;
    for (user, role) in [
        ("root", "root"),
        ("ann", "all"),
        ("bob", "all"),
        ("eve", "admin"),
    ] {
        node.run(&format!(r#"PUT /v1/users/{user} {{"roles": ["{role}"]}}"#))
            .await;
    }
    let system = node.node.accessor.as_system();
    system.guard(deadline()).await.unwrap();
    for caller in [ANONYMOUS, ("ann", &[])] {
        node.assert_restricted(caller).await;
        node.assert_refused(caller, "GET /v1/backup").await;
    }
    node.assert_unrestricted(("eve", &[])).await;
    for (user, expected) in [
        ("ann", [true, true]),
        ("bob", [false, true]),
        ("", [false, false]),
    ] {
        for (path, expected) in ["ann", "local"].into_iter().zip(expected) {
            let line = format!("GET /v1/kv//@zk/test/{path}");
            let (is_ok, text) = node.send((user, &[]), &line).await;
            assert_eq!(is_ok, expected, "{user} {path}: {text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_a_tree_requires_permission_to_delete_every_znode() {
    let node = TreeNode::start(AccessPolicy::default()).await;
    let delete = r#"grpc KV/DeleteRange {"key": "</>", "range_end": "<0>", "prev_kv": true}"#;
    // As in ZooKeeper, the parent's ACL decides.
    let (is_ok, text) = node.send(ANONYMOUS, delete).await;
    assert!(is_ok && has(&text, PUBLIC) && !has(&text, SECRET), "{text}");
    node.as_owner(vec![
        create(
            "/parent",
            "",
            &[(31, "digest", OWNER), (1, "world", "anyone")],
        ),
        create("/parent/child", PUBLIC[0], &[(31, "world", "anyone")]),
    ])
    .await;
    node.assert_refused(ANONYMOUS, delete).await;
    let line = r#"POST /v1/txn {"then": [{"delete": {"prefix": "/@zk/test/"}}]}"#;
    node.assert_refused(ANONYMOUS, line).await;
    assert!(has(&node.run(delete).await, PUBLIC));
}

#[tokio::test(start_paused = true)]
async fn a_comparison_of_open_znodes_reports_its_own_branch() {
    let node = TreeNode::start(AccessPolicy::default()).await;
    let key = "/@zk/test/open".into();
    for (value, expected) in [(PUBLIC[0], true), ("other", false)] {
        let txn = TxnBuilder::new().if_equal(&key, Target::Value(value.into()));
        let txn = txn.read(&key).otherwise().read(&key).build();
        let done = node
            .node
            .accessor
            .txn(txn, None, deadline())
            .await
            .unwrap()
            .done;
        assert_eq!((done.path, done.responses.len()), (vec![expected], 1));
    }
}

/// The comparison holds for the protected data alone, so the marker would reveal that data.
#[tokio::test(start_paused = true)]
async fn a_znode_that_appears_after_the_check_is_not_compared() {
    let node = TreeNode::start(AccessPolicy::default()).await;
    let mut late_refusals = 0;
    for polls in 1..12_u8 {
        let mut txn = TxnBuilder::new()
            .put(&"/marker".into(), Put::default())
            .build();
        txn.compares.push(Compare {
            span: Some(below(&format!("/@zk/test/new{polls:02}").into())),
            target: Some(Target::Value(SECRET[0].into())),
            ..Compare::default()
        });
        let name = IdempotencyKey::new(&[b"txn"], &[polls], &[]);
        let mut comparing = Box::pin(node.node.accessor.txn(txn, Some(name), deadline()));
        let mut result = None;
        for _ in 0..polls {
            result = result.or_else(|| comparing.as_mut().now_or_never());
            tokio::task::yield_now().await;
        }
        let path = format!("/new{polls:02}");
        node.as_owner(vec![create(&path, SECRET[0], &[(31, "digest", OWNER)])])
            .await;
        let result = match result {
            Some(result) => result,
            None => comparing.await,
        };
        match result {
            Ok(transacted) => assert_eq!(transacted.done.path, [false]),
            Err(error) => late_refusals += usize::from(error.reason == Reason::Conflict),
        }
    }
    assert!(late_refusals > 0);
    let (_, text) = node.send(ROOT, "GET /v1/kv//marker").await;
    assert!(text.contains("key_not_found"), "{text}");
}
