//! Selects the records that answer a question. This module performs no I/O.

use std::collections::HashSet;
use std::net::IpAddr;

use caucus_access::ReadScope;
use hickory_server::proto::op::{LowerQuery, ResponseCode};
use hickory_server::proto::rr::rdata::{CNAME, NS, SOA, SRV};
use hickory_server::proto::rr::{DNSClass, Name, RData, Record, RecordType};

use crate::cache::{Cache, Endpoint, InstanceHost};
use crate::names::{Domain, Owner};

/// The fixed properties of the zone.
pub(crate) struct Zone {
    pub(crate) domain: Domain,
    pub(crate) ttl_seconds: u32,
    /// The address of this name server, unless it listens on a wildcard address.
    pub(crate) address: Option<IpAddr>,
}

/// The code and the sections of a response.
#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) code: ResponseCode,
    pub(crate) records: Vec<Record>,
    pub(crate) soa: Option<Record>,
    pub(crate) additionals: Vec<Record>,
}

impl From<ResponseCode> for Answer {
    fn from(code: ResponseCode) -> Answer {
        Answer {
            code,
            ..Answer::default()
        }
    }
}

impl Zone {
    /// Answers a question with at most `records_max` records. `registry` is `None` until the cache and the accounts are
    /// loaded.
    pub(crate) fn answer(
        &self,
        query: &LowerQuery,
        registry: Option<(&Cache, ReadScope)>,
        records_max: usize,
    ) -> Answer {
        let is_served = matches!(query.query_class(), DNSClass::IN | DNSClass::ANY)
            && !matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR);
        let Some(owner) = self.domain.owner(query.name()).filter(|_| is_served) else {
            return ResponseCode::Refused.into();
        };
        let mut answer = match (owner, registry) {
            (Owner::Apex, _) => self.select(
                query,
                [self.soa(), RData::NS(NS(self.domain.name(&["ns"])))],
            ),
            (Owner::NameServer, _) => self.select(query, self.address.map(RData::from)),
            (Owner::Address(address), _) => self.select(query, [address.into()]),
            (Owner::EmptyNonTerminal, _) => Answer::default(),
            (Owner::Unknown, _) => ResponseCode::NXDomain.into(),
            (Owner::Service { .. }, None) => ResponseCode::ServFail.into(),
            (
                Owner::Service {
                    name,
                    tag,
                    is_srv_only,
                },
                Some((cache, scope)),
            ) => {
                match with_tag(cache.healthy(name, &scope), tag.as_deref()) {
                    // An incomplete cache cannot prove that a name does not exist.
                    None if cache.has_overflowed() => ResponseCode::ServFail.into(),
                    None => ResponseCode::NXDomain.into(),
                    Some(endpoints) if is_srv_only || query.query_type() == RecordType::SRV => {
                        self.locations(query, endpoints, records_max)
                    }
                    Some(endpoints) => self.addresses(query, endpoints, records_max),
                }
            }
        };
        if answer.records.is_empty() && answer.code != ResponseCode::ServFail {
            answer.soa = Some(self.record(self.domain.name(&[]), self.soa()));
        }
        answer
    }

    /// Returns the distinct IP addresses. If all instances have host names, the answer is an alias for one of them.
    fn addresses(
        &self,
        query: &LowerQuery,
        endpoints: Vec<&Endpoint>,
        records_max: usize,
    ) -> Answer {
        let has_address = endpoints
            .iter()
            .any(|endpoint| matches!(endpoint.host, InstanceHost::Address(_)));
        let mut seen = HashSet::new();
        let data = shuffled(endpoints).filter_map(|endpoint| match &endpoint.host {
            InstanceHost::Address(address) => Some(RData::from(*address))
                .filter(|data| is_requested(query, data.record_type()) && seen.insert(*address)),
            InstanceHost::Name(_) if has_address => None,
            InstanceHost::Name(name) => Some(RData::CNAME(CNAME(Name::clone(name)))),
        });
        self.select(query, data.take(if has_address { records_max } else { 1 }))
    }

    /// Returns the distinct SRV records, with the addresses of their targets as additional records.
    fn locations(
        &self,
        query: &LowerQuery,
        endpoints: Vec<&Endpoint>,
        records_max: usize,
    ) -> Answer {
        if !is_requested(query, RecordType::SRV) {
            return Answer::default();
        }
        let (mut seen, mut resolved) = (HashSet::new(), HashSet::new());
        let mut additionals = Vec::new();
        let distinct =
            shuffled(endpoints).filter(|&endpoint| seen.insert((&endpoint.host, endpoint.port)));
        let data = distinct.take(records_max).map(|endpoint| {
            let target = match &endpoint.host {
                InstanceHost::Name(name) => Name::clone(name),
                InstanceHost::Address(address) => self.domain.name_of_address(*address),
            };
            if let InstanceHost::Address(address) = endpoint.host
                && resolved.insert(address)
            {
                additionals.push(self.record(target.clone(), address.into()));
            }
            RData::SRV(SRV::new(1, 1, endpoint.port, target))
        });
        let answer = self.select(query, data);
        Answer {
            additionals,
            ..answer
        }
    }

    /// Returns the data of the requested type, under the name as the client spelled it.
    fn select(&self, query: &LowerQuery, data: impl IntoIterator<Item = RData>) -> Answer {
        let records = data
            .into_iter()
            .filter(|data| is_requested(query, data.record_type()))
            .map(|data| self.record(query.original().name().clone(), data));
        Answer {
            records: records.collect(),
            ..Answer::default()
        }
    }

    /// The zone has no secondary servers, so only the last field matters, which is the TTL of negative answers.
    fn soa(&self) -> RData {
        let [server, mailbox] = ["ns", "hostmaster"].map(|label| self.domain.name(&[label]));
        RData::SOA(SOA::new(
            server,
            mailbox,
            1,
            3600,
            600,
            86_400,
            self.ttl_seconds,
        ))
    }

    fn record(&self, name: Name, data: RData) -> Record {
        Record::from_rdata(name, self.ttl_seconds, data)
    }
}

fn is_requested(query: &LowerQuery, kind: RecordType) -> bool {
    kind == RecordType::CNAME || [kind, RecordType::ANY].contains(&query.query_type())
}

/// Filters instances by tag. Returns `None` if the name does not exist. The tag `v1.2` also makes the name for the tag
/// `2` exist, as an empty non-terminal.
fn with_tag<'a>(mut endpoints: Vec<&'a Endpoint>, tag: Option<&[u8]>) -> Option<Vec<&'a Endpoint>> {
    let Some(tag) = tag else {
        return (!endpoints.is_empty()).then_some(endpoints);
    };
    let mut tags = endpoints.iter().flat_map(|endpoint| &endpoint.tags);
    let exists = tags.any(|has| matches!(has.strip_suffix(tag), Some([] | [.., b'.'])));
    endpoints.retain(|endpoint| endpoint.tags.iter().any(|has| has == tag));
    exists.then_some(endpoints)
}

/// Yields the items in random order, which spreads the clients that use only the first record.
fn shuffled<T>(mut items: Vec<T>) -> impl Iterator<Item = T> {
    (0..items.len()).map(move |_| items.swap_remove(fastrand::usize(..items.len())))
}
