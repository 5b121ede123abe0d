//! This node's cache of users and roles.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{Accounts, AccountsDelta, EffectivePermissions};
use caucus_metrics::BackgroundTask;
use caucus_peer::AccountsFloor;
use caucus_sync::{ArcSwapOption, Guard, PublishedU64, RwLock, watch};
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::PlacementError;

/// The delay after a poll that returned nothing new.
const PAUSE: Duration = Duration::from_millis(100);
/// The long-poll timeout. It is shorter than the client's request timeout.
const WAIT: Duration = Duration::from_millis(700);

/// Fetches the changes since a version from the placement leader, as encoded [`AccountsDelta`]. The duration is the long-poll
/// timeout.
pub type AccountsSource =
    Arc<dyn Fn(u64, Duration) -> BoxFuture<'static, Result<Bytes, PlacementError>> + Send + Sync>;

/// The latest users and roles known to this process. Cheap to clone.
///
/// Invariant: no user has any permission before the placement group's first response or a call of
/// [`restore`](Self::restore). From that response on, the version never decreases.
#[derive(Clone)]
pub struct AuthCache {
    shared: Arc<Inner>,
}

struct Inner {
    known: ArcSwapOption<AuthSnapshot>,
    /// The highest version known to exist.
    reported: watch::Sender<u64>,
    source: AccountsSource,
    floor: AccountsFloor,
    /// The highest floor that `known` satisfies: its version, unless a recovery of the placement group has lost later ones.
    enforced: PublishedU64,
    /// Notified after each change of `enforced`.
    advanced: watch::Sender<()>,
    /// The start time of the last successful on-demand refresh. Locked while a refresh is in flight.
    last_refresh: Mutex<Option<Instant>>,
    /// Held while a new version is installed.
    taking: caucus_sync::Mutex<()>,
    /// Notified after each response that changes `known`.
    changed: watch::Sender<()>,
}

/// The users and roles of one version, with lazily computed permissions.
#[derive(Debug, Default)]
pub struct AuthSnapshot {
    accounts: Accounts,
    permissions: RwLock<HashMap<Box<str>, Arc<EffectivePermissions>>>,
    anonymous: OnceLock<Arc<EffectivePermissions>>,
    is_restored: bool,
}

impl AuthSnapshot {
    /// Whether the accounts come from a node's disk, and not from the placement group.
    pub fn is_restored(&self) -> bool {
        self.is_restored
    }

    /// Returns the users and roles.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns the permissions of a client of an anonymous network.
    pub fn anonymous_permissions(&self) -> &Arc<EffectivePermissions> {
        let compute = || Arc::new(self.accounts.anonymous_permissions());
        self.anonymous.get_or_init(compute)
    }

    /// Returns a user's permissions, or `None` if the user does not exist.
    pub fn permissions_of(&self, user: &str) -> Option<Arc<EffectivePermissions>> {
        let known = self.permissions.read().expect("the lock is not poisoned");
        if let Some(permissions) = known.get(user) {
            return Some(permissions.clone());
        }
        drop(known);
        let permissions = Arc::new(self.accounts.permissions_of(user)?);
        let mut known = self.permissions.write().expect("the lock is not poisoned");
        known.insert(user.into(), permissions.clone());
        Some(permissions)
    }
}

impl AuthCache {
    /// Creates a cache that loads from the placement group. The caller must run [`follow`](Self::follow).
    pub fn new(source: AccountsSource) -> AuthCache {
        AuthCache::with_floor(source, AccountsFloor::default())
    }

    /// Like [`new`](Self::new), for a node whose links announce newer versions.
    pub fn with_floor(source: AccountsSource, floor: AccountsFloor) -> AuthCache {
        AuthCache {
            shared: Arc::new(Inner {
                known: ArcSwapOption::empty(),
                reported: watch::Sender::new(0),
                source,
                floor,
                enforced: PublishedU64::default(),
                advanced: watch::Sender::new(()),
                last_refresh: Mutex::new(None),
                taking: caucus_sync::Mutex::default(),
                changed: watch::Sender::new(()),
            }),
        }
    }

    /// Creates a cache for a store that never has users.
    pub fn without_users() -> AuthCache {
        let cache = AuthCache::new(Arc::new(|_, _| {
            Box::pin(async { Ok(Accounts::default().delta(0).encode_to_vec().into()) })
        }));
        cache.shared.known.store(Some(Arc::default()));
        cache
    }

    /// Returns the cached version, or `None` before the placement group's first response.
    pub fn now(&self) -> Guard<Option<Arc<AuthSnapshot>>> {
        self.shared.known.load()
    }

    /// Returns the version that the cache enforces. A later call of [`now`](Self::now) returns accounts that are at least as new.
    #[inline]
    pub fn enforced(&self) -> u64 {
        self.shared.enforced.get()
    }

