//! Updates of an instance's health: heartbeats, the results of checks, and maintenance.

use caucus_access::{Accessor, Upkeep};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::LeaseError;
use tokio::time::Instant;

use super::probe::ProbeTarget;
use super::records::{InstanceKeys, InstanceRecords, StoredHealth};
use super::{Error, Health, Instance, Maintenance, Status};
use crate::after_write;

/// What the checker or the instance itself reports.
#[derive(Debug, Clone)]
pub(super) enum CheckReport {
    /// Evidence about the instance. A critical status renews no lease.
    Health(Health),
    /// No sufficient evidence: the status stays, and the leases are renewed, even for a critical instance.
    Keep {
        /// The new note.
        note: String,
    },
}

/// Records a heartbeat with the instance's health, and returns the instance's maintenance. `registered` restricts the
/// heartbeat to the registration with that revision.
pub async fn heartbeat(
    accessor: &Accessor,
    service: &str,
    id: &str,
    health: &Health,
    registered: Option<u64>,
    deadline: Instant,
) -> Result<(Option<Maintenance>, Revision), Error> {
    let accessor = &accessor.for_upkeep(Upkeep::Keepalive);
    let report = CheckReport::Health(health.clone());
    let applies = |found: &InstanceRecords, _: &Instance| found.check_owner(registered);
    let (_, maintenance, revision) =
        record(accessor, (service, id), applies, &report, deadline).await?;
    Ok((maintenance, revision))
}

/// Records the result of a check, and returns the reported status. The result applies to every registration with the
/// `probed` target, so that frequent updates of other fields do not discard it.
pub(super) async fn record_check(
    accessor: &Accessor,
    service: &str,
    id: &str,
    probed: &ProbeTarget,
    report: CheckReport,
    deadline: Instant,
) -> Result<Status, Error> {
    let applies = |_: &InstanceRecords, instance: &Instance| {
        let is_same = instance.probe_target().as_ref() == Some(probed);
        is_same.then_some(()).ok_or(Error::NotFound)
    };
    let (status, ..) = record(accessor, (service, id), applies, &report, deadline).await?;
    Ok(status)
}

async fn record(
    accessor: &Accessor,
    (service, id): (&str, &str),
    applies: impl Fn(&InstanceRecords, &Instance) -> Result<(), Error>,
    report: &CheckReport,
    deadline: Instant,
) -> Result<(Status, Option<Maintenance>, Revision), Error> {
    let accessor = &accessor.exempt_from_quotas();
    let keys = InstanceKeys::of(service, id);
    let mut update = accessor.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let (found, _) = keys.find(update.reader(), deadline).await?;
        let current = found.reported(id).ok_or(Error::NotFound)?;
        let instance = &current.instance;
        applies(&found, instance)?;
        let (health, renews) = match report {
            CheckReport::Health(health) => (health.clone(), health.status != Status::Critical),
            CheckReport::Keep { note } => {
                let (status, note) = (current.health.status, note.clone());
                (Health { status, note }, true)
            }
        };
        let leases = Some(found.leases()).filter(|leases| renews && !leases.is_empty());
        let maintenance = instance.options.maintenance.clone();
        let stored = StoredHealth::new(&health, maintenance.as_ref());
        if found.stored_health().as_ref() == Some(&stored) {
            if let Some(leases) = leases {
                let alive = accessor.keep_all_alive(leases, deadline).await?;
                if alive.iter().any(|(_, ttl)| ttl.is_none()) {
                    continue;
                }
            }
            return Ok((health.status, maintenance, accessor.highest()));
        }
        if !update.may_write().await {
            continue;
        }
        let steps = write_health(accessor, &keys, (&found, instance), &stored, deadline).await?;
        let done = accessor.execute(steps, None, deadline).await?;
        if done.held && done.problem.is_none() {
            if let Some(leases) = leases {
                let renewed = accessor.keep_all_alive(leases, deadline).await;
                renewed.map_err(|error| match error {
                    LeaseError::Store(error) => LeaseError::Store(after_write(error)),
                    LeaseError::NotFound | LeaseError::Exists => error,
                })?;
            }
            return Ok((health.status, maintenance, done.store));
        }
    }
    Err(Error::Contended)
}

/// Returns the transaction that stores a health if the records are unchanged.
async fn write_health(
    accessor: &Accessor,
    keys: &InstanceKeys,
    (found, instance): (&InstanceRecords, &Instance),
    stored: &StoredHealth,
    deadline: Instant,
) -> Result<TxnBuilder, Error> {
    let steps = found.if_unchanged(TxnBuilder::new(), keys);
    Ok(match (stored.is_alive(), &found.health) {
        // The instance's lease stays, so it expires relative to the last healthy report.
        (false, Some(alive)) => {
            let steps = steps.remove(&keys.health).drop(alive.lease);
            steps.put(&keys.why, stored.put(found.lease()))
        }
        (false, None) => steps.put(&keys.why, stored.put(found.lease())),
        (true, Some(alive)) => steps.put(&keys.health, stored.put(alive.lease)),
        (true, None) => {
            let alive = accessor.draw_for_key(&keys.health, None, deadline).await?;
            let steps = steps.remove(&keys.why);
            let steps = steps.grant(alive, instance.health_lease_s());
            steps.put(&keys.health, stored.put(alive))
        }
    })
}

/// Starts or changes the maintenance of an instance, or ends it if `reason` is `None`. `registered` restricts the
/// request to the registration with that revision, which then owns the maintenance. The request renews no lease.
pub async fn set_maintenance(
    accessor: &Accessor,
    service: &str,
    id: &str,
    reason: Option<&str>,
    registered: Option<u64>,
    deadline: Instant,
) -> Result<Revision, Error> {
    // An operator must be able to withdraw an instance at a quota, and the records have a bounded size.
    let accessor = &accessor.for_upkeep(Upkeep::Keepalive).exempt_from_quotas();
    let keys = InstanceKeys::of(service, id);
    let maintenance = reason.map(|reason| Maintenance {
        reason: reason.to_owned(),
        is_owned: registered.is_some(),
    });
    let mut update = accessor.update_of(&keys.health, deadline);
    while update.next_attempt().await {
        let (found, _) = keys.find(update.reader(), deadline).await?;
        found.check_owner(registered)?;
        let mut current = found.reported(id).ok_or(Error::NotFound)?;
        if !update.may_write().await {
            continue;
        }
        let options = &mut current.instance.options;
        options.maintenance = match maintenance.clone() {
            Some(own) if own.is_owned => options.operator_maintenance().or(Some(own)),
            requested => requested,
        };
        let instance = &current.instance;
        let stored = StoredHealth::new(&current.health, instance.options.maintenance.as_ref());
        let steps = write_health(accessor, &keys, (&found, instance), &stored, deadline).await?;
        let steps = keys.write_options(steps, &instance.options, found.lease());
        let done = accessor.execute(steps, None, deadline).await?;
        if done.held && done.problem.is_none() {
            return Ok(done.store);
        }
    }
    Err(Error::Contended)
}
