//! The simulator's own knowledge of which hosts run, serve and reach each other.

use std::sync::Arc;

use caucus_ring::ClusterMap;

use crate::careless::cluster::OperatedCluster;
use crate::wire::HostId;

impl OperatedCluster {
    /// Returns the hosts whose process has neither crashed nor been refused.
    pub(super) fn running(&self) -> Vec<HostId> {
        let hosts = self.world.hosts.iter().enumerate();
        let running = hosts.filter(|(_, it)| it.is_up() && !it.is_refused());
        running.map(|(host, _)| host).collect()
    }

    /// Returns the map of a host that serves.
    pub(super) fn map_of(&self, host: HostId) -> Option<Arc<ClusterMap>> {
        self.world.hosts[host].alive()?.router.map()
    }

    /// Returns the ID of a host's node, or 0 if it has not registered.
    pub(super) fn node_of(&self, host: HostId) -> u32 {
        self.world.hosts[host].node().map_or(0, |it| it.0)
    }

    pub(super) fn is_listed(&self, host: HostId) -> bool {
        self.map.node(self.node_of(host).into()).is_some()
    }

    /// Whether `to` serves, and `from` has its current address in the map or has a connection with it.
    pub(super) fn reaches(&self, from: HostId, to: HostId) -> bool {
        let (Some(map), Some(_)) = (self.map_of(from), self.map_of(to)) else {
            return false;
        };
        let known = map.node(self.node_of(to).into());
        from == to
            || known.is_some_and(|it| it.peer_address == self.world.hosts[to].address())
            || self.world.wire.connected(from).contains(&to)
    }

    /// Whether a serving node has fenced any other.
    pub(super) fn has_fence(&self) -> bool {
        let mut serving = self.world.hosts.iter().filter_map(|it| it.alive());
        serving.any(|it| it.has_fenced())
    }

    /// Sends the operator's next requests to a host that serves.
    pub(super) fn connect_to(&mut self, host: HostId) {
        let node = self.node_of(host);
        self.note(format!("endpoint: node {node} on host {host}"));
        let alive = self.world.hosts[host].alive();
        (self.endpoint, self.router) = (host, alive.expect("the host serves").router);
    }

    pub(super) fn relocate(&mut self, host: HostId, name: &'static str) {
        self.world.hosts[host].relocate();
        self.note(format!("{name}: {}", self.world.hosts[host].address()));
        self.count(name);
    }
}
