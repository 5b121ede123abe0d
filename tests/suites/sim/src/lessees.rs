//! The lease workload: it grants a lease, attaches keys in several groups, renews the lease, reads the keys, and then
//! revokes the lease or lets it expire.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::TxnOpResponse;
use caucus_api::shard::{Put, TxnDone};
use caucus_api::txn::TxnBuilder;
use caucus_history::history::Type;
use caucus_router::{LeaseError, Reason, Router, Transacted};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::scene::{Scene, deadline, put};

/// The maximum TTL, in seconds.
const TTL_MAX: u64 = 4;
const KEYS: u64 = 3;
/// The maximum number of renewals per lease.
const ROUNDS_MAX: u64 = 6;
const TRUSTING_MAX: u64 = 40;
/// The maximum time for which a client waits for its lease to expire.
const END_WAIT: Duration = Duration::from_secs(15);
const LISTING_PAUSE: Duration = Duration::from_millis(200);

/// Runs the lease workload. If `trusts` is set, the client performs no reads while it holds a lease, so it learns of a
/// new leader only through keepalives. Otherwise it may do so for some leases.
pub(crate) async fn play(scene: Arc<Scene>, router: Router, number: u64, trusts: bool) {
    let mut lessee = Lessee {
        random: fastrand::Rng::with_seed(scene.plan.seed.rotate_left(29) ^ number),
        scene,
        router,
        trusts,
        lease: 0,
        keys: Vec::new(),
    };
    while !lessee.scene.recorder.is_over() {
        lessee.life().await;
        let pause = lessee.random.u64(0..2 * lessee.scene.plan.think_max);
        sleep(Duration::from_millis(pause)).await;
    }
}

/// A client that holds one lease at a time.
struct Lessee {
    scene: Arc<Scene>,
    router: Router,
    random: fastrand::Rng,
    trusts: bool,
    lease: u64,
    keys: Vec<String>,
}

impl Lessee {
    /// Runs one lease from its grant to its end.
    async fn life(&mut self) {
        let number = self.scene.recorder.value();
        self.lease = number + 1;
        let ttl = self.random.u64(2..=TTL_MAX);
        let directories = self.scene.plan.directories;
        let names = self.scene.plan.key_names(number, KEYS as usize);
        let key = |(at, name): (u64, String)| {
            format!("/lease/{}/{number}-{name}", (number + at) % directories)
        };
        self.keys = (0..KEYS).zip(names).map(key).collect();
        let granted = self.grant(ttl).await;
        let attached = granted && self.attach(number).await;
        let trusts = self.trusts || self.scene.plan.has_odd && self.random.bool();
        let rounds = if trusts { TRUSTING_MAX } else { ROUNDS_MAX };
        for _ in 0..self.random.u64(0..rounds) {
            if !trusts {
                self.look().await;
            }
            if !attached || !self.keep_alive().await {
                break;
            }
            // A trusting client renews within a third of the TTL, as real clients do.
            let longest = if trusts { ttl * 333 } else { ttl * 900 };
            sleep(Duration::from_millis(self.random.u64(0..longest))).await;
        }
        // A group recovery may lose the lease, and each planted bug has its own checker.
        if attached && !trusts && !self.scene.plan.recovers_groups() && !caucus_planted::any() {
            self.check_listings().await;
        }
        if self.random.bool() {
            self.revoke().await;
            self.look().await;
        } else {
            self.await_end().await;
        }
    }

    /// Lists the lease and its keys. If the keys still exist afterwards, the listings must have included everything.
    async fn check_listings(&self) {
        let Ok(all) = self.router.leases(deadline()).await else {
            return;
        };
        let mut listed = Vec::new();
        if let Some(lease) = all.iter().find(|it| it.id == self.lease) {
            // The pause lets a move outdate the lookup.
            sleep(LISTING_PAUSE).await;
            let Ok(keys) = self.router.lease_keys(lease, deadline()).await else {
                return;
            };
            listed = keys;
        }
        let has_all =
            (self.keys.iter()).all(|key| listed.iter().any(|it| it[..] == *key.as_bytes()));
        let is_complete = has_all || self.look().await != Some(true);
        assert!(is_complete, "lease {:x} lists only {listed:?}", self.lease);
    }

