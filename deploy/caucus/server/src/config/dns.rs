//! The section `[dns]`.

use caucus_dns::Options;
use serde::{Deserialize, Serialize};

use super::validate::within;

/// DNS for the service registry. [`Options`] describes the fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Dns {
    domain: String,
    ttl_seconds: u32,
    role: String,
    udp_bytes_max: u16,
    pub(super) connections_max: usize,
    instances_max: usize,
}

impl Dns {
    /// Validates the section. The error names the field.
    pub(crate) fn options(&self) -> Result<Options, String> {
        within("dns.ttl_seconds", self.ttl_seconds, 0, 86_400)?;
        within("dns.udp_bytes_max", self.udp_bytes_max, 512, 65_000)?;
        within("dns.connections_max", self.connections_max, 1, 1 << 20)?;
        within("dns.instances_max", self.instances_max, 1, 100_000_000)?;
        let domain = self.domain.parse();
        Ok(Options {
            domain: domain.map_err(|error| format!("dns.domain: {error}"))?,
            ttl_seconds: self.ttl_seconds,
            role: self.role.clone(),
            udp_bytes_max: self.udp_bytes_max,
            connections_max: self.connections_max,
            instances_max: self.instances_max,
        })
    }
}
