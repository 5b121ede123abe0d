//! Reads and watches instances and their health.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::Record;
use caucus_api::txn::{TxnBuilder, below};
use caucus_ring::Revision;
use tokio::time::Instant;

use super::{Health, Instance, KIND, Status};
use crate::sharing::{SharedMirror, StateTransition};
use crate::{SharedResults, directory, key_in};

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

/// Returns all instances of a service in ID order, with the revision of the read.
pub async fn show(
    frontend: &Frontend,
    service: &str,
    deadline: Instant,
) -> Result<(Vec<Registered>, Revision), caucus_router::Error> {
    let steps = TxnBuilder::new().range(caucus_api::shard::RangeRead {
        span: Some(below(&directory(KIND, service))),
        ..Default::default()
    });
    let mut done = frontend.execute(steps, None, deadline).await?;
    let items = done.ranged(0).items.into_iter();
    let keys = items.filter_map(|item| Some((item.key, item.record?)));
    Ok((read(service, &keys.collect()), done.store))
}

/// Returns one instance, with the revision of the read. The other instances of the service are not read.
pub async fn show_instance(
    frontend: &Frontend,
    service: &str,
    id: &str,
    deadline: Instant,
) -> Result<(Option<Registered>, Revision), caucus_router::Error> {
    let keys = ["i/", "h/", "w/"].map(|part| key_in(KIND, service, &[part, id]));
    let steps = keys
        .iter()
        .fold(TxnBuilder::new(), |steps, key| steps.read(key));
    let mut done = frontend.execute(steps, None, deadline).await?;
    let keys = keys.into_iter().enumerate();
    let records = keys.filter_map(|(step, key)| Some((key, done.record(step)?)));
    Ok((read(service, &records.collect()).pop(), done.store))
}

fn read(service: &str, keys: &BTreeMap<Bytes, Record>) -> Vec<Registered> {
    let place = directory(KIND, service);
    let instances = keys.iter().filter_map(|(key, record)| {
        let id = key.strip_prefix(&place[..])?.strip_prefix(b"i/")?;
        let instance = Instance::read(record)?;
        let known = |what: &[u8]| {
            let key = [&place[..], what, id].concat();
            keys.get(&key[..]).and_then(Health::read)
        };
        registered(id, instance, record.mod_revision, known)
    });
    instances.collect()
}

/// Combines an instance with its health. `known` returns the instance's health record in a subdirectory.
fn registered(
    id: &[u8],
    instance: Instance,
    revision: u64,
    known: impl Fn(&[u8]) -> Option<Health>,
) -> Option<Registered> {
    let health = known(b"h/").or_else(|| known(b"w/"));
    Some(Registered {
        id: String::from_utf8(id.to_vec()).ok()?,
        health: health.unwrap_or_else(|| Health {
            status: Status::Critical,
            note: format!("no heartbeat for {} s", instance.ttl),
        }),
        instance,
        revision,
    })
}

/// The length of `i/`, `h/` and `w/`.
const SUBDIRECTORY_BYTES: usize = 2;

enum ServiceRecord {
    Instance(Box<Instance>),
    Health(Health),
}

fn parse(prefix_length: usize, key: &Bytes, record: &Record) -> Option<ServiceRecord> {
    match key.get(prefix_length..prefix_length + SUBDIRECTORY_BYTES)? {
        b"i/" => Some(ServiceRecord::Instance(Box::new(Instance::read(record)?))),
        b"h/" | b"w/" => Health::read(record).map(ServiceRecord::Health),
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
        frontend: &Frontend,
        service: &str,
        deadline: Instant,
    ) -> Result<ServiceWatch, caucus_router::Error> {
        let prefix = directory(KIND, service);
        let mirror = SharedMirror::open(frontend, KIND, prefix, parse, deadline).await?;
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
            if matches!(record, ServiceRecord::Instance(_)) && self.instance(id).is_none() {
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
            ServiceRecord::Instance(_) => None,
        };
        let found = entry(b"i/")?;
        match found.value.as_ref()? {
            ServiceRecord::Instance(it) => {
                registered(id, Instance::clone(it), found.revision, known)
            }
            ServiceRecord::Health(_) => None,
        }
    }
}
