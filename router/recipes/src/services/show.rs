//! Reads and watches instances and their health.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::{Accessor, AuthAction};
use caucus_api::shard::{Item, Record};
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use tokio::time::Instant;

use super::records::{InstanceKeys, InstanceRecords, registration_revision};
use super::{Health, Instance, InstanceOptions, KIND, Status};
use crate::mirror::scan_prefix_at;
use crate::sharing::{SharedMirror, StateTransition};
use crate::{Freshness, SharedResults, directory};

/// A registered instance.
#[derive(Debug, Clone, PartialEq)]
pub struct Registered {
    /// The instance ID.
    pub id: String,
    /// The instance.
    pub instance: Instance,
    /// The current health.
    pub health: Health,
    /// The revision of the latest registration.
    pub revision: u64,
}

impl Registered {
    /// `health` is `None` if the instance has no health record.
    pub(super) fn new(id: &str, instance: Instance, health: Option<Health>, revision: u64) -> Self {
        Registered {
            id: id.to_owned(),
            health: health.unwrap_or_else(|| Health {
                status: Status::Critical,
                note: format!("no heartbeat for {} s", instance.ttl),
            }),
            instance,
            revision,
        }
    }

    /// Applies the maintenance, which outlasts the health record.
    fn shown(mut self) -> Registered {
        if let Some(maintenance) = &self.instance.options.maintenance {
            self.health = maintenance.health();
        }
        self
    }
}

/// Returns all instances of a service in ID order, with the revision of the read.
pub async fn show(
    accessor: &Accessor,
    service: &str,
    freshness: Freshness,
    deadline: Instant,
) -> Result<(Vec<Registered>, Revision), caucus_router::Error> {
    let (prefix, mut keys) = (directory(KIND, service), BTreeMap::new());
    let insert = |item: Item| keys.extend(item.record.map(|record| (item.key, record)));
    let revision = match freshness {
        Freshness::Latest => {
            let steps = TxnBuilder::new().range(caucus_api::shard::RangeRead {
                span: Some(below(&prefix)),
                ..Default::default()
            });
            let mut done = accessor.execute(steps, None, deadline).await?;
            done.ranged(0).items.into_iter().for_each(insert);
            done.store
        }
        Freshness::Serializable => {
            let at = freshness.revision(accessor, &prefix, deadline).await?;
            scan_prefix_at(accessor, &prefix, at, deadline, insert).await?
        }
    };
    let instances = keys.iter().filter_map(|(key, record)| {
        let id = key.strip_prefix(&prefix[..])?.strip_prefix(b"i/")?;
        let find = |what: &[u8]| keys.get(&[&prefix[..], what, id].concat()[..]);
        let mut instance = Instance::read(record)?;
        instance.options = find(b"e/").map(InstanceOptions::read).unwrap_or_default();
        let health = |what: &[u8]| find(what).and_then(Health::read);
        registered(id, instance, registration_revision(record), health)
    });
    Ok((instances.collect(), revision))
}

/// Returns one instance, with the revision of the read. The other instances of the service are not read.
pub async fn show_instance(
    accessor: &Accessor,
    service: &str,
    id: &str,
    freshness: Freshness,
    deadline: Instant,
) -> Result<(Option<Registered>, Revision), caucus_router::Error> {
    let keys = InstanceKeys::of(service, id);
    let (found, revision) = match freshness {
        Freshness::Latest => keys.find(accessor, deadline).await?,
        Freshness::Serializable => {
            let prefix = directory(KIND, service);
            match freshness.revision(accessor, &prefix, deadline).await? {
                (at, true) => (find_near(accessor, &keys, at, deadline).await?, at),
                (_, false) => keys.find(accessor, deadline).await?,
            }
        }
    };
    Ok((found.reported(id).map(Registered::shown), revision))
}

/// Reads an instance from the nearby replicas. The user needs the permissions of a linearizable read, and pays for one request.
async fn find_near(
    accessor: &Accessor,
    keys: &InstanceKeys,
    revision: Revision,
    deadline: Instant,
) -> Result<InstanceRecords, caucus_router::Error> {
    let (_pin, at) = (accessor.pin(revision), (revision, true));
    let reads = keys.reads().build();
    accessor.allow(AuthAction::Txn(&reads), deadline).await?;
    let instance = accessor.get_local(keys.instance.clone(), false, at, deadline);
    let (instance, system) = (instance.await?, accessor.as_system());
    let [health, why, options] = [&keys.health, &keys.why, &keys.options]
        .map(|key| system.get_local(key.clone(), false, at, deadline));
    let (health, why, options) = futures::future::try_join3(health, why, options).await?;
    Ok(InstanceRecords {
        instance: instance.record,
        health: health.record,
        why: why.record,
        options: options.record,
    })
}

