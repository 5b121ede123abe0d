//! Registration, heartbeats and deregistration of instances.

use bytes::Bytes;
use caucus_access::{AuthAction, Frontend, Upkeep};
use caucus_api::shard::Record;
use caucus_api::txn::TxnBuilder;
use caucus_ring::{FormatLevel, Revision};
use caucus_router::{Completion, LeaseError, Outcome};
use futures::future::{BoxFuture, FutureExt as _};
use tokio::time::Instant;

use super::{Error, Health, Instance, InstanceCheck, KIND, Status, index, instance_key};
use crate::stored::encode;
use crate::{after_write, key_in};

/// The keys of an instance.
struct InstanceKeys {
    instance: Bytes,
    /// Its latch orders all updates of the instance, because a heartbeat needs no permission to write `instance`.
    health: Bytes,
    why: Bytes,
}

impl InstanceKeys {
    fn of(service: &str, id: &str) -> InstanceKeys {
        InstanceKeys {
            instance: instance_key(service, id),
            health: key_in(KIND, service, &["h/", id]),
            why: key_in(KIND, service, &["w/", id]),
        }
    }
}

/// The current records of an instance.
struct InstanceRecords {
    instance: Option<Record>,
    health: Option<Record>,
    /// The reason that the instance is critical.
    why: Option<Record>,
}

impl InstanceRecords {
    fn created(&self) -> u64 {
        self.instance.as_ref().map_or(0, |found| found.mod_revision)
    }

    fn has_check(&self) -> bool {
        let instance = self.instance.as_ref().and_then(Instance::read);
        instance.is_some_and(|instance| instance.check.is_some())
    }

    /// Returns the leases of the instance and of its health, where present.
    fn leases(&self) -> Vec<u64> {
        let leases = [&self.instance, &self.health].into_iter().flatten();
        let leases = leases.map(|record| record.lease);
        leases.filter(|lease| *lease != 0).collect()
    }
}

async fn find(
    frontend: &Frontend,
    keys: &InstanceKeys,
    deadline: Instant,
) -> Result<InstanceRecords, caucus_router::Error> {
    let steps = TxnBuilder::new().read(&keys.instance);
    let steps = steps.read(&keys.health).read(&keys.why);
    let mut done = frontend.execute(steps, None, deadline).await?;
    Ok(InstanceRecords {
        instance: done.record(0),
        health: done.record(1),
        why: done.record(2),
    })
}

/// Registers or replaces an instance. `health` applies until the first heartbeat or check. Returns `None` if the
/// instance's existence differs from `must_exist`.
pub async fn register(
    frontend: &Frontend,
    service: &str,
    id: &str,
    instance: &Instance,
    health: &Health,
    must_exist: Option<bool>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let keys = InstanceKeys::of(service, id);
    let mut update = frontend.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let found = find(update.reader(), &keys, deadline).await?;
        if must_exist == Some(found.instance.is_none()) {
            return Ok(None);
        }
        if !update.may_write().await {
            continue;
        }
        let is_healthy = health.status != Status::Critical;
        let ttls = [
            instance.lease_s(),
            is_healthy.then_some(instance.health_lease_s()),
        ];
        let (grants, [lease, alive]) = draw_leases(frontend, &keys, ttls, deadline).await?;
        let write = |steps: TxnBuilder| {
            let steps = steps.if_changed(&keys.instance, found.created());
            let steps = steps.put(&keys.instance, encode(instance, lease));
            let (old, new, lease) = match is_healthy {
                true => (&keys.why, &keys.health, alive),
                false => (&keys.health, &keys.why, lease),
            };
            steps.remove(old).put(new, encode(health, lease))
        };
        let writer = frontend.clone();
        let storing = if instance.check.is_some() || found.has_check() {
            let entry = index::update(service, id, instance.check.as_ref().map(|_| lease));
            let steps = [grants, write(TxnBuilder::new()), entry];
            async move { store_with_index(&writer, steps, [lease, alive], deadline).await }.boxed()
        } else {
            let steps = write(grants);
            let storing = async move {
                let done = writer.execute(steps, None, deadline).await?;
                Ok::<_, Error>((done.held && done.problem.is_none()).then_some(done.store))
            };
            storing.boxed()
        };
        let stored = write_and_revoke(frontend, storing, found.leases(), deadline).await?;
        if stored.is_some() {
            return Ok(stored);
        }
    }
    Err(Error::Contended)
}

