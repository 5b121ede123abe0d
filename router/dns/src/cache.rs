//! The address, port, tags and health of each instance, by service. This module performs no I/O.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, RwLock};

use bytes::Bytes;
use caucus_access::ReadScope;
use caucus_recipes::services::check::host;
use caucus_recipes::services::{Instance, InstanceUpdate, RegistryChange, Status, key_range};
use hickory_server::proto::rr::Name;

use crate::names::{host_name, is_label};

/// The cache of a server, which is `None` until the first snapshot is loaded.
pub(crate) type SharedCache = Arc<RwLock<Option<Cache>>>;

/// The instances of all services whose names are valid in DNS.
pub(crate) struct Cache {
    /// The services by lower-case name. Names that differ only in case share an entry.
    services: HashMap<Vec<u8>, Vec<CachedService>>,
    instances: usize,
    instances_max: usize,
    omitted_changes: u64,
}

struct CachedService {
    name: String,
    /// The key range that the role must be permitted to read.
    keys: (Bytes, Bytes),
    instances: HashMap<String, CachedInstance>,
}

/// An instance. Its registration and its health are separate keys, which arrive in either order.
#[derive(Default)]
struct CachedInstance {
    endpoint: Option<Endpoint>,
    is_healthy: bool,
}

/// The part of a registration that DNS serves.
pub(crate) struct Endpoint {
    pub(crate) host: InstanceHost,
    pub(crate) port: u16,
    /// The tags, in lower case.
    pub(crate) tags: Vec<Vec<u8>>,
}

/// The address of an instance.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum InstanceHost {
    Address(IpAddr),
    Name(Box<Name>),
}

impl Endpoint {
    /// Returns `None` if the address is neither an IP address nor a host name.
    fn new(instance: Instance) -> Option<Endpoint> {
        let host = match host(&instance.address).parse() {
            Ok(address) => InstanceHost::Address(address),
            Err(_) => InstanceHost::Name(Box::new(host_name(&instance.address)?)),
        };
        let tags = instance.tags.iter().filter(|tag| host_name(tag).is_some());
        let tags = tags.map(|tag| tag.as_bytes().to_ascii_lowercase());
        Some(Endpoint {
            host,
            port: instance.port,
            tags: tags.collect(),
        })
    }
}

impl Cache {
    pub(crate) fn new(instances_max: usize) -> Cache {
        Cache {
            services: HashMap::new(),
            instances: 0,
            instances_max,
            omitted_changes: 0,
        }
    }

    /// Returns the number of cached instances, including critical ones.
    pub(crate) fn instances(&self) -> usize {
        self.instances
    }

    pub(crate) fn omitted_changes(&self) -> u64 {
        self.omitted_changes
    }

    /// Whether the cache has omitted an instance. Only a new snapshot can restore that instance.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.omitted_changes > 0
    }

    /// Applies a change. A full cache still updates and removes the instances that it holds.
    pub(crate) fn apply(&mut self, change: RegistryChange) {
        let RegistryChange {
            service: name,
            id,
            update,
        } = change;
        if !is_label(&name) || name.starts_with('_') {
            return;
        }
        let label = name.as_bytes().to_ascii_lowercase();
        let mut services = self.services.remove(&label).unwrap_or_default();
        let mut service = match services.iter().position(|service| service.name == name) {
            Some(index) => services.swap_remove(index),
            None => CachedService {
                keys: key_range(Some(&name)),
                name,
                instances: HashMap::new(),
            },
        };
        self.update(&mut service.instances, id, update);
        if !service.instances.is_empty() {
            services.reserve_exact(1);
            services.push(service);
        }
        if !services.is_empty() {
            self.services.insert(label, services);
        }
    }

    fn update(
        &mut self,
        instances: &mut HashMap<String, CachedInstance>,
        id: String,
        update: InstanceUpdate,
    ) {
        let previous = instances.remove(&id);
        self.instances -= usize::from(previous.is_some());
        let mut entry = previous.unwrap_or_default();
        match update {
            InstanceUpdate::Registration(instance) => {
                entry.endpoint = instance.and_then(Endpoint::new)
            }
            InstanceUpdate::Status(status) => entry.is_healthy = status != Status::Critical,
        }
        if entry.endpoint.is_none() && !entry.is_healthy {
            instances.shrink_to(2 * instances.len());
        } else if self.instances < self.instances_max {
            self.instances += 1;
            instances.insert(id, entry);
        } else {
            self.omitted_changes += 1;
        }
    }

    /// Returns the healthy instances under a lower-case service name, as far as the scope covers them.
    pub(crate) fn healthy(&self, label: &[u8], scope: &ReadScope) -> Vec<&Endpoint> {
        let services = self.services.get(label).into_iter().flatten();
        services
            .filter(|service| scope.covers(&service.keys.0, &service.keys.1))
            .flat_map(|service| service.instances.values())
            .filter(|entry| entry.is_healthy)
            .filter_map(|entry| entry.endpoint.as_ref())
            .collect()
    }
}
