//! Tests of calls that are dropped between two of their steps.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::{self, Backing, LastGrantedRevision};
use caucus_api::shard::{
    EarlyGrant, Followed, OpResponse, Put, Reply, Request, SessionProgress, TxnDone, Write,
};
use caucus_api::{
    Failure, Groups, LeaseStepKind, PlacementResponseBody, ReplyBody, ReplyTo, RequestBody, TxnOp,
    TxnOpResponse, WriteAction,
};
use caucus_frontend::Accessor;
use caucus_node_client::{
    AuthCache, LinksOptions, LocalPlacement, Maps, NodeLinks, PlacementClient,
};
use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
use caucus_recipes::topics::{StartOffset, Subscription};
use caucus_ring::NodeId;
use caucus_router::{Router, RouterOptions};
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};

use crate::support::map;

const LIMIT: Duration = Duration::from_secs(10);

/// Groups whose responses come from a function. `None` keeps the request open.
pub(crate) struct CallbackGroups<F> {
    pub(crate) respond: F,
    pub(crate) open: Mutex<Vec<ReplyTo>>,
}

impl<F: Fn(RequestBody) -> Option<ReplyBody> + Send + Sync + 'static> Groups for CallbackGroups<F> {
    fn submit(&self, request: Request, reply: ReplyTo) {
        match (self.respond)(request.body.unwrap()) {
            None => self.open.lock().unwrap().push(reply),
            body => reply(Reply {
                call: request.call,
                body,
                ..Reply::default()
            }),
        }
    }

    fn progress(&self, _: SessionProgress) {}
}

/// An oracle whose last granted revision comes from a function.
struct CallbackOracle<F>(F);

impl<F: Fn() -> u64 + Send + Sync + 'static> LocalPlacement for CallbackOracle<F> {
    fn backing(&self) -> Option<Backing> {
        None
    }

    fn unconfirmed_last_granted(&self) -> Option<(u64, u64)> {
        None
    }

    fn offer_early_grant(&self, _: bool) -> Option<EarlyGrant> {
        None
    }

    fn call_if_leader(
        &self,
        _: &placement::Request,
    ) -> Option<BoxFuture<'static, placement::Response>> {
        let last = LastGrantedRevision {
            revision: (self.0)(),
            ..LastGrantedRevision::default()
        };
        Some(Box::pin(std::future::ready(placement::Response {
            body: Some(PlacementResponseBody::LastGranted(last)),
            ..placement::Response::default()
        })))
    }
}

/// Returns a router whose oracle stays at revision 5.
pub(crate) fn router(
    groups: Arc<dyn Groups>,
    on_oracle_request: impl Fn() + Send + Sync + 'static,
) -> Router {
    router_with_oracle(groups, move || {
        on_oracle_request();
        5
    })
}

pub(crate) fn router_with_oracle(
    groups: Arc<dyn Groups>,
    last_granted: impl Fn() -> u64 + Send + Sync + 'static,
) -> Router {
    router_with_map(groups, map(1), last_granted)
}

pub(crate) fn router_with_map(
    groups: Arc<dyn Groups>,
    map: Arc<caucus_ring::ClusterMap>,
    last_granted: impl Fn() -> u64 + Send + Sync + 'static,
) -> Router {
    let hello = Hello::new("test", 0);
    let peers = Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default());
    let local = Some((NodeId(1), groups));
    let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 42, local);
    let placement = PlacementClient::new(peers, Vec::new());
    placement.set_local(CallbackOracle(last_granted));
    let maps = Maps::default();
    maps.publish(map);
    let options = RouterOptions {
        unix_ms: || 1_000_000,
        ..RouterOptions::default()
    };
    Router::new(options, links, placement, maps)
}

/// Returns the response to a transaction whose operations all have the same result.
fn executed(response: TxnOpResponse, operations: usize) -> ReplyBody {
    let response = Some(response);
    ReplyBody::Txn(TxnDone {
        revision: 5,
        path: vec![true],
        responses: vec![OpResponse { response }; operations],
        ..TxnDone::default()
    })
}

