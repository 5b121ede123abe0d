//! The keys of one instance, and their current records.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::{Put, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Error, Health, Instance, InstanceOptions, KIND, Maintenance, Registered, Status, instance_key,
};
use crate::key_in;
use crate::stored::encode;

/// The keys of an instance.
pub(super) struct InstanceKeys {
    pub(super) instance: Bytes,
    /// Its latch orders all updates of the instance, because a heartbeat needs no permission to write `instance`.
    pub(super) health: Bytes,
    pub(super) why: Bytes,
    pub(super) options: Bytes,
}

impl InstanceKeys {
    pub(super) fn of(service: &str, id: &str) -> InstanceKeys {
        InstanceKeys {
            instance: instance_key(service, id),
            health: key_in(KIND, service, &["h/", id]),
            why: key_in(KIND, service, &["w/", id]),
            options: key_in(KIND, service, &["e/", id]),
        }
    }

    /// Returns the reads for which a user needs permission. A role from release 0.5 may not cover the options.
    pub(super) fn reads(&self) -> TxnBuilder {
        let steps = TxnBuilder::new().read(&self.instance);
        steps.read(&self.health).read(&self.why)
    }

    /// Reads the records, and returns them with the revision of the read.
    pub(super) async fn find(
        &self,
        accessor: &Accessor,
        deadline: Instant,
    ) -> Result<(InstanceRecords, Revision), caucus_router::Error> {
        let options = TxnBuilder::new().read(&self.options);
        let reading = accessor.execute_with_system_reads(self.reads(), options, deadline);
        let mut done = reading.await?;
        let records = InstanceRecords {
            instance: done.record(0),
            health: done.record(1),
            why: done.record(2),
            options: done.record(3),
        };
        Ok((records, done.store))
    }

    /// Appends the operation that stores the options, or removes the default.
    pub(super) fn write_options(
        &self,
        steps: TxnBuilder,
        options: &InstanceOptions,
        lease: u64,
    ) -> TxnBuilder {
        match options.is_default() {
            true => steps.remove(&self.options),
            false => steps.put(&self.options, encode(options, lease)),
        }
    }
}

/// The value of `h/` and `w/`. The reported health selects the key and its lease, also during a maintenance.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct StoredHealth {
    /// The health that readers see.
    #[serde(flatten)]
    shown: Health,
    /// The reported health, during a maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reported: Option<Health>,
}

impl StoredHealth {
    pub(super) fn new(reported: &Health, maintenance: Option<&Maintenance>) -> StoredHealth {
        StoredHealth {
            shown: maintenance.map_or_else(|| reported.clone(), Maintenance::health),
            reported: maintenance.map(|_| reported.clone()),
        }
    }

    pub(super) fn reported(&self) -> &Health {
        self.reported.as_ref().unwrap_or(&self.shown)
    }

    /// Whether the record belongs under `h/`, and renews the leases.
    pub(super) fn is_alive(&self) -> bool {
        self.reported().status != Status::Critical
    }

    pub(super) fn put(&self, lease: u64) -> Put {
        encode(self, lease)
    }
}

/// The current records of an instance.
pub(super) struct InstanceRecords {
    pub(super) instance: Option<Record>,
    pub(super) health: Option<Record>,
    /// The reason that the instance is critical.
    pub(super) why: Option<Record>,
    pub(super) options: Option<Record>,
}

fn revision_of(record: Option<&Record>) -> u64 {
    record.map_or(0, |record| record.mod_revision)
}

/// Returns the revision that the registration returned. A full restore preserves only the create revision of a record.
pub(super) fn registration_revision(record: &Record) -> u64 {
    match record.version {
        1 => record.create_revision,
        _ => record.mod_revision,
    }
}

impl InstanceRecords {
    /// Returns the revision of the registration, or 0.
    fn revision(&self) -> u64 {
        self.instance.as_ref().map_or(0, registration_revision)
    }

    /// Fails unless the registration with the revision `registered`, if that is given, holds the ID.
    pub(super) fn check_owner(&self, registered: Option<u64>) -> Result<(), Error> {
        match (registered, self.revision()) {
            (Some(_), 0) => Err(Error::NotFound),
            (Some(wanted), found) if wanted != found => Err(Error::Superseded(found)),
            (_, _) => Ok(()),
        }
    }

    /// Returns the instance with its options.
    pub(super) fn instance(&self) -> Option<Instance> {
        let mut instance = self.instance.as_ref().and_then(Instance::read)?;
        let options = self.options.as_ref().map(InstanceOptions::read);
        instance.options = options.unwrap_or_default();
        Some(instance)
    }

    pub(super) fn stored_health(&self) -> Option<StoredHealth> {
        let record = self.health.as_ref().or(self.why.as_ref())?;
        serde_json::from_slice(&record.value).ok()
    }

    /// Returns the instance with the health that was last reported, whether or not a maintenance hides it.
    pub(super) fn reported(&self, id: &str) -> Option<Registered> {
        let health = self.stored_health().map(|it| it.reported().clone());
        let instance = self.instance()?;
        Some(Registered::new(id, instance, health, self.revision()))
    }

    /// Appends the condition that the registration has not changed.
    pub(super) fn if_same_registration(
        &self,
        steps: TxnBuilder,
        keys: &InstanceKeys,
    ) -> TxnBuilder {
        steps.if_changed(&keys.instance, revision_of(self.instance.as_ref()))
    }

    /// Appends the conditions that no record has changed. The options change only together with another record.
    pub(super) fn if_unchanged(&self, steps: TxnBuilder, keys: &InstanceKeys) -> TxnBuilder {
        self.if_same_registration(steps, keys)
            .if_changed(&keys.health, revision_of(self.health.as_ref()))
            .if_changed(&keys.why, revision_of(self.why.as_ref()))
    }

    /// Returns the instance's lease, or 0.
    pub(super) fn lease(&self) -> u64 {
        self.instance.as_ref().map_or(0, |record| record.lease)
    }

    /// Returns the leases of the instance and of its health, where present.
    pub(super) fn leases(&self) -> Vec<u64> {
        let leases = [&self.instance, &self.health].into_iter().flatten();
        let leases = leases.map(|record| record.lease);
        leases.filter(|lease| *lease != 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::registry::options_key;

    use super::*;

    #[test]
    fn the_access_layer_derives_the_key_of_the_options() {
        let keys = InstanceKeys::of("a/b", "1");
        assert_eq!(options_key(&keys.instance), Some(keys.options));
        assert_eq!(options_key(&keys.health), None);
    }

    #[test]
    fn a_first_registration_keeps_its_revision_in_a_restore() {
        for (version, expected) in [(1, 7), (2, 900)] {
            let record = Record {
                create_revision: 7,
                mod_revision: 900,
                version,
                ..Record::default()
            };
            assert_eq!(registration_revision(&record), expected);
        }
    }

    #[test]
    fn a_reader_that_knows_no_maintenance_sees_a_critical_instance() {
        let passing = Health {
            status: Status::Passing,
            note: String::new(),
        };
        let maintenance = Maintenance {
            reason: "disk".to_owned(),
            is_owned: false,
        };
        let plain = StoredHealth::new(&passing, None).put(0).value;
        assert_eq!(plain, r#"{"status":"passing"}"#);
        let hidden = StoredHealth::new(&passing, Some(&maintenance)).put(0).value;
        assert_eq!(
            hidden,
            r#"{"status":"critical","note":"maintenance: disk","reported":{"status":"passing"}}"#
        );
        let shown: Health = serde_json::from_slice(&hidden).unwrap();
        assert_eq!(shown, maintenance.health());
    }
}
