//! The options of an instance that have their own key, and the probe that results from them.

use caucus_api::shard::Record;
use serde::{Deserialize, Serialize};

use super::probe::{ProbeProtocol, ProbeTarget, ProbeTls};
use super::{Health, Instance, Probe, Status};

/// The extended options of an instance. The default is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceOptions {
    /// The weight, unless it is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u16>,
    /// The number of consecutive failures that make the instance critical, unless it is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures: Option<u32>,
    /// The number of consecutive successes that make a critical instance healthy, unless it is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub successes: Option<u32>,
    /// The probe, if [`Probe`] cannot express it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe: Option<ExtendedProbe>,
    /// The maintenance, which a later registration inherits unless it is owned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
}

/// A probe over TLS, over gRPC or on another port. The instance's own record has a [`Probe::Tcp`] for the same port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendedProbe {
    /// The request that the probe sends.
    pub protocol: ProbeProtocol,
    /// The port, instead of the instance's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Whether and how the connection uses TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<ProbeTls>,
}

/// A maintenance, during which an instance appears as critical.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// The reason, which may be empty.
    pub reason: String,
    /// Whether it belongs to one registration, and therefore ends with the next one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_owned: bool,
}

impl Maintenance {
    /// Returns the health that hides the reported one.
    pub(super) fn health(&self) -> Health {
        Health {
            status: Status::Critical,
            note: match self.reason.is_empty() {
                true => "maintenance".to_owned(),
                false => format!("maintenance: {}", self.reason),
            },
        }
    }
}

impl InstanceOptions {
    /// Returns the weight.
    pub fn weight(&self) -> u16 {
        self.weight.unwrap_or(1)
    }

    /// Returns the number of consecutive failures that make the instance critical.
    pub fn failures(&self) -> u32 {
        self.failures.unwrap_or(1)
    }

    /// Returns the number of consecutive successes that make a critical instance healthy.
    pub fn successes(&self) -> u32 {
        self.successes.unwrap_or(1)
    }

    /// Returns the maintenance that belongs to the ID. A registration's own maintenance cannot replace it.
    pub(super) fn operator_maintenance(&self) -> Option<Maintenance> {
        self.maintenance.clone().filter(|it| !it.is_owned)
    }

    pub(super) fn is_default(&self) -> bool {
        *self == InstanceOptions::default()
    }

    /// Decodes the options. A malformed record counts as absent, so that it does not remove its instance from discovery.
    pub(super) fn read(record: &Record) -> InstanceOptions {
        serde_json::from_slice(&record.value).unwrap_or_default()
    }
}

impl Instance {
    /// Returns the extended probe, unless release 0.5 has since registered another check and left the options behind.
    pub fn extended_probe(&self) -> Option<&ExtendedProbe> {
        let (check, extended) = (self.check.as_ref()?, self.options.probe.as_ref()?);
        (check.probe == Probe::Tcp(extended.port.unwrap_or(self.port))).then_some(extended)
    }

    /// Returns everything on which the result of a probe depends, or `None` if the instance has no check.
    pub fn probe_target(&self) -> Option<ProbeTarget> {
        let (port, protocol) = match &self.check.as_ref()?.probe {
            Probe::Http(path) => (self.port, ProbeProtocol::Http(path.clone())),
            Probe::Tcp(port) => (*port, ProbeProtocol::Tcp),
        };
        let extended = self.extended_probe();
        Some(ProbeTarget {
            address: self.address.clone(),
            port,
            protocol: extended.map_or(protocol, |it| it.protocol.clone()),
            tls: extended.and_then(|it| it.tls.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"weight":5,"failures":3,"successes":2,"probe":{"protocol":{"grpc":"db"},"port":81,"#,
        r#""tls":{"server_name":"db.example","skip_verify":true}},"#,
        r#""maintenance":{"reason":"disk","is_owned":true}}"#
    );

    fn instance(check: &str) -> Instance {
        let json = format!(r#"{{"address":"a","port":80,"ttl":9,"check":{check}}}"#);
        Instance {
            options: serde_json::from_str(STORED).unwrap(),
            ..serde_json::from_str(&json).unwrap()
        }
    }

    #[test]
    fn options_have_a_stable_format_outside_the_registration() {
        let instance = instance(r#"{"tcp":81,"interval":1}"#);
        assert_eq!(serde_json::to_string(&instance.options).unwrap(), STORED);
        assert_eq!(
            serde_json::to_string(&instance).unwrap(),
            r#"{"address":"a","port":80,"ttl":9,"check":{"tcp":81,"interval":1,"timeout":2}}"#
        );
    }

    #[test]
    fn an_extended_probe_replaces_only_its_own_tcp_probe() {
        for (probe, port, protocol) in [
            (r#""tcp":81"#, 81, ProbeProtocol::Grpc("db".to_owned())),
            (r#""tcp":82"#, 82, ProbeProtocol::Tcp),
            (r#""http":"/""#, 80, ProbeProtocol::Http("/".to_owned())),
        ] {
            let instance = instance(&format!(r#"{{{probe},"interval":1}}"#));
            let target = instance.probe_target().unwrap();
            assert_eq!((target.port, target.protocol), (port, protocol));
            assert_eq!(target.tls.is_some(), port == 81);
        }
    }
}
