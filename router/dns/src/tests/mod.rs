//! Tests from packet to packet, against a cache without a cluster.

mod answers;
mod index;
mod malformed;

use caucus_access::{AuthCache, RoleFilter};
use caucus_recipes::Written;
use caucus_recipes::services::{Instance, InstanceOptions, InstanceUpdate, RegistryChange, Status};
use hickory_server::proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_server::proto::rr::{Name, RecordType};

use crate::cache::{Cache, SharedCache};
use crate::responder::{Responder, Transport};
use crate::zone::Zone;

const UDP_BYTES_MAX: u16 = 8192;

struct Server {
    cache: SharedCache,
    responder: Responder,
}

impl Server {
    fn new(instances_max: usize) -> Server {
        let cache = SharedCache::new(Some(Cache::new(instances_max)).into());
        let zone = Zone {
            domain: "Caucus.".parse().unwrap(),
            ttl_seconds: 7,
            address: Some([127, 0, 0, 1].into()),
        };
        let filter = RoleFilter::new(
            AuthCache::without_users(),
            String::new(),
            Default::default(),
        );
        Server {
            responder: Responder::new(zone, cache.clone(), filter, UDP_BYTES_MAX),
            cache,
        }
    }

    /// Updates the instance `SERVICE/ID`.
    fn update(&self, instance: &str, update: InstanceUpdate) {
        let (service, id) = instance.split_once('/').unwrap();
        let change = RegistryChange {
            service: service.to_owned(),
            id: id.to_owned(),
            update,
        };
        self.cache.write().unwrap().as_mut().unwrap().apply(change);
    }

    fn register(&self, name: &str, address: &str, port: u16, tags: &[&str]) {
        let instance = Instance {
            address: address.to_owned(),
            port,
            tags: tags.iter().map(|&tag| tag.to_owned()).collect(),
            metadata: Written::default(),
            ttl: 30,
            critical_after: None,
            check: None,
            options: InstanceOptions::default(),
        };
        self.update(name, InstanceUpdate::Registration(Some(instance)));
        self.update(name, InstanceUpdate::Status(Status::Passing));
    }

    fn register_many(&self, service: &str, count: usize) {
        for id in 0..count {
            let address = format!("10.0.{}.{}", id / 256, id % 256);
            self.register(&format!("{service}/{id}"), &address, 80, &[]);
        }
    }

    /// Returns the response and its size.
    fn send(&self, query: &Message, transport: Transport) -> (Message, usize) {
        let packet = query.to_vec().unwrap();
        let response = self.responder.respond(&packet, transport).unwrap();
        (Message::from_vec(&response).unwrap(), response.len())
    }
}

/// Returns a query, with EDNS if `udp_bytes` is set.
fn query(name: &str, kind: RecordType, udp_bytes: Option<u16>) -> Message {
    let mut message = Message::new(4711, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    if let Some(bytes) = udp_bytes {
        message.edns.insert(Edns::new()).set_max_payload(bytes);
    }
    message
}
