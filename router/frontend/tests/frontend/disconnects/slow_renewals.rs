//! Tests of ZooKeeper sessions whose group confirms renewals slowly.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{self, SessionProgress};
use caucus_api::{Groups, ReplyTo, RequestBody};
use caucus_frontend::Accessor;
use caucus_zookeeper_server::Server;
use caucus_zookeeper_wire::Request;
use futures::FutureExt as _;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::node::InProcessNode;
use super::socket::BlockingSocket;
use super::zookeeper::{encode, handshake, options};
use crate::cancellations::router_with_map;

const SESSION: Duration = Duration::from_secs(30);

/// Groups that delay each lease request from a given time.
struct SlowLeaseGroups {
    groups: Arc<dyn Groups>,
    slow_from: Instant,
    delay: Duration,
}

impl Groups for SlowLeaseGroups {
    fn submit(&self, request: shard::Request, reply: ReplyTo) {
        let is_lease = matches!(request.body, Some(RequestBody::Lease(_)));
        if !is_lease || Instant::now() < self.slow_from {
            return self.groups.submit(request, reply);
        }
        let (groups, delay) = (self.groups.clone(), self.delay);
        tokio::spawn(async move {
            sleep(delay).await;
            groups.submit(request, reply);
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

/// Pings for three session timeouts, and returns the age at which the server has closed the connection.
async fn closed_after(delay: Duration) -> Option<Duration> {
    let node = InProcessNode::start(&Default::default()).await;
    let (serving, start) = (node.serving(), Instant::now());
    let groups = Arc::new(SlowLeaseGroups {
        groups: Arc::new(serving.shard.clone().unwrap()),
        slow_from: start + SESSION / 6,
        delay,
    });
    let router = router_with_map(groups, serving.router.map().unwrap(), || 1);
    let mut options = options();
    (options.session_timeout_min, options.session_timeout_max) = (SESSION, SESSION);
    let accessor = Accessor::new(router, serving.auth_cache.clone(), None);
    let server = Server::new(accessor, options);
    server.spawn_background_tasks(&TaskTracker::new(), &CancellationToken::new());
    let (mut socket, stream, peer) = BlockingSocket::connect().unwrap();
    let connection = server.serve_connection(stream, peer, CancellationToken::new());
    let (mut connection, mut input) = (connection.boxed(), handshake());
    for _ in 0..9 {
        socket.send(&input).await.unwrap();
        if timeout(SESSION / 3, &mut connection).await.is_ok() {
            return Some(start.elapsed());
        }
        input = encode(&[Request::Ping]);
    }
    None
}

#[tokio::test(start_paused = true)]
async fn slow_renewals_do_not_close_a_connection() {
    assert_eq!(closed_after(Duration::from_millis(2500)).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_hanging_renewal_leaves_the_client_time_to_reconnect() {
    let age = closed_after(100 * SESSION).await.unwrap();
    assert!((22..=24).contains(&age.as_secs()), "{age:?}");
}
