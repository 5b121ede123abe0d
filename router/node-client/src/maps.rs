//! Follows the latest cluster map by long polling.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::placement::{FollowMap, Map};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_metrics::BackgroundTask;
use caucus_ring::{ClusterMap, Epoch, FormatLevel};
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Backoff, PublishedU64, watch};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::PlacementClient;

/// The long-poll timeout. A replica that lags, or does not yet know of its removal, can hide newer maps for this long.
const POLL: Duration = Duration::from_secs(2);
/// The long-poll timeout while a newer map is known to exist, so that a lagging replica is skipped quickly.
const POLL_WHEN_BEHIND: Duration = Duration::from_millis(200);
/// The delay after a poll that returned nothing new.
const PAUSE: Duration = Duration::from_millis(50);

/// The latest cluster map known to this process. Cheap to clone.
///
/// Invariants: the epoch never decreases, and no map is below [`FormatLevel::FLOOR`].
#[derive(Clone, Default)]
pub struct Maps {
    shared: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    map: watch::Sender<Option<Arc<ClusterMap>>>,
    /// The epoch of `map`, or 0 without a map. Read on the hot path.
    epoch: PublishedU64,
    /// The highest epoch that a caller has requested with `refresh`.
    wanted: AtomicU64,
    wake: Notify,
    /// The last map of the node's previous process.
    stored: Option<Arc<ClusterMap>>,
}

impl Maps {
    /// Starts without a map, and uses `stored` in place of an older one from a replica. The epoch therefore does not decrease
    /// across a restart either.
    pub fn after_restart(stored: Option<Arc<ClusterMap>>) -> Maps {
        let shared = Arc::new(Inner {
            stored,
            ..Inner::default()
        });
        Maps { shared }
    }

    /// Returns the latest map, if any.
    pub fn current(&self) -> Option<Arc<ClusterMap>> {
        self.shared.map.borrow().clone()
    }

    /// Returns the epoch of the latest map, or 0 without a map.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.shared.epoch.get())
    }

    /// Subscribes to map changes. Rapid changes are coalesced.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<ClusterMap>>> {
        self.shared.map.subscribe()
    }

    /// Requests a map of at least this epoch, which is known to exist. Does not wait.
    pub fn refresh(&self, at_least: Epoch) {
        if self.epoch() < at_least {
            self.shared.wanted.fetch_max(at_least.0, Ordering::Relaxed);
            self.shared.wake.notify_one();
        }
    }

    /// Waits for a map of at least this epoch.
    pub async fn reach(&self, at_least: Epoch) {
        let mut maps = self.subscribe();
        let reached =
            |map: &Option<Arc<ClusterMap>>| map.as_ref().is_some_and(|map| map.epoch() >= at_least);
        // Fails only if the sender is dropped, and `self` holds the sender.
        let _ = maps.wait_for(reached).await;
    }

    /// Publishes a map if it is newer than the current one, and has a format level at which this release serves.
    pub fn publish(&self, map: Arc<ClusterMap>) {
        if !map.pending().supports(FormatLevel::FLOOR) {
            return;
        }
        self.shared.map.send_if_modified(|current| {
            let newer = current
                .as_ref()
                .is_none_or(|current| current.epoch() < map.epoch());
            if newer {
                self.shared.epoch.set(map.epoch().0);
                *current = Some(map);
            }
            newer
        });
    }

    /// Polls the placement replicas for maps, and publishes them. Never completes.
    pub async fn follow(self, placement: PlacementClient) {
        let mut turn = 0;
        loop {
            let addrs = placement.addrs();
            let is_updated = match addrs.get(turn % addrs.len().max(1)) {
                Some(addr) => self.poll_replica(&placement, addr).await,
                None => false,
            };
            if is_updated {
                continue;
            }
            // Rotate after a stale map too: the next replica may be ahead of this one.
            turn = turn.wrapping_add(1);
            sleep(Backoff::jitter(PAUSE)).await;
        }
    }

    /// Polls one replica. Returns whether it reported a newer map or a later placement leader.
    async fn poll_replica(&self, placement: &PlacementClient, addr: &str) -> bool {
        let is_behind = self.epoch().0 < self.shared.wanted.load(Ordering::Relaxed);
        let poll = if is_behind { POLL_WHEN_BEHIND } else { POLL };
        let known = placement.leading();
        let request_body = PlacementRequestBody::FollowMap(FollowMap {
            known_epoch: self.epoch().0,
            wait_ms: poll.as_millis() as u32,
            term: known.term + 1,
        });
        // The replica ends the poll by its own clock. After this margin the request counts as lost.
        let limit = poll + Duration::from_secs(2);
        let response = tokio::select! {
            response = placement.call_replica(addr, request_body, limit) => response,
            () = self.shared.wake.notified() => return false,
        };
        match response {
            Ok(PlacementResponseBody::Map(map)) => {
                self.take(placement, addr, &map) || placement.leading().term > known.term
            }
            Ok(_) => {
                BackgroundTask::ClusterMap.failed(format_args!("{addr}: unexpected response"));
                false
            }
            Err(error) => {
                // The next poll uses another replica. The node report fails if none responds.
                tracing::debug!(addr, %error, "failed to fetch the cluster map");
                false
            }
        }
    }

    fn take(&self, placement: &PlacementClient, addr: &str, map: &Map) -> bool {
        if map.map.is_empty() || map.epoch <= self.epoch().0 {
            return false;
        }
        let map = match ClusterMap::decode(&map.map) {
            Ok(map) => Arc::new(map),
            Err(error) => {
                BackgroundTask::ClusterMap.failed(format_args!("{addr}: {error}"));
                return false;
            }
        };
        let stored = self.shared.stored.clone();
        let map = stored.filter(|it| it.epoch() > map.epoch()).unwrap_or(map);
        let replicas = map.placement().replicas.iter();
        let nodes = replicas.filter_map(|replica| map.node(replica.node));
        placement.learn(nodes.map(|node| node.peer_address.as_str()));
        let epoch = map.epoch();
        self.publish(map);
        let is_published = self.epoch() >= epoch;
        if is_published {
            tracing::info!(epoch = epoch.0, "received a new cluster map");
        }
        is_published
    }
}
