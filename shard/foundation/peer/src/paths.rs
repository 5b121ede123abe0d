//! Indirect probes and request forwarding: the path to each peer is direct, or through a relay while the direct link is cut
//! (shard/protocols/partial-failures.md).
//!
//! ```text
//!   no response for 0.5 s ─▶ ping ─▶ still none, or no connection ─▶ probe directly ─▶ probe through relays
//!                                                                          │                   │
//!                                                      direct ◀── responds ┴── probe directly ◀┘ ── fails ─▶ relayed
//! ```
//!
//! The path changes only if a relay reaches the peer and a later direct probe does not. A peer that is slow, frozen or
//! restarting therefore keeps its path. A change closes the links of the old path, and their callers retry.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::atomic::{AtomicUsize, Ordering};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, sleep};

use crate::dialer::Probed;
use crate::path_state::Via;
use crate::{Hello, Peer, Peers, Topology};

const TICK: Duration = Duration::from_millis(200);
/// The interval at which a relayed peer is probed directly, in ticks.
const RECHECK_TICKS: u32 = 10;
/// The minimum timeout of a direct probe.
const DIRECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The timeout of a probe through a relay. It exceeds the relay's own connection timeout.
const RELAYED_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of relays that one round probes. The next round continues with others.
const RELAYS_PER_ROUND: usize = 3;
/// The delay between the probes of one round, so that usually only the first is sent.
const RELAY_STAGGER: Duration = Duration::from_millis(100);
/// The time without a frame from another node after which a node probes its own port.
const INBOUND_SILENCE: Duration = Duration::from_millis(600);

impl Peer {
    /// Whether the peer has responded to nothing for about a second, not even to a ping. If so, the call causes a probe,
    /// so the caller need not try the peer to notice its return.
    pub fn is_silent(&self) -> bool {
        let is_silent = self.path.response.is_silent();
        if is_silent {
            self.path.connection.expect();
        }
        is_silent
    }
}

impl Peers {
    /// Enables relays among these nodes. Until the first call, this node sends no message that relays need.
    pub fn set_topology(&self, topology: Topology) {
        let current = self.paths.topology.lock();
        *current.expect("the mutex is not poisoned") = Arc::new(topology);
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        let topology = self.paths.topology.lock();
        topology.expect("the mutex is not poisoned").clone()
    }

    /// Returns the addresses of the nodes that this node reaches only through a relay.
    pub fn relayed(&self) -> Vec<String> {
        let peers = self.used(&self.topology().nodes).into_iter();
        let relayed = peers.filter(|peer| peer.path.via.borrow().is_some());
        relayed.map(|peer| peer.addr().to_owned()).collect()
    }

    /// Returns the time since which no other node can connect to this one, although it connects to them.
    pub fn unreachable_since(&self) -> Option<Instant> {
        *self.unreachable()
    }