    /// Whether the node has heard of a version that the cache lacks (router/protocols/revocation.md).
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.shared.floor.get() > self.enforced()
    }

    /// Waits until the cache has the version that the node had heard of at the first poll.
    pub async fn caught_up(&self) {
        let (mut advanced, floor) = (self.shared.advanced.subscribe(), self.shared.floor.get());
        // `self` holds the sender.
        _ = advanced.wait_for(|()| self.enforced() >= floor).await;
    }

    /// Installs the complete accounts of another node if they are newer. Has no effect before the placement group's first response.
    pub fn adopt(&self, delta: AccountsDelta) {
        if delta.has_header() && self.received().is_some() {
            self.take(delta, 0);
        }
    }

    /// Subscribes to the versions that the placement group sends.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.shared.changed.subscribe()
    }

    /// Enforces stored accounts until the placement group's first response, which replaces them completely.
    pub fn restore(&self, accounts: Accounts) {
        let _taking = self.shared.taking.lock();
        if self.received().is_none() {
            let version = accounts.version();
            self.shared.known.store(Some(Arc::new(AuthSnapshot {
                accounts,
                permissions: RwLock::default(),
                anonymous: OnceLock::new(),
                is_restored: true,
            })));
            self.set_enforced(version);
        }
    }

    /// The caller holds `taking`.
    fn set_enforced(&self, version: u64) {
        if version != self.enforced() {
            self.shared.enforced.set(version);
            self.shared.advanced.send_replace(());
        }
    }

    /// Returns the last version that the placement group has sent.
    fn received(&self) -> Option<Arc<AuthSnapshot>> {
        let known = self.shared.known.load_full();
        known.filter(|known| !known.is_restored)
    }

    /// Records that a version exists, so that it is fetched soon.
    pub fn observe(&self, version: u64) {
        self.shared.reported.send_if_modified(|reported| {
            let is_newer = *reported < version;
            *reported = version.max(*reported);
            is_newer
        });
    }

    /// Brings the cache up to date as of this call. Returns `false` if the placement group does not respond in time.
    pub async fn refresh(&self, deadline: Instant) -> bool {
        let called = Instant::now();
        let Ok(mut last_refresh) = timeout_at(deadline, self.shared.last_refresh.lock()).await
        else {
            return false;
        };
        // A concurrent refresh started after this call. Many requests can be denied at once, and they share one
        // refresh.
        if last_refresh.is_some_and(|last_refresh| last_refresh >= called) {
            return true;
        }
        let now = Instant::now();
        let is_answered = timeout_at(deadline, self.fetch_changes(Duration::ZERO)).await;
        let is_answered = is_answered.unwrap_or(false);
        if is_answered {
            *last_refresh = Some(now);
        }
        is_answered
    }

    /// Fetches changes once. Returns `false` if that failed, in which case the cached accounts stay in force.
    async fn fetch_changes(&self, wait: Duration) -> bool {
        let known = self.received();
        let version = known.map_or(0, |known| known.accounts.version());
        // The leader confirms its leadership after this, so a higher floor than its version is one that a recovery has lost.
        let floor = self.shared.floor.get();
        let response = (self.shared.source)(version, wait).await;
        // Decoding from a slice copies the fields. Each bucket could otherwise pin another response.
        match response.map(|encoded| AccountsDelta::decode(&encoded[..])) {
            Ok(Ok(delta)) if delta.has_header() => {
                self.take(delta, floor);
                return true;
            }
            Ok(Ok(_) | Err(_)) => BackgroundTask::Accounts.failed("the response is malformed"),
            Err(error) => BackgroundTask::Accounts.retries(error),
        }
        false
    }

    /// Installs an update if it is newer. An update contains at least all changes since a cached version, and satisfies
    /// `floor` even with a lower version.
    fn take(&self, delta: AccountsDelta, floor: u64) {
        let _taking = self
            .shared
            .taking
            .lock()
            .expect("the mutex is not poisoned");
        let before = self.received();
        let satisfied = before.as_ref().map_or(0, |_| self.enforced());
        let (version, satisfied) = (delta.version(), satisfied.max(floor));
        if before
            .as_ref()
            .is_some_and(|before| before.accounts.version() >= version)
        {
            return self.set_enforced(satisfied);
        }
        let before = before.as_ref().map(|before| &before.accounts);
        let mut accounts = before.cloned().unwrap_or_default();
        accounts.take(delta);
        let may_revoke = before.is_none_or(|before| accounts.may_revoke(before));
        let known = AuthSnapshot {
            accounts,
            permissions: RwLock::default(),
            anonymous: OnceLock::new(),
            is_restored: false,
        };
        self.shared.known.store(Some(Arc::new(known)));
        self.set_enforced(satisfied.max(version));
        if may_revoke {
            self.shared.floor.raise(version);
        }
        self.shared.changed.send_replace(());
    }

    /// Keeps the cache up to date. Never completes.
    pub async fn follow(self) {
        let mut reported = self.shared.reported.subscribe();
        loop {
            let version = |known: &Arc<AuthSnapshot>| known.accounts.version();
            let before = self.received().as_ref().map(version);
            let wait = before.map_or(Duration::ZERO, |_| WAIT);
            // A cluster that never had a user needs no polling: the node is notified of the first version.
            if before == Some(0) && reported.wait_for(|reported| *reported > 0).await.is_err() {
                return;
            }
            let begun = Instant::now();
            let is_answered = self.fetch_changes(wait).await;
            let is_new = is_answered && self.received().as_ref().map(version) != before;
            // Also back off if the long poll returned early without changes.
            if !is_new && begun.elapsed() < wait.max(PAUSE) {
                sleep(PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use caucus_accounts::{Change, NewUser};
    use caucus_sync::Mutex;

    use super::*;

    fn add(accounts: &Mutex<Accounts>, name: &str) -> u64 {
        let mut accounts = accounts.lock().unwrap();
        let user = NewUser {
            name: name.to_owned(),
            password: String::new(),
        };
        accounts.apply(Change::AddUser(user)).unwrap();
        accounts.version()
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_response_replaces_restored_accounts_of_any_version() {
        let (stored, current) = (Mutex::default(), Mutex::default());
        add(&stored, "a");
        add(&stored, "b");
        add(&current, "c");
        let stored = stored.into_inner().unwrap();
        let auth_cache = AuthCache::new(Arc::new(move |since, _wait| {
            let delta = current.lock().unwrap().delta(since).encode_to_vec();
            Box::pin(async move { Ok(delta.into()) })
        }));
        let users = || {
            auth_cache
                .now()
                .as_ref()
                .unwrap()
                .accounts()
                .users()
                .join(" ")
        };
        auth_cache.restore(stored.clone());
        assert_eq!(users(), "a b");
        assert!(auth_cache.refresh(Instant::now() + WAIT).await);
        assert_eq!(users(), "c");
        auth_cache.restore(stored);
        assert_eq!(users(), "c");
    }

    #[tokio::test(start_paused = true)]
    async fn a_confirmed_response_satisfies_a_floor_that_a_recovery_has_lost() {
        let (accounts, floor) = (Mutex::default(), AccountsFloor::default());
        let version = add(&accounts, "a");
        let source: AccountsSource = Arc::new(move |since, _wait| {
            let delta = accounts.lock().unwrap().delta(since).encode_to_vec();
            Box::pin(async move { Ok(delta.into()) })
        });
        let auth_cache = AuthCache::with_floor(source, floor.clone());
        assert!(auth_cache.refresh(Instant::now() + WAIT).await);
        assert_eq!((floor.get(), auth_cache.enforced()), (version, version));
        floor.raise(version + 5);
        assert!(auth_cache.is_behind());
        sleep(PAUSE).await;
        assert!(auth_cache.refresh(Instant::now() + WAIT).await);
        assert!(!auth_cache.is_behind());
    }

    #[test]
    fn only_the_first_response_and_revocations_raise_the_floor() {
        let (accounts, floor) = (Mutex::default(), AccountsFloor::default());
        let source: AccountsSource = Arc::new(|_, _| Box::pin(async { Ok(Bytes::new()) }));
        let auth_cache = AuthCache::with_floor(source, floor.clone());
        for name in ["a", "b"] {
            add(&accounts, name);
            auth_cache.take(accounts.lock().unwrap().delta(0), 0);
        }
        assert_eq!((floor.get(), auth_cache.enforced()), (1, 2));
        let mut accounts = accounts.into_inner().unwrap();
        accounts.apply(Change::DeleteUser("a".to_owned())).unwrap();
        auth_cache.take(accounts.delta(2), 0);
        assert_eq!((floor.get(), auth_cache.enforced()), (3, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_bad_response_neither_replaces_nor_creates_accounts() {
        let stored = Mutex::default();
        add(&stored, "a");
        for response in [
            Ok(Bytes::from_static(b"\xff")),
            Ok(Bytes::new()),
            Err(PlacementError::Invalid("failed to decode".to_owned())),
        ] {
            let auth_cache = AuthCache::new(Arc::new(move |_, _| {
                Box::pin(std::future::ready(response.clone()))
            }));
            assert!(!auth_cache.refresh(Instant::now() + WAIT).await);
            assert!(auth_cache.now().is_none());
            auth_cache.restore(stored.lock().unwrap().clone());
            assert!(!auth_cache.refresh(Instant::now() + WAIT).await);
            assert_eq!(auth_cache.now().as_ref().unwrap().accounts().users(), ["a"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cache_is_empty_until_the_first_response_and_then_follows_updates() {
        let accounts = Arc::new(Mutex::new(Accounts::default()));
        let source = accounts.clone();
        let auth_cache = AuthCache::new(Arc::new(move |since, _wait| {
            let delta = source.lock().unwrap().delta(since).encode_to_vec();
            Box::pin(async move { Ok(delta.into()) })
        }));
        assert!(auth_cache.now().is_none());
        let running = tokio::spawn(auth_cache.clone().follow());
        let until = async |wanted| {
            while auth_cache
                .now()
                .as_ref()
                .map(|known| known.accounts.version())
                != Some(wanted)
            {
                sleep(PAUSE).await;
            }
        };
        let first = add(&accounts, "a");
        until(first).await;
        let second = add(&accounts, "b");
        auth_cache.observe(second);
        until(second).await;
        let known = auth_cache.now().clone().unwrap();
        assert!(known.permissions_of("a").is_some() && known.permissions_of("b").is_some());
        assert!(known.permissions_of("c").is_none());
        running.abort();
    }
}
