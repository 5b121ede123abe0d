//! The key space of a group: the mapping from keys to vnodes, and the part that the group owns.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::Failure;
use caucus_planted as planted;
use caucus_ring::{Ring, Rules, Vnode, VnodeRanges, parse_lease_key, wire};
use prost::Message;

/// The key space of a group. It changes with moves and routing rules, not with writes.
#[derive(Debug, Default)]
pub struct Scope {
    /// The mapping from keys to vnodes; `None` before the group's first command.
    pub routing: Option<Routing>,
    /// The vnodes and ranges that the group owns.
    pub owned: VnodeRanges,
}

/// The mapping from keys to vnodes.
#[derive(Debug, Clone)]
pub struct Routing {
    /// The ring.
    pub ring: Arc<Ring>,
    /// The routing rules.
    pub rules: Arc<Rules>,
}

impl Scope {
    /// Returns the routing if the request was made under the same rules.
    pub fn routing(&self, rules_version: u64) -> Result<&Routing, Failure> {
        let routing = self.routing.as_ref().ok_or(Failure::Moved { epoch: 0 })?;
        match routing.rules.version() == rules_version {
            true => Ok(routing),
            false => Err(Failure::Rules),
        }
    }

    /// Returns the vnode of a key if this group owns it.
    pub fn vnode(&self, key: &[u8], rules_version: u64) -> Result<Vnode, Failure> {
        let vnode = self.routing(rules_version)?.vnode(key);
        match self.owned.contains(vnode, key) {
            true => Ok(vnode),
            false => Err(Failure::Moved { epoch: 0 }),
        }
    }

    /// Returns the vnodes and ranges in a request if this group owns all of them.
    pub fn vnodes(&self, packed: &[u8], rules_version: u64) -> Result<VnodeRanges, Failure> {
        let requested_vnodes = VnodeRanges::from_packed(packed)
            .map_err(|error| Failure::Invalid(error.to_string()))?;
        self.routing(rules_version)?;
        let is_owned = match planted::is(planted::PARTIAL_VNODE_SERVED) {
            true => requested_vnodes.vnodes().is_subset(self.owned.vnodes()),
            false => requested_vnodes.is_subset(&self.owned),
        };
        match is_owned {
            true => Ok(requested_vnodes),
            false => Err(Failure::Moved { epoch: 0 }),
        }
    }
}

impl Routing {
    /// Builds the routing from its stored form. Returns `None` if that is invalid.
    pub(crate) fn decode(vnodes: u32, rules: &Bytes) -> Option<Routing> {
        let rules = Rules::try_from(wire::Rules::decode(rules.clone()).ok()?).ok()?;
        Some(Routing {
            ring: Ring::shared(vnodes).ok()?,
            rules: Arc::new(rules),
        })
    }

    /// Returns the vnode of a key.
    pub fn vnode(&self, key: &[u8]) -> Vnode {
        self.ring.vnode(self.rules.routing_key(key))
    }

    /// Returns the home vnode of a request, given its smallest key or its lease key.
    pub(crate) fn home_vnode(&self, key: &[u8]) -> Vnode {
        match parse_lease_key(key) {
            Some(lease) => self.ring.lease_vnode(lease),
            None => self.vnode(key),
        }
    }

    /// Whether a set contains the home of a request, given its smallest key or its lease key.
    pub(crate) fn has_home(&self, keys: &VnodeRanges, key: &[u8]) -> bool {
        match parse_lease_key(key) {
            Some(lease) => keys.has_leases(self.ring.lease_vnode(lease)),
            None => keys.contains(self.vnode(key), key),
        }
    }
}
