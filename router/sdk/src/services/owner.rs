//! The desired state of an open registration, and the requests that establish it.

use std::time::Duration;

use caucus_http_types::services::{InstanceMaintenance, ServiceRegister, ServiceStatus};

use super::instance::{ABSENT, InstanceClient, TAKEN};
use crate::Error;
use crate::endpoints::none_if;

const TTL_S_DEFAULT: i64 = 30;
/// The bounds of the time between two reads of a checked instance, which otherwise follow the interval of its check.
const READ_INTERVAL_S_MIN: u64 = 5;
const READ_INTERVAL_S_MAX: u64 = 30;

/// The registration that holds an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IdHolder {
    Nobody,
    Own,
    /// An earlier registration, which this one replaces. A restored backup can bring one back.
    Predecessor,
    Successor,
}

#[derive(Debug)]
pub(super) struct InstanceOwner {
    instance: InstanceClient,
    body: ServiceRegister,
    /// The revision of the latest registration that is known to have succeeded.
    revision: Option<u64>,
    /// Whether a later registration may have succeeded.
    is_outcome_unknown: bool,
    status: ServiceStatus,
    note: String,
    is_status_due: bool,
    /// The maintenance that the cluster has last accepted or reported.
    maintenance: Option<InstanceMaintenance>,
    pending: Option<MaintenanceChange>,
}

/// A change that the application has requested, and the cluster has not yet confirmed.
#[derive(Debug)]
struct MaintenanceChange {
    /// The reason of a start, or `None` for an end.
    reason: Option<String>,
}

impl InstanceOwner {
    pub(super) fn new(instance: InstanceClient, mut body: ServiceRegister) -> InstanceOwner {
        if body.check.is_none() {
            body.ttl.get_or_insert(TTL_S_DEFAULT);
        }
        InstanceOwner {
            instance,
            revision: None,
            is_outcome_unknown: false,
            status: body.status.unwrap_or(ServiceStatus::Passing),
            note: String::new(),
            is_status_due: false,
            maintenance: maintenance_of(body.maintenance.take(), body.maintenance_by_operator),
            pending: None,
            body,
        }
    }

    /// Returns the TTL of an instance that sends heartbeats.
    pub(super) fn ttl(&self) -> Option<Duration> {
        let ttl_s = self.body.ttl.filter(|_| self.body.check.is_none())?;
        Some(Duration::from_secs(ttl_s.max(1).unsigned_abs()))
    }

    /// Returns the time between two renewals.
    pub(super) fn interval(&self) -> Duration {
        let check_s = self.body.check.as_ref().map_or(0, |check| check.interval);
        let read_s = check_s.clamp(READ_INTERVAL_S_MIN, READ_INTERVAL_S_MAX);
        let heartbeat = self.ttl().map(|ttl| ttl / 3);
        heartbeat.unwrap_or(Duration::from_secs(read_s))
    }

    pub(super) fn set_status(&mut self, status: ServiceStatus, note: &str) {
        (self.status, self.note, self.is_status_due) = (status, note.to_owned(), true);
    }

    pub(super) fn set_maintenance(&mut self, reason: Option<&str>) {
        let reason = reason.map(str::to_owned);
        self.pending = Some(MaintenanceChange { reason });
    }

    /// Returns the maintenance after the pending change. As in the server, a start does not replace an operator's.
    fn desired_maintenance(&self) -> Option<InstanceMaintenance> {
        let Some(change) = &self.pending else {
            return self.maintenance.clone();
        };
        let own = maintenance_of(change.reason.clone(), false)?;
        self.maintenance
            .clone()
            .filter(is_by_operator)
            .or(Some(own))
    }

    /// Establishes the desired state, normally with one request. Returns the revision of the registration, or `None` if a
    /// successor holds the ID. After a cancellation, the next call completes the work.
    pub(super) async fn renew(
        &mut self,
        hedge_ttl: Option<Duration>,
    ) -> Result<Option<u64>, Error> {
        self.is_status_due |= self.ttl().is_some();
        if self.revision.is_some() && (self.is_status_due || self.pending.is_some()) {
            match self.report(hedge_ttl).await {
                Err(error) if matches!(error.code(), Some(ABSENT | TAKEN)) => {}
                outcome => return outcome.map(|()| self.revision),
            }
        }
        let holder = match self.revision {
            Some(_) => self.find_holder().await?,
            None => IdHolder::Predecessor,
        };
        let is_own = match holder {
            IdHolder::Own => true,
            IdHolder::Successor => false,
            IdHolder::Nobody | IdHolder::Predecessor => self.register(holder).await?,
        };
        if !is_own {
            return Ok(None);
        }
        self.report(hedge_ttl).await?;
        Ok(self.revision)
    }

