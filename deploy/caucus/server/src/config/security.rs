//! The rule that a port outside loopback serves nobody without a credential, and its exceptions.
//!
//! The listen address decides whether a port is exposed. The client's address does not, because a proxy makes remote clients
//! look local.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use caucus_frontend::access::{AccessPolicy, Network};
use serde::{Deserialize, Serialize};

use super::tls::given;
use super::{Config, NodeRole, PeerTls};

/// The secret file, and the exceptions from the secure defaults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Security {
    pub(crate) secret_file: PathBuf,
    pub(crate) host_names: Vec<String>,
    pub(crate) anonymous_networks: Vec<Network>,
    pub(crate) plaintext_clients: bool,
    pub(crate) open: Vec<OpenPort>,
}

/// The ports that `security.open` can exempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OpenPort {
    /// The ports for HTTP, etcd, ZooKeeper and DNS.
    Clients,
    /// The port for other nodes.
    Peers,
}

impl Security {
    /// Returns the secret file, if the node has one.
    pub(crate) fn secret(&self) -> Option<PathBuf> {
        given(&self.secret_file)
    }

    /// Whether the operator has opened a port.
    pub(crate) fn is_open(&self, port: OpenPort) -> bool {
        self.open.contains(&port)
    }

    /// Returns the advice for a node that would expose these ports. Release 0.6.0 ignores the variable, but not the setting.
    pub(crate) fn remedies(&self, exposed: &[OpenPort]) -> String {
        let names = [(OpenPort::Clients, "clients"), (OpenPort::Peers, "peers")].into_iter();
        let open = names.filter(|(port, _)| exposed.contains(port) || self.is_open(*port));
        let open = Vec::from_iter(open.map(|(_, name)| name)).join(",");
        format!(
            "for a new cluster, run `caucus init` and start each node with its secret file; to keep a cluster open, set \
             CAUCUS_SECURITY_OPEN={open} in the node's environment (docs/operate/security.md)"
        )
    }
}

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

impl Config {
    /// Returns the address of an optional client port, if the node serves it outside loopback.
    fn exposed_port(&self, address: &str) -> Option<SocketAddr> {
        let is_router = self.node.roles.contains(&NodeRole::Router);
        let address = address.parse().ok();
        address.filter(|address| is_router && is_exposed(*address))
    }

    /// Returns an address at which other machines reach the keys, apart from that of DNS.
    fn exposed_to_clients(&self) -> Option<SocketAddr> {
        let http = self.exposed_port(&self.listen.client.to_string());
        http.or_else(|| self.exposed_port(&self.listen.zookeeper))
    }

    /// Whether the node has no secret file, and only this machine reaches its keys and its peer port.
    pub(crate) fn is_local(&self) -> bool {
        self.security.secret().is_none()
            && self.exposed_to_clients().is_none()
            && !is_exposed(self.listen.peer)
    }

    /// Whether the node must treat authentication as enabled, whatever the cluster's accounts say.
    pub(crate) fn requires_credentials(&self) -> bool {
        let security = &self.security;
        let has_exception = security.plaintext_clients || !security.anonymous_networks.is_empty();
        // With `tls.client_ca`, every client has a certificate, which is a credential.
        let has_only_certified_clients = given(&self.tls.client_ca).is_some() && !has_exception;
        let is_guarded = security.secret().is_some() || self.exposed_to_clients().is_some();
        let has_dns = self.exposed_port(&self.listen.dns).is_some();
        !security.is_open(OpenPort::Clients)
            && (has_dns || is_guarded && !has_only_certified_clients)
    }

    /// Returns the rules that the node applies to the clients of all its ports.
    pub(crate) fn access_policy(&self) -> AccessPolicy {
        AccessPolicy {
            requires_credentials: self.requires_credentials(),
            anonymous_networks: self.security.anonymous_networks.clone(),
            host_names: self.hosts(),
        }
    }

