//! The options and the tasks of the server.

use std::sync::Arc;
use std::time::Duration;

use caucus_access::{AccessPolicy, Accessor, AuthCache, ClientConnections, ClientPort, RoleFilter};
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cache::SharedCache;
use crate::follower::Follower;
use crate::responder::Responder;
use crate::zone::Zone;
use crate::{Domain, listeners};

/// The time for which early queries wait in the sockets for the first snapshot, instead of failing.
const STARTUP_GRACE: Duration = Duration::from_secs(2);

/// The settings of the server.
#[derive(Debug, Clone)]
pub struct Options {
    /// The apex of the zone.
    pub domain: Domain,
    /// The TTL of records and of negative answers.
    pub ttl_seconds: u32,
    /// The role whose read permissions apply while authentication is enabled.
    pub role: String,
    /// The maximum size of a UDP response, for clients that request that size with EDNS.
    pub udp_bytes_max: u16,
    /// The maximum number of concurrent TCP connections.
    pub connections_max: usize,
    /// The maximum number of cached instances.
    pub instances_max: usize,
}

/// The bound sockets of the server.
#[derive(Debug)]
pub struct Sockets {
    /// The UDP socket.
    pub udp: UdpSocket,
    /// The TCP listener.
    pub tcp: TcpListener,
    /// The connections of all of the node's client ports.
    pub connections: ClientConnections,
}

/// Answers queries until the future is dropped. `accessor` needs read permission on all services.
pub async fn serve(sockets: Sockets, accessor: Accessor, auth_cache: AuthCache, options: Options) {
    let (cache, loaded) = (SharedCache::default(), CancellationToken::new());
    let policy = accessor.policy().clone();
    let follower = Follower {
        accessor,
        cache: cache.clone(),
        instances_max: options.instances_max,
        loaded: loaded.clone(),
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(follower.run());
    tasks.spawn(warn_of_missing_role(
        auth_cache.clone(),
        options.role.clone(),
        policy.clone(),
    ));
    _ = tokio::time::timeout(STARTUP_GRACE, loaded.cancelled()).await;

    let address = sockets.udp.local_addr().ok().map(|address| address.ip());
    let zone = Zone {
        domain: options.domain,
        ttl_seconds: options.ttl_seconds,
        address: address.filter(|address| !address.is_unspecified()),
    };
    let filter = RoleFilter::new(auth_cache, options.role, policy);
    let responder = Arc::new(Responder::new(zone, cache, filter, options.udp_bytes_max));
    let udp = Arc::new(sockets.udp);
    for _ in 0..Handle::current().metrics().num_workers() {
        tasks.spawn(listeners::serve_udp(udp.clone(), responder.clone()));
    }
    let limiter = sockets
        .connections
        .port(ClientPort::Dns, options.connections_max);
    tasks.spawn(listeners::serve_tcp(sockets.tcp, responder, limiter));
    tasks.join_all().await;
}

/// Logs a warning whenever the lack of a role starts to hide all services.
async fn warn_of_missing_role(auth_cache: AuthCache, role: String, policy: AccessPolicy) {
    let mut changes = auth_cache.subscribe();
    let mut was_missing = false;
    loop {
        let is_missing = auth_cache.now().as_ref().is_some_and(|snapshot| {
            let accounts = snapshot.accounts();
            policy.is_auth_enabled(accounts)
                && accounts.role(&role).is_none()
                && !accounts.permissions_of_role(&role).is_root()
        });
        if is_missing && !was_missing {
            tracing::warn!(
                role,
                "DNS shows no services: authentication is enabled, and dns.role names no existing role"
            );
        }
        was_missing = is_missing;
        if changes.changed().await.is_err() {
            return;
        }
    }
}
