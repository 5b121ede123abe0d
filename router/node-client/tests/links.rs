//! Tests of node links against a real peer port.

mod support;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::latches::LatchStep;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    Get, LatchCall, LeaseCall, List, Replies, Reply, Request, Requests, SessionProgress,
};
use caucus_api::{Failure, Groups, ReplyBody, ReplyTo, RequestBody};
use caucus_node_client::{CallError, LinksOptions, NodeHandle, NodeLinks};
use caucus_peer::{Frame, Service};
use caucus_ring::NodeId;
use prost::Message;
use support::{Server, peers};

fn get(key: &str) -> Request {
    Request {
        body: Some(RequestBody::Get(Get {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..Get::default()
        })),
        ..Request::default()
    }
}

fn key_of(request: &Request) -> &[u8] {
    match &request.body {
        Some(RequestBody::Get(get)) => &get.key,
        _ => panic!("not a get"),
    }
}

fn requests(frame: &Frame) -> Requests {
    assert_eq!((frame.service, frame.id), (Service::Shard as u8, 0));
    Requests::decode(frame.body.clone()).unwrap()
}

/// Builds replies whose revisions identify them.
fn replies(responses: impl IntoIterator<Item = (u64, u64)>) -> Frame {
    let replies = responses
        .into_iter()
        .map(|(call, revision)| Reply {
            call,
            revision,
            ..Reply::default()
        })
        .collect();
    let body = Replies { replies }.encode_to_vec().into();
    Frame::new(Service::Shard, 0, Bytes::new()).reply(body)
}

fn links(options: LinksOptions) -> NodeLinks {
    NodeLinks::new(peers(), options, 77, None)
}

fn node(links: &NodeLinks, server: &Server) -> NodeHandle {
    links.node(NodeId(1), &server.addr)
}

#[tokio::test]
async fn queued_requests_share_a_frame_and_replies_reach_their_callers() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    links.progress().raise(9, 4);
    let node = node(&links, &server);
    let pending: Vec<_> = (0..10)
        .map(|n| node.submit(get(&format!("k{n}"))).unwrap())
        .collect();

    let (link, frame) = server.next().await;
    let frame = requests(&frame);
    assert_eq!(frame.requests.len(), 10, "all in one frame");
    let progress = SessionProgress {
        session: 77,
        finished_below: 9,
        stamp: 4,
    };
    assert_eq!(frame.progress, Some(progress));
    for (n, request) in frame.requests.iter().enumerate() {
        assert_eq!(key_of(request), format!("k{n}").as_bytes());
    }

    // Reply in reverse order, in two frames, with one unsolicited reply.
    let calls: Vec<u64> = frame.requests.iter().map(|r| r.call).collect();
    let numbered = calls.iter().enumerate().map(|(n, call)| (*call, n as u64));
    let mut responses: Vec<_> = numbered.rev().collect();
    responses.insert(3, (u64::MAX, 0));
    let second = responses.split_off(5);
    link.send_now(replies(responses)).unwrap();
    link.send_now(replies(second)).unwrap();
    for (n, pending) in pending.into_iter().enumerate() {
        assert_eq!(pending.await.unwrap().revision, n as u64);
    }
}

#[tokio::test]
async fn batch_is_sent_in_one_frame() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    let node = node(&links, &server);
    let mut pending = Vec::new();
    node.submit_many((0..5).map(|n| get(&n.to_string())), |p| pending.push(p));
    let (link, frame) = server.next().await;
    let calls = requests(&frame).requests;
    assert_eq!(calls.len(), 5);
    link.send_now(replies(calls.iter().map(|r| (r.call, 7))))
        .unwrap();
    for pending in pending {
        assert_eq!(pending.unwrap().await.unwrap().revision, 7);
    }
}

#[tokio::test]
async fn broken_link_fails_its_requests_and_the_next_request_reconnects() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    let node = node(&links, &server);
    let first = node.submit(get("a")).unwrap();
    let second = node.submit(get("b")).unwrap();
    let (link, _) = server.next().await;
    link.close();
    for pending in [first, second] {
        let error = pending.await.unwrap_err();
        assert!(matches!(error, CallError::Broken { .. }), "{error}");
        assert!(!error.is_unsent());
    }
    let third = node.submit(get("c")).unwrap();
    let (link, frame) = server.next().await;
    let call = requests(&frame).requests[0].call;
    link.send_now(replies([(call, 3)])).unwrap();
    assert_eq!(third.await.unwrap().revision, 3);
}

