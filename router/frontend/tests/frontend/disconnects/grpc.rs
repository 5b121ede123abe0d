//! A gRPC client resets its HTTP/2 streams, and keeps its connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::RangeRead;
use caucus_api::txn::{TxnBuilder, below};
use caucus_cancellation::ResourceGauges;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{WatchCreateRequest, WatchRequest};
use caucus_etcd_wire::v3electionpb::{CampaignRequest, LeaderRequest};
use caucus_etcd_wire::v3lockpb::LockRequest;
use caucus_frontend::Accessor;
use caucus_http::Server;
use caucus_tls::Stream;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

use super::node::InProcessNode;
use super::requests::server;
use super::socket::peer;

const LIMIT: Duration = Duration::from_secs(30);
const QUEUE: &str = "/k/queue";
const LOCK: &str = "v3lockpb.Lock/Lock";

async fn connect(server: Arc<Server>) -> SendRequest<Full<Bytes>> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await;
    let client = TokioIo::new(client.unwrap());
    let (socket, address) = listener.accept().await.unwrap();
    tokio::spawn(async move {
        let (stream, peer) = (Stream::Plain(socket), peer(address));
        server
            .serve_connection(stream, peer, Default::default())
            .await;
    });
    let (sender, connection) = handshake(TokioExecutor::new(), client).await.unwrap();
    tokio::spawn(connection);
    sender
}

pub(crate) fn call(method: &str, message: &impl Message) -> Request<Full<Bytes>> {
    let mut body = vec![0_u8];
    body.extend((message.encoded_len() as u32).to_be_bytes());
    body.extend(message.encode_to_vec());
    Request::post(format!("http://localhost/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(Bytes::from(body)))
        .unwrap()
}

/// Waits until the queue has this number of entries and of leases, and with `is_idle` until no request or watch is open.
async fn await_state(accessor: &Accessor, gauges: &ResourceGauges, entries: usize, is_idle: bool) {
    let end = Instant::now() + LIMIT;
    loop {
        let txn = TxnBuilder::new().range(RangeRead {
            span: Some(below(&Bytes::from(format!("{QUEUE}/")))),
            ..RangeRead::default()
        });
        let mut done = accessor.execute(txn, None, end + LIMIT).await.unwrap();
        let leases = accessor.leases(end + LIMIT).await.unwrap().len();
        sleep(Duration::from_millis(10)).await;
        let (keys, raised) = (done.ranged(0).items.len(), gauges.raised());
        if [keys, leases] == [entries; 2] && (!is_idle || raised.is_empty()) {
            return;
        }
        assert!(
            Instant::now() < end,
            "{keys} keys, {leases} leases, {raised:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn reset_grpc_streams_leave_nothing() {
    let gauges = ResourceGauges::default();
    let _recording = gauges.install();
    let node = InProcessNode::start(&gauges).await;
    // Simulated time would pass while bytes are in transit.
    tokio::time::resume();
    let mut client = connect(server(&node.accessor)).await;
    let lock = LockRequest {
        name: QUEUE.into(),
        lease: 0,
    };
    let held = client.send_request(call(LOCK, &lock)).await.unwrap();
    held.into_body().collect().await.unwrap();

    let watch = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: QUEUE.into(),
            ..WatchCreateRequest::default()
        })),
    };
    let observe = LeaderRequest { name: QUEUE.into() };
    for request in [
        call("etcdserverpb.Watch/Watch", &watch),
        call("v3electionpb.Election/Observe", &observe),
    ] {
        let mut stream = client.send_request(request).await.unwrap().into_body();
        assert!(stream.frame().await.unwrap().unwrap().is_data());
        drop(stream);
        await_state(&node.accessor, &gauges, 1, true).await;
    }

    let campaign = CampaignRequest {
        name: QUEUE.into(),
        ..CampaignRequest::default()
    };
    for request in [
        call(LOCK, &lock),
        call("v3electionpb.Election/Campaign", &campaign),
    ] {
        tokio::select! {
            response = client.send_request(request) => panic!("the call did not wait: {response:?}"),
            () = await_state(&node.accessor, &gauges, 2, false) => {}
        }
        await_state(&node.accessor, &gauges, 1, true).await;
    }
    assert!(!client.is_closed());
}
