//! The server's settings and its entry points for a listener.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Accessor, Peer};
use caucus_tls::{ClientAcceptor, Stream};
use futures::future::BoxFuture;
use metrics::Gauge;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::kerberos::KerberosOptions;
use super::tree::ZnodeTree;
use super::{connection, due};

/// A client that has not completed the handshake within this time is disconnected.
pub const GREETING_MAX: Duration = Duration::from_secs(10);

/// The settings of the ZooKeeper listener.
#[derive(Debug, Clone)]
pub struct Options {
    /// The name of the tree that clients see. Its keys have the prefix `/@zk/NAME/`.
    pub tree: String,
    /// The minimum session timeout. Lower requested timeouts are raised to it.
    pub session_timeout_min: Duration,
    /// The maximum session timeout.
    pub session_timeout_max: Duration,
    /// The maximum number of established connections.
    pub connections_max: usize,
    /// The maximum size of a client message, in bytes.
    pub frame_bytes_max: usize,
    /// The superuser, which bypasses ACLs: `user:` followed by the digest of the user name and password. Empty for
    /// none.
    pub super_digest: String,
    /// Further superusers, each as `sasl:USER` or `x509:SUBJECT`.
    pub super_users: Vec<String>,
    /// A client must have an identity of one of these schemes. Empty admits all clients.
    pub required_auth_schemes: Vec<String>,
    /// Enables Kerberos, with the keytab that the environment variable `KRB5_KTNAME` names.
    pub kerberos: Option<KerberosOptions>,
    /// Whether reads may be stale, as in ZooKeeper, instead of linearizable.
    pub has_sequential_reads: bool,
    /// The interval between the checks for empty containers and expired TTL znodes.
    pub expiry_interval: Duration,
    /// The four-letter commands that are served; `*` stands for all.
    pub four_letter_commands: Vec<String>,
    /// The listener's port, for the four-letter commands.
    pub port: u16,
    /// The node's data directory, for the four-letter commands.
    pub data_dir: String,
    /// The acceptor for plaintext or TLS connections.
    pub acceptor: ClientAcceptor,
    /// The id of this node.
    pub node: u32,
}

/// The ZooKeeper server of a node. Clones are cheap.
#[derive(Clone)]
pub struct Server(Arc<ZnodeTree>);

impl Server {
    /// Creates a server. `accessor` is the node's anonymous handle.
    pub fn new(accessor: Accessor, options: Options) -> Server {
        Server(Arc::new(ZnodeTree::new(accessor, options)))
    }

    /// The server's settings.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The gauge of open connections, which the listener maintains.
    pub fn connections(&self) -> &Gauge {
        &self.0.meters.connections
    }

    /// Spawns the tasks that renew sessions and remove expired znodes until `shutdown`.
    pub fn spawn_background_tasks(&self, tasks: &TaskTracker, shutdown: &CancellationToken) {
        let (tree, end) = (self.0.clone(), shutdown.clone());
        tasks.spawn(async move { end.run_until_cancelled(tree.keep_alive()).await });
        let (tree, end) = (self.0.clone(), shutdown.clone());
        tasks.spawn(async move { end.run_until_cancelled(due::remove_all(&tree)).await });
    }

    /// Authenticates a client and serves its connection until the connection ends or `cut` is cancelled.
    pub fn serve_connection(
        &self,
        stream: Stream,
        peer: Peer,
        cut: CancellationToken,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let tree = &self.0;
            let visitor = tree.accessor.admit(&Default::default(), &peer).await;
            let visitor = visitor.unwrap_or_else(|| tree.accessor.clone());
            connection::serve_client(stream, peer, visitor, tree, (GREETING_MAX, cut)).await;
        })
    }
}
