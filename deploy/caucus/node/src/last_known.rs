//! The last cluster map and accounts that this node received, kept on disk for a start without a quorum.
//!
//! The stored map is safe to act on for the same reason as the map of a lagging placement replica: tombstones keep
//! removed replicas from starting, and no replica is deleted without its group's confirmation (placement/protocols/membership.md).

use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_accounts::{Accounts, AccountsDelta};
use caucus_engine::{Engine, Error, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_node_client::{AuthCache, Maps};
use caucus_ring::ClusterMap;
use caucus_sync::{Mutex, watch};
use prost::Message;
use tokio::time::{sleep, timeout};

/// The `record` of [`keys::node`] that stores the map. This value is persisted and must never change.
const MAP: u8 = keys::NodeRecordId::Map as u8;
/// The first of the [`Accounts::RECORDS`] records that store the accounts. This value must never change either.
const ACCOUNTS: u8 = keys::NodeRecordId::Accounts as u8;
/// The maximum time by which a slow disk delays the acknowledgement of new accounts.
const DURABLE_WITHIN: Duration = Duration::from_millis(500);
/// The retry delay after a failed write.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The stored map and accounts.
pub(crate) struct LastKnown {
    engine: Arc<dyn Engine>,
    /// A copy of the accounts in the engine.
    accounts: Mutex<Option<Accounts>>,
    /// The version of the accounts that is synced to disk.
    durable: Arc<watch::Sender<u64>>,
    /// The cache that enforces the stored accounts, after a start without a quorum.
    enforcer: OnceLock<AuthCache>,
}

impl LastKnown {
    /// Loads the accounts. Unreadable accounts count as absent, so the node then waits for a quorum.
    pub(crate) fn open(engine: Arc<dyn Engine>) -> Arc<LastKnown> {
        let accounts = read_accounts(engine.as_ref()).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the stored users and roles");
            None
        });
        let version = accounts.as_ref().map_or(0, Accounts::version);
        Arc::new(LastKnown {
            engine,
            accounts: Mutex::new(accounts),
            durable: Arc::new(watch::Sender::new(version)),
            enforcer: OnceLock::new(),
        })
    }

    /// Returns the stored map, if the node also has the accounts that it needs to serve clients.
    pub(crate) fn map(&self) -> Option<Arc<ClusterMap>> {
        self.lock().as_ref()?;
        let report = |error: &dyn std::fmt::Display| {
            BackgroundTask::NodeState.failed(format_args!("stored cluster map: {error}"));
        };
        let stored = self.engine.get(Space::State, &keys::node(MAP));
        let stored = stored.inspect_err(|error| report(error)).ok()??;
        let map = ClusterMap::decode(&stored).inspect_err(|error| report(error));
        map.ok().map(Arc::new)
    }

    /// Makes `cache` enforce the stored accounts until the placement group responds.
    pub(crate) fn enforce_in(&self, cache: &AuthCache) {
        let accounts = self.lock();
        if let Some(accounts) = &*accounts {
            let cache = self.enforcer.get_or_init(|| cache.clone());
            cache.restore(accounts.clone());
        }
    }

    /// Returns the version of the stored accounts.
    pub(crate) fn accounts_version(&self) -> Option<u64> {
        self.lock().as_ref().map(Accounts::version)
    }

    /// Returns the encoded accounts if they are newer than `version`, and no bytes otherwise.
    pub(crate) fn accounts_after(&self, version: u64) -> Bytes {
        let newer = self.lock().clone().filter(|it| it.version() > version);
        newer.map_or_else(Bytes::new, |it| it.delta(0).encode_to_vec().into())
    }

    /// Adopts the result of a peer's [`LastKnown::accounts_after`]. The accounts may have changed while this node was
    /// down.
    pub(crate) fn adopt(&self, encoded: Bytes) {
        let Ok(delta) = AccountsDelta::decode(encoded) else {
            return;
        };
        let mut stored = self.lock();
        if stored
            .as_ref()
            .is_none_or(|it| it.version() >= delta.version())
        {
            return;
        }
        let mut accounts = Accounts::default();
        accounts.take(delta);
        if let Err(error) = self.write_accounts(&accounts, None) {
            BackgroundTask::NodeState.failed(format_args!("users and roles: {error}"));
        }
        if let Some(cache) = self.enforcer.get() {
            cache.restore(accounts.clone());
        }
        *stored = Some(accounts);
    }

    /// Waits briefly until this version of the accounts is on disk, so that a node that acknowledges a change still
    /// enforces it after a crash.
    pub(crate) async fn await_durable(&self, version: u64) {
        let mut durable = self.durable.subscribe();
        _ = timeout(DURABLE_WITHIN, durable.wait_for(|it| *it >= version)).await;
    }

    /// Waits until the stored accounts have an erasure epoch other than 0 and `erased`, and returns it.
    pub(crate) async fn erasure_epoch_after(&self, erased: u64) -> u64 {
        let mut durable = self.durable.subscribe();
        loop {
            let facts = self.lock().as_ref().map(|it| it.following().facts());
            let epoch = facts.map_or(0, |it| it.erasure_epoch());
            if epoch != 0 && epoch != erased {
                return epoch;
            }
            // `self` holds the sender.
            _ = durable.changed().await;
        }
    }

    /// Persists every new map and every version of the accounts. Never completes.
    pub(crate) async fn follow(self: Arc<Self>, maps: Maps, cache: AuthCache) {
        tokio::join!(self.follow_maps(maps), self.follow_accounts(cache));
    }

    async fn follow_maps(&self, maps: Maps) {
        let mut changes = maps.subscribe();
        loop {
            let map = changes.borrow_and_update().clone();
            if let Some(map) = map {
                let mut batch = WriteBatch::new();
                batch.put(Space::State, keys::node(MAP), map.encode());
                if let Err(error) = self.engine.write(batch.essential()) {
                    BackgroundTask::NodeState.failed(format_args!("cluster map: {error}"));
                    sleep(RETRY_AFTER).await;
                    continue;
                }
                // The engine reports a failed sync.
                self.engine.sync(Box::new(drop));
            }
            // `maps` holds the sender.
            _ = changes.changed().await;
        }
    }

    async fn follow_accounts(&self, cache: AuthCache) {
        let mut changes = cache.subscribe();
        // The first write is complete: the stored accounts need not be an ancestor of the placement leader's.
        let mut written = None;
        loop {
            changes.mark_unchanged();
            let known = cache.now().clone().filter(|known| !known.is_restored());
            if let Some(known) = known {
                if let Err(error) = self.store(known.accounts(), written) {
                    BackgroundTask::NodeState.failed(format_args!("users and roles: {error}"));
                    sleep(RETRY_AFTER).await;
                    continue;
                }
                written = Some(known.accounts().version());
            }
            // `cache` holds the sender.
            _ = changes.changed().await;
        }
    }

    fn store(&self, accounts: &Accounts, written: Option<u64>) -> Result<(), Error> {
        let mut stored = self.lock();
        if stored.as_ref() != Some(accounts) {
            let since = written.filter(|_| stored.as_ref().map(Accounts::version) == written);
            self.write_accounts(accounts, since)?;
            *stored = Some(accounts.clone());
        }
        Ok(())
    }

    /// Writes the records that have changed since a version, or replaces all records.
    fn write_accounts(&self, accounts: &Accounts, since: Option<u64>) -> Result<(), Error> {
        let mut batch = WriteBatch::new();
        if since.is_none() {
            for number in 0..Accounts::RECORDS {
                batch.delete(Space::State, keys::node(ACCOUNTS + number));
            }
        }
        for (number, record) in accounts.records(since.unwrap_or(0)) {
            batch.put(Space::State, keys::node(ACCOUNTS + number), record);
        }
        self.engine.write(batch.essential())?;
        let (durable, version) = (self.durable.clone(), accounts.version());
        self.engine.sync(Box::new(move |synced| {
            if synced.is_ok() {
                durable.send_replace(version);
            }
        }));
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Accounts>> {
        self.accounts.lock().expect("the mutex is not poisoned")
    }
}

/// Whether the accounts that a node has stored say that authentication is disabled.
///
/// # Errors
///
/// The engine fails.
pub fn is_authentication_disabled(engine: &dyn Engine) -> Result<bool, Error> {
    match read_accounts(engine) {
        Ok(accounts) => Ok(accounts.is_some_and(|accounts| !accounts.is_on())),
        // The node replaces unreadable accounts with those of the cluster.
        Err(Error::Corruption { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

fn read_accounts(engine: &dyn Engine) -> Result<Option<Accounts>, Error> {
    let mut records = Vec::new();
    for number in 0..Accounts::RECORDS {
        match engine.get(Space::State, &keys::node(ACCOUNTS + number))? {
            Some(record) => records.push((number, record)),
            // The first record says whether authentication is enabled.
            None if number == 0 => return Ok(None),
            None => {}
        }
    }
    let accounts = Accounts::read(records.into_iter());
    accounts.map(Some).map_err(|error| Error::Corruption {
        context: format!("cannot decode the stored users and roles: {error}"),
    })
}