/// Combines an instance with its health. `known` returns the instance's health record in a subdirectory.
fn registered(
    id: &[u8],
    instance: Instance,
    revision: u64,
    known: impl Fn(&[u8]) -> Option<Health>,
) -> Option<Registered> {
    let health = known(b"h/").or_else(|| known(b"w/"));
    let id = std::str::from_utf8(id).ok()?;
    Some(Registered::new(id, instance, health, revision).shown())
}

/// The length of `e/`, `h/`, `i/` and `w/`.
const SUBDIRECTORY_BYTES: usize = 2;

enum ServiceRecord {
    /// An instance, and the revision of its registration.
    Instance(Box<Instance>, u64),
    Health(Health),
    Options(Box<InstanceOptions>),
}

fn parse(prefix_length: usize, key: &Bytes, record: &Record) -> Option<ServiceRecord> {
    match key.get(prefix_length..prefix_length + SUBDIRECTORY_BYTES)? {
        b"i/" => Some(ServiceRecord::Instance(
            Box::new(Instance::read(record)?),
            registration_revision(record),
        )),
        b"h/" | b"w/" => Health::read(record).map(ServiceRecord::Health),
        b"e/" => Some(ServiceRecord::Options(InstanceOptions::read(record).into())),
        _ => None,
    }
}

/// The changes that one revision made to a service.
pub struct ServiceChange(Arc<StateTransition<ServiceRecord>>);

/// A watch on the instances of a service.
pub struct ServiceWatch {
    mirror: SharedMirror<ServiceRecord>,
}

impl ServiceWatch {
    /// Loads the current instances and starts watching.
    pub async fn open(
        accessor: &Accessor,
        service: &str,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<ServiceWatch, caucus_router::Error> {
        let prefix = directory(KIND, service);
        let kind = match freshness {
            Freshness::Latest => KIND,
            Freshness::Serializable => "serializable service",
        };
        let opening = SharedMirror::open_with(accessor, kind, prefix, parse, freshness, deadline);
        let mirror = opening.await?;
        Ok(ServiceWatch { mirror })
    }

    /// Returns the current instances and their revision.
    pub fn instances(&self) -> (Vec<Registered>, Revision) {
        let (entries, start) = (self.mirror.entries().iter(), self.mirror.prefix().len());
        let instances =
            entries.filter_map(|it| self.instance(it.key[start..].strip_prefix(b"i/")?));
        (instances.collect(), self.revision())
    }

    /// Returns the revision up to which changes have been applied.
    pub fn revision(&self) -> Revision {
        self.mirror.revision()
    }

    /// Returns the results that this watch shares with others at its current revision.
    pub fn results(&self) -> SharedResults<'_> {
        self.mirror.results()
    }

    /// Waits for the next change. Cancel safe.
    pub async fn changed(&mut self) -> Result<ServiceChange, caucus_router::Error> {
        self.mirror.next().await.map(ServiceChange)
    }

    /// Returns the instances that the latest change added or updated, and the IDs of those that it removed.
    pub fn difference(&self, latest: &ServiceChange) -> (Vec<Registered>, Vec<String>) {
        let (mut updated, mut removed) = (BTreeSet::new(), Vec::new());
        let start = self.mirror.prefix().len() + SUBDIRECTORY_BYTES;
        for entry in latest.0.changes.iter().flatten().flatten() {
            let Some(record) = &entry.value else { continue };
            let id = &entry.key[start..];
            if matches!(record, ServiceRecord::Instance(..)) && self.instance(id).is_none() {
                removed.extend(String::from_utf8(id.to_vec()).ok());
            } else {
                updated.insert(id);
            }
        }
        let updated = updated.into_iter().filter_map(|id| self.instance(id));
        (updated.collect(), removed)
    }

    fn instance(&self, id: &[u8]) -> Option<Registered> {
        let entry = |what: &[u8]| {
            self.mirror
                .entries()
                .get(&[self.mirror.prefix(), what, id].concat())
        };
        let known = |what: &[u8]| match entry(what)?.value.as_ref()? {
            ServiceRecord::Health(health) => Some(health.clone()),
            ServiceRecord::Instance(..) | ServiceRecord::Options(_) => None,
        };
        let Some(ServiceRecord::Instance(instance, revision)) = &entry(b"i/")?.value else {
            return None;
        };
        let mut instance = Instance::clone(instance);
        let options = entry(b"e/").and_then(|it| it.value.as_ref());
        if let Some(ServiceRecord::Options(options)) = options {
            instance.options = InstanceOptions::clone(options);
        }
        registered(id, instance, *revision, known)
    }
}
