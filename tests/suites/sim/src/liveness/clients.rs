//! The clients of the liveness phase. Each repeats one kind of request, and records the times between its successes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::{ClusterMap, GroupId, Revision};
use caucus_router::watch::{WatchSpec, WatchUpdate};
use caucus_router::{LeaseError, Router};
use tokio::time::sleep;

use crate::host::Host;
use crate::scene::{deadline, put};
use crate::wire::{HostId, SimNetwork};

/// The pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(500);
const TTL_S: u64 = 10;
/// The number of directories and lease IDs that are searched for one in each group.
const CANDIDATES: u64 = 256;
/// The lease IDs of the other workloads are below this one.
const FIRST_LEASE: u64 = 1 << 40;

/// A kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Put(GroupId),
    Get(GroupId),
    KeepAlive(GroupId),
    /// A transaction that writes a key in every group.
    Txn,
    /// An ordered watch on the keys of the puts.
    Watch,
}

type ClientName = (HostId, Activity);

/// The successes of one client since the last reset. Times are in ms.
#[derive(Debug, Default)]
struct Successes {
    count: u64,
    last_at: u64,
    longest_gap: u64,
}

/// The successes of all clients.
pub(super) struct Outages {
    wire: SimNetwork,
    clients: Mutex<BTreeMap<ClientName, Successes>>,
    lost_lease: OnceLock<u64>,
    /// The time that writes get in addition to the usual timeout.
    extra_write_time: Duration,
}

impl Outages {
    pub(super) fn new(wire: SimNetwork, extra_write_time: Duration) -> Outages {
        Outages {
            wire,
            clients: Mutex::default(),
            lost_lease: OnceLock::new(),
            extra_write_time,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClientName, Successes>> {
        self.clients.lock().expect("the mutex is not poisoned")
    }

    fn record_success(&self, name: ClientName) {
        let now = self.wire.now();
        let mut clients = self.lock();
        let client = clients.entry(name).or_default();
        client.longest_gap = client.longest_gap.max(now.saturating_sub(client.last_at));
        (client.last_at, client.count) = (now, client.count + 1);
    }

    pub(super) fn reset(&self) {
        let last_at = self.wire.now();
        for client in self.lock().values_mut() {
            *client = Successes {
                last_at,
                ..Successes::default()
            };
        }
    }

    /// Whether every client has had a success since the last reset.
    pub(super) fn have_all_started(&self) -> bool {
        self.lock().values().all(|client| client.count > 0)
    }

    /// Returns the longest outage among the selected activities, including those that continue.
    pub(super) fn longest(&self, counts: impl Fn(&Activity) -> bool) -> Option<(u64, ClientName)> {
        let now = self.wire.now();
        let clients = self.lock();
        let counted = clients.iter().filter(|((_, activity), _)| counts(activity));
        counted
            .map(|(name, it)| (it.longest_gap.max(now.saturating_sub(it.last_at)), *name))
            .max()
    }

    pub(super) fn lost_lease(&self) -> Option<u64> {
        self.lost_lease.get().copied()
    }
}

impl fmt::Display for Outages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clients = self.lock();
        let waiting = clients.iter().filter(|(_, client)| client.count == 0);
        write!(
            f,
            "no success of {:?}",
            Vec::from_iter(waiting.map(|(name, _)| name))
        )
    }
}

/// What a client needs for its requests.
#[derive(Clone)]
struct Requester {
    name: ClientName,
    router: Router,
    outages: Arc<Outages>,
}

/// Starts the clients of a host, if its process is serving.
pub(super) fn start(
    host: &Host,
    id: HostId,
    map: &ClusterMap,
    outages: &Arc<Outages>,
) -> Option<()> {
    let router = host.alive()?.router;
    let client = |activity| {
        outages.lock().insert((id, activity), Successes::default());
        Requester {
            name: (id, activity),
            router: router.clone(),
            outages: outages.clone(),
        }
    };
    // Separate keys keep the locks of a blocked transaction away from the puts.
    let keys = |prefix: &str| -> BTreeMap<GroupId, Bytes> {
        let keys = (0..CANDIDATES).map(|number| Bytes::from(format!("{prefix}{number}/key")));
        keys.map(|key| (map.locate(&key).1, key)).collect()
    };
    let prefix = format!("/live-{id}/");
    for (group, key) in keys(&prefix) {
        host.spawn(client(Activity::Put(group)).write(vec![key.clone()]));
        host.spawn(client(Activity::Get(group)).read(key));
    }
    let spread = keys(&format!("/live-txn-{id}/")).into_values();
    host.spawn(client(Activity::Txn).write(spread.collect()));
    host.spawn(client(Activity::Watch).watch(prefix.into()));
    let leases = (0..CANDIDATES).map(|number| FIRST_LEASE + CANDIDATES * id as u64 + number);
    let leases = leases.map(|lease| (map.owner(map.ring().lease_vnode(lease)), lease));
    for (group, lease) in BTreeMap::from_iter(leases) {
        host.spawn(client(Activity::KeepAlive(group)).renew(lease));
    }
    Some(())
}

impl Requester {
    async fn finish(&self, has_succeeded: bool) {
        if has_succeeded {
            self.outages.record_success(self.name);
        }
        sleep(PAUSE).await;
    }

    async fn write(self, keys: Vec<Bytes>) {
        for value in 0..u64::MAX {
            let txn = keys
                .iter()
                .fold(TxnBuilder::new(), |txn, key| txn.put(key, put(value)));
            let ends = deadline() + self.outages.extra_write_time;
            let done = self.router.txn(txn.build(), None, ends).await;
            self.finish(done.is_ok()).await;
        }
    }

    async fn read(self, key: Bytes) {
        loop {
            let read = self.router.get(key.clone(), false, Revision(0), deadline());
            self.finish(read.await.is_ok()).await;
        }
    }

    async fn renew(self, lease: u64) {
        while let Err(LeaseError::Store(_)) = self
            .router
            .grant_to(None, Some(lease), TTL_S, None, deadline())
            .await
        {
            sleep(PAUSE).await;
        }
        loop {
            let renewed = self.router.keep_alive(lease, deadline()).await;
            if matches!(renewed, Err(LeaseError::NotFound)) {
                self.outages.lost_lease.get_or_init(|| lease);
            }
            self.finish(!matches!(renewed, Err(LeaseError::Store(_))))
                .await;
        }
    }

    async fn watch(self, prefix: Bytes) {
        let span = below(&prefix);
        let spec = WatchSpec {
            start: span.start,
            end: Some(span.end),
            ..WatchSpec::default()
        };
        loop {
            let mut watches = self.router.watches();
            if watches.open(1, &spec, deadline()).await.is_ok() {
                while let WatchUpdate::Events { events, .. } = watches.next().await.update {
                    if !events.is_empty() {
                        self.outages.record_success(self.name);
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }
}
