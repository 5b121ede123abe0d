//! Tests of the order of compare-and-swap updates.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::latches::{LatchStep, LatchTable, RENEWAL_INTERVAL};
use caucus_api::shard::{Reply, Request, SessionProgress};
use caucus_api::{Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_frontend::Accessor;
use caucus_node_client::{AuthCache, LinksOptions, Maps, NodeLinks, PlacementClient};
use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
use caucus_ring::{NodeId, Revision};
use caucus_router::{LatchMode, Reason, Router, RouterOptions};
use tokio::time::{Instant, sleep, timeout};

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::user_with_role;
use crate::support::map;

const STEP: Duration = Duration::from_millis(10);

/// Groups that serve only latches, and respond after one step.
#[derive(Default)]
struct LatchingGroups {
    table: Arc<LatchTable>,
    calls: AtomicUsize,
    /// The names of the updates that have committed. Their number is the version that an update compares.
    commits: Mutex<String>,
}

impl Groups for LatchingGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let Some(RequestBody::Latch(call)) = request.body else {
            panic!("only latch calls are expected");
        };
        self.calls.fetch_add(1, Ordering::Relaxed);
        let table = self.table.clone();
        let mut is_granted = table.apply(&call, Instant::now().into_std());
        tokio::spawn(async move {
            if call.step() == LatchStep::Wait {
                is_granted = timeout(RENEWAL_INTERVAL, table.granted(&call))
                    .await
                    .is_ok();
            }
            sleep(STEP).await;
            reply(Reply {
                body: Some(ReplyBody::Latched(is_granted)),
                ..Reply::default()
            });
        });
    }

    fn progress(&self, _: SessionProgress) {}
}

impl LatchingGroups {
    fn accessor(self: &Arc<Self>, session: u64) -> Accessor {
        let maps = Maps::default();
        maps.publish(map(1));
        self.frontend_with(session, maps)
    }

    fn frontend_with(self: &Arc<Self>, session: u64, maps: Maps) -> Accessor {
        let hello = Hello::new("test", 0);
        let peers = Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default());
        let local = Some((NodeId(1), self.clone() as Arc<dyn Groups>));
        let links = NodeLinks::new(peers.clone(), LinksOptions::default(), session, local);
        let placement = PlacementClient::new(peers, Vec::new());
        let router = Router::new(RouterOptions::default(), links, placement, maps);
        Accessor::new(router, AuthCache::without_users(), None)
    }

    /// Updates the first keys. The read takes one step, and the write takes `steps`.
    async fn update(&self, accessor: &Accessor, name: char, keys: usize, steps: u32) {
        let keys = (0..keys).map(|at| Bytes::from(format!("/@config/{at}/x")));
        let deadline = Instant::now() + Duration::from_secs(5);
        let mut update = accessor.update_of_all(keys.collect(), Vec::new(), deadline);
        while update.next_attempt().await {
            let version = self.commits.lock().unwrap().len();
            sleep(STEP).await;
            if update.may_write().await {
                sleep(STEP * steps).await;
                let mut commits = self.commits.lock().unwrap();
                assert_eq!(commits.len(), version, "{name} was overtaken");
                return commits.push(name);
            }
        }
        panic!("{name} timed out");
    }

    /// Runs an update that outlasts the TTL of a latch beside a series of fast ones.
    async fn race(&self, fast: &Accessor, slow: &Accessor) {
        let series = async {
            for _ in 0..20 {
                self.update(fast, 'f', 1, 1).await;
            }
        };
        let single = async {
            sleep(STEP / 2).await;
            self.update(slow, 's', 12, 200).await;
        };
        tokio::join!(series, single);
        assert_eq!(self.commits.lock().unwrap().find('s'), Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_update_is_not_overtaken_through_another_router() {
    let groups = Arc::new(LatchingGroups::default());
    groups.race(&groups.accessor(1), &groups.accessor(2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_router_without_a_map_orders_its_updates_without_latch_calls() {
    let groups = Arc::new(LatchingGroups::default());
    let accessor = groups.frontend_with(1, Maps::default());
    groups.race(&accessor, &accessor).await;
    assert_eq!(groups.calls.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn an_update_after_cancelled_ones_takes_only_its_read_and_its_write() {
    let groups = Arc::new(LatchingGroups::default());
    let accessor = groups.accessor(1);
    for steps in 0..4 {
        let update = || groups.update(&accessor, 'c', 12, 100);
        let both = futures::future::join(update(), update());
        assert!(timeout(STEP * steps + STEP / 2, both).await.is_err());
        sleep(STEP).await;
        let started = Instant::now();
        groups.update(&accessor, 'u', 12, 1).await;
        assert!(started.elapsed() < STEP * 3);
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_that_is_refused_at_once_sends_no_latch_call() {
    let groups = Arc::new(LatchingGroups::default());
    let accessor = groups.accessor(1);
    drop(accessor.update_of(&Bytes::from("key"), Instant::now() + 10 * STEP));
    sleep(STEP).await;
    assert_eq!(groups.calls.load(Ordering::Relaxed), 0);
}

const ROLE: &str = r#"{"limits": {"requests_per_s": 1}, "permissions": [
    {"prefix": "/own", "access": "readwrite"}, {"prefix": "/other", "access": "read"}]}"#;

#[tokio::test(start_paused = true)]
async fn a_latch_requires_permission_on_all_written_keys() {
    let node = InProcessNode::start(&Default::default()).await;
    let (user, system) = (user_with_role(&node, ROLE).await, node.accessor.as_system());
    let [own, other, scope] = ["/own", "/other", "/scope"].map(Bytes::from);
    for (written, is_latched) in [(vec![own.clone(), other], false), (vec![own], true)] {
        let deadline = Instant::now() + Duration::from_secs(10);
        let compared = vec![(scope.clone(), LatchMode::Shared)];
        let _earlier = user.update_of_all(written.clone(), compared, deadline);
        sleep(STEP).await;
        for key in written.iter().chain([&scope]) {
            let mut later = system.update_of(key, deadline);
            assert!(later.next_attempt().await);
            assert_eq!(later.may_write().await, !is_latched, "{key:?}");
        }
        sleep(STEP).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_reads_after_a_wait_are_exempt_from_the_rate_limit() {
    let node = InProcessNode::start(&Default::default()).await;
    let user = user_with_role(&node, ROLE).await;
    let (key, deadline) = (
        Bytes::from("/own"),
        Instant::now() + Duration::from_secs(60),
    );
    let holder = node.accessor.as_system().update_of(&key, deadline);
    sleep(STEP).await;
    let mut update = user.update_of(&key, deadline);
    // The limit admits two requests in the first second.
    for _ in 0..3 {
        assert!(update.next_attempt().await);
        let read = update
            .reader()
            .get(key.clone(), false, Revision(0), deadline);
        read.await.unwrap();
        assert!(!update.may_write().await);
    }
    drop(holder);
    sleep(STEP).await;
    assert!(update.next_attempt().await && update.may_write().await);
    let mut refusal = None;
    for _ in 0..3 {
        assert!(update.next_attempt().await);
        let read = update
            .reader()
            .get(key.clone(), false, Revision(0), deadline);
        refusal = read.await.err().map(|error| error.reason);
    }
    assert!(matches!(refusal, Some(Reason::Limited(_))), "{refusal:?}");
}
