//! A node with authentication and an audit log, and users who have reached their limits.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use caucus_access::{
    Accessor, Audit, ClientConnections, ClientPort, ForwardedAction, Peer, PortLimiter, Upkeep,
    UserCounters,
};
use caucus_api::shard::RangeRead;
use caucus_api::txn::{TxnBuilder, below};
use caucus_follow::{Connector, Follower, FollowerSlot, Source, SourceError, SourceOptions};
use caucus_tls::Stream;
use futures::FutureExt as _;
use futures::future::pending;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::clients::{self, ClientVerdict, LIMIT};
use super::messages;
use super::table::fields;
use crate::disconnects::node::InProcessNode;
use crate::disconnects::{requests, socket, zookeeper};

/// The checks of user limits, with their fields in a role.
pub(super) const USER_LIMITS: [(&str, &str); 7] = [
    ("requests", "requests_per_s"),
    ("watches", "watches"),
    ("leases", "leases"),
    ("bytes", "bytes_per_s"),
    ("scanned", "scanned_bytes_per_s"),
    ("expensive", "expensive_requests"),
    ("connections", "connections"),
];
/// At one byte per second, this debt outlasts the test.
const DEBT_BYTES: usize = 1 << 20;
/// Simulated time jumps to the next timer whenever a task waits for a socket. This timer bounds the jump.
const TICK: Duration = Duration::from_millis(2);

/// The response to a request, and its effects on the user's counters and the audit log.
pub(super) struct GuardedResult {
    pub(super) is_ok: bool,
    pub(super) text: String,
    pub(super) requests: u64,
    pub(super) has_waited: bool,
    pub(super) is_limited: bool,
    pub(super) lines: Vec<Value>,
}

pub(super) struct GuardedNode {
    node: InProcessNode,
    http: Arc<caucus_http::Server>,
    zookeeper: caucus_zookeeper_server::Server,
    port: PortLimiter,
    audit: mpsc::Receiver<Vec<u8>>,
    /// The permits that keep each user at its limits.
    users: BTreeMap<String, Vec<Box<dyn Any>>>,
}

pub(super) struct RefusingConnector;

impl Connector for RefusingConnector {
    fn connect(&self, _: &SourceOptions) -> Result<Arc<dyn Source>, SourceError> {
        Err(SourceError::Refused("the test has no source".to_owned()))
    }
}

pub(super) fn deadline() -> Instant {
    Instant::now() + LIMIT
}

/// Returns a client with the certificate of a user. The empty name is anonymous.
fn peer(user: &str) -> Peer {
    Peer {
        certificate: (!user.is_empty()).then(|| user.into()),
        ..socket::peer(SocketAddr::from(([127, 0, 0, 1], 1)))
    }
}

