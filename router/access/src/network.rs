//! IP networks, as the configuration lists them.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// An IP network in CIDR notation, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    /// Whether the network contains an address. An IPv4-mapped address counts as its IPv4 address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Returns the first address.
    pub fn address(&self) -> IpAddr {
        self.0.addr()
    }

    /// Returns the length of the prefix in bits.
    pub fn prefix_bits(&self) -> u8 {
        self.0.prefix_len()
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Network, String> {
        let invalid = || {
            format!("`{text}` is not a network such as 10.0.0.0/8 or fd00::/8, or an IP address")
        };
        let (address, prefix) = match text.trim().split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text.trim(), None),
        };
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = prefix.map_or(Ok(bits_max), str::parse::<u8>).ok();
        let network = prefix_bits.and_then(|bits| IpNet::new(address, bits).ok());
        let network = network.ok_or_else(invalid)?;
        if address != address.to_canonical() {
            return Err(format!(
                "`{text}` is an IPv4-mapped network; write it in IPv4 notation"
            ));
        }
        match network.network() == address {
            true => Ok(Network(network)),
            false => Err(format!(
                "`{text}` has host bits set; write the first address of the network"
            )),
        }
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Network, String> {
        text.parse()
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Network> for String {
    fn from(network: Network) -> String {
        network.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapped_address_belongs_to_its_ipv4_network() {
        let network: Network = "10.0.0.0/8".parse().unwrap();
        let addresses = ["10.1.2.3", "::ffff:10.1.2.3", "11.0.0.1", "a00::1"];
        let found = addresses.map(|address| network.contains(address.parse().unwrap()));
        assert_eq!(found, [true, true, false, false]);
    }

    #[test]
    fn invalid_networks_are_rejected() {
        for text in [
            "",
            "example.org",
            "10.0.0.0/33",
            "10.0.0.0/",
            "10.0.0.1/8",
            "::/129",
            "::ffff:10.0.0.0/104",
        ] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
