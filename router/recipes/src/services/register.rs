//! Registration and deregistration of instances.

use caucus_access::{Accessor, Upkeep};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::Completion;
use futures::future::{BoxFuture, FutureExt as _};
use tokio::time::Instant;

use super::records::{InstanceKeys, InstanceRecords, StoredHealth};
use super::{Error, Health, Instance, InstanceOptions, Status};
use crate::stored::encode;

/// Registers or replaces an instance, and returns the revision that identifies the registration. `health` applies until
/// the next heartbeat or check. Returns `None` if the instance's existence differs from `must_exist`.
pub async fn register(
    accessor: &Accessor,
    service: &str,
    id: &str,
    instance: &Instance,
    health: Option<&Health>,
    must_exist: Option<bool>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let keys = InstanceKeys::of(service, id);
    let has_options = !instance.options.is_default();
    let mut update = accessor.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let (found, _) = keys.find(update.reader(), deadline).await?;
        if must_exist == Some(found.instance.is_none()) {
            return Ok(None);
        }
        if !update.may_write().await {
            continue;
        }
        let (options, health) = inherit(&found, instance, health);
        let ttls = [
            instance.lease_s(),
            health.is_alive().then_some(instance.health_lease_s()),
        ];
        let (mut steps, [lease, alive]) = draw_leases(accessor, &keys, ttls, deadline).await?;
        let mut system = TxnBuilder::new();
        if has_options {
            steps = keys.write_options(steps, &options, lease);
        } else if found.options.is_some() {
            // A registration without options needs no permission for the key of the earlier ones.
            system = keys.write_options(system, &options, lease);
        }
        let steps = found.if_unchanged(steps, &keys);
        let steps = steps.put(&keys.instance, encode(instance, lease));
        let steps = if health.is_alive() {
            steps.remove(&keys.why).put(&keys.health, health.put(alive))
        } else {
            steps.remove(&keys.health).put(&keys.why, health.put(lease))
        };
        let writer = accessor.clone();
        let storing = async move {
            let done = writer.execute_with_index(steps, system, deadline).await?;
            Ok::<_, Error>((done.held && done.problem.is_none()).then_some(done.revision))
        };
        let stored = write_and_revoke(accessor, storing.boxed(), found.leases(), deadline).await?;
        if stored.is_some() {
            return Ok(stored);
        }
    }
    Err(Error::Contended)
}

/// Returns the options and the health of a registration, with the maintenance and the health that it inherits.
fn inherit(
    found: &InstanceRecords,
    instance: &Instance,
    named: Option<&Health>,
) -> (InstanceOptions, StoredHealth) {
    let previous = found.instance();
    let maintenance = previous
        .as_ref()
        .and_then(|it| it.options.operator_maintenance())
        .or_else(|| instance.options.maintenance.clone());
    let target = instance.probe_target();
    let is_same_target = target.is_some() && target == previous.and_then(|it| it.probe_target());
    let kept = found.stored_health().filter(|_| is_same_target);
    // A checked instance is critical until its first check. Other registrations count as a heartbeat.
    let (status, note) = match target {
        Some(_) => (Status::Critical, "not checked yet".to_owned()),
        None => (Status::Passing, String::new()),
    };
    let initial = Health { status, note };
    let health = named.or(kept.as_ref().map(StoredHealth::reported));
    let health = StoredHealth::new(health.unwrap_or(&initial), maintenance.as_ref());
    let options = InstanceOptions {
        maintenance,
        ..instance.options.clone()
    };
    (options, health)
}

/// Runs one attempt to write an instance, and revokes the old leases unless the attempt returns `None`. A cancelled
/// request makes no further attempt, which could overwrite a later request.
fn write_and_revoke(
    accessor: &Accessor,
    attempt: BoxFuture<'static, Result<Option<Revision>, Error>>,
    old_leases: Vec<u64>,
    deadline: Instant,
) -> Completion<Result<Option<Revision>, Error>> {
    let accessor = accessor.clone();
    Completion::new(async move {
        let written = attempt.await?;
        if written.is_some() {
            for lease in old_leases {
                accessor.revoke_released(lease, deadline).await?;
            }
        }
        Ok::<_, Error>(written)
    })
}

/// Chooses the leases of an instance and of its health, or 0 without a TTL. Returns their grants and their ids.
async fn draw_leases(
    accessor: &Accessor,
    keys: &InstanceKeys,
    ttls: [Option<u64>; 2],
    deadline: Instant,
) -> Result<(TxnBuilder, [u64; 2]), Error> {
    let (system, mut grants, mut ids) = (accessor.as_system(), TxnBuilder::new(), [0; 2]);
    for (at, key) in [&keys.instance, &keys.health].into_iter().enumerate() {
        if let Some(ttl_s) = ttls[at] {
            ids[at] = system.draw_for_key(key, None, deadline).await?;
            grants = grants.grant(ids[at], ttl_s);
        }
    }
    Ok((grants, ids))
}

/// Removes an instance. `registered` restricts the request to the registration with that revision.
pub async fn deregister(
    accessor: &Accessor,
    service: &str,
    id: &str,
    registered: Option<u64>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let accessor = &accessor.for_upkeep(Upkeep::Release);
    let keys = InstanceKeys::of(service, id);
    let mut update = accessor.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let (found, _) = keys.find(update.reader(), deadline).await?;
        found.check_owner(registered)?;
        if !update.may_write().await {
            continue;
        }
        let steps = found
            .if_same_registration(TxnBuilder::new(), &keys)
            .remove(&keys.instance)
            .remove(&keys.health)
            .remove(&keys.why);
        let system = TxnBuilder::new().remove(&keys.options);
        let writer = accessor.clone();
        let removing = async move {
            let done = writer.execute_with_index(steps, system, deadline).await?;
            Ok::<_, Error>(done.held.then_some(done.store))
        };
        let removed =
            write_and_revoke(accessor, removing.boxed(), found.leases(), deadline).await?;
        if removed.is_some() {
            return found.instance.and(removed).ok_or(Error::NotFound);
        }
    }
    Err(Error::Contended)
}