#[tokio::test]
async fn undecodable_replies_close_the_link() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    let pending = node(&links, &server).submit(get("a")).unwrap();
    let (link, frame) = server.next().await;
    link.send_now(frame.reply(Bytes::from_static(b"\xff\xff")))
        .unwrap();
    let error = pending.await.unwrap_err();
    assert!(matches!(error, CallError::Broken { .. }), "{error}");
}

#[tokio::test]
async fn request_to_an_unreachable_node_is_unsent() {
    let server = Server::start().await;
    let links = links(LinksOptions {
        // The backoff must outlast any scheduling delay between the two requests.
        retry_after: Duration::from_secs(3600),
        ..LinksOptions::default()
    });
    let node = node(&links, &server);
    server.stop().await;
    let error = node.submit(get("a")).unwrap().await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
    assert!(error.is_unsent());
    // Requests fail fast during the backoff.
    let Err(error) = node.submit(get("b")) else {
        panic!("submitted to a node that was just unreachable");
    };
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn in_flight_requests_are_bounded_and_abandoning_frees_a_slot() {
    let mut server = Server::start().await;
    let links = links(LinksOptions {
        open_requests_max: 2,
        ..LinksOptions::default()
    });
    let node = node(&links, &server);
    let first = node.submit(get("a")).unwrap();
    let given_up = node.submit(get("b")).unwrap();
    assert!(matches!(node.submit(get("c")), Err(CallError::Busy { .. })));
    let (link, frame) = server.next().await;
    let calls: Vec<u64> = requests(&frame).requests.iter().map(|r| r.call).collect();
    drop(given_up);
    let third = node.submit(get("c")).unwrap();
    let (_, frame) = server.next().await;
    let third_call = requests(&frame).requests[0].call;
    assert!(!calls.contains(&third_call), "call ids must not be reused");
    // The reply to the abandoned request arrives first and is dropped.
    link.send_now(replies([(calls[1], 1), (third_call, 2), (calls[0], 3)]))
        .unwrap();
    assert_eq!(third.await.unwrap().revision, 2);
    assert_eq!(first.await.unwrap().revision, 3);
}

#[tokio::test]
async fn in_flight_bytes_are_bounded() {
    let server = Server::start().await;
    let links = links(LinksOptions {
        open_bytes_max: 1000,
        ..LinksOptions::default()
    });
    let node = node(&links, &server);
    let _first = node.submit(get(&"a".repeat(400))).unwrap();
    let second = node.submit(get(&"b".repeat(400)));
    assert!(matches!(second, Err(CallError::Busy { .. })));
}

fn latch_release() -> Request {
    Request {
        body: Some(RequestBody::Latch(LatchCall {
            step: LatchStep::Release.into(),
            ..LatchCall::default()
        })),
        ..Request::default()
    }
}

#[tokio::test]
async fn abandoned_and_expired_requests_are_not_sent() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    let node = node(&links, &server);
    drop(node.submit(get("abandoned")));
    drop(node.submit(latch_release()));
    let [expired, _waiting] = [50, 60_000].map(|deadline_ms| {
        node.submit(Request {
            deadline_ms,
            ..get("a")
        })
        .unwrap()
    });
    // The clock moves before the sender task first runs.
    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(100)).await;
    tokio::time::resume();
    let sent = requests(&server.next().await.1).requests;
    assert_eq!(sent.len(), 2, "{sent:?}");
    assert_eq!(sent[0].body, latch_release().body);
    assert!((51..=59_900).contains(&sent[1].deadline_ms), "{sent:?}");
    let unsent = ReplyBody::Error(Failure::Deadline { unknown: false }.into());
    assert_eq!(expired.await.unwrap().body, Some(unsent));
}

#[tokio::test]
async fn keepalives_and_releases_pass_a_full_link_within_their_own_bounds() {
    let mut server = Server::start().await;
    let links = links(LinksOptions {
        open_requests_max: 32,
        ..LinksOptions::default()
    });
    let node = node(&links, &server);
    let fill = |request: Request| {
        Vec::from_iter((0..100).filter_map(|_| node.submit(request.clone()).ok()))
    };
    let (gets, releases) = (fill(get("a")), fill(latch_release()));
    let (main, _) = server.next().await;
    let call = Some(Call::KeepAlive(Default::default()));
    let keepalives = fill(Request {
        body: Some(RequestBody::Lease(LeaseCall { call })),
        ..Request::default()
    });
    assert_eq!((gets.len(), releases.len(), keepalives.len()), (32, 2, 34));
    loop {
        let (link, frame) = server.next().await;
        if requests(&frame).requests[0].is_liveness() {
            assert_ne!(link.id(), main.id());
            break;
        }
    }
}

