//! The port: who comes is let in under a limit.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caucus_tls::Door;
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::tree::Tree;
use super::{connection, due};
use crate::Frontend;
use crate::http::{accept, enter};

/// A client that hasn't said who it is by then is left.
const GREETING_MAX: Duration = Duration::from_secs(10);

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

/// Serves until `shutdown`; returns when the last connection has ended.
///
/// Boxed, so that it is compiled in this crate, and not in each one that calls it.
pub fn serve(
    listener: TcpListener,
    frontend: Frontend,
    options: Options,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_all(listener, frontend, options, shutdown))
}

async fn accept_all(
    listener: TcpListener,
    frontend: Frontend,
    options: Options,
    shutdown: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(options.connections_max));
    let tree = Arc::new(Tree::new(frontend, options));
    let tasks = TaskTracker::new();
    let (keeping, clearing) = (tree.clone(), tree.clone());
    let stop = shutdown.clone();
    tasks.spawn(async move { stop.run_until_cancelled(keeping.keep_alive()).await });
    let stop = shutdown.clone();
    tasks.spawn(async move { stop.run_until_cancelled(due::remove_all(&clearing)).await });
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &permits) => accepted,
        };
        match accepted {
            Ok((stream, address, permit)) => {
                let (tree, shutdown) = (tree.clone(), shutdown.child_token());
                tasks.spawn(async move {
                    tree.meters.connections.increment(1.0);
                    welcome((stream, address), &tree, shutdown).await;
                    tree.meters.connections.decrement(1.0);
                    drop(permit);
                });
            }
            Err(error) => {
                // Usually: out of file descriptors. Others are being closed meanwhile.
                tracing::warn!(%error, "cannot accept a client of ZooKeeper's protocol");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop(listener);
    tasks.close();
    tasks.wait().await;
}

async fn welcome(accepted: (TcpStream, SocketAddr), tree: &Arc<Tree>, cut: CancellationToken) {
    let door = (&tree.options.door, GREETING_MAX);
    let Some((stream, peer)) = enter(accepted, door, &cut).await else {
        return;
    };
    let visitor = tree.frontend.admit(&Default::default(), &peer).await;
    let visitor = visitor.unwrap_or_else(|| tree.frontend.clone());
    connection::talk(stream, peer, visitor, tree, (GREETING_MAX, cut)).await;
}
