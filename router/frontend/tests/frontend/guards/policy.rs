//! The access policy of a node: required credentials, anonymous networks and host names.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{AccessPolicy, Accessor, Audit, AuthAction, Peer, QuotaObserver};
use caucus_accounts::{Access, Change, ROOT, UserSpec};
use caucus_api::backup::{ClusterMetadata, FORMAT_HEADER};
use caucus_tls::Stream;
use caucus_zookeeper_wire::{Auth, Request};
use futures::FutureExt as _;
use futures::future::pending;
use http_body_util::Full;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::clients::{self, ClientVerdict};
use super::messages;
use super::node::deadline;
use super::table::fields;
use crate::disconnects::node::InProcessNode;
use crate::disconnects::{requests, socket, zookeeper};

/// Bounds the jumps of simulated time while a task waits for a socket.
const TICK: Duration = Duration::from_millis(2);
const ENABLE: &str = r#"PUT /v1/auth {"enabled": true}"#;

struct PolicyNode {
    node: InProcessNode,
    http: Arc<caucus_http::Server>,
    zookeeper: caucus_zookeeper_server::Server,
    audit: mpsc::Receiver<Vec<u8>>,
}

/// A plaintext client of the anonymous network. All connections are in-process, whatever their address.
fn inside() -> Peer {
    socket::peer(SocketAddr::from(([10, 0, 0, 1], 1)))
}

fn outside() -> Peer {
    socket::peer(SocketAddr::from(([192, 0, 2, 1], 1)))
}

fn certified(user: &str) -> Peer {
    Peer {
        certificate: Some(user.into()),
        is_encrypted: true,
        ..inside()
    }
}

impl PolicyNode {
    /// Starts a node whose accounts have a `root` with the password `one`, and disable authentication.
    async fn start(requires_credentials: bool) -> PolicyNode {
        let mut node = InProcessNode::start(&Default::default()).await;
        let (sender, audit) = mpsc::channel();
        let append = move |text: &[u8]| sender.send(text.to_vec()).map_err(io::Error::other);
        let (log, writer) = Audit::new(append, drop);
        tokio::spawn(writer);
        let policy = AccessPolicy {
            requires_credentials,
            anonymous_networks: vec!["10.0.0.0/8".parse().unwrap()],
            host_names: vec!["kv.example".to_owned()],
        };
        let serving = node.serving();
        let (router, accounts) = (serving.router.clone(), serving.auth_cache.clone());
        node.accessor = Accessor::with_policy(router, accounts, Some(log), policy);
        let system = node.accessor.as_system();
        let root = UserSpec {
            name: ROOT.to_owned(),
            password: Some(system.hash("one".to_owned(), deadline()).await.unwrap()),
            roles: vec![ROOT.to_owned()],
            ..UserSpec::default()
        };
        let add = Change::SetUser(root);
        system.change_accounts(add, deadline()).await.unwrap();
        let mut options = zookeeper::options();
        options.four_letter_commands.push("*".to_owned());
        PolicyNode {
            http: requests::server(&node.accessor),
            zookeeper: caucus_zookeeper_server::Server::new(node.accessor.clone(), options),
            audit,
            node,
        }
    }

    /// Starts a node like those of `caucus init`.
    async fn secured() -> PolicyNode {
        let node = PolicyNode::start(true).await;
        node.succeeds(certified(ROOT), ENABLE).await;
        node
    }

    async fn connect(
        &self,
        peer: Peer,
        is_zookeeper: bool,
        client: impl AsyncFnOnce(TcpStream) -> ClientVerdict,
    ) -> (bool, String) {
        let [near, far] = clients::connection();
        let stream = Stream::Plain(far);
        let server = if is_zookeeper {
            self.zookeeper
                .serve_connection(stream, peer, Default::default())
                .boxed_local()
        } else {
            self.http
                .serve_connection(stream, peer, Default::default())
                .boxed_local()
        };
        let mut server = server.then(|()| pending::<ClientVerdict>()).boxed_local();
        let mut client = Box::pin(client(near));
        loop {
            tokio::select! {
                biased;
                done = &mut client => return done.unwrap_or_else(|error| (false, error.to_string())),
                _ = timeout(TICK, &mut server) => {}
            }
        }
    }

