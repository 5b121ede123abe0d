//! A validated configuration.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::ops::Deref;

use super::{Config, NodeRole};

/// A configuration whose values are consistent. Only [`Config::validate`] creates one. It dereferences to a `Config`
/// and provides the derived values.
#[derive(Debug, Clone)]
pub(crate) struct ValidatedConfig(Config);

impl ValidatedConfig {
    pub(super) fn new(config: Config) -> Self {
        ValidatedConfig(config)
    }

    /// Lowers the connection limits to what an open file limit allows.
    pub(crate) fn fit_connections(&mut self, files: u64) {
        self.0.fit_connections(files);
    }

    /// Returns the configured node ID, or `None` if the cluster assigns it.
    pub(crate) fn node_id(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.node.id)
    }

    /// Whether the process has the role.
    pub(crate) fn has(&self, role: NodeRole) -> bool {
        self.node.roles.contains(&role)
    }

    /// The node's address for clients, `host:port`.
    pub(crate) fn advertise_client(&self) -> String {
        advertised(&self.listen.advertise_client, self.listen.client)
    }

    /// The node's address for other nodes, `host:port`.
    pub(crate) fn advertise_peer(&self) -> String {
        advertised(&self.listen.advertise_peer, self.listen.peer)
    }

    /// The address of the plain port for probes and metrics, if there is one.
    pub(crate) fn probes(&self) -> Option<SocketAddr> {
        self.listen.probes.parse().ok()
    }

    /// The address of the ZooKeeper port, if there is one.
    pub(crate) fn zookeeper(&self) -> Option<SocketAddr> {
        self.listen.zookeeper.parse().ok()
    }

    /// The address of the DNS port, if there is one.
    pub(crate) fn dns(&self) -> Option<SocketAddr> {
        self.listen.dns.parse().ok()
    }

    /// The number of data groups of a new cluster.
    pub(crate) fn groups(&self) -> u32 {
        self.cluster.groups_wanted(self.node.threads_wanted())
    }

    /// Peer addresses at which the placement group can be found.
    pub(crate) fn placement_addresses(&self) -> Vec<String> {
        let members = self
            .cluster
            .initial_placement
            .iter()
            .map(|member| &member.peer);
        match self.node_id() {
            // A joining node's file does not set the member list, so the list is only the reference default.
            None => self.cluster.seeds.clone(),
            Some(_) => members.chain(&self.cluster.seeds).cloned().collect(),
        }
    }
}

impl Deref for ValidatedConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}

fn advertised(text: &str, listen: SocketAddr) -> String {
    match text {
        "" => listen.to_string(),
        text => text.to_owned(),
    }
}