    /// Waits until the lease's keys are deleted.
    async fn await_end(&mut self) {
        let end = Instant::now() + END_WAIT;
        while Instant::now() < end && !self.scene.recorder.is_over() {
            if self.look().await == Some(false) {
                self.keep_alive().await;
                return;
            }
            sleep(Duration::from_millis(self.random.u64(50..500))).await;
        }
    }

    fn begin(&self, mut what: Value) -> (String, Value) {
        let by = format!("lessee-{}", self.scene.recorder.process());
        what["lease"] = format!("{:016x}", self.lease).into();
        self.scene
            .recorder
            .record_event(Type::Invoke, &by, "lessee", what.clone());
        (by, what)
    }

    /// Records the outcome of a call. Returns true on success, false if the lease was not found, and `None` if the
    /// outcome is unknown.
    fn end(&self, (by, what): (String, Value), done: Result<(), LeaseError>) -> Option<bool> {
        let kind = match done {
            Ok(()) => Type::Ok,
            Err(LeaseError::NotFound) => Type::Fail,
            Err(LeaseError::Store(error)) if error.reason == Reason::LeaseNotFound => Type::Fail,
            Err(LeaseError::Store(_) | LeaseError::Exists) => Type::Info,
        };
        self.scene.recorder.record_event(kind, &by, "lessee", what);
        match kind {
            Type::Ok => Some(true),
            Type::Fail => Some(false),
            Type::Invoke | Type::Info => None,
        }
    }

    async fn grant(&self, ttl: u64) -> bool {
        let begun = self.begin(json!({"do": "grant", "ttl": ttl}));
        let granted = self
            .router
            .grant_to(None, Some(self.lease), ttl, None, deadline())
            .await;
        self.end(begun, granted.map(|_| ())) == Some(true)
    }

    async fn attach(&self, value: u64) -> bool {
        let begun = self.begin(json!({"do": "attach", "keys": self.keys, "value": value}));
        let put = Put {
            lease: self.lease,
            ..put(value)
        };
        let place = |txn: TxnBuilder, key: &String| txn.put(&key.clone().into(), put.clone());
        let txn = self.keys.iter().fold(TxnBuilder::new(), place).build();
        let put = self.router.txn(txn, None, deadline()).await;
        let put = put
            .or_else(Transacted::revision_only)
            .map_err(LeaseError::Store);
        self.end(begun, put.and_then(|put| refused(&put.done))) == Some(true)
    }

    /// Sends a keepalive, and returns whether the lease may still exist.
    async fn keep_alive(&self) -> bool {
        let begun = self.begin(json!({"do": "keepalive"}));
        let renewal = self.router.keep_alive(self.lease, deadline()).await;
        self.end(begun, renewal.map(|_| ())) != Some(false)
    }

    async fn revoke(&self) {
        let begun = self.begin(json!({"do": "revoke"}));
        let revoked = self.router.revoke(self.lease, deadline()).await;
        self.end(begun, revoked.map(drop));
    }

    /// Reads the lease's keys, and returns whether any of them exists.
    async fn look(&self) -> Option<bool> {
        let (by, mut what) = self.begin(json!({"do": "look", "keys": self.keys}));
        let read = |txn: TxnBuilder, key: &String| txn.read(&key.clone().into());
        let txn = self.keys.iter().fold(TxnBuilder::new(), read).build();
        let Ok(response) = self.router.txn(txn, None, deadline()).await else {
            self.scene
                .recorder
                .record_event(Type::Info, &by, "lessee", what);
            return None;
        };
        let seen: Vec<Value> = response
            .done
            .responses
            .iter()
            .map(|a| value(&a.response))
            .collect();
        let is_there = seen.iter().any(|value| !value.is_null());
        what["seen"] = seen.into();
        self.scene
            .recorder
            .record_event(Type::Ok, &by, "lessee", what);
        Some(is_there)
    }
}

/// Converts a transaction that was rejected because of its lease into an error.
fn refused(done: &TxnDone) -> Result<(), LeaseError> {
    match done.problem {
        None => Ok(()),
        Some(_) => Err(LeaseError::NotFound),
    }
}

fn value(response: &Option<TxnOpResponse>) -> Value {
    let Some(TxnOpResponse::Ranged(ranged)) = response else {
        return Value::Null;
    };
    let record = ranged.items.first().and_then(|item| item.record.as_ref());
    let text = record.map(|record| std::str::from_utf8(&record.value).expect("ours"));
    let number = text.map(|text| text.parse::<u64>().expect("a number"));
    Value::from(number)
}
