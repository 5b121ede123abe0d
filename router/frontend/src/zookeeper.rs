//! The listener, which accepts connections up to a limit.

use std::net::SocketAddr;
use std::time::Duration;

use caucus_access::{Accessor, ClientConnections, ClientPort, ConnectionSlot, PortLimiter};
use caucus_metrics::BackgroundTask;
use caucus_metrics::GaugeGuard;
pub use caucus_zookeeper_server::{
    FOUR_LETTER_COMMANDS, HAS_KERBEROS, KerberosOptions, Options, check_keytab, describe_metrics,
};
use caucus_zookeeper_server::{GREETING_MAX, Server};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::serve::{accept, enter};

/// Starts a task that serves until `shutdown` is cancelled, and ends when the last connection has closed.
pub fn start(
    listener: TcpListener,
    accessor: Accessor,
    options: Options,
    connections: &ClientConnections,
    shutdown: CancellationToken,
) -> JoinHandle<()> {
    let limiter = connections.port(ClientPort::ZooKeeper, options.connections_max);
    tokio::spawn(accept_all(listener, accessor, options, limiter, shutdown))
}

async fn accept_all(
    listener: TcpListener,
    accessor: Accessor,
    options: Options,
    limiter: PortLimiter,
    shutdown: CancellationToken,
) {
    let server = Server::new(accessor, options);
    let tasks = TaskTracker::new();
    server.spawn_background_tasks(&tasks, &shutdown);
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &limiter) => accepted,
        };
        match accepted {
            Ok((stream, address, permit)) => {
                let (server, shutdown) = (server.clone(), shutdown.child_token());
                let accepted = (stream, address, permit.slot());
                tasks.spawn(permit.run(async move {
                    let counted = GaugeGuard::new(server.connections());
                    handle_connection(accepted, &server, shutdown).await;
                    drop(counted);
                }));
            }
            Err(error) => {
                // The usual cause is running out of file descriptors, so wait for other connections to close.
                BackgroundTask::Accept.failed(format_args!("ZooKeeper port: {error}"));
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    drop(listener);
    tasks.close();
    tasks.wait().await;
}

async fn handle_connection(
    accepted: (TcpStream, SocketAddr, ConnectionSlot),
    server: &Server,
    cut: CancellationToken,
) {
    let acceptor = ("zookeeper", &server.options().acceptor, GREETING_MAX);
    let Some((stream, peer)) = enter(accepted, acceptor, &cut).await else {
        return;
    };
    server.serve_connection(stream, peer, cut).await;
}
