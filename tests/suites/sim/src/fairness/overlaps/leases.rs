//! Moves must not disturb leases. A home vnode first passes through all groups, while clients attach keys and revoke
//! leases. Small and large leases then end while a throttled move has copied their keys.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::placement::MoveVnodes;
use caucus_api::placement::operate::Operation;
use caucus_api::shard::Write;
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::{ClusterMap, GroupId, Revision, Vnode};
use caucus_router::{LeaseError, Listing, Router};
use tokio::time::{Duration, Instant, sleep};

use super::retention::MOVE_BOUND;
use super::{OverlapResult, OverlapRun, POLL_BOUND, TXN_KEYS, describe, map_of, stores};
use crate::fairness::leases::leased;

/// The directory of the long copy. Its leased keys precede its values, so they are copied first.
const COPIED: &str = "/copied/";
/// The copy of these values takes about as many seconds.
const COPIED_VALUES: usize = 40;
/// The sizes of a large lease, which needs two transactions to end.
const LARGE_LEASE_KEYS: std::ops::Range<usize> = 1001..1300;
const LONG_TTL_S: u64 = 3600;
/// A lease with this TTL expires after the copy of its keys, and long before the end of the move.
const SHORT_TTL_S: u64 = 25;
/// The time within which an expired lease must lose its keys, in ms.
const EXPIRY_BOUND: u64 = 5000;
const CLIENTS_PER_HOST: u64 = 2;

/// The results of the clients that use a moving home.
#[derive(Default)]
struct ClientResults {
    is_stopped: bool,
    revocations: u64,
    failure: Option<String>,
}

impl OverlapRun {
    pub(super) fn move_leases(&mut self) -> OverlapResult {
        self.move_home_under_clients()?;
        self.end_leases_during_copy()?;
        self.world.faults.insert("leases-during-moves", 1);
        self.world.wait(POLL_BOUND, |_| false);
        Ok(())
    }

    /// Each destination has had no move yet, and stores keys of the arriving leases.
    fn move_home_under_clients(&mut self) -> OverlapResult {
        let map = self.map()?;
        let home = Vnode(self.random.u32(..map.ring().vnodes()) as u16);
        let candidates = (0..256).map(|number| Bytes::from(format!("/attached/{number}/key")));
        let candidates = Vec::from_iter(candidates.filter(|key| map.vnode(key) != home));
        let in_group = |group: GroupId| candidates.iter().find(|key| map.locate(key).1 == group);
        let keys = Vec::from_iter(
            map.groups()
                .iter()
                .filter_map(|it| in_group(it.id).cloned()),
        );
        let (results, mut number) = (Arc::<Mutex<ClientResults>>::default(), 0);
        for host in &self.world.hosts {
            for _ in 0..CLIENTS_PER_HOST {
                number += 1;
                let router = host.alive().ok_or("a host has stopped")?.router;
                let (lease, random) = (lease_in(&map, home, number), self.random.fork());
                host.spawn(use_leases(
                    router,
                    lease,
                    keys.clone(),
                    random,
                    results.clone(),
                ));
            }
        }
        let mut targets = Vec::from_iter(map.groups().iter().map(|group| group.id));
        targets.retain(|group| *group != map.owner(home));
        self.random.shuffle(&mut targets);
        for to in targets {
            self.world.wait(self.random.u64(200..1000), |_| false);
            let vnodes = vec![u32::from(home.0)];
            self.operate(Operation::MoveVnodes(MoveVnodes { vnodes, to: to.0 }))?;
            self.until_map("the move of a home", |map| {
                map.owner(home) == to && map.pending().moves.is_empty()
            })?;
        }
        results
            .lock()
            .expect("the mutex is not poisoned")
            .is_stopped = true;
        self.until("the clients' work", |_| Arc::strong_count(&results) == 1)?;
        let results = results.lock().expect("the mutex is not poisoned");
        match &results.failure {
            Some(why) => Err(why.clone()),
            None if results.revocations == 0 => Err("no client has revoked a lease".to_owned()),
            None => Ok(()),
        }
    }