/// Runs one attempt to write an instance, and revokes the old leases unless the attempt returns `None`. A cancelled
/// request makes no further attempt, which could overwrite a later request.
fn write_and_revoke(
    frontend: &Frontend,
    attempt: BoxFuture<'static, Result<Option<Revision>, Error>>,
    old_leases: Vec<u64>,
    deadline: Instant,
) -> Completion<Result<Option<Revision>, Error>> {
    let frontend = frontend.clone();
    Completion::new(async move {
        let written = attempt.await?;
        if written.is_some() {
            for lease in old_leases {
                frontend.revoke_released(lease, deadline).await?;
            }
        }
        Ok::<_, Error>(written)
    })
}

/// Chooses the leases of an instance and of its health, or 0 without a TTL. Returns their grants and their ids.
async fn draw_leases(
    frontend: &Frontend,
    keys: &InstanceKeys,
    ttls: [Option<u64>; 2],
    deadline: Instant,
) -> Result<(TxnBuilder, [u64; 2]), Error> {
    let (system, mut grants, mut ids) = (frontend.as_system(), TxnBuilder::new(), [0; 2]);
    for (at, key) in [&keys.instance, &keys.health].into_iter().enumerate() {
        if let Some(ttl_s) = ttls[at] {
            ids[at] = system.draw_for_key(key, None, deadline).await?;
            grants = grants.grant(ids[at], ttl_s);
        }
    }
    Ok((grants, ids))
}

/// Writes an instance and its index entry in one transaction. Returns `None` after a conflict. A cross-group transaction
/// cannot grant leases, so the grants come first. After a crash, these leases expire without keys.
async fn store_with_index(
    frontend: &Frontend,
    [grants, steps, entry]: [TxnBuilder; 3],
    leases: [u64; 2],
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    if leases != [0; 2] {
        let txn = steps.clone().build();
        frontend.allow(AuthAction::Txn(&txn), deadline).await?;
        let granted = frontend.execute(grants, None, deadline).await?;
        if granted.problem.is_some() {
            return Ok(None);
        }
    }
    // Below level 13, a group that has moved a vnode refuses the leased puts of another participant. The entry then
    // follows the instance, and the reconciliation of the index covers a crash between the two.
    let (entry, later) = match frontend.supports(FormatLevel::Release0_5) {
        true => (entry, None),
        false => (TxnBuilder::new(), Some(entry)),
    };
    let refused = match frontend.execute_with_index(steps, entry, deadline).await {
        Ok(done) if done.held && done.problem.is_none() => {
            if let Some(entry) = later {
                let system = frontend.as_system().exempt_from_quotas();
                let indexed = system.execute(entry, None, deadline).await;
                indexed.map_err(after_write)?;
            }
            return Ok(Some(done.store));
        }
        Ok(_) => Ok(None),
        Err(error) if error.outcome == Outcome::NotApplied => Err(error.into()),
        Err(error) => return Err(error.into()),
    };
    for lease in leases {
        if lease != 0 {
            // If this fails, the lease expires.
            _ = frontend.revoke_released(lease, deadline).await;
        }
    }
    refused
}

/// Records a heartbeat with the instance's health.
pub async fn heartbeat(
    frontend: &Frontend,
    service: &str,
    id: &str,
    health: &Health,
    deadline: Instant,
) -> Result<Revision, Error> {
    let frontend = &frontend.for_upkeep(Upkeep::Keepalive);
    record_health(frontend, service, id, health, None, deadline).await
}

