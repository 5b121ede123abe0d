//! The owner's requests to the routers: the choice of a prober, and the confirmation of a failure by others.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_access::Accessor;
use caucus_ring::{ClusterMap, Node, NodeId};
use caucus_sync::Mutex;
use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::CheckHost;
use super::executor::{ProbeRequest, ProbeResponse, ProbeSlots, encode_message};
use super::schedule::{seconds, stable_hash};
use super::verdict::{Evidence, is_critical};
use crate::services::probe::Observation;
use crate::services::{Health, Status};

/// The numbers of concurrent rounds of one owner. They are below an executor's, which leaves room for confirmations.
const OWNER_SLOTS: (usize, usize) = (384, 192);
/// The maximum number of nodes that respond in turn in one round.
const RESPONSES_MAX: usize = 4;
/// The maximum number of witnesses, which probe an unreachable instance at the same time as the confirming node.
const WITNESSES_MAX: usize = 3;
/// The time that a witness has beyond the probe's timeout, so that a frozen one does not delay the detection.
const WITNESS_GRACE: Duration = Duration::from_millis(500);
/// The interval and the timeout of pings, and the network's share of the timeout of a request.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A silent node counts as unavailable for confirmations after this time. If the owner itself is cut off, it has lost
/// its leadership by then.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(5);
pub(super) const BUSY: &str = "too many probes are in progress";
const SILENT: &str = "no router responds";

/// A probe that has failed on one node, and succeeded on another.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Contradiction {
    pub(super) failed: NodeId,
    pub(super) succeeded: NodeId,
}

/// The result of a round.
type RoundFinding = (Evidence, Option<Contradiction>);

/// The result of a request to one node.
pub(super) enum ProbeOutcome {
    /// The instance has answered the node's probe.
    Answered(Health),
    /// The node has not reached the instance, for this reason.
    Unreachable(String),
    /// The node could not send the probe, for this reason.
    Inconclusive(String),
    /// The node has no free slot.
    Busy,
    /// The node has not responded since this time.
    Silent(Instant),
}