    async fn send_http(&self, peer: Peer, request: http::Request<Full<Bytes>>) -> (bool, String) {
        let client = async |socket| clients::http(socket, request).await;
        self.connect(peer, false, client).await
    }

    async fn send_zookeeper(&self, peer: Peer, pipeline: Vec<Request>) -> (bool, String) {
        let client = async |socket| clients::zookeeper(socket, pipeline).await;
        self.connect(peer, true, client).await
    }

    /// Writes a text, and returns everything up to the end of the connection.
    async fn send_text(&self, peer: Peer, is_zookeeper: bool, text: &str) -> (bool, String) {
        let client = async |socket| clients::four_letters(socket, text).await;
        self.connect(peer, is_zookeeper, client).await
    }

    /// Sends a request in the notation of the table of guards.
    async fn send(&self, peer: Peer, request: &str) -> (bool, String) {
        match fields(request) {
            ["zk", names, path] => {
                self.send_zookeeper(peer, messages::zookeeper(names, path))
                    .await
            }
            ["word", word, _] => self.send_text(peer, true, word).await,
            ["grpc", method, body] => self.send_http(peer, messages::grpc(method, body)).await,
            [method, target, body] => {
                self.send_http(peer, messages::http(method, target, body))
                    .await
            }
        }
    }

    async fn succeeds(&self, peer: Peer, request: &str) -> String {
        let (is_ok, text) = self.send(peer, request).await;
        assert!(is_ok, "`{request}` fails: {text}");
        text
    }

    async fn fails(&self, peer: Peer, request: &str) -> String {
        let (is_ok, text) = self.send(peer, request).await;
        assert!(!is_ok, "`{request}` succeeds: {text}");
        text
    }

    async fn json(&self, peer: Peer, request: &str) -> Value {
        serde_json::from_str(&self.succeeds(peer, request).await).unwrap()
    }

    async fn admit(&self, peer: Peer) -> Accessor {
        let admitted = self.node.accessor.admit(&Default::default(), &peer).await;
        admitted.unwrap()
    }
}

/// One request for keys in each protocol.
const DATA_REQUESTS: [&str; 5] = [
    "PUT /v1/kv//a 5",
    r#"POST /v3/kv/put {"key": "L2E="}"#,
    r#"grpc KV/Range {"key": "L2E="}"#,
    r#"grpc Watch/Watch {"create_request": {"key": "L2E="}}"#,
    "zk create2 /a",
];