#[tokio::test]
async fn removed_node_rejects_requests() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    let node = node(&links, &server);
    let pending = node.submit(get("a")).unwrap();
    server.next().await;
    links.retain(|_| false);
    let error = pending.await.unwrap_err();
    assert!(matches!(error, CallError::Broken { .. }), "{error}");
    assert!(node.submit(get("b")).is_err());
}

/// In-process groups that reply immediately with the key's length.
#[derive(Default)]
struct LocalGroups {
    progress: Mutex<Vec<SessionProgress>>,
}

impl Groups for LocalGroups {
    fn submit(&self, request: Request, reply: ReplyTo) {
        let revision = match &request.body {
            Some(RequestBody::Get(get)) => get.key.len() as u64,
            _ => 0,
        };
        reply(Reply {
            call: request.call,
            revision,
            ..Reply::default()
        });
    }

    fn progress(&self, progress: SessionProgress) {
        self.progress.lock().unwrap().push(progress);
    }
}

#[tokio::test]
async fn local_requests_bypass_the_network() {
    let here = Arc::new(LocalGroups::default());
    let local = Some((NodeId(4), here.clone() as Arc<dyn Groups>));
    let links = NodeLinks::new(peers(), LinksOptions::default(), 5, local);
    assert_eq!(links.local(), Some(NodeId(4)));
    let node = links.node(NodeId(4), "nowhere:1");
    assert_eq!(node.submit(get("abc")).unwrap().await.unwrap().revision, 3);

    // Progress is reported with writes, once it has advanced far enough.
    let write = || Request {
        body: Some(RequestBody::Write(Bytes::new())),
        ..Request::default()
    };
    links.progress().raise(10, 1);
    node.submit(write()).unwrap().await.unwrap();
    assert!(here.progress.lock().unwrap().is_empty());
    links.progress().raise(1000, 2);
    node.submit(write()).unwrap().await.unwrap();
    node.submit(write()).unwrap().await.unwrap();
    let reported = here.progress.lock().unwrap().clone();
    let expected = SessionProgress {
        session: 5,
        finished_below: 1000,
        stamp: 2,
    };
    assert_eq!(reported, [expected]);
}

#[tokio::test]
async fn slow_request_keeps_its_link_while_the_node_responds_to_pings() {
    let mut server = Server::start().await;
    let links = links(LinksOptions {
        silence_max: Duration::from_secs(2),
        ..LinksOptions::default()
    });
    let node = node(&links, &server);
    let slow = node.submit(get("slow")).unwrap();
    let (link, frame) = server.next().await;
    // Four ping intervals equal `silence_max`.
    for _ in 0..7 {
        let (_, ping) = server.next().await;
        let ping = requests(&ping).requests.remove(0);
        assert_eq!(ping.body, None);
        link.send_now(replies([(ping.call, 0)])).unwrap();
    }
    let call = requests(&frame).requests[0].call;
    link.send_now(replies([(call, 7)])).unwrap();
    assert_eq!(slow.await.unwrap().revision, 7);
    // A node that ignores pings loses its link.
    let lost = tokio::time::timeout(Duration::from_secs(60), node.submit(get("lost")).unwrap());
    let error = lost.await.unwrap().unwrap_err();
    assert!(matches!(error, CallError::Broken { .. }), "{error}");
}

#[tokio::test]
async fn pages_use_their_own_link_and_are_cancelled_when_dropped() {
    let mut server = Server::start().await;
    let links = links(LinksOptions::default());
    let node = node(&links, &server);
    let _small = node.submit(get("a")).unwrap();
    let (main, _) = server.next().await;
    let page = node.submit(Request {
        body: Some(RequestBody::List(List {
            revision: 7,
            ..List::default()
        })),
        ..Request::default()
    });
    let mut next_on_bulk = async || loop {
        let (link, frame) = server.next().await;
        let frame = requests(&frame);
        let is_ping = frame.requests.iter().any(|request| request.body.is_none());
        if link.id() != main.id() && !is_ping {
            return frame;
        }
    };
    let call = next_on_bulk().await.requests[0].call;
    drop(page);
    assert_eq!(next_on_bulk().await.cancelled, [call]);
}

#[tokio::test]
async fn a_watermark_is_never_reported_with_an_older_stamp() {
    let links = links(LinksOptions::default());
    let progress = links.progress();
    std::thread::scope(|scope| {
        let raising = scope.spawn(|| (1..200_000).for_each(|n| progress.raise(n, n)));
        while !raising.is_finished() {
            let message = progress.message();
            assert!(message.stamp >= message.finished_below, "{message:?}");
        }
    });
}