/// Drops a call at a signal, before the call sees the response to the request that caused the signal.
async fn cancel_at(signal: &Notify, call: impl Future) {
    tokio::select! {
        biased;
        () = signal.notified() => {}
        _ = timeout(LIMIT, call) => panic!("the call did not reach the step"),
    }
}

#[tokio::test]
async fn a_subscription_that_is_cancelled_after_its_watch_ended_reads_again() {
    static HAS_ENDED: AtomicBool = AtomicBool::new(false);
    static RESTARTING: Notify = Notify::const_new();
    let respond = |request: RequestBody| match request {
        RequestBody::Write(_) if HAS_ENDED.load(Ordering::Relaxed) => {
            let failure = Failure::Invalid("second read".to_owned());
            Some(ReplyBody::Error(failure.into()))
        }
        RequestBody::Write(_) => Some(executed(TxnOpResponse::Ranged(Default::default()), 2)),
        RequestBody::Follow(follow) if follow.partial => Some(ReplyBody::Followed(Followed {
            position: 9,
            ..Followed::default()
        })),
        RequestBody::Replay(_) => {
            HAS_ENDED.store(true, Ordering::Relaxed);
            Some(ReplyBody::Error(Failure::Compacted { revision: 9 }.into()))
        }
        _ => None,
    };
    let open = Mutex::default();
    let router = router(Arc::new(CallbackGroups { respond, open }), || {
        if HAS_ENDED.load(Ordering::Relaxed) {
            RESTARTING.notify_one();
        }
    });
    let accessor = Accessor::new(router, AuthCache::without_users(), None);
    let opened = Subscription::open(&accessor, "t", StartOffset::First, Instant::now() + LIMIT);
    let mut subscription = opened.await.unwrap();
    cancel_at(&RESTARTING, subscription.next()).await;
    let next = timeout(LIMIT, subscription.next()).await;
    let error = next
        .expect("the subscription waits on a closed watch")
        .err();
    assert!(format!("{error:?}").contains("second read"), "{error:?}");
}

/// Groups that pass each request to the test.
struct DeferredGroups(mpsc::UnboundedSender<(Request, ReplyTo)>);

impl Groups for DeferredGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        _ = self.0.send((request, reply));
    }

    fn progress(&self, _: SessionProgress) {}
}

fn lease_step_kind(request: Request) -> Option<LeaseStepKind> {
    let RequestBody::Write(write) = request.body? else {
        return None;
    };
    let WriteAction::Own(mut txn) = Write::decode(write).ok()?.action? else {
        return None;
    };
    let TxnOp::Lease(step) = txn.then.pop()?.operation? else {
        return None;
    };
    Some(step.kind())
}

#[tokio::test]
async fn a_cancelled_put_still_registers_the_lease_that_it_opened() {
    let (sender, mut requests) = mpsc::unbounded_channel();
    let router = router(Arc::new(DeferredGroups(sender)), || ());
    let (map, key) = (map(1), Bytes::from_static(b"key"));
    let is_remote = |id: &u64| map.owner(map.ring().lease_vnode(*id)) != map.locate(&key).1;
    let lease = (1..1000).find(is_remote).unwrap();
    let write = Write {
        key,
        action: Some(WriteAction::Put(Put {
            lease,
            ..Put::default()
        })),
        ..Write::default()
    };
    let (open, reply) = tokio::select! {
        sent = requests.recv() => sent.unwrap(),
        written = router.write(write, None, Instant::now() + LIMIT) => panic!("{written:?}"),
    };
    reply(Reply {
        call: open.call,
        body: Some(executed(TxnOpResponse::Lease(Default::default()), 1)),
        ..Reply::default()
    });
    assert_eq!(lease_step_kind(open), Some(LeaseStepKind::Open));
    let next = timeout(LIMIT, requests.recv()).await;
    let (next, _) = next.expect("the open record was abandoned").unwrap();
    assert_eq!(lease_step_kind(next), Some(LeaseStepKind::Register));
}
