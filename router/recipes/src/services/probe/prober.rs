//! Resolves a target, connects to it, and separates this node's faults from evidence about the instance.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_tls::{ClientFiles, Connector, Stream, connect_any, root_cause};
use tokio::time::Instant;

use super::resolver::{ProbeResolver, system_lookup};
use super::target::is_ipv6;
use super::{Observation, ProbeProtocol, ProbeTarget, ProbeTls, grpc, host, http};
use crate::services::networks::{Network, permitted};
use crate::services::{Health, Status};

/// The number of a name's addresses that a probe tries.
const ADDRESSES_MAX: usize = 8;
/// A timeout that is noticed this late shows that the node was stalled.
const TIMER_DELAY_MAX: Duration = Duration::from_millis(500);
const CONTROL_CHARACTER: &str =
    "check refused: the address, the path or the server name has a control character";

/// Probes instances, and remembers their addresses.
pub struct Prober {
    allowed: Arc<[Network]>,
    resolver: ProbeResolver,
    /// The TLS clients, by `skip_verify` and then by whether they offer HTTP/2.
    connectors: [[OnceLock<Result<Connector, String>>; 2]; 2],
}

impl std::fmt::Debug for Prober {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prober").finish_non_exhaustive()
    }
}

impl Prober {
    /// Probes connect only to the `allowed` networks.
    pub fn new(allowed: Arc<[Network]>) -> Prober {
        Prober {
            allowed,
            resolver: ProbeResolver::new(Arc::new(system_lookup)),
            connectors: Default::default(),
        }
    }

    /// Probes a target. `addresses` holds the last known addresses of its host name, and receives the current ones. The
    /// lookup adds at most 250 ms to `timeout` if an address is known, and otherwise at most `timeout`.
    pub async fn probe(
        &self,
        target: &ProbeTarget,
        timeout: Duration,
        addresses: &mut Vec<IpAddr>,
    ) -> Observation {
        if target.has_control_characters() {
            return Observation::Unreachable(CONTROL_CHARACTER.to_owned());
        }
        let sockets = match self.sockets(target, timeout, addresses).await {
            Ok(sockets) => sockets,
            Err(observation) => return observation,
        };
        let deadline = Instant::now() + timeout;
        let exchange = Box::pin(self.exchange(target, sockets));
        match tokio::time::timeout_at(deadline, exchange).await {
            Ok(Ok(health)) => Observation::Answered(health),
            Ok(Err(observation)) => observation,
            Err(_) if deadline.elapsed() > TIMER_DELAY_MAX => {
                Observation::Inconclusive("the node was stalled during the probe".to_owned())
            }
            Err(_) => Observation::Unreachable(format!("no answer within {timeout:?}")),
        }
    }

    /// Returns the permitted addresses. The probe connects to exactly these, so a DNS change cannot bypass the restriction.
    async fn sockets(
        &self,
        target: &ProbeTarget,
        timeout: Duration,
        addresses: &mut Vec<IpAddr>,
    ) -> Result<Vec<SocketAddr>, Observation> {
        let host = host(&target.address);
        let sockets = if is_ipv6(host) || host.parse::<IpAddr>().is_ok() {
            // This conversion keeps an IPv6 zone, and asks no name server.
            let literal = (host, target.port).to_socket_addrs();
            literal.map_err(|error| failure(&error))?.collect()
        } else {
            let found = self.resolver.resolve(host, addresses, timeout).await;
            addresses.clear();
            addresses.extend(found?);
            let socket = |address: &IpAddr| SocketAddr::new(*address, target.port);
            addresses.iter().map(socket).collect()
        };
        let sockets = permitted(&self.allowed, sockets);
        // A refusal says nothing about the instance, so a wrong setting cannot remove a service from discovery.
        let mut sockets = sockets.map_err(Observation::Inconclusive)?;
        sockets.truncate(ADDRESSES_MAX);
        addresses.retain(|address| sockets.iter().any(|socket| socket.ip() == *address));
        Ok(sockets)
    }