    /// Whether a cluster that this node creates starts with authentication. The secret file then acts as `root`.
    pub(crate) fn creates_root(&self) -> bool {
        self.security.secret().is_some() && !self.security.is_open(OpenPort::Clients)
    }

    /// Returns the test of whether a client may use plaintext on a port that has TLS.
    pub(crate) fn plaintext_rule(&self) -> impl Fn(IpAddr) -> bool + Send + Sync + 'static {
        let networks = self.security.anonymous_networks.clone();
        // An open cluster that receives its secret file keeps its clients.
        let was_plaintext =
            self.security.is_open(OpenPort::Clients) && given(&self.tls.cert).is_none();
        let allows_all = self.security.plaintext_clients || was_plaintext;
        move |from| allows_all || networks.iter().any(|network| network.contains(from))
    }

    /// Fails if a port outside loopback has neither TLS nor an exception.
    pub(super) fn validate_security(&self) -> Result<(), String> {
        let security = &self.security;
        let mut names = security.host_names.iter();
        if let Some(name) = names.find(|name| !is_host(name)) {
            return Err(format!(
                "security.host_names: `{name}` is not a host name or an IP address; omit any scheme and port"
            ));
        }
        let guards_peers = is_exposed(self.listen.peer) && !security.is_open(OpenPort::Peers);
        let allows_plaintext = security.plaintext_clients || security.is_open(OpenPort::Clients);
        let plaintext = self.exposed_to_clients();
        let plaintext = plaintext.filter(|_| !self.has_client_tls() && !allows_plaintext);
        let (mut ports, mut faults) = (Vec::new(), Vec::new());
        if let Some(address) = plaintext {
            ports.push(OpenPort::Clients);
            faults.push(format!("clients would connect to {address} without TLS"));
        }
        if guards_peers && self.tls.peers != PeerTls::Only {
            ports.push(OpenPort::Peers);
            let address = self.listen.peer;
            faults.push(format!("any machine could join as a node at {address}"));
        }
        if !ports.is_empty() {
            let (faults, remedies) = (faults.join(", and "), security.remedies(&ports));
            return Err(format!("security: {faults}: {remedies}"));
        }
        if guards_peers && self.tls.peer_names.is_empty() && self.shares_a_ca() {
            return Err("tls.peer_ca: this CA also signs the certificates of clients, so a client could join as a node: use \
                 a separate CA, or list the names of the nodes' certificates, as in CAUCUS_TLS_PEER_NAMES=node1,node2,node3"
                .to_owned());
        }
        Ok(())
    }

    fn shares_a_ca(&self) -> bool {
        let (clients, peers): (&Path, &Path) = (&self.tls.client_ca, &self.tls.peer_ca);
        given(clients).is_some() && caucus_tls::share_a_certificate(clients, peers)
    }

    /// Returns the host names and IP addresses of this node, for its certificates.
    pub(super) fn hosts(&self) -> Vec<String> {
        let listen = &self.listen;
        let (client, peer) = (listen.client.to_string(), listen.peer.to_string());
        let addresses = [
            &listen.advertise_client,
            &listen.advertise_peer,
            &client,
            &peer,
            &listen.zookeeper,
        ];
        let machine = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        let hosts = addresses.into_iter().map(|address| host_of(address));
        let hosts = hosts.chain(["localhost", "127.0.0.1", "::1", &machine]);
        let hosts = hosts.chain(self.security.host_names.iter().map(String::as_str));
        let is_wildcard = |host: &str| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        let hosts = hosts.filter(|host| is_host(host) && !is_wildcard(host));
        let mut hosts = Vec::from_iter(hosts.map(str::to_owned));
        hosts.sort();
        hosts.dedup();
        hosts
    }
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