/// Returns what a probe's result depends on. Frequent updates of the other fields must not discard every result.
fn probe_target(record: &Record) -> Option<(u64, String, u16, InstanceCheck)> {
    let found = Instance::read(record)?;
    Some((
        record.create_revision,
        found.address,
        found.port,
        found.check?,
    ))
}

/// Records an instance's health. The result of a check applies only to the registration that was `probed`.
pub(super) async fn record_health(
    frontend: &Frontend,
    service: &str,
    id: &str,
    health: &Health,
    probed: Option<&Record>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let frontend = &frontend.exempt_from_quotas();
    let keys = InstanceKeys::of(service, id);
    let mut update = frontend.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let found = find(update.reader(), &keys, deadline).await?;
        let record = found.instance.as_ref().ok_or(Error::NotFound)?;
        if probed.is_some_and(|it| probe_target(it) != probe_target(record)) {
            return Err(Error::NotFound);
        }
        let instance = Instance::read(record).ok_or(Error::NotFound)?;
        let known = found.health.as_ref().or(found.why.as_ref());
        if known.and_then(Health::read).as_ref() == Some(health) {
            if health.status == Status::Critical {
                return Ok(frontend.highest());
            }
            let alive = frontend.keep_all_alive(found.leases(), deadline).await?;
            if alive.iter().all(|(_, ttl)| ttl.is_some()) {
                return Ok(frontend.highest());
            }
            continue;
        }
        if !update.may_write().await {
            continue;
        }
        let mut steps = TxnBuilder::new().if_changed(&keys.instance, record.mod_revision);
        match (health.status, &found.health) {
            (Status::Critical, alive) => {
                // The instance's lease is not renewed, so it expires relative to the last healthy heartbeat.
                if let Some(alive) = alive {
                    steps = steps.remove(&keys.health).drop(alive.lease);
                }
                steps = steps.put(&keys.why, encode(health, record.lease));
            }
            (Status::Passing | Status::Warning, Some(alive)) => {
                steps = steps.put(&keys.health, encode(health, alive.lease));
            }
            (Status::Passing | Status::Warning, None) => {
                let alive = frontend.draw_for_key(&keys.health, None, deadline).await?;
                steps = steps
                    .remove(&keys.why)
                    .grant(alive, instance.health_lease_s());
                steps = steps.put(&keys.health, encode(health, alive));
            }
        }
        let done = frontend.execute(steps, None, deadline).await?;
        if done.held && done.problem.is_none() {
            if health.status != Status::Critical {
                let renewed = frontend.keep_all_alive(found.leases(), deadline).await;
                renewed.map_err(|error| match error {
                    LeaseError::Store(error) => LeaseError::Store(after_write(error)),
                    LeaseError::NotFound | LeaseError::Exists => error,
                })?;
            }
            return Ok(done.store);
        }
    }
    Err(Error::Contended)
}

/// Removes an instance.
pub async fn deregister(
    frontend: &Frontend,
    service: &str,
    id: &str,
    deadline: Instant,
) -> Result<Revision, Error> {
    let frontend = &frontend.for_upkeep(Upkeep::Release);
    let keys = InstanceKeys::of(service, id);
    let mut update = frontend.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let found = find(update.reader(), &keys, deadline).await?;
        if !update.may_write().await {
            continue;
        }
        let steps = TxnBuilder::new()
            .if_changed(&keys.instance, found.created())
            .remove(&keys.instance)
            .remove(&keys.health)
            .remove(&keys.why);
        let entry = match found.has_check() {
            true => index::update(service, id, None),
            false => TxnBuilder::new(),
        };
        let writer = frontend.clone();
        let removing = async move {
            let done = writer.execute_with_index(steps, entry, deadline).await?;
            Ok::<_, Error>(done.held.then_some(done.store))
        };
        let removed =
            write_and_revoke(frontend, removing.boxed(), found.leases(), deadline).await?;
        if removed.is_some() {
            return found.instance.and(removed).ok_or(Error::NotFound);
        }
    }
    Err(Error::Contended)
}
