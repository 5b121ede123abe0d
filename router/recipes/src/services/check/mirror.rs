//! The instances of one group in the owner's memory, so that an unchanged result needs no read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::Record;
use tokio::time::Instant;

use super::CheckContext;
use super::schedule::seconds;
use super::task::{CheckState, RunningCheck};
use super::verdict::{StatusThresholds, is_critical};
use crate::services::probe::ProbeTarget;
use crate::services::records::InstanceRecords;
use crate::services::registry::parse_key;
use crate::services::{Health, Instance};

/// The service name and the instance ID.
pub(super) type InstanceName = (String, String);

/// The stored definition and health of a check.
pub(super) struct CheckSpec {
    pub(super) target: ProbeTarget,
    pub(super) interval: Duration,
    pub(super) timeout_s: u64,
    pub(super) thresholds: StatusThresholds,
    /// The revision of the registration.
    pub(super) revision: u64,
    /// The health that was last reported, whether or not a maintenance hides it.
    pub(super) health: Health,
    /// Whether the instance has been critical since its registration, with the same note.
    pub(super) awaits_first_probe: bool,
    /// Whether the first probe is due at once. Other checks come from a previous owner, and continue its schedule.
    pub(super) is_new: bool,
}

/// An instance and its check. The registration of an instance without a check is not kept.
struct MirroredInstance {
    records: InstanceRecords,
    check: Option<RunningCheck>,
    renewal_interval: Duration,
    renewed_at: Option<Instant>,
}

impl MirroredInstance {
    fn new() -> MirroredInstance {
        MirroredInstance {
            records: InstanceRecords {
                instance: None,
                health: None,
                why: None,
                options: None,
            },
            check: None,
            renewal_interval: Duration::ZERO,
            renewed_at: None,
        }
    }

    /// Starts, updates or stops the check. Returns whether the instance still has a record.
    fn synchronize(
        &mut self,
        context: &Arc<CheckContext>,
        name: &InstanceName,
        is_live: bool,
    ) -> bool {
        match (spec_of(&self.records, &name.1, is_live), &self.check) {
            (None, _) => self.check = None,
            (Some((spec, ttl)), running) => {
                // No release has given either lease less than the instance's TTL.
                self.renewal_interval = ttl / 3;
                match running {
                    Some(check) => check.update(spec),
                    None => self.check = Some(RunningCheck::start(context, name, spec)),
                }
            }
        }
        let records = &self.records;
        let all = [
            &records.instance,
            &records.health,
            &records.why,
            &records.options,
        ];
        all.iter().any(|record| record.is_some())
    }
}

/// Returns the check of an instance, and its TTL.
fn spec_of(records: &InstanceRecords, id: &str, is_live: bool) -> Option<(CheckSpec, Duration)> {
    let found = records.reported(id)?;
    let (check, options) = (found.instance.check.as_ref()?, &found.instance.options);
    let is_unchanged = |why: &Record| why.mod_revision <= found.revision;
    let awaits_first_probe =
        is_critical(&found.health) && records.why.as_ref().is_none_or(is_unchanged);
    let spec = CheckSpec {
        target: found.instance.probe_target()?,
        interval: seconds(check.interval),
        timeout_s: check.timeout,
        thresholds: StatusThresholds {
            failures: options.failures(),
            successes: options.successes(),
        },
        revision: found.revision,
        health: found.health.clone(),
        awaits_first_probe,
        is_new: is_live || awaits_first_probe,
    };
    Some((spec, seconds(found.instance.ttl)))
}

/// The instances of a group.
#[derive(Default)]
pub(super) struct GroupMirror {
    instances: BTreeMap<InstanceName, MirroredInstance>,
}

impl GroupMirror {
    /// Stores or removes the record of a key, and returns the name of its instance.
    pub(super) fn store(&mut self, key: &[u8], record: Option<&Record>) -> Option<InstanceName> {
        let (service, kind, id) = parse_key(key)?;
        let name = (service, id.to_owned());
        let has_check =
            |record: &Record| Instance::read(record).is_some_and(|it| it.check.is_some());
        let record = record.filter(|record| kind != "i" || has_check(record));
        let instance = self.instances.entry(name.clone());
        let records = &mut instance.or_insert_with(MirroredInstance::new).records;
        let place = match kind {
            "e" => &mut records.options,
            "h" => &mut records.health,
            "i" => &mut records.instance,
            "w" => &mut records.why,
            _ => return Some(name),
        };
        // A slice of the value would pin its whole page.
        *place = record.map(|record| Record {
            value: Bytes::copy_from_slice(&record.value),
            ..record.clone()
        });
        Some(name)
    }

    /// Passes the changes of some instances to their checks. All keys of a revision must have been stored.
    pub(super) fn synchronize(
        &mut self,
        context: &Arc<CheckContext>,
        names: BTreeSet<InstanceName>,
    ) {
        for name in names {
            let instance = self.instances.get_mut(&name);
            if instance.is_some_and(|it| !it.synchronize(context, &name, true)) {
                self.instances.remove(&name);
            }
        }
    }

    /// Replaces all records with those of a scan. The checks of the remaining instances keep running.
    pub(super) fn replace(&mut self, context: &Arc<CheckContext>, scanned: GroupMirror) {
        let mut previous = std::mem::replace(self, scanned).instances;
        self.instances.retain(|name, instance| {
            instance.check = previous.remove(name).and_then(|it| it.check);
            instance.synchronize(context, name, false)
        });
    }

    /// Returns the states of the running checks.
    pub(super) fn states(&self) -> impl Iterator<Item = CheckState> {
        let instances = self.instances.values();
        instances.filter_map(|it| it.check.as_ref().map(RunningCheck::state))
    }

    /// Returns the leases that are due for a renewal, and considers them renewed. Only a failure ends the renewals. If
    /// the failure cannot be written, the healthy status expires with its lease.
    pub(super) fn take_due_leases(&mut self, now: Instant) -> Vec<u64> {
        let mut leases = Vec::new();
        for instance in self.instances.values_mut() {
            let is_due = |at: Instant| now >= at + instance.renewal_interval;
            let is_healthy = instance.records.health.is_some();
            let renews = |state: CheckState| state.keeps_lease || (is_healthy && !state.is_down);
            if let Some(check) = &instance.check
                && instance.renewed_at.is_none_or(is_due)
                && renews(check.state())
            {
                instance.renewed_at = Some(now);
                leases.extend(instance.records.leases());
            }
        }
        leases
    }

    /// Makes the leases due again that [`take_due_leases`](Self::take_due_leases) has returned at this time.
    pub(super) fn repeat_renewals(&mut self, taken_at: Instant) {
        for instance in self.instances.values_mut() {
            instance.renewed_at = instance.renewed_at.filter(|at| *at != taken_at);
        }
    }
}