#[tokio::test(start_paused = true)]
async fn a_node_that_requires_credentials_ignores_disabled_authentication() {
    let node = PolicyNode::start(true).await;
    for request in DATA_REQUESTS {
        node.fails(outside(), request).await;
        node.succeeds(certified(ROOT), request).await;
    }
    assert_eq!(node.json(outside(), "GET /v1/auth").await["enabled"], true);
    assert_eq!(
        node.json(outside(), "POST /v3/auth/status {}").await["enabled"],
        true
    );
    let sign_in = r#"POST /v1/auth/token {"user": "root", "password": "one"}"#;
    assert!(
        node.fails(outside(), sign_in)
            .await
            .contains("caucus auth enable")
    );
    for request in [
        "DELETE /v1/users/root",
        r#"PUT /v1/users/root {"roles": []}"#,
        r#"grpc Auth/UserRevokeRole {"name": "root", "role": "root"}"#,
    ] {
        node.fails(certified(ROOT), request).await;
    }

    let instance = r#"PUT /v1/services/web/a {"address": "192.0.2.7", "port": 80, "ttl": 600}"#;
    node.succeeds(certified(ROOT), instance).await;
    for (role, is_answered) in [("dns", false), (ROOT, true)] {
        let (system, accounts) = (
            node.node.accessor.as_system(),
            &node.node.serving().auth_cache,
        );
        let query = clients::dns(system, accounts.clone(), role, messages::dns("A", "web"));
        let answer = node.connect(outside(), false, async |_| query.await).await;
        assert_eq!(answer.0, is_answered, "{answer:?}");
    }

    node.succeeds(certified(ROOT), ENABLE).await;
    node.succeeds(outside(), sign_in).await;
    for request in [
        r#"PUT /v1/auth {"enabled": false}"#,
        "POST /v3/auth/disable {}",
        "grpc Auth/AuthDisable {}",
    ] {
        assert!(
            node.fails(certified(ROOT), request)
                .await
                .contains("security.open")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_restore_keeps_authentication_and_the_root_user() {
    let node = PolicyNode::secured().await;
    let root = node.admit(certified(ROOT)).await;
    let before = root.newest_accounts(deadline()).await.unwrap();
    let user = |name: &str| UserSpec {
        name: name.to_owned(),
        ..UserSpec::default()
    };
    let open = ClusterMetadata {
        users: vec![user("ann"), user(ROOT)],
        ..ClusterMetadata::default()
    };
    let restored = root.restore_metadata((open, 0), false, deadline()).await;
    assert!(restored.unwrap().auth_enabled);
    let after = root.newest_accounts(deadline()).await.unwrap();
    assert!(after.accounts().is_on() && after.accounts().user("ann").is_some());
    assert_eq!(after.accounts().user(ROOT), before.accounts().user(ROOT));
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_network_has_all_keys_in_every_protocol() {
    let node = PolicyNode::secured().await;
    for request in DATA_REQUESTS {
        node.fails(outside(), request).await;
        node.succeeds(inside(), request).await;
    }
    for request in [
        "grpc Maintenance/Status {}",
        "grpc Maintenance/Alarm {}",
        "grpc Cluster/MemberList {}",
        r#"grpc KV/Compact {"revision": "2"}"#,
        r#"grpc Lease/LeaseGrant {"ID": "7", "TTL": "600"}"#,
        r#"grpc Lease/LeaseKeepAlive {"ID": "7"}"#,
        "zk ping,getChildren,closeSession /",
    ] {
        node.succeeds(inside(), request).await;
    }
    for _ in 0..2 {
        node.succeeds(inside(), "POST /v1/kv//n/increment#once {}")
            .await;
    }
    assert_eq!(node.json(inside(), "GET /v1/kv//n").await["value"], 1);

    tokio::time::sleep(TICK).await;
    let log = String::from_utf8(node.audit.try_iter().flatten().collect()).unwrap();
    let mut lines = log
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert!(
        lines.any(|line| line["user"] == "anonymous" && line["did"] == "put"),
        "{log}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_network_gets_no_privilege_from_a_role_or_a_user_of_its_name() {
    let node = PolicyNode::secured().await;
    let role = r#"PUT /v1/roles/anonymous {"duty": "admin", "permissions": [{"prefix": "", "access": "readwrite"}]}"#;
    let user = r#"PUT /v1/users/anonymous {"roles": ["root"]}"#;
    for setup in ["GET /v1/auth", role, user] {
        node.succeeds(certified(ROOT), setup).await;
        for request in [
            "GET /v1/cluster",
            "GET /v1/quotas",
            "GET /v1/users",
            "GET /v1/users/anonymous",
            "GET /v1/roles/root",
            r#"PUT /v1/users/eve {"roles": ["root"]}"#,
            "POST /v1/rebalance/pause",
            "POST /v1/restore?full backup:/k",
            "POST /v1/restore/metadata backup:metadata",
            "grpc Maintenance/Snapshot {}",
            "grpc Maintenance/Defragment {}",
            "word cons",
        ] {
            let text = node.fails(inside(), request).await;
            assert!(
                text.contains("no cluster privilege") || text.contains("permission denied"),
                "{request}: {text}"
            );
        }
        for (peer, has_hashes) in [(certified(ROOT), true), (inside(), false)] {
            let mut request = messages::http("GET", "/v1/backup", "");
            request.headers_mut().insert(FORMAT_HEADER, 2.into());
            let (is_ok, text) = node.send_http(peer, request).await;
            assert_eq!(
                (is_ok, text.contains("$argon2")),
                (true, has_hashes),
                "{text}"
            );
        }
        assert_eq!(
            node.json(inside(), "GET /v1/auth").await["user"],
            Value::Null
        );
    }
    node.succeeds(certified("anonymous"), "GET /v1/users").await;
}

#[tokio::test(start_paused = true)]
async fn credentials_from_before_authentication_cover_only_requests_in_flight() {
    let node = PolicyNode::start(false).await;
    let role = r#"PUT /v1/roles/app {"permissions": [{"prefix": "/a", "access": "read"}]}"#;
    for request in [role, r#"PUT /v1/users/app {"roles": ["app"]}"#] {
        node.succeeds(certified(ROOT), request).await;
    }
    let early = node.admit(certified("app")).await;
    let may_read = |key: &[u8]| early.judge(&AuthAction::Key(Access::Read, key)) == Some(Ok(()));
    assert!(may_read(b"/a") && may_read(b"/b"));
    node.succeeds(certified(ROOT), ENABLE).await;
    assert!(may_read(b"/a") && !may_read(b"/b"));
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert!(!may_read(b"/a"));
}

#[tokio::test(start_paused = true)]
async fn the_anonymous_role_restricts_clients_that_connected_while_the_cluster_was_open() {
    let node = PolicyNode::start(false).await;
    let early = node.admit(inside()).await;
    assert!(early.is_anonymous() && node.admit(outside()).await.is_anonymous());
    assert!(!node.admit(certified(ROOT)).await.is_anonymous() && !early.as_system().is_anonymous());
    let ownerless = node
        .admit(outside())
        .await
        .grant(None, 600, None, deadline())
        .await;
    let own = early.grant(None, 600, None, deadline()).await;

    let role =
        r#"{"permissions": [{"prefix": "/a", "access": "readwrite"}], "limits": {"watches": 1}}"#;
    for request in [
        &format!("PUT /v1/roles/anonymous {role}"),
        r#"PUT /v1/users/anonymous {"roles": []}"#,
        ENABLE,
    ] {
        node.succeeds(certified(ROOT), request).await;
    }
    let own = own.unwrap().id;
    for lease in [ownerless.unwrap().id, own] {
        early.keep_alive(lease, deadline()).await.unwrap();
    }
    let namesake = node.admit(certified("anonymous")).await;
    assert!(namesake.keep_alive(own, deadline()).await.is_err());
    let foreign = namesake.grant(None, 600, None, deadline()).await.unwrap();
    assert!(early.revoke(foreign.id, deadline()).await.is_err());

    node.succeeds(inside(), "PUT /v1/kv//a 5").await;
    node.fails(inside(), "PUT /v1/kv//b 5").await;
    node.fails(inside(), r#"grpc KV/Compact {"revision": "2"}"#)
        .await;
    let shown = node.json(inside(), "GET /v1/auth/permissions").await;
    assert_eq!(shown["permissions"][0]["prefix"], "/a");
    let _permit = early.acquire_watch_permit(false).unwrap();
    assert!(early.acquire_watch_permit(false).is_err());
    assert!(namesake.acquire_watch_permit(false).is_ok());
}

#[tokio::test(start_paused = true)]
async fn wrong_credentials_from_an_anonymous_network_are_refused() {
    let node = PolicyNode::secured().await;
    node.fails(certified("nobody"), "PUT /v1/kv//a 5").await;
    for (name, value) in [
        ("authorization", &b"Basic cm9vdDp0d28="[..]),
        ("authorization", b"\xff"),
        ("token", b"outdated"),
        ("cookie", b"caucus_session=outdated"),
    ] {
        let mut request = messages::http("PUT", "/v1/kv//a", "5");
        request
            .headers_mut()
            .insert(name, value.try_into().unwrap());
        assert!(!node.send_http(inside(), request).await.0, "{name}");
    }
    // The last digest names no user, so it serves only ACLs.
    for (digest, is_served) in [("root:one", true), ("root:two", false), ("app:two", true)] {
        let mut pipeline = vec![Request::Auth(Auth {
            scheme: "digest".to_owned(),
            proof: Some(digest.into()),
            ..Auth::default()
        })];
        pipeline.extend(messages::zookeeper("create2", "/a"));
        let (is_ok, text) = node.send_zookeeper(inside(), pipeline).await;
        assert_eq!(is_ok, is_served, "{digest}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_urls_have_the_scheme_of_the_connection() {
    let node = PolicyNode::start(false).await;
    for request in [
        "grpc Cluster/MemberList {}",
        "POST /v3/cluster/member/list {}",
    ] {
        for is_encrypted in [false, true] {
            let text = node
                .succeeds(
                    Peer {
                        is_encrypted,
                        ..outside()
                    },
                    request,
                )
                .await;
            assert_eq!(text.contains("https://"), is_encrypted, "{text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn anonymous_plaintext_access_requires_a_name_of_the_node() {
    let node = PolicyNode::start(false).await;
    let is_refused = async |peer: Peer, host: &str, line: &str, header: &str| {
        let text = format!(
            "{line} HTTP/1.1\r\nhost: {host}\r\n{header}content-length: 0\r\nconnection: close\r\n\r\n"
        );
        let (_, response) = node.send_text(peer, false, &text).await;
        assert!(response.starts_with("HTTP/1.1 "), "{response}");
        response.starts_with("HTTP/1.1 403") && response.contains("security.host_names")
    };
    let grpc = "content-type: application/grpc\r\n";
    for (line, header) in [
        ("GET /v1/kv//a", ""),
        ("GET /v1/auth", ""),
        ("POST /v3/kv/range", ""),
        ("POST /etcdserverpb.KV/Range", grpc),
    ] {
        assert!(
            is_refused(outside(), "page.example:7400", line, header).await,
            "{line}"
        );
        for host in ["kv.example:7400", "localhost", "127.0.0.1:7400"] {
            assert!(
                !is_refused(outside(), host, line, header).await,
                "{line} {host}"
            );
        }
    }
    for probe in ["GET /healthz", "GET /readyz", "GET /metrics", "GET /health"] {
        assert!(
            !is_refused(outside(), "page.example", probe, "").await,
            "{probe}"
        );
    }
    let encrypted = Peer {
        is_encrypted: true,
        ..outside()
    };
    assert!(!is_refused(encrypted, "page.example", "GET /v1/kv//a", "").await);
    for (mut request, is_served) in [
        (messages::http("PUT", "/v1/kv//a", "5"), false),
        (messages::grpc("KV/Range", r#"{"key": "L2E="}"#), true),
    ] {
        *request.uri_mut() = format!("http://page.example{}", request.uri().path())
            .parse()
            .unwrap();
        assert_eq!(node.send_http(outside(), request).await.0, is_served);
    }

    node.succeeds(certified(ROOT), ENABLE).await;
    assert!(is_refused(inside(), "page.example", "GET /v1/kv//a", "").await);
    let password = "authorization: Basic cm9vdDpvbmU=\r\n";
    assert!(!is_refused(inside(), "page.example", "GET /v1/kv//a", password).await);
    assert!(!is_refused(outside(), "page.example", "POST /v1/auth/token", "").await);
}

#[tokio::test(start_paused = true)]
async fn quota_prefixes_and_client_addresses_require_the_status_privilege() {
    let node = PolicyNode::secured().await;
    let quotas = node
        .json(
            certified(ROOT),
            r#"PUT /v1/quotas?prefix=/customer/ {"keys": 5}"#,
        )
        .await;
    let observer = QuotaObserver::new(&node.node.accessor);
    let (anonymous, root) = (
        node.admit(inside()).await,
        node.admit(certified(ROOT)).await,
    );
    for (scraper, is_named) in [
        (None, false),
        (Some(&anonymous), false),
        (Some(&root), true),
    ] {
        let observed = observer.observe(scraper).unwrap();
        assert_eq!(quotas["quotas"][0]["id"], observed[0].id);
        assert_eq!(observed[0].prefix.is_some(), is_named);
    }

    let with_open_session = async |mut socket: TcpStream| {
        socket.write_all(&zookeeper::handshake()).await?;
        socket.read_u32().await?;
        for (peer, is_listed) in [
            (outside(), false),
            (inside(), false),
            (certified(ROOT), true),
        ] {
            let text = Box::pin(node.succeeds(peer, "word stat")).await;
            assert!(text.contains("Clients:\n"), "{text}");
            assert_eq!(text.contains("/10.0.0.1:1"), is_listed, "{text}");
        }
        Ok((true, String::new()))
    };
    assert!(node.connect(inside(), true, with_open_session).await.0);
}