    /// The leases must end before the move does, and the move must keep the keys of the remaining lease.
    fn end_leases_during_copy(&mut self) -> OverlapResult {
        self.write_values(&format!("{COPIED}value-"), COPIED_VALUES)?;
        let map = self.map()?;
        let (vnode, from) = map.locate(format!("{COPIED}key").as_bytes());
        let others = Vec::from_iter(map.groups().iter().filter(|it| it.id != from));
        let to = self.random.choice(others).ok_or("no other group")?.id;
        // Most homes are in the destination, which stores both the lease and the copies of its keys.
        let [small, large, expiring, kept] = [100, 101, 102, 103].map(|number| {
            let is_anywhere = self.random.u8(..4) == 0;
            let homes = map
                .ring()
                .iter()
                .filter(|it| is_anywhere || map.owner(*it) == to);
            let home = self.random.choice(Vec::from_iter(homes));
            lease_in(&map, home.unwrap_or(vnode), number)
        });
        let sizes = [(); 2].map(|()| self.random.usize(LARGE_LEASE_KEYS));
        self.grant_with_keys(small, LONG_TTL_S, "a", 1)?;
        self.grant_with_keys(large, LONG_TTL_S, "b", sizes[0])?;
        let expiry = self.world.now + 1000 * SHORT_TTL_S;
        self.grant_with_keys(expiring, SHORT_TTL_S, "c", sizes[1])?;
        self.grant_with_keys(kept, LONG_TTL_S, "d", 1)?;
        let vnodes = vec![u32::from(vnode.0)];
        self.operate(Operation::MoveVnodes(MoveVnodes { vnodes, to: to.0 }))?;
        let last = leased_key("d", 0);
        self.until("the copy of the leased keys", |world| {
            let serving = world.hosts.iter().filter_map(|it| it.alive());
            let mut replicas = serving.flat_map(|it| it.replicas.groups());
            replicas.any(|it| it.id() == to.0 && stores(&it, vnode.0, &last))
        })?;
        for lease in [small, large] {
            let router = self.router()?;
            let revoked = self.call(async move { router.revoke(lease, deadline(&router)).await });
            revoked.map_err(|why| format!("a revocation during a copy failed: {why}"))?;
        }
        self.world.wait(
            (expiry + EXPIRY_BOUND).saturating_sub(self.world.now),
            |_| false,
        );
        self.require_only_key(&last, kept)?;
        // The IDs are free again.
        for lease in [small, large, expiring] {
            self.grant_with_keys(lease, LONG_TTL_S, "e", 0)?;
        }
        if self.map()?.owner(vnode) == to {
            return Err("a throttled move ended before its leases".to_owned());
        }
        let has_moved =
            |map: Arc<ClusterMap>| map.owner(vnode) == to && map.pending().moves.is_empty();
        if !self.world.wait(MOVE_BOUND, |world| {
            world
                .hosts
                .iter()
                .all(|it| map_of(it).is_some_and(has_moved))
        }) {
            return Err("a throttled move of leased keys is incomplete".to_owned());
        }
        self.require_only_key(&last, kept)
    }

    fn grant_with_keys(
        &mut self,
        lease: u64,
        ttl_s: u64,
        name: &str,
        count: usize,
    ) -> OverlapResult {
        let router = self.router()?;
        let granted = self.call(async move {
            router
                .grant_to(None, Some(lease), ttl_s, None, deadline(&router))
                .await
        });
        granted.map_err(|why| format!("the grant of lease {lease} failed: {why}"))?;
        let keys = Vec::from_iter((0..count).map(|number| leased_key(name, number)));
        for some in keys.chunks(TXN_KEYS) {
            let attach = |txn: TxnBuilder, key| txn.put(key, leased(lease));
            self.write(some.iter().fold(TxnBuilder::new(), attach))?;
        }
        Ok(())
    }

    /// Requires that one leased key remains in the copied directory, and that its lease lists it.
    fn require_only_key(&mut self, key: &Bytes, lease: u64) -> OverlapResult {
        let (router, span) = (self.router()?, below(&format!("{COPIED}leased-").into()));
        let listing = Listing {
            start: span.start,
            end: span.end,
            limit: 2,
            ..Listing::default()
        };
        let found = self.call(async move {
            let page = router
                .list(&listing, Revision(0), deadline(&router))
                .await?;
            let status = router.lease(lease, deadline(&router)).await?;
            let attached = router.lease_keys(&status, deadline(&router)).await?;
            let stored = Vec::from_iter(page.items.into_iter().map(|item| item.key));
            Ok::<_, LeaseError>([stored, attached])
        })?;
        match found.iter().all(|keys| keys == std::slice::from_ref(key)) {
            true => Ok(()),
            false => Err(format!("the stored and the attached keys are {found:?}")),
        }
    }
}

/// Grants a lease, attaches keys and revokes the lease, again and again. No request may fail.
async fn use_leases(
    router: Router,
    lease: u64,
    keys: Vec<Bytes>,
    mut random: fastrand::Rng,
    results: Arc<Mutex<ClientResults>>,
) {
    loop {
        let result = use_lease(&router, lease, &keys, &mut random).await;
        let mut results = results.lock().expect("the mutex is not poisoned");
        match result {
            Ok(()) => results.revocations += 1,
            Err(why) => _ = results.failure.get_or_insert(why),
        }
        if results.is_stopped || results.failure.is_some() {
            return;
        }
    }
}

async fn use_lease(
    router: &Router,
    lease: u64,
    keys: &[Bytes],
    random: &mut fastrand::Rng,
) -> OverlapResult {
    let failure = |what: &str, why: String| format!("{what} failed while its lease moved: {why}");
    let granted = router
        .grant_to(None, Some(lease), LONG_TTL_S, None, deadline(router))
        .await;
    granted.map_err(|why| failure("a grant", describe(why)))?;
    for _ in 0..random.u8(1..6) {
        let key = &keys[random.usize(..keys.len())];
        let write = Write {
            key: [&key[..], lease.to_string().as_bytes()].concat().into(),
            action: Some(WriteAction::Put(leased(lease))),
            ..Write::default()
        };
        let written = router.write(write, None, deadline(router)).await;
        written.map_err(|why| failure("a put", describe(why)))?;
        sleep(Duration::from_millis(random.u64(..20))).await;
    }
    let revoked = router.revoke(lease, deadline(router)).await;
    revoked
        .map(drop)
        .map_err(|why| failure("a revocation", describe(why)))
}

fn deadline(router: &Router) -> Instant {
    Instant::now() + router.options().timeout
}

/// Returns a lease ID with the given home. Each positive number yields a different ID.
fn lease_in(map: &ClusterMap, home: Vnode, number: u64) -> u64 {
    number * u64::from(map.ring().vnodes()) + u64::from(home.0)
}

fn leased_key(name: &str, number: usize) -> Bytes {
    Bytes::from(format!("{COPIED}leased-{name}{number:04}"))
}
