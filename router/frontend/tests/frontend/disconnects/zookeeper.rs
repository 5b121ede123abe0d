//! The cases of the ZooKeeper protocol.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Buf as _, Bytes};
use caucus_access::AdmissionGate;
use caucus_cancellation::{CancellationTrial, ResourceGauges, SETTLE, TrialError, TrialResult};
use caucus_zookeeper_server::Server;
use caucus_zookeeper_wire::jute::{Input, Jute as _, frame};
use caucus_zookeeper_wire::{
    Acl, Code, ConnectRequest, Create, Path, Read, ReplyHeader, Request, SetData, SetWatches,
    Versioned, WatchOf, xid,
};
use futures::FutureExt as _;
use futures::future::maybe_done;
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::node::InProcessNode;
use super::requests::user_with_role;
use super::socket::BlockingSocket;
pub(crate) use crate::assembly::zookeeper_options as options;

const EPHEMERAL: i32 = 1;
const SEQUENTIAL: i32 = 2;
const SESSION: Duration = Duration::from_secs(6);

#[tokio::test(start_paused = true)]
async fn abandoned_zookeeper_requests_leave_nothing() {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let mut node = InProcessNode::start(&gauges).await;
    let server = Server::new(node.accessor.clone(), options());
    server.spawn_background_tasks(&TaskTracker::new(), &CancellationToken::new());
    for (at, pipeline) in pipelines("/NAME").iter().enumerate() {
        let names = Vec::from_iter(pipeline.iter().map(|it| Request::name(it.kind())));
        let operation = format!("a session with {names:?}");
        let case = |trial: Arc<CancellationTrial>| run_case(server.clone(), at, trial).boxed();
        node.checker.check(&operation, &case).await.unwrap();
    }
}

fn server_of(node: &InProcessNode) -> Server {
    let mut options = options();
    (options.session_timeout_min, options.session_timeout_max) = (SESSION, SESSION);
    Server::new(node.accessor.clone(), options)
}

/// Sends requests that wait at a cost limit, and returns the output of half a session timeout.
async fn output_at_a_cost_limit(requests: &[Request]) -> Bytes {
    let node = InProcessNode::start(&Default::default()).await;
    let role = r#"{"limits": {"bytes_per_s": 1}, "permissions": [{"prefix": "/", "access": "readwrite"}]}"#;
    user_with_role(&node, role).await.charge_bytes(|| 1 << 20);
    let server = server_of(&node);
    let (mut socket, stream, mut peer) = BlockingSocket::connect().unwrap();
    peer.certificate = Some("ann".into());
    socket
        .send(&[handshake(), encode(requests)].concat())
        .await
        .unwrap();
    let serving = server.serve_connection(stream, peer, CancellationToken::new());
    assert!(timeout(SESSION / 2, serving.boxed()).await.is_err());
    socket.received().unwrap().into()
}

#[tokio::test(start_paused = true)]
async fn a_wait_at_a_cost_limit_ends_long_before_the_session() {
    let output = output_at_a_cost_limit(&[create("/a", 0), create("/b", 0)]).await;
    assert_eq!(error_codes(output), [Code::QuotaExceeded.number(); 2]);
}

#[tokio::test(start_paused = true)]
async fn a_paused_connection_gets_only_the_responses_to_its_requests() {
    let requests = vec![Request::GetData(Read::default()); 1300];
    let output = output_at_a_cost_limit(&requests).await;
    let xids = Vec::from_iter(reply_headers(output).iter().map(|it| it.xid));
    assert_eq!(xids.first(), Some(&1));
    assert!(xids.is_sorted(), "{xids:?}");
}

#[tokio::test(start_paused = true)]
async fn credentials_that_an_overloaded_node_cannot_check_end_the_connection() {
    let node = InProcessNode::start(&Default::default()).await;
    let role = r#"{"permissions": [{"prefix": "/", "access": "readwrite"}]}"#;
    user_with_role(&node, role).await;
    let server = server_of(&node);
    let (mut socket, stream, mut peer) = BlockingSocket::connect().unwrap();
    peer.certificate = Some("ann".into());
    let other = super::socket::peer(peer.address);
    let check = async |number: u32| {
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("user:{number}")));
        let header = (http::header::AUTHORIZATION, basic.parse().unwrap());
        node.accessor
            .admit(&[header].into_iter().collect(), &other)
            .await
    };
    // A queued password check keeps its place while nothing polls it. The second round replaces those that have run.
    let mut checks = Vec::from_iter((0..600).map(|it| Box::pin(unconstrained(check(it)))));
    for round in checks.chunks_mut(300) {
        round.iter_mut().for_each(|it| drop(it.now_or_never()));
        sleep(SETTLE).await;
    }

    let auth = Request::Auth(caucus_zookeeper_wire::Auth {
        scheme: "digest".to_owned(),
        proof: Some("bob:secret".into()),
        ..Default::default()
    });
    let input = [handshake(), encode(&[auth, create("/a", 0)])].concat();
    socket.send(&input).await.unwrap();
    let serving = server.serve_connection(stream, peer, CancellationToken::new());
    _ = timeout(SESSION / 2, serving.boxed()).await;
    let received = socket.received().unwrap();
    assert!(!received.is_empty() && error_codes(received.into()).is_empty());
}

/// Returns a server whose gate admits nothing, because its granter belongs to a runtime that never runs.
fn stalled_server(node: &InProcessNode) -> Server {
    let gate = node.accessor.extension::<AdmissionGate>();
    let idle = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let entered = idle.enter();
    while gate.wait().now_or_never().is_some() {}
    drop(entered);
    idle.shutdown_background();
    let server = server_of(node);
    server.spawn_background_tasks(&TaskTracker::new(), &CancellationToken::new());
    server
}

