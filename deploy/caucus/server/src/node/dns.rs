//! The optional DNS port.

use caucus_dns::Sockets;
use caucus_frontend::Accessor;
use caucus_frontend::access::ClientConnections;
use caucus_node::Serving;
use tokio_util::sync::CancellationToken;

use crate::config::{NodeRole, ValidatedConfig};
use crate::listen::{self, listen, listen_udp};

/// Binds the port. Returns `None` if it is not configured or the node is not a router.
pub(super) async fn open(
    config: &ValidatedConfig,
    connections: &ClientConnections,
) -> Result<Option<Sockets>, listen::Error> {
    let Some(address) = config.dns().filter(|_| config.has(NodeRole::Router)) else {
        return Ok(None);
    };
    Ok(Some(Sockets {
        udp: listen_udp("listen.dns", address).await?,
        tcp: listen("listen.dns", address).await?,
        connections: connections.clone(),
    }))
}

/// Answers queries until shutdown, if the node has a DNS port.
pub(super) async fn serve(
    config: &ValidatedConfig,
    port: Option<Sockets>,
    roles: &Serving,
    shutdown: &CancellationToken,
) {
    if let Some(sockets) = port {
        let options = config.dns.options().expect("the section is validated");
        let auth_cache = roles.auth_cache.clone();
        let policy = config.access_policy();
        let accessor =
            Accessor::with_policy(roles.router.clone(), auth_cache.clone(), None, policy);
        let server = caucus_dns::serve(sockets, accessor.as_system(), auth_cache, options);
        shutdown.run_until_cancelled(server).await;
    }
}
