//! The watch events of ZooKeeper sessions that wait for another operation.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Participant, Prepare, Put, RequestId, Write};
use caucus_api::txn::TxnBuilder;
use caucus_api::{RequestBody, WriteAction, znode};
use caucus_cancellation::SETTLE;
use caucus_zookeeper_server::Server;
use caucus_zookeeper_wire::jute::Jute as _;
use caucus_zookeeper_wire::{
    Read, ReplyHeader, Request, SetData, SetWatches, SetWatches2, WatcherEvent, xid,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};

use super::node::InProcessNode;
use super::socket::BlockingSocket;
use super::zookeeper::{create, encode, handshake, messages, options};

/// The time for which a connection runs after its requests. It exceeds the delay before a hold is reported.
const RUN_TIME: Duration = Duration::from_secs(2);

/// A connection that the server serves only while the test polls it.
struct PolledSession<'a> {
    socket: BlockingSocket,
    serving: BoxFuture<'a, ()>,
}

impl<'a> PolledSession<'a> {
    async fn open(server: &'a Server) -> PolledSession<'a> {
        let (mut socket, stream, peer) = BlockingSocket::connect().unwrap();
        socket.send(&handshake()).await.unwrap();
        let serving = server.serve_connection(stream, peer, Default::default());
        let serving = serving.map(drop).boxed();
        let mut session = PolledSession { socket, serving };
        session.run().await;
        session
    }

    async fn run(&mut self) {
        let is_open = timeout(RUN_TIME, &mut self.serving).await.is_err();
        assert!(is_open, "the server has closed the connection");
    }

    async fn execute(&mut self, requests: &[Request]) {
        self.socket.send(&encode(requests)).await.unwrap();
        self.run().await;
    }

    /// Ends the connection, and returns its output: the path of each event, and `reply` for each successful response.
    fn finish(self) -> Vec<String> {
        drop(self.serving);
        let output = messages(self.socket.received().unwrap().into());
        Vec::from_iter(output.into_iter().map(|mut message| {
            let header = ReplyHeader::read(&mut message).unwrap();
            assert_eq!(header.error, 0);
            match header.xid {
                xid::EVENT => WatcherEvent::read(&mut message).unwrap().path,
                _ => "reply".to_owned(),
            }
        }))
    }
}

fn set_data(path: &str) -> Request {
    Request::SetData(SetData {
        path: path.to_owned(),
        data: None,
        version: -1,
    })
}

fn watch_data(path: &str) -> Request {
    Request::GetData(Read {
        path: path.to_owned(),
        watch: true,
    })
}

/// Writes a key, and returns the revision if the write succeeds.
async fn put(node: &InProcessNode, key: &Bytes) -> Option<u64> {
    let txn = TxnBuilder::new().put(key, Put::default());
    let done = node.accessor.execute(txn, None, Instant::now() + RUN_TIME);
    done.await.ok().map(|done| done.revision.0)
}

/// Prepares a write of a key. The coordinating group does not exist, so the transaction stays undecided.
async fn prepare_undecided(node: &InProcessNode, key: &Bytes) {
    let (router, coordinator) = (&node.serving().router, 99);
    let (attempt, map) = (put(node, key).await.unwrap(), router.map().unwrap());
    let (_, home) = map.locate(key);
    let participants = map.groups().iter().map(|group| Participant {
        group: if group.id == home {
            home.0
        } else {
            coordinator
        },
        vnodes: map.owned_by(group.id).to_packed().into(),
    });
    let write = Write {
        id: Some(RequestId::default()),
        key: key.clone(),
        rules_version: map.rules().version(),
        action: Some(WriteAction::Prepare(Prepare {
            txn: Some(TxnBuilder::new().put(key, Put::default()).build()),
            coordinator,
            attempt,
            priority: attempt,
            participants: participants.collect(),
            ..Prepare::default()
        })),
        ..Write::default()
    };
    let body = RequestBody::Write(write.encode_to_vec().into());
    let prepared = router.call_group(home.0, &body, Instant::now() + RUN_TIME);
    prepared.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_session_advances_beside_an_undecided_transaction_on_other_keys() {
    let node = InProcessNode::start(&Default::default()).await;
    let map = node.accessor.map().unwrap();
    let (_, group) = map.locate(&znode::root(&options().tree));
    let keys = (0..100).map(|number| Bytes::from(format!("/{number}/{number}")));
    let keys = Vec::from_iter(keys.filter(|key| map.locate(key).1 == group));
    let server = Server::new(node.accessor.clone(), options());
    let mut session = PolledSession::open(&server).await;
    session.execute(&[create("/a", 0), watch_data("/a")]).await;

    prepare_undecided(&node, &keys[0]).await;
    session.execute(&[set_data("/a")]).await;
    session.execute(&[watch_data("/a")]).await;
    // The last response has a revision that no event of the tree reports.
    put(&node, &keys[1]).await.unwrap();
    session.execute(&[watch_data("/a")]).await;
    let expected = ["reply", "reply", "/a", "reply", "reply", "reply"];
    assert_eq!(session.finish(), expected);
    assert_eq!(put(&node, &keys[0]).await, None, "the key is still locked");
}

#[tokio::test(start_paused = true)]
async fn persistent_watches_report_the_changes_during_their_restoration_in_order() {
    let node = InProcessNode::start(&Default::default()).await;
    let server = Server::new(node.accessor.clone(), options());
    let mut writer = PolledSession::open(&server).await;
    let mut session = PolledSession::open(&server).await;
    let request = Request::SetWatches2(SetWatches2 {
        once: SetWatches {
            exist: Vec::from_iter((0..3000).map(|number| format!("/{number}"))),
            ..SetWatches::default()
        },
        persistent: vec!["/p".to_owned()],
        recursive: vec!["/r".to_owned()],
    });
    writer.execute(&[create("/0", 0)]).await;
    session.socket.send(&encode(&[request])).await.unwrap();
    // Each poll reads at most 64 znodes, so the request pauses among its one-time watches.
    for _ in 0..20 {
        assert!(session.serving.as_mut().now_or_never().is_none());
        sleep(SETTLE).await;
    }
    for path in ["/r", "/p", "/r/a", "/2999"] {
        writer.execute(&[create(path, 0)]).await;
    }
    session.run().await;
    writer.execute(&[set_data("/p")]).await;
    session.run().await;
    let expected = ["/0", "/r", "/p", "/r/a", "/2999", "reply", "/p"];
    assert_eq!(session.finish(), expected);
}
