//! Stops a node that cannot continue.
//!
//! | cause | reaction |
//! |---|---|
//! | The node was removed, or has lost a port. | It drains, as on `SIGTERM`. |
//! | The node was fenced, or its storage has failed. | It shuts down without draining. |
//! | The data directory is gone. | The process exits at once (`disk_probe`). |

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use caucus_engine::Engine;
use caucus_metrics::BackgroundTask;
use caucus_node::RunningNode;
use futures::FutureExt as _;
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;

use super::disk_probe::DataDirProbe;
use super::{FAILURE_CHECK_INTERVAL, NodeError, Stop};
use crate::config::{NodeRole, ValidatedConfig};
use crate::identity::DataDir;
use crate::rejoin::REMOVED;

/// Starts the checks. The task ends at shutdown, and returns the first cause if there is one.
pub(super) fn watch(
    config: &ValidatedConfig,
    data_dir: &DataDir,
    node: &RunningNode,
    engine: Arc<dyn Engine>,
    stop: Stop,
) -> Result<JoinHandle<Option<NodeError>>, NodeError> {
    let (host, fenced, ports) = (
        node.host().clone(),
        node.fenced(),
        ListeningPorts::of(config),
    );
    let end = stop.now.child_token();
    // A refused start deletes its files after the runtime has dropped this guard.
    let probing = end.clone().drop_guard();
    let system = |error: io::Error| NodeError::System(error.to_string());
    if let Some(probe) = DataDirProbe::open(config, data_dir).map_err(system)? {
        let thread = std::thread::Builder::new().name("disk-probe".to_owned());
        let (hook, set_kept) = (host.disk_probe_hook(), host.earlier_stores_hook());
        thread
            .spawn(move || probe.run(hook, set_kept, &end))
            .map_err(system)?;
    }
    let storage_failure = move || {
        let poisoned = engine.recent_stats().poisoned;
        poisoned.map(|it| it.to_string()).or_else(|| host.failure())
    };
    Ok(tokio::spawn(async move {
        let _probing = probing;
        first_cause(fenced, storage_failure, ports, stop).await
    }))
}

async fn first_cause(
    fenced: impl Future<Output = caucus_node::Error>,
    storage_failure: impl Fn() -> Option<String>,
    ports: ListeningPorts,
    stop: Stop,
) -> Option<NodeError> {
    let mut fenced = std::pin::pin!(fenced.fuse());
    let mut tick = tokio::time::interval(FAILURE_CHECK_INTERVAL);
    let mut cause: Option<NodeError> = None;
    let failed = |why: String| {
        tracing::error!(why, "stopping the node after a failure");
        NodeError::Failed(why)
    };
    loop {
        let (error, drains) = tokio::select! {
            biased;
            () = stop.now.cancelled() => return cause,
            refusal = &mut fenced => {
                let is_removed = refusal.to_string().contains(REMOVED);
                (NodeError::from(refusal), is_removed)
            }
            _ = tick.tick() => match (storage_failure(), ports.lost()) {
                (Some(why), _) => (failed(why), false),
                // A stopping node closes its ports itself.
                (None, Some(why)) if !stop.is_requested() => (failed(why), true),
                (None, _) => continue,
            },
        };
        cause.get_or_insert(error);
        match drains {
            true => stop.leave.cancel(),
            false => stop.now.cancel(),
        }
    }
}

/// The node's TCP ports, with their configuration fields.
struct ListeningPorts(Vec<(&'static str, SocketAddr)>);

impl ListeningPorts {
    fn of(config: &ValidatedConfig) -> ListeningPorts {
        let is_router = config.has(NodeRole::Router);
        let configured = [
            ("listen.client", Some(config.listen.client)),
            ("listen.peer", Some(config.listen.peer)),
            ("listen.probes", config.probes()),
            ("listen.dns", config.dns().filter(|_| is_router)),
            ("listen.zookeeper", config.zookeeper().filter(|_| is_router)),
        ];
        // The check does not work for port 0, or after a fallback to IPv4.
        let is_checkable = |address: &SocketAddr| matches!(has_listener(*address), Ok(true));
        let ports = configured
            .into_iter()
            .filter_map(|(field, address)| Some((field, address.filter(is_checkable)?)));
        ListeningPorts(ports.collect())
    }

    /// Describes a port whose socket the system has closed, as `ss --kill` does.
    fn lost(&self) -> Option<String> {
        for (field, address) in &self.0 {
            match has_listener(*address) {
                Ok(true) => {}
                Ok(false) => {
                    return Some(format!("{field}: {address} no longer accepts connections"));
                }
                // The socket works again when the machine regains its address, so a restart would not help.
                Err(error) => {
                    BackgroundTask::Accept.failed(format_args!("{field}: {address}: {error}"))
                }
            }
        }
        None
    }
}

/// With `SO_REUSEADDR`, only a listening socket prevents a bind. Unlike a connection, this check is invisible to the port.
fn has_listener(address: SocketAddr) -> io::Result<bool> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    match socket.bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(true),
        bound => bound.map(|()| false),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    /// Returns whether the node drains, and whether it stops at once, after some checks.
    async fn reaction(stop: &Stop) -> (bool, bool) {
        tokio::time::sleep(3 * FAILURE_CHECK_INTERVAL).await;
        (stop.leave.is_cancelled(), stop.now.is_cancelled())
    }

    #[tokio::test(start_paused = true)]
    async fn a_removed_node_drains_and_a_fenced_node_does_not() {
        for (reason, drains) in [(REMOVED, true), ("was declared lost", false)] {
            let refusal = ready(caucus_node::Error::Refused(reason.to_owned()));
            let (ports, stop) = (ListeningPorts(Vec::new()), Stop::default());
            let cause = tokio::spawn(first_cause(refusal, || None, ports, stop.clone()));
            assert_eq!(reaction(&stop).await, (drains, !drains));
            stop.now.cancel();
            assert!(cause.await.unwrap().unwrap().is_setup());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_port_drains_the_node_for_a_restart() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let ports = ListeningPorts(vec![("listen.client", listener.local_addr().unwrap())]);
        let stop = Stop::default();
        let cause = tokio::spawn(first_cause(pending(), || None, ports, stop.clone()));
        assert_eq!(reaction(&stop).await, (false, false));
        drop(listener);
        assert_eq!(reaction(&stop).await, (true, false));
        stop.now.cancel();
        let error = cause.await.unwrap().unwrap();
        assert!(!error.is_setup() && error.to_string().contains("listen.client"));
    }
}
