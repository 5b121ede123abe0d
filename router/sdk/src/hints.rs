//! Chooses the endpoint for a key from the hints in earlier responses. This module performs no I/O.
//!
//! ```text
//!   key ── `Caucus-Hint` of a response ──▶ node ID ── `Caucus-Node` of a probe ──▶ endpoint
//! ```
//!
//! A node is matched by its ID, so an endpoint may be spelled differently from the node's advertised address. An endpoint
//! receives hinted requests only after it has responded to a background probe, so an unreachable node delays no request.

mod directories;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use self::directories::HintedDirectories;

/// The minimum time between two probes of an endpoint, and between its failure and its next probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of endpoints beyond the configured ones.
const DISCOVERED_MAX: usize = 256;
const HOST_BYTES_MAX: usize = 255;

/// Decides whether a client may connect to a host and a port.
pub type AddressFilter = Arc<dyn Fn(&str, u16) -> bool + Send + Sync>;

/// The endpoints to which a client follows hints.
#[derive(Clone, Default)]
pub enum HintPolicy {
    /// All requests go to the endpoint in use.
    Off,
    /// Hints lead only to the configured endpoints.
    #[default]
    Configured,
    /// Hints also lead to the advertised addresses that the filter accepts. Such an address receives the client's
    /// credentials. It is reached over TLS if any configured endpoint uses TLS.
    Allow(AddressFilter),
}

impl fmt::Debug for HintPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            HintPolicy::Off => "Off",
            HintPolicy::Configured => "Configured",
            HintPolicy::Allow(_) => "Allow",
        })
    }
}

/// The value of a `Caucus-Hint` header.
#[derive(Debug, PartialEq, Eq)]
struct ParsedHint<'a> {
    node: u32,
    prefix_bytes: usize,
    is_split: bool,
    address: &'a str,
}

impl ParsedHint<'_> {
    fn parse(header: &str) -> Option<ParsedHint<'_>> {
        let members = || header.split(',').map(str::trim);
        let value = |name| members().find_map(|member| member.strip_prefix(name));
        Some(ParsedHint {
            node: value("node=")?.parse().ok()?,
            prefix_bytes: value("prefix=")?.parse().ok()?,
            is_split: members().any(|member| member == "split"),
            address: value("address=").unwrap_or("").trim_matches('"'),
        })
    }

    /// Splits the address. A host with any other character could mean one address to the filter and another in a URL.
    fn host_and_port(&self) -> Option<(&str, u16)> {
        let (host, port) = self.address.rsplit_once(':')?;
        let is_valid = match host.strip_prefix('[') {
            Some(rest) => rest
                .strip_suffix(']')?
                .parse::<std::net::Ipv6Addr>()
                .is_ok(),
            None => {
                let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
                (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_plain)
            }
        };
        is_valid.then_some((host, port.parse().ok()?))
    }
}

#[derive(Debug)]
struct HintTarget {
    base: Arc<str>,
    /// The node that responded to the last probe, unless the endpoint has failed since.
    node: Option<u32>,
    next_probe: Option<Instant>,
    responded: Option<Instant>,
}

impl HintTarget {
    fn new(base: &str) -> HintTarget {
        HintTarget {
            base: base.into(),
            node: None,
            next_probe: None,
            responded: None,
        }
    }

    fn may_probe(&self, now: Instant) -> bool {
        self.next_probe.is_none_or(|next| next <= now)
    }
}

/// The hints that a client has received. [`Client`](crate::Client) uses this type itself; it is public for programs with their own
/// HTTP client. Endpoints are numbered, and the configured ones come first.
#[derive(Debug)]
pub struct Hints {
    policy: HintPolicy,
    directories: HintedDirectories,
    targets: Vec<HintTarget>,
    configured: usize,
}

impl Hints {
    /// The response header that names a better node for a key.
    pub const HINT_HEADER: &str = "caucus-hint";
    /// The response header in which `/healthz` reports the node's ID.
    pub const NODE_HEADER: &str = "caucus-node";
    /// The time after which a hinted request returns to the endpoint in use.
    pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
    /// The timeout of a probe.
    pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

