//! The addresses of the initial nodes.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use caucus_tls::InitialNode;

const DEFAULT_PORT: u16 = 7400;
const NODES_MAX: usize = 1000;
const HOST_NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum NodeHost {
    Ip(IpAddr),
    Name(String),
}

impl NodeHost {
    fn parse(text: &str) -> Result<NodeHost, &'static str> {
        let bracketed = text
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let ip = match bracketed {
            Some(inner) => inner.parse::<Ipv6Addr>().map(IpAddr::from),
            None => text.parse(),
        };
        let Ok(ip) = ip.map(|ip| ip.to_canonical()) else {
            return is_host_name(text)
                .then(|| NodeHost::Name(text.to_ascii_lowercase()))
                .ok_or("expected a host name or an IP address, with an optional port");
        };
        if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
            return Err("expected the address at which clients and other nodes reach one machine");
        }
        Ok(NodeHost::Ip(ip))
    }

    /// Returns the host with `localhost` replaced by its address.
    fn canonical(&self) -> NodeHost {
        match self {
            NodeHost::Name(name) if name == "localhost" => NodeHost::Ip(Ipv4Addr::LOCALHOST.into()),
            other => other.clone(),
        }
    }

    fn is_loopback(&self) -> bool {
        matches!(self.canonical(), NodeHost::Ip(ip) if ip.is_loopback())
    }
}

impl fmt::Display for NodeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeHost::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            NodeHost::Ip(IpAddr::V4(ip)) => write!(f, "{ip}"),
            NodeHost::Name(name) => f.write_str(name),
        }
    }
}

/// Whether a certificate can have this DNS name. A numeric last label indicates a mistyped IPv4 address.
fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = text.rsplit('.').next().unwrap_or_default();
    text.len() <= HOST_NAME_BYTES_MAX
        && text.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses `HOST[:PORT]`. An IPv6 address needs brackets only before a port.
fn host_and_port(text: &str) -> Result<(NodeHost, u16), &'static str> {
    if text.contains("://") {
        return Err("expected HOST or HOST:PORT, without a scheme");
    }
    let has_port = |(host, _): &(&str, &str)| host.ends_with(']') || !host.contains(':');
    let Some((host, port)) = text.rsplit_once(':').filter(has_port) else {
        return Ok((NodeHost::parse(text)?, DEFAULT_PORT));
    };
    let port = port
        .parse()
        .ok()
        .filter(|port| (1..u16::MAX).contains(port));
    let port = port.ok_or("the port must be from 1 to 65534, because peers use the next one")?;
    Ok((NodeHost::parse(host)?, port))
}

/// The validated addresses of `caucus init`.
#[derive(Debug)]
pub(crate) struct InitialAddresses(Vec<(NodeHost, u16)>);

impl InitialAddresses {
    pub(crate) fn parse(arguments: &[String]) -> Result<InitialAddresses, String> {
        let arguments = caucus_cli::endpoints::listed(arguments);
        if !(1..=NODES_MAX).contains(&arguments.len()) {
            return Err(format!("expected the addresses of 1 to {NODES_MAX} nodes"));
        }
        let mut addresses = Vec::new();
        let mut listeners = HashMap::new();
        for text in &arguments {
            let (host, port) = host_and_port(text).map_err(|why| format!("`{text}`: {why}"))?;
            for port in [port, port + 1] {
                if let Some(other) = listeners.insert((host.canonical(), port), text) {
                    return Err(format!(
                        "`{other}` and `{text}` both use port {port}; a node uses its port for clients, and the next one for peers"
                    ));
                }
            }
            addresses.push((host, port));
        }
        let find = |is_loopback| {
            addresses
                .iter()
                .find(|(host, _)| host.is_loopback() == is_loopback)
        };
        if let (Some((local, _)), Some((remote, _))) = (find(true), find(false)) {
            return Err(format!(
                "`{remote}` cannot reach the loopback address `{local}`; use that machine's network address"
            ));
        }
        Ok(InitialAddresses(addresses))
    }

    pub(crate) fn nodes(&self) -> Vec<InitialNode> {
        let node = |(host, port): &(NodeHost, u16)| InitialNode {
            client: format!("{host}:{port}"),
            peer: format!("{host}:{}", port + 1),
        };
        self.0.iter().map(node).collect()
    }

    /// Whether a machine has several nodes, which then cannot find their entries by address.
    pub(crate) fn share_a_machine(&self) -> bool {
        let hosts = || self.0.iter().map(|(host, _)| host);
        let is_shared = |host: &NodeHost| {
            hosts()
                .filter(|other| *other == host || other.is_loopback())
                .count()
                > 1
        };
        hosts().any(is_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<InitialAddresses, String> {
        InitialAddresses::parse(&Vec::from_iter(line.split(' ').map(str::to_owned)))
    }

    #[test]
    fn the_peer_port_follows_the_client_port() {
        for (text, client, peer) in [
            ("10.0.0.1", "10.0.0.1:7400", "10.0.0.1:7401"),
            ("Db-1.Example:80", "db-1.example:80", "db-1.example:81"),
            ("fd00::1", "[fd00::1]:7400", "[fd00::1]:7401"),
            ("[fd00::1]", "[fd00::1]:7400", "[fd00::1]:7401"),
            ("[fd00:0::1]:65534", "[fd00::1]:65534", "[fd00::1]:65535"),
            ("::ffff:10.0.0.1", "10.0.0.1:7400", "10.0.0.1:7401"),
        ] {
            let nodes = parse(text).unwrap().nodes();
            assert_eq!((&*nodes[0].client, &*nodes[0].peer), (client, peer));
        }
    }

    #[test]
    fn unusable_addresses_are_refused() {
        let too_many = Vec::from_iter((0..=NODES_MAX).map(|index| format!("n{index}"))).join(" ");
        for (line, reason) in [
            ("", "1 to 1000"),
            (&too_many, "1 to 1000"),
            ("https://a", "without a scheme"),
            ("0.0.0.0", "one machine"),
            ("[::]:7400", "one machine"),
            ("224.0.0.1", "one machine"),
            ("10.0.0.256", "host name or an IP address"),
            ("[10.0.0.1]", "host name or an IP address"),
            ("*.example", "host name or an IP address"),
            (":7400", "host name or an IP address"),
            ("a:0", "from 1 to 65534"),
            ("a:65535", "from 1 to 65534"),
            ("a:", "from 1 to 65534"),
            ("a A", "both use port 7400"),
            ("a:7401 a", "both use port 7401"),
            ("localhost 127.0.0.1", "both use port 7400"),
            ("a localhost", "cannot reach the loopback address"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }

    #[test]
    fn nodes_share_a_machine_by_host_or_by_loopback() {
        for (line, shares) in [
            ("a b c", false),
            ("127.0.0.1", false),
            ("a b a:7402", true),
            ("127.0.0.1 127.0.0.2", true),
        ] {
            assert_eq!(parse(line).unwrap().share_a_machine(), shares, "{line}");
        }
    }
}
