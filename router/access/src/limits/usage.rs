//! One user's usage of one node. A request reaches it through its identity, and takes only that user's lock.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use caucus_accounts::{ANONYMOUS, UserLimits};
use caucus_activity::users::UserCounters;
use caucus_node_client::AuthCache;
use caucus_router::Error;
use caucus_sync::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::demand::Upkeep;
use super::held::CountedLeases;
use super::limited;
use crate::accessor::AccessorShared;

/// The minimum rate of each reserve, in requests per second.
const RESERVE_RATE_MIN: u32 = 100;
/// The number of bytes that cost a reserve as much as one request.
pub(super) const RESERVE_UNIT_BYTES: u64 = 4096;
/// One user's share of the node's large deletions.
const USER_DELETIONS_MAX: usize = 16;
/// The longest delay that a bucket reports, in seconds.
const DELAY_S_MAX: f64 = 86_400.0;

/// A leaky bucket that holds one second of its rate. It admits any amount while it is not overfull.
#[derive(Debug, Default)]
pub(super) struct LeakyBucket {
    /// The amount per second, or 0 for no limit.
    rate: u64,
    level: f64,
    drained_at: Option<Instant>,
}

impl LeakyBucket {
    fn drain(&mut self) {
        let now = Instant::now();
        let elapsed = now - self.drained_at.replace(now).unwrap_or(now);
        self.level = (self.level - elapsed.as_secs_f64() * self.rate as f64).max(0.0);
    }

    fn set_rate(&mut self, rate: u64) {
        self.drain();
        // A lower limit does not turn past usage into a longer delay.
        if rate < self.rate {
            self.level *= rate as f64 / self.rate as f64;
        }
        self.rate = rate;
    }

    /// Returns the time until the bucket admits more.
    pub(super) fn delay(&mut self) -> Duration {
        if self.level <= self.rate as f64 {
            return Duration::ZERO;
        }
        self.drain();
        Duration::from_secs_f64((self.level / self.rate as f64 - 1.0).clamp(0.0, DELAY_S_MAX))
    }

    pub(super) fn add(&mut self, amount: u64) {
        self.correct(0, amount);
    }

    /// Replaces an amount that was added as an estimate.
    pub(super) fn correct(&mut self, estimate: u64, amount: u64) {
        if self.rate > 0 && estimate != amount {
            self.drain();
            self.level = (self.level + amount as f64 - estimate as f64).max(0.0);
        }
    }
}

/// The state under a user's lock.
#[derive(Debug, Default)]
pub(super) struct UsageState {
    /// The version of the accounts that `limits` comes from.
    version: u64,
    pub(super) limits: UserLimits,
    /// Whether the user has only a share of the node's latches and large deletions. `root` has all of them.
    pub(super) has_shares: bool,
    pub(super) counters: UserCounters,
    pub(super) requests: LeakyBucket,
    pub(super) bytes: LeakyBucket,
    pub(super) scanned: LeakyBucket,
    /// The history that watches replay. It has its own bucket, so the debt of a scan delays no watch.
    pub(super) replayed: LeakyBucket,
    /// The reserve of each [`Upkeep`].
    pub(super) reserves: [LeakyBucket; 4],
    /// The moving averages of the bytes that cheap and expensive steps return.
    pub(super) mean_returned: [u64; 2],
    /// The moving average of the bytes that expensive steps scan.
    pub(super) mean_scanned: u64,
    /// The number of running expensive steps.
    pub(super) expensive: u32,
    /// The length of each [`CostQueue`](super::admission::CostQueue).
    pub(super) waiting: [usize; 2],
    pub(super) waiting_bytes: u64,
    pub(super) latches: usize,
    pub(super) leases: CountedLeases,
}

impl UsageState {
    pub(super) fn set_limits(&mut self, limits: UserLimits) {
        self.limits = limits;
        self.requests.set_rate(limits.requests.into());
        self.bytes.set_rate(limits.bytes_per_s);
        self.scanned.set_rate(limits.scanned_bytes_per_s);
        self.replayed.set_rate(limits.scanned_bytes_per_s);
        for (upkeep, held) in [
            (Upkeep::Keepalive, limits.leases),
            (Upkeep::Release, limits.leases),
            (Upkeep::HolderCheck, limits.leases),
            (Upkeep::WatchRestoration, limits.watches),
        ] {
            let rate = RESERVE_RATE_MIN.max(limits.requests).max(held);
            self.reserves[upkeep as usize].set_rate(rate.into());
        }
    }

    /// Takes one request from a reserve, unless the reserve is used up.
    pub(super) fn take_reserve(&mut self, upkeep: Upkeep) -> bool {
        let reserve = &mut self.reserves[upkeep as usize];
        let has_room = reserve.delay().is_zero();
        reserve.add(has_room.into());
        has_room
    }
}

