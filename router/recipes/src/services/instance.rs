//! The stored records of service instances.

use caucus_api::shard::Record;
use serde::{Deserialize, Serialize};

use super::InstanceOptions;
use crate::Written;
use crate::written::decode_with_metadata;

/// The seconds that the leases of a checked instance allow for a failed owner of its check to get a successor.
const CHECKER_FAILOVER_S: u64 = 20;

/// An instance of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Instance {
    /// The host name or IP address.
    pub address: String,
    /// The port.
    pub port: u16,
    /// Tags for filtering.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// The metadata, visible to other clients.
    #[serde(default, skip_serializing_if = "Written::is_null")]
    pub metadata: Written,
    /// The seconds without a heartbeat until the instance is critical.
    pub ttl: u64,
    /// The seconds that the instance may stay critical before it is removed. If unset, an instance is removed when its
    /// TTL expires, or never if it has a check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub critical_after: Option<u64>,
    /// The health check that the nodes run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<InstanceCheck>,
    /// The options, which have their own key.
    #[serde(skip)]
    pub options: InstanceOptions,
}

/// An active health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InstanceCheck {
    /// The basic probe, which the options can replace. [`Instance::probe_target`] returns the probe to run.
    #[serde(flatten)]
    pub probe: Probe,
    /// The interval in seconds.
    pub interval: u64,
    /// The timeout in seconds.
    #[serde(default = "timeout_default")]
    pub timeout: u64,
}

fn timeout_default() -> u64 {
    2
}

/// The kind of probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Probe {
    /// A `GET` of this path at the instance's address: 200 to 299 is passing, 429 is a warning, and anything else is
    /// critical.
    Http(String),
    /// A TCP connection to this port at the instance's address.
    Tcp(u16),
}

/// The status of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The instance is healthy.
    Passing,
    /// The instance is usable but degraded.
    Warning,
    /// The instance must not be used.
    Critical,
}

/// The health of an instance, from its heartbeat or from a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The status.
    pub status: Status,
    /// An explanation of the status.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl Status {
    /// Returns the status as it appears in responses.
    pub fn name(self) -> &'static str {
        match self {
            Status::Passing => "passing",
            Status::Warning => "warning",
            Status::Critical => "critical",
        }
    }
}

impl Instance {
    /// Returns the TTL of the instance's lease in seconds, or `None` if it has no lease and stays until it is removed.
    pub(super) fn lease_s(&self) -> Option<u64> {
        match (self.critical_after, &self.check) {
            (Some(after), _) => Some(self.ttl.saturating_add(after).max(self.health_lease_s())),
            (None, None) => Some(self.ttl),
            (None, Some(_)) => None,
        }
    }

    /// Returns the TTL of the health's lease in seconds. A failed probe removes the health at once, so the lease of a
    /// checked instance detects only the absence of a checker, and must outlast a failover.
    pub(super) fn health_lease_s(&self) -> u64 {
        let Some(check) = &self.check else {
            return self.ttl;
        };
        let period_s = check.interval.saturating_add(check.timeout);
        self.ttl.max(period_s.saturating_add(CHECKER_FAILOVER_S))
    }

    /// Decodes a registration, with default options.
    pub(super) fn read(record: &Record) -> Option<Instance> {
        decode_with_metadata(&record.value)
    }
}

impl Health {
    pub(super) fn read(record: &Record) -> Option<Health> {
        serde_json::from_slice(&record.value).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_of_a_checked_instance_outlast_a_checker_failover() {
        for (ttl, interval, critical_after, expected) in [
            (6, Some(1), None, (22, None)),
            (6, Some(1), Some(1), (22, Some(22))),
            (6, Some(1), Some(60), (22, Some(66))),
            (33, Some(10), Some(0), (33, Some(33))),
            (6, None, Some(1), (6, Some(7))),
        ] {
            let instance = Instance {
                address: "host".to_owned(),
                port: 1,
                tags: Vec::new(),
                metadata: Written::default(),
                ttl,
                critical_after,
                check: interval.map(|interval| InstanceCheck {
                    probe: Probe::Tcp(1),
                    interval,
                    timeout: 1,
                }),
                options: InstanceOptions::default(),
            };
            assert_eq!((instance.health_lease_s(), instance.lease_s()), expected);
        }
    }
}