impl GuardedNode {
    pub(super) async fn start() -> GuardedNode {
        let mut node = InProcessNode::start(&Default::default()).await;
        let (sender, lines) = mpsc::channel();
        let append = move |text: &[u8]| sender.send(text.to_vec()).map_err(io::Error::other);
        let (audit, writer) = Audit::new(append, drop);
        tokio::spawn(writer);
        let (router, accounts) = (
            node.serving().router.clone(),
            node.serving().auth_cache.clone(),
        );
        node.accessor = Accessor::new(router.clone(), accounts.clone(), Some(audit));
        let follower = Follower::new(router, accounts, Arc::new(RefusingConnector));
        node.accessor
            .extension::<FollowerSlot>()
            .0
            .get_or_init(|| follower);
        let mut options = zookeeper::options();
        options.four_letter_commands.push("*".to_owned());
        let this = GuardedNode {
            http: requests::server(&node.accessor),
            zookeeper: caucus_zookeeper_server::Server::new(node.accessor.clone(), options),
            port: ClientConnections::new(0).port(ClientPort::Http, 1000),
            audit: lines,
            users: BTreeMap::new(),
            node,
        };
        this.run(r#"PUT /v1/users/root {"roles": ["root"], "password": "one"}"#)
            .await
            .unwrap();
        this.run("POST /v1/rebalance/pause").await.unwrap();
        this
    }

    pub(super) fn system(&self) -> Accessor {
        self.node.accessor.as_system()
    }

    pub(super) async fn handle(&self, user: &str) -> Accessor {
        self.node
            .accessor
            .admit(&Default::default(), &peer(user))
            .await
            .unwrap()
    }

    /// Returns the name of a user who has reached these limits. The user has a role of the same name.
    pub(super) async fn user(&mut self, role: &str, limits: &[&str]) -> String {
        let bits = USER_LIMITS.map(|(it, _)| if limits.contains(&it) { "1" } else { "0" });
        let name = format!("{role}-{}", bits.concat());
        if !self.users.contains_key(&name) {
            let all = |access: &str| json!([{ "prefix": "", "access": access }]);
            let mut role = match role {
                "full" => {
                    json!({ "duty": "admin", "privileges": ["compact"], "permissions": all("readwrite") })
                }
                "blind" => json!({ "duty": "admin", "permissions": all("write") }),
                "reader" => json!({ "duty": "status", "permissions": all("read") }),
                _ => json!({ "permissions": [{ "prefix": "/own/", "access": "readwrite" }] }),
            };
            for (_, field) in USER_LIMITS.into_iter().filter(|it| limits.contains(&it.0)) {
                role["limits"][field] = json!(1);
            }
            self.add_user(&name, &role).await;
            let permits = self.exhaust(&name).await;
            self.users.insert(name.clone(), permits);
        }
        if limits.contains(&"requests") {
            // Delayed requests also use up the next second.
            let user = self.handle(&name).await;
            for _ in 0..4 {
                drop(user.wait_for_rate_limit(None).now_or_never());
            }
        }
        name
    }

    pub(super) async fn add_user(&self, name: &str, role: &Value) {
        let user = json!({ "roles": [name] });
        self.run(&format!("PUT /v1/roles/{name} {role}"))
            .await
            .unwrap();
        self.run(&format!("PUT /v1/users/{name} {user}"))
            .await
            .unwrap();
    }

    /// Uses up every limit that the user has, except for the request rate.
    async fn exhaust(&self, name: &str) -> Vec<Box<dyn Any>> {
        let user = self.handle(name).await;
        let mut permits: Vec<Box<dyn Any>> = Vec::new();
        if name.starts_with("blind") {
            return permits;
        }
        let scan = || {
            let range = RangeRead {
                span: Some(below(&"/own/".into())),
                ..RangeRead::default()
            };
            ForwardedAction::Keys("get", TxnBuilder::new().range(range).build())
        };
        let scanned = user.admit_forwarded(scan(), deadline()).await.unwrap();
        scanned.finish(Ok(DEBT_BYTES));
        // A request within a reserve does not wait for that debt.
        let reserved = user.for_upkeep(Upkeep::HolderCheck);
        permits.push(Box::new(
            reserved.admit_forwarded(scan(), deadline()).await.unwrap(),
        ));
        permits.push(Box::new(
            user.reserve_lease(None, deadline()).await.unwrap(),
        ));
        for is_restored in [false, true] {
            permits.push(Box::new(user.acquire_watch_permit(is_restored).unwrap()));
        }
        let connection = self.port.admit(peer(name).address).await;
        connection.slot().establish(&user, LIMIT).await.unwrap();
        permits.push(Box::new(connection));
        permits
    }

    /// Sends a request as `root`.
    pub(super) async fn run(&self, request: &str) -> Result<String, String> {
        let result = self.send("root", request).await;
        match result.is_ok {
            true => Ok(result.text),
            false => Err(format!("`{request}` fails: {}", result.text)),
        }
    }

    /// Sends a request, and abandons it once it waits at a limit. Authentication is enabled afterwards.
    pub(super) async fn send(&self, user: &str, request: &str) -> GuardedResult {
        let (before, end) = (self.counters(user), deadline());
        let waiting = async {
            while self.counters(user).waits == before.waits && Instant::now() < end {
                sleep(TICK).await;
            }
        };
        let (is_ok, text) = tokio::select! {
            biased;
            done = self.exchange(user, request).boxed_local() => done.unwrap_or_else(|it| (false, it.to_string())),
            () = waiting => (false, "no response".to_owned()),
        };
        let lines = self.audit_lines(user).await;
        if !self.node.accessor.is_auth_enabled() {
            self.system().guard(deadline()).await.expect(&text);
        }
        let after = self.counters(user);
        GuardedResult {
            is_ok,
            text,
            requests: after.requests - before.requests,
            has_waited: after.waits > before.waits,
            is_limited: after.refusals > before.refusals,
            lines,
        }
    }

    /// Sends a request, and lets it wait at limits.
    pub(super) async fn complete(&self, user: &str, request: &str) -> ClientVerdict {
        let mut response = self.exchange(user, request).boxed_local();
        loop {
            if let Ok(done) = tokio::time::timeout(TICK, &mut response).await {
                return done;
            }
        }
    }

    /// Returns a user's new lines. Simulated time is paused until the log has written them.
    pub(super) async fn audit_lines(&self, user: &str) -> Vec<Value> {
        sleep(TICK).await;
        let text: Vec<u8> = self.audit.try_iter().flatten().collect();
        let lines = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
        let lines = lines.map(Result::unwrap);
        Vec::from_iter(lines.filter(|line| line["user"].as_str().unwrap_or_default() == user))
    }

    fn counters(&self, user: &str) -> UserCounters {
        let mut all = self.node.accessor.user_counters().into_iter();
        let found = all.find(|it| &*it.0 == user);
        found.map(|it| it.1).unwrap_or_default()
    }

    async fn exchange(&self, user: &str, request: &str) -> ClientVerdict {
        let [method, target, body] = fields(request);
        let ([near, far], mut peer) = (clients::connection(), peer(user));
        let permit = self.port.admit(peer.address).await;
        peer.slot = permit.slot();
        let stream = Stream::Plain(far);
        let server = match method {
            "zk" | "word" => self
                .zookeeper
                .serve_connection(stream, peer, Default::default())
                .boxed_local(),
            _ => self
                .http
                .serve_connection(stream, peer, Default::default())
                .boxed_local(),
        };
        let accounts = self.node.serving().auth_cache.clone();
        let client = match method {
            "dns" => clients::dns(self.system(), accounts, user, messages::dns(target, body))
                .boxed_local(),
            "zk" => clients::zookeeper(near, messages::zookeeper(target, body)).boxed_local(),
            "word" => clients::four_letters(near, target).boxed_local(),
            "grpc" => clients::http(near, messages::grpc(target, body)).boxed_local(),
            _ => clients::http(near, messages::http(method, target, body)).boxed_local(),
        };
        tokio::select! {
            biased;
            done = client => done,
            never = server.then(|()| pending::<ClientVerdict>()) => never,
        }
    }
}
