//! The probes that a router runs for the owners of checks, and their messages.
//!
//! Both messages are JSON. The request `null` is a ping. The response `null` means that no probe has run.

use std::net::IpAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::schedule::seconds;
use crate::metrics::SERVICES_CHECK_SECONDS;
use crate::services::probe::{Observation, ProbeTarget, Prober};
use crate::services::{Network, Status, networks};

/// The numbers of concurrent probes of responsive and of unresponsive instances. Their sockets must fit into the
/// descriptors that the node reserves beside its client connections.
const EXECUTOR_SLOTS: (usize, usize) = (512, 256);

/// A probe that an owner requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ProbeRequest {
    pub(super) target: ProbeTarget,
    pub(super) timeout_s: u64,
    /// The last known addresses of the target's host name, with which a node can probe while its resolver is silent.
    pub(super) addresses: Vec<IpAddr>,
    /// Whether the instance is critical, and is expected to use up the timeout.
    pub(super) is_unresponsive: bool,
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ProbeResponse {
    pub(super) observation: Observation,
    /// The addresses that the probe has used.
    pub(super) addresses: Vec<IpAddr>,
}

/// A bound on concurrent probes. Unresponsive instances have their own slots, so they cannot delay the others.
pub(super) struct ProbeSlots {
    responsive: Semaphore,
    unresponsive: Semaphore,
}

impl ProbeSlots {
    pub(super) fn new((responsive, unresponsive): (usize, usize)) -> ProbeSlots {
        ProbeSlots {
            responsive: Semaphore::new(responsive),
            unresponsive: Semaphore::new(unresponsive),
        }
    }

    pub(super) fn of(&self, request: &ProbeRequest) -> &Semaphore {
        match request.is_unresponsive {
            true => &self.unresponsive,
            false => &self.responsive,
        }
    }
}

/// Runs the probes that the owners of checks request from this router.
pub struct ProbeExecutor {
    prober: Prober,
    slots: ProbeSlots,
}

impl ProbeExecutor {
    /// Probes connect only to the `configured` networks. The default depends on the address of the `client` port.
    pub fn new(configured: &[Network], client: IpAddr) -> ProbeExecutor {
        ProbeExecutor {
            prober: Prober::new(networks::allowed(configured, client)),
            slots: ProbeSlots::new(EXECUTOR_SLOTS),
        }
    }

    /// Serves a request. Without a free slot, the call returns at once, and the owner asks another node.
    pub async fn serve(&self, request: Bytes) -> Bytes {
        // The owner treats a request that this release cannot decode like one that has found no slot.
        let response = match serde_json::from_slice(&request).unwrap_or(None) {
            Some(request) => self.execute(request).await,
            None => None,
        };
        encode_message(response.as_ref())
    }

    async fn execute(&self, request: ProbeRequest) -> Option<ProbeResponse> {
        let _slot = self.slots.of(&request).try_acquire().ok()?;
        let (begun, mut addresses) = (Instant::now(), request.addresses);
        let timeout = seconds(request.timeout_s);
        let probe = self.prober.probe(&request.target, timeout, &mut addresses);
        let observation = probe.await;
        let result = match &observation {
            Observation::Answered(health) => health.status.name(),
            Observation::Unreachable(_) => Status::Critical.name(),
            Observation::Inconclusive(_) => "inconclusive",
        };
        metrics::histogram!(SERVICES_CHECK_SECONDS, "result" => result)
            .record(begun.elapsed().as_secs_f64());
        Some(ProbeResponse {
            observation,
            addresses,
        })
    }
}

pub(super) fn encode_message(message: Option<&impl Serialize>) -> Bytes {
    let encoded = serde_json::to_vec(&message);
    encoded.expect("a message consists of JSON values").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The executor refuses the address, and therefore connects to nothing.
    fn request(is_unresponsive: bool) -> Bytes {
        let target = r#"{"address":"127.0.0.1","port":1,"protocol":{"http":"/"},"tls":null}"#;
        format!(
            r#"{{"target":{target},"timeout_s":2,"addresses":[],"is_unresponsive":{is_unresponsive}}}"#
        )
        .into()
    }

    #[test]
    fn messages_have_a_stable_format() {
        let decoded: ProbeRequest = serde_json::from_slice(&request(true)).unwrap();
        assert_eq!(encode_message(Some(&decoded)), request(true));
        let observations = [
            r#"{"answered":{"status":"passing","note":"HTTP 200"}}"#,
            r#"{"unreachable":"refused"}"#,
            r#"{"inconclusive":"stalled"}"#,
        ];
        for observation in observations {
            let response = format!(r#"{{"observation":{observation},"addresses":["::1"]}}"#);
            let decoded: ProbeResponse = serde_json::from_str(&response).unwrap();
            assert_eq!(encode_message(Some(&decoded)), response);
        }
    }

    #[tokio::test]
    async fn unresponsive_instances_cannot_occupy_the_slots_of_others() {
        let allowed: Network = serde_json::from_str(r#""127.0.0.2/32""#).unwrap();
        let executor = ProbeExecutor::new(&[allowed], [127, 0, 0, 1].into());
        let all = EXECUTOR_SLOTS.1 as u32;
        let _slots = executor.slots.unresponsive.try_acquire_many(all).unwrap();
        for unserved in [request(true), "null".into(), "[".into()] {
            assert_eq!(executor.serve(unserved).await, "null");
        }
        let response = executor.serve(request(false)).await;
        let response: ProbeResponse = serde_json::from_slice(&response).unwrap();
        assert!(matches!(response.observation, Observation::Inconclusive(_)));
    }
}
