//! Checks what machines without credentials can do.

use std::net::IpAddr;

use caucus_http_types::accounts::Auth;
use caucus_http_types::cluster::NodeInfo;

use super::finding::Finding;
use super::nodes::ScrapedNode;

const PEER_PORTS: &str = "peer ports";
const PEER_MODE: &str = "caucus_tls_peer_mode";
/// The value of [`PEER_MODE`] for a port that requires TLS.
const TLS_ONLY: f64 = 3.0;

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Reports whether authentication is enabled. Disabled authentication is not a fault in itself, because the nodes may
/// require client certificates.
pub(super) fn users(nodes: &[NodeInfo], auth: &Auth) -> Finding {
    let is_local = nodes.iter().all(|node| is_loopback(&node.client_address));
    let text = match (auth.enabled, is_local) {
        (true, _) => "authentication is enabled",
        (false, true) => "authentication is disabled: any user on this machine has full access",
        (false, false) => {
            "authentication is disabled: every client that security.open or tls.client_ca admits has full access \
             (caucus auth enable)"
        }
    };
    Finding::ok("users", text)
}

/// Reports the nodes whose peer port accepts plaintext at an advertised address outside loopback. Returns `None` if no
/// node with such an address has reported its mode.
pub(super) fn peer_ports(nodes: &[NodeInfo], scraped: &[ScrapedNode]) -> Option<Finding> {
    let exposed = nodes.iter().filter(|node| !is_loopback(&node.peer_address));
    let mode = |node: &NodeInfo| {
        let scraped = scraped
            .iter()
            .find(|scraped| scraped.number == u64::from(node.node))?;
        Some((
            node.node,
            scraped.metrics.as_ref().ok()?.span.now.value(PEER_MODE)?,
        ))
    };
    let modes: Vec<(u32, f64)> = exposed.filter_map(mode).collect();
    let open = modes.iter().filter(|(_, mode)| *mode < TLS_ONLY);
    let open: Vec<String> = open.map(|(node, _)| format!("node {node}")).collect();
    if open.is_empty() {
        let why = "all responding nodes require certificates of their peers";
        return (!modes.is_empty()).then(|| Finding::ok(PEER_PORTS, why));
    }
    Some(Finding::warning(
        PEER_PORTS,
        format!(
            "any machine that reaches these ports can join as a node and receive data: {}",
            open.join(", ")
        ),
        "give every node the file of `caucus secret create`, and then remove security.open; see docs/operate/security.md",
    ))
}

#[cfg(test)]
mod tests {
    use super::super::finding::Severity;
    use super::super::nodes::NodeMetrics;
    use super::super::samples::Samples;
    use super::*;

    fn node(node: u32, address: &str) -> NodeInfo {
        NodeInfo {
            node,
            client_address: address.to_owned(),
            peer_address: address.to_owned(),
            ..NodeInfo::default()
        }
    }

    #[test]
    fn reports_when_reachable_without_auth() {
        let why = |address, enabled| {
            users(
                &[node(1, address)],
                &Auth {
                    enabled,
                    ..Auth::default()
                },
            )
            .why
        };
        assert!(why("127.0.0.1:7400", false).contains("on this machine"));
        assert!(why("[::1]:7400", false).contains("on this machine"));
        assert!(why("db1.example.org:7400", false).contains("caucus auth enable"));
        assert!(!why("10.0.0.1:7400", true).contains("caucus auth enable"));
    }

    #[test]
    fn a_plaintext_peer_port_outside_loopback_causes_a_warning() {
        let scraped = [(1, 0), (2, 3), (3, 2)].map(|(number, mode)| {
            let mut metrics = NodeMetrics::default();
            metrics.span.now = Samples::read(&format!("{PEER_MODE} {mode}\n"));
            ScrapedNode {
                number,
                metrics: Ok(metrics),
            }
        });
        let nodes = [
            node(1, "127.0.0.1:1"),
            node(2, "b:1"),
            node(3, "10.0.0.3:1"),
        ];
        assert_eq!(peer_ports(&nodes[..1], &scraped), None);
        assert_eq!(
            peer_ports(&nodes[..2], &scraped).unwrap().severity,
            Severity::Ok
        );
        let open = peer_ports(&nodes, &scraped).unwrap();
        assert_eq!(open.severity, Severity::Warning);
        assert!(open.why.ends_with("data: node 3"), "{open:?}");
    }
}
