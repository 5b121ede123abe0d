//! The checks of a node's ports that need its stored state or its cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caucus_engine::Engine;
use caucus_node::Serving;
use caucus_ring::ClusterMap;
use caucus_tls::{Acceptor, ClientAcceptor};
use tokio::time::{Instant, sleep};

use super::NodeError;
use crate::config::{NodeRole, OpenPort, ValidatedConfig};
use crate::identity::DataDir;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the acceptor of the client port and the ZooKeeper port.
pub(super) fn client_acceptor(
    config: &ValidatedConfig,
) -> Result<ClientAcceptor, caucus_tls::Error> {
    let Some(files) = config.client_tls() else {
        return Ok(ClientAcceptor::default());
    };
    let acceptor =
        ClientAcceptor::tls(Acceptor::open(files)?).allow_plaintext(config.plaintext_rule());
    if let Some(tls) = acceptor.acceptor().cloned() {
        tokio::spawn(async move { tls.enforce_revocations().await });
    }
    Ok(acceptor)
}

/// Fails if the node has served without authentication so far, and would now refuse all of its clients. Records how the node
/// is exposed, for its next start.
pub(super) fn check_authentication(
    config: &ValidatedConfig,
    data_dir: &mut DataDir,
    engine: &dyn Engine,
) -> Result<(), NodeError> {
    let is_required = config.requires_credentials() && config.has(NodeRole::Router);
    if is_required
        && !data_dir.requires_credentials()
        && caucus_node::is_authentication_disabled(engine)?
    {
        let remedies = config.security.remedies(&[OpenPort::Clients]);
        return Err(NodeError::Open(format!(
            "authentication is disabled, so any client would have full access until `caucus auth enable`: {remedies}"
        )));
    }
    if !config.is_local() && !config.security.open.is_empty() {
        let ports = &config.security.open;
        tracing::warn!(
            ?ports,
            "security.open is set: these ports accept plaintext, and need no authentication"
        );
    }
    let advertised = config.advertise_peer().parse::<SocketAddr>().ok();
    let advertised = advertised.filter(|_| config.security.secret().is_some());
    Ok(data_dir.record_exposure(is_required, advertised.map(|address| address.ip()))?)
}

/// Logs an error if the cluster has disabled authentication, although this node requires it.
pub(super) async fn report_disabled_authentication(roles: Serving) {
    // A new cluster enables authentication before it creates its groups.
    let has_groups =
        |map: &Option<Arc<ClusterMap>>| map.as_ref().is_some_and(|map| !map.groups().is_empty());
    _ = roles.maps().wait_for(has_groups).await;
    while !roles
        .auth_cache
        .refresh(Instant::now() + RETRY_INTERVAL)
        .await
    {
        sleep(RETRY_INTERVAL).await;
    }
    let known = roles.auth_cache.now().clone();
    if known.is_some_and(|known| !known.accounts().is_on()) {
        tracing::error!(
            "authentication is disabled in the cluster, but this node refuses clients without credentials: run `caucus auth \
             enable`, or add \"clients\" to security.open"
        );
    }
}