/// Whether a certificate can name this host.
pub(crate) fn is_host(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._*".contains(c);
    name.parse::<IpAddr>().is_ok() || !name.is_empty() && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use crate::config::{Layers, ValidatedConfig};

    const CLIENT: &str = "listen.client=192.0.2.1:7400";
    const PEER: &str = "listen.peer=192.0.2.1:7401";
    const CLIENT_TLS: &str = "tls.cert=c tls.key=k";
    const PEER_TLS: &str = "tls.peer_cert=c tls.peer_key=k tls.peer_ca=ca";

    fn check(settings: &str) -> Result<ValidatedConfig, String> {
        let layers = format!("cluster.seeds=h:1 {settings}");
        let layers = layers
            .split_whitespace()
            .try_fold(Layers::reference(), Layers::assignment);
        layers.unwrap().check().map_err(|error| error.to_string())
    }

    #[test]
    fn an_exposed_port_without_tls_is_refused_with_the_line_that_opens_it() {
        for (settings, open) in [
            (CLIENT.to_owned(), "clients"),
            ("listen.zookeeper=0.0.0.0:2181".to_owned(), "clients"),
            (
                format!("{CLIENT} security.anonymous_networks=10.0.0.0/8"),
                "clients",
            ),
            (PEER.to_owned(), "peers"),
            (format!("{PEER} {PEER_TLS}"), "peers"),
            (format!("{PEER} {PEER_TLS} tls.peers=use"), "peers"),
            (
                format!("{CLIENT} {PEER} security.plaintext_clients=true"),
                "peers",
            ),
            (format!("{CLIENT} {PEER} node.roles=shard"), "peers"),
            (format!("{CLIENT} {PEER}"), "clients,peers"),
            (
                format!("{CLIENT} {PEER} security.open=clients"),
                "clients,peers",
            ),
        ] {
            let error = check(&settings).unwrap_err();
            let line = format!(" CAUCUS_SECURITY_OPEN={open} ");
            assert!(error.contains(&line), "{settings}: {error}");
            check(&format!("{settings} security.open={open}")).unwrap();
        }
    }

    #[test]
    fn credentials_are_required_outside_loopback() {
        let mutual = format!("{CLIENT} {CLIENT_TLS} tls.client_ca=ca");
        for (settings, is_required) in [
            (String::new(), false),
            (
                "listen.client=[::1]:7400 listen.dns=127.0.0.1:53".to_owned(),
                false,
            ),
            ("listen.dns=0.0.0.0:53".to_owned(), true),
            ("security.secret_file=s".to_owned(), true),
            (format!("{CLIENT} {CLIENT_TLS}"), true),
            (format!("{CLIENT} security.plaintext_clients=true"), true),
            (format!("{CLIENT} security.open=clients"), false),
            (mutual.clone(), false),
            (format!("{mutual} security.plaintext_clients=true"), true),
            (
                format!("{mutual} security.anonymous_networks=10.0.0.0/8"),
                true,
            ),
        ] {
            let config = check(&settings).unwrap();
            assert_eq!(config.requires_credentials(), is_required, "{settings}");
        }
    }

    #[test]
    fn plaintext_on_a_tls_port_needs_an_exception() {
        for (settings, expected) in [
            ("security.open=peers", [false, false]),
            ("security.anonymous_networks=10.0.0.0/8", [true, false]),
            ("security.plaintext_clients=true", [true, true]),
            ("security.open=clients", [true, true]),
            ("security.open=clients tls.cert=c tls.key=k", [false, false]),
        ] {
            let config = check(&format!("security.secret_file=s {settings}")).unwrap();
            let addresses = ["10.1.2.3", "127.0.0.1"].map(|address| address.parse().unwrap());
            assert_eq!(
                addresses.map(config.plaintext_rule()),
                expected,
                "{settings}"
            );
        }
    }

    #[test]
    fn a_ca_of_both_clients_and_nodes_needs_peer_names() {
        let shared = format!("{PEER} {PEER_TLS} tls.peers=only {CLIENT_TLS} tls.client_ca=ca");
        assert!(
            check(&shared)
                .unwrap_err()
                .contains("CAUCUS_TLS_PEER_NAMES")
        );
        check(&format!("{shared} tls.peer_names=node")).unwrap();
        check(&format!("{shared} tls.client_ca=other")).unwrap();
    }
}