    async fn exchange(
        &self,
        target: &ProbeTarget,
        sockets: Vec<SocketAddr>,
    ) -> Result<Health, Observation> {
        let server_name = target.tls.as_ref().and_then(|it| it.server_name.as_deref());
        let name = host(server_name.unwrap_or(&target.address));
        let authority = match is_ipv6(name) {
            true => format!("[{name}]:{}", target.port),
            false => format!("{name}:{}", target.port),
        };
        let connected = connect_any(sockets.into_iter()).await;
        let stream = connected.map_err(|error| failure(&error))?;
        stream.set_nodelay(true).map_err(|error| failure(&error))?;
        let stream = match &target.tls {
            None => Stream::Plain(stream),
            Some(tls) => {
                let connector = self.connector(tls, &target.protocol)?;
                // A rejected certificate counts as unreachable too, because this node's trust store or clock can be the cause.
                let stream = connector.connect(&authority, stream).await;
                Stream::Tls(Box::new(stream.map_err(|error| failure(&error))?.into()))
            }
        };
        match &target.protocol {
            ProbeProtocol::Tcp => Ok(Health {
                status: Status::Passing,
                note: "connected".to_owned(),
            }),
            ProbeProtocol::Http(path) => {
                let health = http::get(stream, &authority, path).await;
                health.map_err(|error| failure(&error))
            }
            ProbeProtocol::Grpc(service) => {
                let health = grpc::check(stream, &authority, service).await;
                health.map_err(|error| Observation::Unreachable(grpc::describe(&error)))
            }
        }
    }

    fn connector(
        &self,
        tls: &ProbeTls,
        protocol: &ProbeProtocol,
    ) -> Result<&Connector, Observation> {
        let is_grpc = matches!(protocol, ProbeProtocol::Grpc(_));
        let cell = &self.connectors[usize::from(tls.skip_verify)][usize::from(is_grpc)];
        let connector = cell.get_or_init(|| {
            let protocols = Vec::from_iter(is_grpc.then(|| b"h2".to_vec()));
            let connector = match tls.skip_verify {
                true => Connector::unverified(protocols),
                false => Connector::open(ClientFiles::default(), protocols),
            };
            connector.map_err(|error| error.to_string())
        });
        let connector = connector.as_ref();
        connector.map_err(|why| Observation::Inconclusive(why.clone()))
    }
}

/// Classifies the error of a connection.
fn failure(error: &io::Error) -> Observation {
    let exhausted = [
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOBUFS,
        libc::ENOMEM,
        libc::ENOSPC,
        libc::EADDRNOTAVAIL,
        libc::EAFNOSUPPORT,
    ];
    match error.raw_os_error() {
        Some(code) if exhausted.contains(&code) => {
            Observation::Inconclusive(format!("the node cannot open a connection: {error}"))
        }
        _ => Observation::Unreachable(root_cause(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The prober also refuses the address, and therefore connects to nothing.
    #[tokio::test]
    async fn a_line_break_cannot_add_a_request_to_a_probe() {
        let allowed: Network = "127.0.0.2/32".parse().unwrap();
        let prober = Prober::new([allowed].into());
        for (path, server_name, has_break) in [
            ("/health?full", "web", false),
            ("/ HTTP/1.1\r\n\r\nPOST /", "web", true),
            ("/", "web\nPOST /", true),
        ] {
            let target = ProbeTarget {
                address: "127.0.0.1".to_owned(),
                port: 1,
                protocol: ProbeProtocol::Http(path.to_owned()),
                tls: Some(ProbeTls {
                    server_name: Some(server_name.to_owned()),
                    skip_verify: true,
                }),
            };
            let (timeout, mut addresses) = (Duration::from_secs(1), Vec::new());
            let observation = prober.probe(&target, timeout, &mut addresses).await;
            let refusal = Observation::Unreachable(CONTROL_CHARACTER.to_owned());
            assert_eq!(observation == refusal, has_break, "{target:?}");
        }
    }

    #[test]
    fn exhaustion_of_the_node_is_no_evidence() {
        let observe = |code| failure(&io::Error::from_raw_os_error(code));
        assert!(matches!(
            observe(libc::EMFILE),
            Observation::Inconclusive(_)
        ));
        let refused = observe(libc::ECONNREFUSED);
        assert!(matches!(refused, Observation::Unreachable(_)));
    }
}
