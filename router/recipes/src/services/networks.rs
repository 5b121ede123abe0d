//! The networks that health checks may connect to.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

pub use caucus_access::Network;

/// The private and shared address ranges.
const PRIVATE: &str = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 fc00::/7";
/// The ranges that lead to the node's own machine. A connection to the unspecified address does too.
const LOOPBACK: &str = "127.0.0.0/8 ::1 0.0.0.0 ::";
/// The ranges and addresses at which cloud providers serve instance credentials: link-local, and those of Alibaba Cloud, Azure,
/// Oracle Cloud (two), AWS (two), Google Cloud, Akamai and Scaleway.
const METADATA: &str = "169.254.0.0/16 fe80::/10 100.100.100.200 168.63.129.16 192.0.0.192 fd00:c1::a9fe:a9fe \
    fd00:ec2::254 fd00:ec2::23 fd20:ce::254 fd00:a9fe:a9fe::1 fd00:42::42";

/// The ranges that a wider entry of the list does not open.
static PROTECTED: LazyLock<Vec<Network>> =
    LazyLock::new(|| parse(LOOPBACK).chain(parse(METADATA)).collect());

fn parse(list: &str) -> impl Iterator<Item = Network> {
    let networks = list.split_whitespace();
    networks.map(|text| text.parse().expect("the network is valid"))
}

/// Returns the networks of a router whose client port listens at `client`. An empty setting stands for the private ranges, and
/// includes loopback if only the router's own machine can register services through that port.
pub(super) fn allowed(configured: &[Network], client: IpAddr) -> Arc<[Network]> {
    if !configured.is_empty() {
        return configured.into();
    }
    let loopback = parse(LOOPBACK).filter(|_| client.to_canonical().is_loopback());
    parse(PRIVATE).chain(loopback).collect()
}

/// Whether a check may connect to an address. An address in a protected range needs an entry within that range.
fn permit(allowed: &[Network], address: IpAddr) -> Result<(), String> {
    let address = address.to_canonical();
    let matching = allowed.iter().filter(|network| network.contains(address));
    let protected = PROTECTED.iter().find(|range| range.contains(address));
    let why = match (matching.map(Network::prefix_bits).max(), protected) {
        (None, _) => "is outside",
        (Some(bits), Some(range)) if bits < range.prefix_bits() => {
            "is a loopback, link-local or metadata address, and needs its own entry in"
        }
        (Some(_), _) => return Ok(()),
    };
    Err(format!(
        "check refused: {address} {why} services.check_networks"
    ))
}

/// Returns the addresses that a check may connect to, or else the reason for a refusal.
pub(super) fn permitted(
    allowed: &[Network],
    mut sockets: Vec<SocketAddr>,
) -> Result<Vec<SocketAddr>, String> {
    let mut refusal = None;
    sockets.retain(|socket| {
        let verdict = permit(allowed, socket.ip());
        verdict.map_err(|why| refusal = Some(why)).is_ok()
    });
    refusal
        .filter(|_| sockets.is_empty())
        .map_or(Ok(sockets), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_allows_only_private_ranges() {
        let is_allowed = |client: &str, address: &str| {
            let networks = allowed(&[], client.parse().unwrap());
            permit(&networks, address.parse().unwrap()).is_ok()
        };
        for client in ["127.0.0.1", "::1", "10.0.0.1", "0.0.0.0", "::"] {
            for address in [
                "10.1.2.3",
                "172.31.0.1",
                "192.168.0.1",
                "100.64.0.1",
                "fd12::1",
            ] {
                assert!(is_allowed(client, address), "{address} at {client}");
            }
            for address in [
                "192.0.2.1",
                "172.32.0.1",
                "2001:db8::1",
                "::ffff:169.254.7.7",
            ] {
                assert!(!is_allowed(client, address), "{address} at {client}");
            }
            for address in parse(METADATA).map(|range| range.address().to_string()) {
                assert!(!is_allowed(client, &address), "{address} at {client}");
            }
            for address in ["127.0.0.1", "::1", "::ffff:127.0.0.2", "0.0.0.0", "::"] {
                let expected = ["127.0.0.1", "::1"].contains(&client);
                assert_eq!(
                    is_allowed(client, address),
                    expected,
                    "{address} at {client}"
                );
            }
        }
    }

    #[test]
    fn protected_and_unlisted_addresses_are_refused() {
        for (allowed, address, expected) in [
            ("0.0.0.0/0 ::/0", "127.0.0.1", false),
            ("0.0.0.0/0 ::/0", "0.0.0.0", false),
            ("0.0.0.0/0 127.0.0.0/8", "127.0.0.1", true),
            ("100.64.0.0/10", "100.100.100.200", false),
            ("100.100.100.200", "100.100.100.200", true),
            ("0.0.0.0/0 ::/0", "169.254.7.7", false),
            ("0.0.0.0/0 ::/0", "febf::1", false),
            ("0.0.0.0/0 ::/0", "2001:db8::1", true),
            ("169.254.7.0/24", "169.254.7.7", true),
            ("169.254.7.0/24", "169.254.8.7", false),
            ("fe80::/10", "fe80::1", true),
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.0/8", "a00::1", false),
            ("10.0.0.0/8", "0.0.0.0", false),
            ("10.0.0.7", "10.0.0.7", true),
            ("10.0.0.7", "10.0.0.6", false),
        ] {
            let networks = allowed.split_whitespace().map(|text| text.parse().unwrap());
            let networks: Vec<Network> = networks.collect();
            let verdict = permit(&networks, address.parse().unwrap());
            assert_eq!(verdict.is_ok(), expected, "{address} in [{allowed}]");
        }
    }
}
