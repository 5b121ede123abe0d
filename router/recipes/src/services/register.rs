//! Registration, heartbeats and deregistration of instances.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::{Put, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::LeaseError;
use tokio::time::Instant;

use super::check::index_key;
use super::{Error, Health, Instance, KIND, Status, instance_key};
use crate::stored::encode;
use crate::{after_write, key_in};

/// The maximum number of attempts under concurrent updates of an instance.
const ATTEMPTS_MAX: usize = 8;

/// The keys of an instance.
struct InstanceKeys {
    instance: Bytes,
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
    for _ in 0..ATTEMPTS_MAX {
        let found = find(frontend, &keys, deadline).await?;
        if must_exist == Some(found.instance.is_none()) {
            return Ok(None);
        }
        let mut steps = TxnBuilder::new().if_changed(&keys.instance, found.created());
        let lease = match instance.lease_s() {
            None => 0,
            Some(ttl_s) => {
                let lease = frontend
                    .draw_for_key(&keys.instance, None, deadline)
                    .await?;
                steps = steps.grant(lease, ttl_s);
                lease
            }
        };
        steps = steps.put(&keys.instance, encode(instance, lease));
        steps = match health.status {
            Status::Critical => steps
                .remove(&keys.health)
                .put(&keys.why, encode(health, lease)),
            Status::Passing | Status::Warning => {
                let alive = frontend.draw_for_key(&keys.health, None, deadline).await?;
                let steps = steps.remove(&keys.why).grant(alive, instance.ttl);
                steps.put(&keys.health, encode(health, alive))
            }
        };
        let done = frontend.execute(steps, None, deadline).await?;
        if !done.held || done.problem.is_some() {
            continue;
        }
        for before in found.leases() {
            frontend.revoke_released(before, deadline).await?;
        }
        // Only nodes write the index, so it is updated as the system principal.
        let index = index_key(service, id);
        // Update the index only if the instance has not been replaced since.
        let still = TxnBuilder::new().if_changed(&keys.instance, done.revision.0);
        let index = match &instance.check {
            Some(_) => still.put(
                &index,
                Put {
                    lease,
                    ..Put::default()
                },
            ),
            None if found.has_check() => still.remove(&index),
            None => return Ok(Some(done.store)),
        };
        let indexed = frontend.as_system().execute(index, None, deadline).await;
        indexed.map_err(after_write)?;
        return Ok(Some(done.store));
    }
    Err(Error::Contended)
}

/// Records a heartbeat with the instance's health.
pub async fn heartbeat(
    frontend: &Frontend,
    service: &str,
    id: &str,
    health: &Health,
    deadline: Instant,
) -> Result<Revision, Error> {
    let keys = InstanceKeys::of(service, id);
    for _ in 0..ATTEMPTS_MAX {
        let found = find(frontend, &keys, deadline).await?;
        let record = found.instance.as_ref().ok_or(Error::NotFound)?;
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
                steps = steps.remove(&keys.why).grant(alive, instance.ttl);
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
    let keys = InstanceKeys::of(service, id);
    let found = find(frontend, &keys, deadline).await?;
    let steps = TxnBuilder::new()
        .if_changed(&keys.instance, found.created())
        .remove(&keys.instance)
        .remove(&keys.health)
        .remove(&keys.why);
    let done = frontend.execute(steps, None, deadline).await?;
    for lease in found.leases() {
        frontend.revoke_released(lease, deadline).await?;
    }
    // If the instance is gone, an earlier attempt may have failed before removing the index entry.
    if found.instance.is_none() || found.has_check() {
        // The instance may have been registered again meanwhile.
        let steps = TxnBuilder::new().if_created(&keys.instance, 0);
        let steps = steps.remove(&index_key(service, id));
        let removed = frontend.as_system().execute(steps, None, deadline).await;
        removed.map_err(after_write)?;
    }
    match found.instance {
        Some(_) if done.held => Ok(done.store),
        Some(_) => Err(Error::Contended),
        None => Err(Error::NotFound),
    }
}