    /// Reads the instance, and adopts its revision if the registration is this owner's.
    async fn find_holder(&mut self) -> Result<IdHolder, Error> {
        let Some(found) = self.instance.get().await? else {
            return Ok(IdHolder::Nobody);
        };
        let is_earlier = Some(found.revision) < self.revision;
        let has_own_address = found.address == self.body.address && found.port == self.body.port;
        let was_unknown = std::mem::take(&mut self.is_outcome_unknown);
        let is_adopted = has_own_address && (is_earlier || was_unknown);
        let maintenance = maintenance_of(found.maintenance, found.maintenance_by_operator);
        if Some(found.revision) == self.revision || is_adopted {
            (self.revision, self.maintenance) = (Some(found.revision), maintenance);
            return Ok(IdHolder::Own);
        }
        if is_earlier {
            return Ok(IdHolder::Predecessor);
        }
        // An operator's maintenance belongs to the ID, so it also starts and ends while a successor holds that.
        let own = self.maintenance.take().filter(|it| !is_by_operator(it));
        self.maintenance = maintenance.filter(is_by_operator).or(own);
        Ok(IdHolder::Successor)
    }

    /// Registers with the maintenance in one request, so that the instance is never discoverable in between. Returns
    /// `false` if a successor has taken the absent ID first.
    async fn register(&mut self, replaced: IdHolder) -> Result<bool, Error> {
        let maintenance = self.desired_maintenance();
        let restores_operators =
            self.revision.is_some() && maintenance.as_ref().is_some_and(is_by_operator);
        match self.register_with(replaced, maintenance).await {
            // An operator cannot end the maintenance of an absent instance, which would thus never return.
            Err(error) if restores_operators && error.code() == Some("permission_denied") => {
                tracing::warn!(%error, "the cluster refused to restore an operator's maintenance; registering without it");
                self.register_with(replaced, None).await
            }
            Err(error) => Err(self.abandon_refused_change(error)),
            registered => registered,
        }
    }

    async fn register_with(
        &mut self,
        replaced: IdHolder,
        maintenance: Option<InstanceMaintenance>,
    ) -> Result<bool, Error> {
        let mut body = self.body.clone();
        body.maintenance = maintenance.as_ref().map(|it| it.maintenance.clone());
        body.maintenance_by_operator = maintenance.as_ref().is_some_and(is_by_operator);
        if self.ttl().is_some() {
            body.status = Some(self.status);
            self.is_status_due = !self.note.is_empty();
        } else if self.revision.is_some() {
            body.status = None;
        }
        let was_unknown = std::mem::replace(&mut self.is_outcome_unknown, true);
        let registered = match replaced == IdHolder::Nobody {
            true => self.instance.register_again(&body).await,
            false => self.instance.register(&body).await,
        };
        let registered = none_if(TAKEN, registered);
        if registered.as_ref().is_err_and(has_no_effect) {
            self.is_outcome_unknown = was_unknown;
        }
        let Some(revision) = registered? else {
            return Ok(self.find_holder().await? == IdHolder::Own);
        };
        (self.revision, self.is_outcome_unknown) = (Some(revision), false);
        self.maintenance = maintenance;
        Ok(true)
    }

    /// Sends the maintenance and the status, if they are due.
    async fn report(&mut self, hedge_ttl: Option<Duration>) -> Result<(), Error> {
        let instance = self.instance.clone().registered(self.revision);
        if let Some(change) = &self.pending {
            let outcome = instance.set_maintenance(change.reason.as_deref()).await;
            outcome.map_err(|error| self.abandon_refused_change(error))?;
            (self.maintenance, self.pending) = (self.desired_maintenance(), None);
        }
        if self.is_status_due {
            let instance = instance.hedged(hedge_ttl);
            self.maintenance = instance.send_heartbeat(self.status, &self.note).await?;
            self.is_status_due = false;
        }
        Ok(())
    }

    /// Drops the pending change after a permanent error, because it would block every later renewal. Returns the error.
    fn abandon_refused_change(&mut self, error: Error) -> Error {
        if !error.is_retryable() && !matches!(error.code(), Some(ABSENT | TAKEN)) {
            self.pending = None;
        }
        error
    }

    /// Removes the registration, and returns whether it still held the ID.
    pub(super) async fn deregister(&mut self) -> Result<bool, Error> {
        if self.is_outcome_unknown && self.find_holder().await? != IdHolder::Own {
            return Ok(false);
        }
        if self.revision.is_none() {
            return Ok(false);
        }
        let instance = self.instance.clone().registered(self.revision);
        match instance.deregister().await {
            Err(error) if matches!(error.code(), Some(ABSENT | TAKEN)) => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }
}

fn maintenance_of(reason: Option<String>, by_operator: bool) -> Option<InstanceMaintenance> {
    reason.map(|reason| InstanceMaintenance {
        maintenance: reason,
        maintenance_by_operator: by_operator,
    })
}

fn is_by_operator(maintenance: &InstanceMaintenance) -> bool {
    maintenance.maintenance_by_operator
}

fn has_no_effect(error: &Error) -> bool {
    let is_final = |code| !error.is_retryable() && !error.may_be_own_effect(code);
    error.code().is_some_and(is_final)
}
