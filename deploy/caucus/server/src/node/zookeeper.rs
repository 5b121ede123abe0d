//! The optional port for ZooKeeper clients.

use std::time::Duration;

use caucus_frontend::Accessor;
use caucus_frontend::access::ClientConnections;
use caucus_frontend::zookeeper::{KerberosOptions, Options, start};
use caucus_ring::NodeId;
use caucus_tls::ClientAcceptor;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::config::{NodeRole, ValidatedConfig, ZookeeperReads};
use crate::listen::{self, listen};

/// A port that is bound but not serving yet.
pub(super) struct Port {
    listener: TcpListener,
    options: Options,
    connections: ClientConnections,
}

impl Port {
    /// Binds the port. Returns `None` if it is not configured or the node is not a router.
    pub(super) async fn open(
        config: &ValidatedConfig,
        acceptor: &ClientAcceptor,
        connections: &ClientConnections,
    ) -> Result<Option<Port>, listen::Error> {
        let Some(address) = config.zookeeper().filter(|_| config.has(NodeRole::Router)) else {
            return Ok(None);
        };
        if config.history.keep_seconds == 0 && config.history.keep_revisions == 0 {
            tracing::info!(
                "ZooKeeper clients never compact: without `history.keep_seconds`, the history of their \
                 writes is kept forever"
            );
        }
        let settings = &config.zookeeper;
        let has_keytab = !settings.kerberos_keytab.as_os_str().is_empty();
        let kerberos = has_keytab.then_some(KerberosOptions {
            remove_host: settings.kerberos_remove_host,
            remove_realm: settings.kerberos_remove_realm,
        });
        Ok(Some(Port {
            listener: listen("listen.zookeeper", address).await?,
            connections: connections.clone(),
            options: Options {
                tree: settings.tree.clone(),
                session_timeout_min: Duration::from_millis(settings.session_timeout_ms_min),
                session_timeout_max: Duration::from_millis(settings.session_timeout_ms_max),
                connections_max: settings.connections_max,
                frame_bytes_max: settings.frame_bytes_max,
                super_digest: settings.super_digest.clone(),
                super_users: settings.super_users.clone(),
                required_auth_schemes: settings.required_auth_schemes.clone(),
                kerberos,
                has_sequential_reads: settings.reads == ZookeeperReads::Sequential,
                expiry_interval: Duration::from_millis(settings.expiry_interval_ms),
                four_letter_commands: settings.four_letter_commands.clone(),
                port: address.port(),
                data_dir: config.node.data_dir.display().to_string(),
                acceptor: acceptor.clone(),
                node: 0,
            },
        }))
    }

    /// Starts a task that serves clients until shutdown.
    pub(super) fn start(
        self,
        accessor: Accessor,
        node: NodeId,
        shutdown: CancellationToken,
    ) -> JoinHandle<()> {
        let options = Options {
            node: node.0,
            ..self.options
        };
        start(
            self.listener,
            accessor,
            options,
            &self.connections,
            shutdown,
        )
    }
}
