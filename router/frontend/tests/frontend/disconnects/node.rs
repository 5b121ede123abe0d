//! A complete node on the in-memory engine, without a peer port.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use caucus_cancellation::{CancellationChecker, ResourceGauges, SETTLE};
use caucus_engine::memory::MemoryEngine;
use caucus_frontend::Accessor;
use caucus_node::{NodeParts, RunningNode, Serving};
use caucus_peer::{Listener, Net, Socket};
use futures::future::{BoxFuture, pending, ready};
use tokio::io::{DuplexStream, duplex};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::assembly::{ADDRESS, hooks, is_active, settings};

const START_LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct InProcessNode {
    pub(crate) accessor: Accessor,
    pub(super) checker: CancellationChecker,
    /// Connects to the node as a peer.
    pub(crate) net: Arc<dyn Net>,
    running: (RunningNode, Serving),
}

impl InProcessNode {
    pub(crate) async fn start(gauges: &ResourceGauges) -> InProcessNode {
        let (sender, receiver) = mpsc::unbounded_channel();
        let parts = NodeParts {
            settings: settings(),
            engine: Arc::new(MemoryEngine::new()),
            marks: None,
            cluster_id: None,
            format_level: caucus_ring::FormatLevel::LATEST.number(),
            storage_id: vec![1_u8; 16].into(),
            net: Arc::new(SelfDialer(sender)),
            listener: Box::new(SelfListener(receiver)),
            hooks: hooks(),
            shutdown: CancellationToken::new(),
        };
        let net = parts.net.clone();
        let node = RunningNode::start(parts).await.unwrap();
        let (id, _) = node.register().await.unwrap();
        let serving = node.serve(id).unwrap();
        let (router, start) = (serving.router.clone(), Instant::now());
        while !router.map().is_some_and(|map| is_active(&map)) {
            assert!(start.elapsed() < START_LIMIT, "the node did not start");
            sleep(SETTLE).await;
        }
        // The traffic of the bootstrap ends meanwhile.
        sleep(Duration::from_secs(5)).await;
        let nodes = vec![(node.host().clone(), Handle::current())];
        InProcessNode {
            accessor: Accessor::new(router.clone(), serving.auth_cache.clone(), None),
            checker: CancellationChecker::new(router, nodes, gauges.clone()),
            net,
            running: (node, serving),
        }
    }

    pub(crate) fn serving(&self) -> &Serving {
        &self.running.1
    }
}

/// Connects every address to the node itself, in memory.
struct SelfDialer(mpsc::UnboundedSender<DuplexStream>);

struct SelfListener(mpsc::UnboundedReceiver<DuplexStream>);

impl Net for SelfDialer {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (near, far) = duplex(1 << 20);
        // Without a listener, the connection is closed at once.
        drop(self.0.send(far));
        Box::pin(ready(Ok(Box::new(near) as Box<dyn Socket>)))
    }
}

impl Listener for SelfListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async move {
            match self.0.recv().await {
                Some(far) => Ok((Box::new(far) as Box<dyn Socket>, ADDRESS.to_owned())),
                None => pending().await,
            }
        })
    }
}