    /// Creates an empty cache for the base URLs of the configured endpoints.
    pub fn new(bases: &[String], policy: HintPolicy) -> Hints {
        Hints {
            policy: match policy {
                HintPolicy::Configured if bases.len() == 1 => HintPolicy::Off,
                policy => policy,
            },
            directories: HintedDirectories::default(),
            targets: bases.iter().map(|base| HintTarget::new(base)).collect(),
            configured: bases.len(),
        }
    }

    /// Returns the hinted endpoint for a key.
    pub fn route(&self, key: &[u8]) -> Option<usize> {
        self.endpoint_of(self.directories.node(key)?)
    }

    fn endpoint_of(&self, node: u32) -> Option<usize> {
        let mut targets = self.targets.iter();
        targets.position(|target| target.node == Some(node))
    }

    pub(crate) fn base(&self, endpoint: usize) -> Arc<str> {
        self.targets[endpoint].base.clone()
    }

    /// Returns the time of an endpoint's last response to a probe or a hinted request.
    pub(crate) fn responded(&mut self, endpoint: usize) -> &mut Option<Instant> {
        &mut self.targets[endpoint].responded
    }

    /// Stores the hint that `endpoint` returned for a key, and ignores an invalid one. Returns the endpoints that the caller
    /// must probe in the background, with `GET /healthz`, and pass to [`identify`](Self::identify).
    #[must_use]
    pub fn learn(&mut self, key: &[u8], header: &str, endpoint: usize, now: Instant) -> Vec<usize> {
        let hint = ParsedHint::parse(header).filter(|_| !matches!(self.policy, HintPolicy::Off));
        let Some(hint) = hint.filter(|hint| (1..=key.len()).contains(&hint.prefix_bytes)) else {
            return Vec::new();
        };
        // No node names itself, so this endpoint is a load balancer.
        if self.targets[endpoint].node == Some(hint.node) {
            self.suspend(endpoint, now);
        }
        self.directories.insert(key, &hint);
        if self.endpoint_of(hint.node).is_some() {
            return Vec::new();
        }
        let mut probes: Vec<usize> = (0..self.configured)
            .chain(self.discover(&hint, now))
            .collect();
        probes.retain(|&endpoint| {
            let target = &mut self.targets[endpoint];
            let is_due = target.may_probe(now);
            if is_due {
                target.next_probe = Some(now + PROBE_INTERVAL);
            }
            is_due
        });
        probes
    }

    /// Returns the endpoint for a hint's address, if the policy allows that address.
    fn discover(&mut self, hint: &ParsedHint<'_>, now: Instant) -> Option<usize> {
        let HintPolicy::Allow(filter) = &self.policy else {
            return None;
        };
        let (host, port) = hint
            .host_and_port()
            .filter(|(host, port)| filter(host, *port))?;
        let mut configured = self.targets[..self.configured].iter();
        let base = match configured.any(|target| target.base.starts_with("https:")) {
            true => format!("https://{host}:{port}"),
            false => format!("http://{host}:{port}"),
        };
        if let Some(known) = self.targets.iter().position(|target| *target.base == base) {
            return Some(known);
        }
        if self.targets.len() < self.configured + DISCOVERED_MAX {
            self.targets.push(HintTarget::new(&base));
            return Some(self.targets.len() - 1);
        }
        // An endpoint that is due for a probe has no probe in flight.
        let unused = (self.configured..self.targets.len())
            .filter(|&at| self.targets[at].may_probe(now))
            .min_by_key(|&at| self.targets[at].responded)?;
        self.targets[unused] = HintTarget::new(&base);
        Some(unused)
    }

    /// Records the result of a probe: the ID of the endpoint's node, or `None` after a failure.
    pub fn identify(&mut self, endpoint: usize, node: Option<u32>) {
        self.targets[endpoint].node = node;
    }

    /// Stops following hints to an endpoint that has failed, until a new hint names its node and a later probe succeeds.
    pub fn suspend(&mut self, endpoint: usize, now: Instant) {
        let target = &mut self.targets[endpoint];
        target.next_probe = Some(now + PROBE_INTERVAL);
        if let Some(node) = target.node.take() {
            self.directories.forget(node);
        }
    }
}

#[cfg(test)]
mod tests;
