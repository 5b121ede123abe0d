//! A read-only view of the locally applied catalog, available on every replica.

use std::sync::{Arc, MutexGuard, OnceLock};

use bytes::Bytes;
use caucus_accounts::Accounts;
use caucus_api::holds::HistoryHolds;
use caucus_peer::AccountsFloor;
use caucus_raft::Position;
use caucus_ring::{ClusterMap, Epoch, Revision};
use caucus_sync::{Mutex, watch};

use crate::catalog::Catalog;
use crate::times::TimeTable;

/// This replica's applied log position, and the oracle's ceiling at that position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedCeiling {
    /// The last applied entry.
    pub at: Position,
    /// The oracle's ceiling after applying all entries up to `at`.
    pub ceiling: Revision,
}

/// The revisions that a followed store has assigned (router/protocols/follower-mode.md).
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Frontier {
    /// The last of them; 0 if the cluster has never followed a store.
    pub(crate) revision: u64,
    /// Whether the cluster still follows the store.
    pub(crate) is_active: bool,
}

/// The read side of a [`CatalogMachine`](crate::CatalogMachine).
#[derive(Debug)]
pub struct CatalogView {
    state: Mutex<State>,
    /// Publishes maps with increasing epochs.
    map: watch::Sender<Option<Arc<ClusterMap>>>,
    /// Publishes accounts with increasing versions.
    accounts: watch::Sender<Arc<Accounts>>,
    /// The node's floor, which covers every applied revocation.
    accounts_floor: OnceLock<AccountsFloor>,
    /// The state machine updates the table in place, because it is too large to copy.
    times: Mutex<TimeTable>,
}

#[derive(Debug)]
struct State {
    catalog: Arc<Catalog>,
    applied: AppliedCeiling,
    frontier: Frontier,
    holds: HistoryHolds,
    /// The encoding of the newest map, cached on first use.
    encoded: Option<(Epoch, Bytes)>,
}

impl CatalogView {
    pub(crate) fn new() -> CatalogView {
        CatalogView {
            state: Mutex::new(State {
                catalog: Arc::default(),
                applied: AppliedCeiling {
                    at: Position { term: 0, index: 0 },
                    ceiling: Revision(0),
                },
                frontier: Frontier::default(),
                holds: HistoryHolds::default(),
                encoded: None,
            }),
            map: watch::channel(None).0,
            accounts: watch::Sender::default(),
            accounts_floor: OnceLock::new(),
            times: Mutex::default(),
        }
    }

    /// Makes every applied revocation raise a floor, so that it precedes all later grants
    /// (router/protocols/revocation.md). Call this before the replica starts.
    pub fn announce_accounts(&self, floor: AccountsFloor) {
        self.accounts_floor.get_or_init(|| floor);
    }

    /// Raises the node's floor to a version of the accounts.
    pub(crate) fn raise_accounts_floor(&self, version: u64) {
        if let Some(floor) = self.accounts_floor.get() {
            floor.raise(version);
        }
    }

    /// Whether the node has heard of newer accounts than the applied ones.
    pub(crate) fn lacks_announced_accounts(&self) -> bool {
        let floor = self.accounts_floor.get();
        floor.is_some_and(|floor| floor.get() > self.accounts().version())
    }

    /// Returns the catalog as of the last change of its epoch, plans or node removals. Its ceiling, accounts and holds may be stale;
    /// [`CatalogView::applied`], [`CatalogView::accounts`] and [`CatalogView::holds`] have the current ones.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.lock().catalog.clone()
    }

    /// Returns the history holds.
    pub fn holds(&self) -> HistoryHolds {
        self.lock().holds.clone()
    }

    /// Returns the users and roles.
    pub fn accounts(&self) -> Arc<Accounts> {
        self.accounts.borrow().clone()
    }

    /// Subscribes to changes of users and roles.
    pub fn watch_accounts(&self) -> watch::Receiver<Arc<Accounts>> {
        self.accounts.subscribe()
    }

    /// Returns the locally applied log position and ceiling.
    pub fn applied(&self) -> AppliedCeiling {
        self.lock().applied
    }

    pub(crate) fn frontier(&self) -> Frontier {
        self.lock().frontier
    }

    /// Returns the cluster map, or `None` before the cluster is initialized.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.map.borrow().clone()
    }

    /// Subscribes to the cluster map, which changes exactly when the catalog's epoch does.
    pub fn watch_map(&self) -> watch::Receiver<Option<Arc<ClusterMap>>> {
        self.map.subscribe()
    }

    /// Locks the time marks of all applied entries.
    pub(crate) fn times(&self) -> MutexGuard<'_, TimeTable> {
        self.times.lock().expect("the mutex is not poisoned")
    }

    /// Returns the encoding of a map. The newest map is encoded once for all requests.
    pub(crate) fn encoded(&self, map: &ClusterMap) -> Bytes {
        let known = self.lock().encoded.clone();
        match known {
            Some((epoch, bytes)) if epoch == map.epoch() => bytes,
            Some(_) | None => {
                let bytes = Bytes::from(map.encode());
                self.lock().encoded = Some((map.epoch(), bytes.clone()));
                bytes
            }
        }
    }

    /// Publishes the state in the engine to readers.
    pub(crate) fn publish(&self, catalog: &Catalog, at: Position) {
        let following = catalog.accounts().following();
        let is_active = following.is_active;
        let revision = match is_active {
            true => catalog.ceiling().0,
            false => following.switched_at,
        };
        let published = {
            let mut state = self.lock();
            state.frontier = Frontier {
                revision,
                is_active,
            };
            state.applied = AppliedCeiling {
                at,
                ceiling: catalog.ceiling(),
            };
            if let Some(holds) = catalog.holds().filter(|holds| **holds != state.holds) {
                state.holds = holds.clone();
            }
            state.catalog.clone()
        };
        // A node that learns of a follower's new phase must find the oracle in that phase.
        self.accounts.send_if_modified(|known| {
            let has_changed = known.version() != catalog.accounts().version();
            if has_changed {
                *known = Arc::new(catalog.accounts().clone());
            }
            has_changed
        });
        let has_new_map = catalog.epoch() > published.epoch();
        // The controller enables the authentication of a new cluster before it creates the groups.
        let has_first_accounts = catalog.groups().next().is_none()
            && catalog.accounts().version() != published.accounts().version();
        let has_new_work = catalog.epoch() == published.epoch()
            && (has_first_accounts || !catalog.has_same_work(&published));
        if !has_new_map && !has_new_work {
            return;
        }
        let map = has_new_map.then(|| catalog.cluster_map());
        // Publish the catalog first, so that a task woken by the map reads a catalog that is at least as new.
        let mut catalog = Arc::new(catalog.clone());
        // Every grant takes this lock, so the previous catalog is freed outside it.
        std::mem::swap(&mut self.lock().catalog, &mut catalog);
        if let Some(map) = map {
            self.map.send_replace(map.map(Arc::new));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}