/// One user's usage.
#[derive(Debug)]
pub(crate) struct UserUsage {
    pub(super) name: Arc<str>,
    state: Mutex<UsageState>,
    /// The head of each cost queue holds its mutex, which is fair.
    pub(super) heads: [tokio::sync::Mutex<()>; 2],
    /// Wakes the heads when a step ends or the limits change.
    pub(super) changed: Notify,
    pub(super) large_deletions: Arc<Semaphore>,
}

impl UserUsage {
    pub(super) fn new(name: Arc<str>) -> Arc<UserUsage> {
        Arc::new(UserUsage {
            name,
            state: Mutex::default(),
            heads: Default::default(),
            changed: Notify::new(),
            large_deletions: Arc::new(Semaphore::new(USER_DELETIONS_MAX)),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, UsageState> {
        self.state.lock().expect("the mutex is not poisoned")
    }

    /// Returns the state with the current limits, which thus also apply to open connections and streams.
    pub(super) fn current(&self, shared: &AccessorShared) -> MutexGuard<'_, UsageState> {
        let mut state = self.state();
        let known = shared.auth_cache.now();
        if let Some(known) = known.as_deref()
            && known.accounts().version() != state.version
        {
            let anonymous = shared.account.anonymous.get();
            let permissions = if anonymous.is_some_and(|usage| std::ptr::eq(&**usage, self)) {
                Some(known.anonymous_permissions().clone())
            } else {
                known.permissions_of(&self.name)
            };
            let is_enforced = shared.policy.is_auth_enabled(known.accounts());
            let permissions = permissions.filter(|granted| is_enforced && !granted.is_root());
            state.version = known.accounts().version();
            state.has_shares = permissions.is_some();
            state.set_limits(permissions.map(|it| it.limits()).unwrap_or_default());
            self.changed.notify_waiters();
        }
        state
    }

    /// Counts a refusal, and returns its error. The Rust client's `is_lasting_limit` matches the text for leases.
    #[cold]
    pub(super) fn refuse(&self, state: &mut UsageState, limit: UserLimit, is_write: bool) -> Error {
        let all = state.limits;
        let (label, max, unit) = match limit {
            UserLimit::Requests => ("requests", u64::from(all.requests), "requests per second"),
            UserLimit::Watches => ("watches", all.watches.into(), "watches"),
            UserLimit::Leases => ("leases", all.leases.into(), "leases"),
            UserLimit::Bytes => ("bytes_per_s", all.bytes_per_s, "bytes per second"),
            UserLimit::Scanned => (
                "scanned_bytes_per_s",
                all.scanned_bytes_per_s,
                "scanned bytes per second",
            ),
            UserLimit::Expensive => (
                "expensive_requests",
                all.expensive_requests.into(),
                "concurrent expensive requests",
            ),
        };
        state.counters.refusals += 1;
        let why = format!(
            "the user `{}` is limited to {max} {unit} per node",
            self.name
        );
        limited(label, is_write, why)
    }
}

/// The limit that refuses a request.
#[derive(Debug, Clone, Copy)]
pub(super) enum UserLimit {
    Requests,
    Watches,
    Leases,
    Bytes,
    Scanned,
    Expensive,
}

/// The usage of all users on this node. Only authentication and reports take its lock.
#[derive(Default)]
pub(crate) struct UsageTracker {
    users: RwLock<HashMap<Arc<str>, Arc<UserUsage>>>,
    anonymous: OnceLock<Arc<UserUsage>>,
}

impl UsageTracker {
    /// Returns the usage that all clients of the anonymous networks share.
    pub(crate) fn anonymous(&self) -> Arc<UserUsage> {
        let create = || UserUsage::new(ANONYMOUS.into());
        self.anonymous.get_or_init(create).clone()
    }

    /// Returns the usage of an authenticated user. The table drops deleted users before it grows.
    pub(crate) fn of(&self, name: &str, cache: &AuthCache) -> Arc<UserUsage> {
        if let Some(usage) = self
            .users
            .read()
            .expect("the lock is not poisoned")
            .get(name)
        {
            return usage.clone();
        }
        let known = cache.now();
        let mut users = self.users.write().expect("the lock is not poisoned");
        if let Some(known) = known.as_deref()
            && users.len() == users.capacity()
        {
            users.retain(|name, it| {
                Arc::strong_count(it) > 1 || known.accounts().user(name).is_some()
            });
        }
        let entry = users.entry(name.into());
        entry
            .or_insert_with_key(|name| UserUsage::new(name.clone()))
            .clone()
    }

    pub(crate) fn counters(&self) -> Vec<(Arc<str>, UserCounters)> {
        let users = self.users.read().expect("the lock is not poisoned");
        // A report has one entry per name.
        let anonymous = self
            .anonymous
            .get()
            .filter(|_| !users.contains_key(ANONYMOUS));
        let counters = users.values().chain(anonymous).map(|usage| {
            let state = usage.state();
            let leases = state.leases.count() as u64;
            (
                usage.name.clone(),
                UserCounters {
                    leases,
                    ..state.counters
                },
            )
        });
        counters.collect()
    }
}