    fn unreachable(&self) -> MutexGuard<'_, Option<Instant>> {
        let since = self.paths.unreachable_since.lock();
        since.expect("the mutex is not poisoned")
    }

    /// Records a frame as evidence that the port is open. This node's own frames are no evidence, because they bypass the network.
    pub(crate) fn record_inbound(&self, caller: &Hello) {
        if !caller.is_from(self.fence().member()) {
            self.paths.inbound.clear();
        }
    }

    /// Monitors the paths to all peers and this node's own port. Never completes.
    pub async fn monitor(self: Arc<Self>) {
        tokio::join!(self.monitor_paths(), self.monitor_port());
    }

    async fn monitor_paths(self: &Arc<Self>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in (0..RECHECK_TICKS).cycle() {
            ticks.tick().await;
            for peer in self.used(&self.topology().nodes) {
                let path = &peer.path;
                let is_due = path.tick() || (number == 0 && path.via.borrow().is_some());
                if is_due && !path.is_probing.swap(true, Ordering::Relaxed) {
                    tokio::spawn(self.clone().update_path(peer));
                }
            }
        }
    }

    async fn update_path(self: Arc<Self>, peer: Arc<Peer>) {
        let (path, addr) = (&peer.path, peer.addr());
        let current = path.via.borrow().clone();
        let reached = self.find_path(&peer, current.as_deref()).await;
        if reached.is_some() {
            path.response.clear();
        }
        let found = reached.flatten();
        if found != current {
            match &found {
                Some(relay) => {
                    tracing::warn!(addr, %relay, "the direct link to a peer is cut; connecting through a relay")
                }
                None => tracing::info!(addr, "connecting to a peer directly again"),
            }
            path.via.send_replace(found);
            drop(path.open_links());
        }
        // The next request starts the counts again, so a peer that is no longer needed gets no probes.
        path.response.cancel();
        path.connection.clear();
        sleep(2 * TICK).await;
        path.is_probing.store(false, Ordering::Relaxed);
    }

    /// Returns `None` if no path reaches the peer.
    async fn find_path(&self, peer: &Peer, current: Option<&str>) -> Option<Via> {
        let (dialer, addr, next_relay) = (&self.dialer, peer.addr(), &peer.path.next_relay);
        if dialer.probe(None, addr, DIRECT_TIMEOUT).await == Probed::Reached {
            return Some(None);
        }
        let begun = Instant::now();
        let (probed, relay) = self.probe_through_relays(addr, current, next_relay).await;
        let relay = relay.filter(|_| probed == Probed::Reached)?;
        // A distant peer needs more time, but not more than through a relay.
        let limit = begun.elapsed().clamp(DIRECT_TIMEOUT, RELAYED_TIMEOUT);
        Some((dialer.probe(None, addr, limit).await != Probed::Reached).then_some(relay))
    }

    /// Probes `addr` through a few relays, and returns the best result. The `current` relay gets a head start.
    async fn probe_through_relays(
        &self,
        addr: &str,
        current: Option<&str>,
        next_relay: &AtomicUsize,
    ) -> (Probed, Via) {
        let topology = self.topology();
        let others = topology.relays.iter().map(String::as_str);
        let mut others = Vec::from_iter(others.filter(|it| *it != addr && Some(*it) != current));
        let first = next_relay.fetch_add(RELAYS_PER_ROUND, Ordering::Relaxed);
        let first = first.checked_rem(others.len()).unwrap_or(0);
        others.rotate_left(first);
        let head_start = current.map_or(Duration::ZERO, |_| RELAYED_TIMEOUT / 4);
        let delays = (0..RELAYS_PER_ROUND as u32).map(|turn| head_start + turn * RELAY_STAGGER);
        let current = current.map(|relay| (relay, Duration::ZERO));
        let mut probes = FuturesUnordered::new();
        for (relay, delay) in current.into_iter().chain(others.into_iter().zip(delays)) {
            probes.push(async move {
                sleep(delay).await;
                (
                    self.dialer.probe(Some(relay), addr, RELAYED_TIMEOUT).await,
                    relay,
                )
            });
        }
        let mut best = Probed::NoRelay;
        while let Some((probed, relay)) = probes.next().await {
            if probed == Probed::Reached {
                return (probed, Some(relay.into()));
            }
            best = best.max(probed);
        }
        (best, None)
    }

    /// Probes this node's own port while no other node uses it. A follower receives heartbeats, and sends no probes.
    async fn monitor_port(&self) {
        let (mut heard_at, next_relay) = (Instant::now(), AtomicUsize::new(0));
        loop {
            self.paths.inbound.expect();
            sleep(TICK).await;
            let own = self.topology().own.clone();
            let Some(own) = own.filter(|_| self.paths.inbound.tick() > 0) else {
                (heard_at, *self.unreachable()) = (Instant::now(), None);
                continue;
            };
            if heard_at.elapsed() < INBOUND_SILENCE {
                continue;
            }
            match self.probe_through_relays(&own, None, &next_relay).await.0 {
                Probed::NoTarget if self.paths.inbound.tick() > 0 => {
                    *self.unreachable() = Some(heard_at)
                }
                // Busy relays are no evidence that a closed port has opened.
                Probed::NoRelay if self.unreachable_since().is_some() => {}
                _ => (heard_at, *self.unreachable()) = (Instant::now(), None),
            }
        }
    }
}