#[tokio::test(start_paused = true)]
async fn a_paused_connection_keeps_its_session_for_a_bounded_time() {
    let node = InProcessNode::start(&Default::default()).await;
    let server = stalled_server(&node);
    let (mut socket, stream, peer) = BlockingSocket::connect().unwrap();
    let requests = vec![Request::GetData(Read::default()); 1300];
    let input = [handshake(), encode(&requests)].concat();
    socket.send(&input).await.unwrap();
    let mut serving = server
        .serve_connection(stream, peer, CancellationToken::new())
        .boxed();
    // A connection closes before its lease can expire.
    assert!(timeout(3 * SESSION, &mut serving).await.is_err());
    assert!(timeout(2 * SESSION, &mut serving).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn pings_get_responses_while_a_batch_waits_beyond_the_session_timeout() {
    let node = InProcessNode::start(&Default::default()).await;
    let server = stalled_server(&node);
    let (mut socket, stream, peer) = BlockingSocket::connect().unwrap();
    let mut serving = server
        .serve_connection(stream, peer, CancellationToken::new())
        .boxed();
    let mut input = [handshake(), encode(&[create("/a", 0)])].concat();
    for _ in 0..7 {
        socket.send(&input).await.unwrap();
        assert!(timeout(SESSION / 3, &mut serving).await.is_err());
        input = encode(&[Request::Ping]);
    }
    drop(serving);
    let headers = reply_headers(socket.received().unwrap().into());
    assert_eq!(
        Vec::from_iter(headers.iter().map(|it| it.xid)),
        [xid::PING; 6]
    );
}

/// Returns the requests of each case, whose session owns a znode. The case without requests abandons the handshake.
fn pipelines(znode: &str) -> Vec<Vec<Request>> {
    let (path, other) = (|| znode.to_owned(), format!("{znode}-"));
    let watched = || Read {
        path: path(),
        watch: true,
    };
    let delete = Request::Delete(Versioned {
        path: path(),
        version: -1,
    });
    let set = Request::SetData(SetData {
        path: path(),
        data: None,
        version: -1,
    });
    let persistent = WatchOf {
        path: path(),
        kind: 1,
    };
    let restored = SetWatches {
        exist: vec![other.clone()],
        ..SetWatches::default()
    };
    vec![
        Vec::new(),
        vec![create(&other, EPHEMERAL | SEQUENTIAL)],
        vec![Request::Multi(vec![create(&other, 0), delete.clone()])],
        vec![Request::Exists(watched()), Request::GetChildren2(watched())],
        vec![
            Request::GetData(watched()),
            set,
            Request::GetData(watched()),
        ],
        vec![Request::AddWatch(persistent), delete],
        vec![Request::SetWatches(restored)],
        vec![
            Request::Sync(Path { path: path() }),
            Request::GetAcl(Path { path: path() }),
            Request::GetEphemerals(Path { path: path() }),
            Request::GetAllChildrenNumber(Path { path: path() }),
        ],
        vec![Request::Close],
    ]
}

pub(super) fn create(path: &str, flags: i32) -> Request {
    let open = Acl {
        permissions: 31,
        scheme: "world".to_owned(),
        id: "anyone".to_owned(),
    };
    Request::Create(Create {
        path: path.to_owned(),
        data: None,
        acl: vec![open],
        flags,
    })
}

async fn run_case(server: Server, at: usize, trial: Arc<CancellationTrial>) -> TrialResult {
    let znode = format!("/{}", trial.name);
    let pipeline = pipelines(&znode).swap_remove(at);
    let (mut socket, stream, peer) = BlockingSocket::connect()?;
    let cut = CancellationToken::new();
    let mut serving = maybe_done(server.serve_connection(stream, peer, cut.clone()).boxed());
    let mut bytes = handshake();
    if !pipeline.is_empty() {
        bytes.extend(encode(&[create(&znode, EPHEMERAL)]));
        socket.send(&bytes).await?;
        let is_open = timeout(SETTLE, &mut serving).await.is_err();
        assert!(is_open, "the server has closed the connection");
        bytes = encode(&pipeline);
    }
    socket.send(&bytes).await?;
    trial.abandon(&mut serving).await;
    // The server never drops a connection's future. A disconnect ends the same loop as this token.
    cut.cancel();
    serving.await;
    if trial.point > 0 {
        return Ok(());
    }
    let errors = error_codes(socket.received()?.into());
    match errors == vec![0; pipeline.len() + usize::from(!pipeline.is_empty())] {
        true => Ok(()),
        false => Err(TrialError(format!("the error codes are {errors:?}"))),
    }
}

pub(crate) fn handshake() -> Vec<u8> {
    let mut out = Vec::new();
    frame(&mut out, |out| ConnectRequest::default().write(out));
    out
}

pub(crate) fn encode(requests: &[Request]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, request) in (1_i32..).zip(requests) {
        frame(&mut out, |out| {
            number.write(out);
            request.kind().write(out);
            request.write(out);
        });
    }
    out
}

fn error_codes(received: Bytes) -> Vec<i32> {
    Vec::from_iter(reply_headers(received).iter().map(|it| it.error))
}

/// Returns the header of each response after that of the handshake.
fn reply_headers(received: Bytes) -> Vec<ReplyHeader> {
    let headers = messages(received)
        .into_iter()
        .map(|mut it| ReplyHeader::read(&mut it).unwrap());
    Vec::from_iter(headers.filter(|it| it.xid != xid::EVENT))
}

/// Returns the messages after the response to the handshake.
pub(super) fn messages(mut received: Bytes) -> Vec<Input> {
    let mut messages = Vec::new();
    while !received.is_empty() {
        let length = received.get_u32() as usize;
        messages.push(Input::new(received.split_to(length)));
    }
    messages.split_off(1)
}