/// The routers, as one owner sees them.
pub(super) struct Probers {
    host: Arc<dyn CheckHost>,
    pub(super) slots: ProbeSlots,
    /// The nodes that have failed a call, with its time. They receive only pings until they respond.
    silent: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Probers {
    pub(super) fn new(host: Arc<dyn CheckHost>) -> Probers {
        Probers {
            host,
            slots: ProbeSlots::new(OWNER_SLOTS),
            silent: Mutex::default(),
        }
    }

    fn silent(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.silent.lock().expect("the mutex is not poisoned")
    }

    /// Orders the probers of an instance by rendezvous hashing. Only routers probe, because only they must have
    /// `services.check_networks`.
    pub(super) fn ranking(map: &ClusterMap, seed: u64) -> Vec<&Node> {
        let mut nodes = Vec::from_iter(map.nodes().iter().filter(|node| node.roles.router));
        nodes.sort_by_cached_key(|node| stable_hash((seed, node.id.0)));
        nodes
    }

    /// Asks one node for a probe, and updates the request's addresses.
    async fn ask(&self, node: NodeId, request: &mut ProbeRequest) -> ProbeOutcome {
        if let Some(since) = self.silent().get(&node) {
            return ProbeOutcome::Silent(*since);
        }
        // The lookup of a name can take as long as the probe.
        let limit = 2 * seconds(request.timeout_s) + PING_INTERVAL;
        let call = self.host.call(node, encode_message(Some(&*request)), limit);
        let response = call.await.map(|it| serde_json::from_slice(&it));
        match response {
            Some(Ok(Some(ProbeResponse {
                observation,
                addresses,
            }))) => {
                request.addresses = addresses;
                match observation {
                    Observation::Answered(health) => ProbeOutcome::Answered(health),
                    Observation::Unreachable(note) => ProbeOutcome::Unreachable(note),
                    Observation::Inconclusive(reason) => ProbeOutcome::Inconclusive(reason),
                }
            }
            Some(Ok(None)) => ProbeOutcome::Busy,
            None | Some(Err(_)) => {
                ProbeOutcome::Silent(*self.silent().entry(node).or_insert_with(Instant::now))
            }
        }
    }

    /// Asks one node for an optional probe. It needs a free slot of the unresponsive instances, so it delays no healthy one.
    pub(super) async fn ask_if_idle(
        &self,
        node: NodeId,
        mut request: ProbeRequest,
    ) -> ProbeOutcome {
        request.is_unresponsive = true;
        let Ok(_slot) = self.slots.of(&request).try_acquire() else {
            return ProbeOutcome::Busy;
        };
        self.ask(node, &mut request).await
    }

    /// Returns the result of the round if a witness contradicts the node that has `failed`.
    async fn ask_witness(
        &self,
        witness: NodeId,
        failed: NodeId,
        request: ProbeRequest,
    ) -> Option<RoundFinding> {
        let limit = seconds(request.timeout_s) + WITNESS_GRACE;
        match timeout(limit, self.ask_if_idle(witness, request)).await {
            Ok(ProbeOutcome::Answered(health)) if !is_critical(&health) => {
                Some(success(health, witness, Some(failed)))
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// Asks the nodes in order until it has evidence. Unless the instance `is_known_down`, a failure is evidence only if
    /// a second node confirms it, or if none is available. A node of the same zone does not confirm it while another zone
    /// is only busy or briefly silent. Both nodes can be cut off, so the success of a witness overrules them.
    pub(super) async fn examine(
        &self,
        request: &mut ProbeRequest,
        mut nodes: Vec<&Node>,
        is_known_down: bool,
    ) -> RoundFinding {
        let (mut failure, mut obstacle, mut responses) = (None::<(Health, &String)>, None, 0);
        let (mut failed, mut postponing_zones) = (None::<NodeId>, Vec::new());
        let mut witnesses = FuturesUnordered::new();
        while !nodes.is_empty() && responses < RESPONSES_MAX {
            let node = nodes.remove(0);
            let outcome = tokio::select! {
                biased;
                outcome = self.ask(node.id, request) => outcome,
                Some(result) = first_success(&mut witnesses) => return result,
            };
            responses += usize::from(!matches!(outcome, ProbeOutcome::Silent(_)));
            let may_be_cut_off = matches!(outcome, ProbeOutcome::Unreachable(_));
            let health = match outcome {
                ProbeOutcome::Answered(health) => health,
                ProbeOutcome::Unreachable(note) => critical(note),
                ProbeOutcome::Inconclusive(reason) => {
                    (failed, obstacle) = (failed.or(Some(node.id)), Some(reason));
                    continue;
                }
                ProbeOutcome::Busy => {
                    obstacle.get_or_insert_with(|| BUSY.to_owned());
                    postponing_zones.push(&node.zone);
                    continue;
                }
                ProbeOutcome::Silent(since) => {
                    if since.elapsed() < UNAVAILABLE_AFTER {
                        obstacle.get_or_insert_with(|| SILENT.to_owned());
                        postponing_zones.push(&node.zone);
                    }
                    continue;
                }
            };
            if !is_critical(&health) {
                return success(health, node.id, failed);
            }
            let is_confirmed = failure.as_ref().is_some_and(|(_, zone)| {
                *zone != &node.zone || postponing_zones.iter().all(|other| other == zone)
            });
            if is_known_down || is_confirmed {
                let overruled = first_success(&mut witnesses).await;
                return overruled.unwrap_or((Evidence::Found(health), None));
            }
            nodes.sort_by_key(|other| other.zone == node.zone);
            let blamed = *failed.get_or_insert(node.id);
            if may_be_cut_off && failure.is_none() && !request.is_unresponsive {
                for witness in nodes.iter().skip(1).take(WITNESSES_MAX) {
                    witnesses.push(self.ask_witness(witness.id, blamed, request.clone()));
                }
            }
            failure = Some((health, &node.zone));
        }
        (unconfirmed(failure.map(|it| it.0), obstacle), None)
    }

    /// Readmits the silent nodes that respond again, and forgets those that have left the cluster.
    pub(super) async fn ping_silent_nodes(&self, system: &Accessor) {
        loop {
            sleep(PING_INTERVAL).await;
            if let Some(map) = system.map() {
                self.silent().retain(|node, _| map.node(*node).is_some());
            }
            self.ping().await;
        }
    }

    async fn ping(&self) {
        let nodes = Vec::from_iter(self.silent().keys().copied());
        let pings = nodes.into_iter().map(|node| async move {
            let ping = encode_message(None::<&ProbeRequest>);
            if self.host.call(node, ping, PING_INTERVAL).await.is_some() {
                self.silent().remove(&node);
            }
        });
        futures::future::join_all(pings).await;
    }
}

fn critical(note: String) -> Health {
    let status = Status::Critical;
    Health { status, note }
}

fn success(health: Health, succeeded: NodeId, failed: Option<NodeId>) -> RoundFinding {
    let contradiction = failed.map(|failed| Contradiction { failed, succeeded });
    (Evidence::Found(health), contradiction)
}

/// Returns the evidence of a round that has found neither a success nor a confirmed failure.
fn unconfirmed(failure: Option<Health>, obstacle: Option<String>) -> Evidence {
    match (failure, obstacle) {
        (Some(health), None) => Evidence::Found(health),
        (Some(Health { note, .. }), Some(reason)) => {
            Evidence::Lacking(format!("a failure ({note}) is unconfirmed: {reason}"))
        }
        (None, reason) => Evidence::Lacking(reason.unwrap_or_else(|| SILENT.to_owned())),
    }
}

/// Waits until one witness has succeeded, or all have failed.
async fn first_success<F>(witnesses: &mut FuturesUnordered<F>) -> Option<RoundFinding>
where
    F: Future<Output = Option<RoundFinding>>,
{
    while let Some(result) = witnesses.next().await {
        if result.is_some() {
            return result;
        }
    }
    None
}
