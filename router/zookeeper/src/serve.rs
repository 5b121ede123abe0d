//! The server's settings and its entry points for a listener.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Frontend, Peer};
use caucus_tls::{Door, Stream};
use futures::future::BoxFuture;
use metrics::Gauge;
use tokio_util::sync::CancellationToken;

use super::tree::Tree;
use super::{connection, due};

/// A client that hasn't said who it is by then is left.
pub const GREETING_MAX: Duration = Duration::from_secs(10);

/// Settings of the port.
#[derive(Debug, Clone)]
pub struct Options {
    /// The name of the tree that clients see: `/@zk/NAME/` is what its keys begin with.
    pub tree: String,
    /// The shortest life of a session without a sign of life; clients that ask for less get this.
    pub session_timeout_min: Duration,
    /// The longest.
    pub session_timeout_max: Duration,
    /// More connections than this wait to be accepted.
    pub connections_max: usize,
    /// The longest message of a client, in bytes.
    pub frame_bytes_max: usize,
    /// Who may do everything whatever ACLs say: `user:` and the digest of user and password. Empty: nobody.
    pub super_digest: String,
    /// Plain, or through TLS.
    pub door: Door,
    /// The number of this node.
    pub node: u32,
}

/// The ZooKeeper server of a node. Clones are cheap.
///
/// The futures are boxed, so that the protocol is compiled in this crate and not in the caller's.
#[derive(Clone)]
pub struct Server(Arc<Tree>);

impl Server {
    /// Creates a server. `frontend` is the node's anonymous handle.
    pub fn new(frontend: Frontend, options: Options) -> Server {
        Server(Arc::new(Tree::new(frontend, options)))
    }

    /// The server's settings.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The gauge of open connections, which the listener maintains.
    pub fn connections(&self) -> &Gauge {
        &self.0.meters.connections
    }

    /// The tasks that renew sessions and remove expired znodes until `shutdown`. The caller spawns them.
    pub fn background_tasks(&self, shutdown: &CancellationToken) -> [BoxFuture<'static, ()>; 2] {
        let (keeping, clearing) = (self.0.clone(), self.0.clone());
        let (stop_keeping, stop_clearing) = (shutdown.clone(), shutdown.clone());
        [
            Box::pin(async move {
                stop_keeping.run_until_cancelled(keeping.keep_alive()).await;
            }),
            Box::pin(async move {
                let removing = due::remove_all(&clearing);
                stop_clearing.run_until_cancelled(removing).await;
            }),
        ]
    }

    /// Authenticates a client and serves its connection until the connection ends or `cut` is cancelled.
    pub fn serve_connection(
        &self,
        stream: Stream,
        peer: Peer,
        cut: CancellationToken,
    ) -> BoxFuture<'_, ()> {
        let tree = &self.0;
        Box::pin(async move {
            let visitor = tree.frontend.admit(&Default::default(), &peer).await;
            let visitor = visitor.unwrap_or_else(|| tree.frontend.clone());
            connection::talk(stream, peer, visitor, tree, (GREETING_MAX, cut)).await;
        })
    }
}
