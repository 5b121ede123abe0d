//! The handshake: the first frame of a link identifies the caller. A server that rejects the caller responds with its
//! own hello and closes the link.

use bytes::Bytes;
use caucus_lineage::Lineage;

/// The newest version of the peer protocol that this build speaks.
pub const PROTOCOL_VERSION: u32 = 2;
/// The newest version of the previous release; see [`Peers::accept_previous_release`](crate::Peers::accept_previous_release).
const PREVIOUS_VERSION: u32 = 1;

/// Sent by the dialing side before anything else.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Hello {
    /// [`PROTOCOL_VERSION`] of the caller.
    #[prost(uint32, tag = "1")]
    pub protocol_version: u32,
    /// The configured cluster name. Links between different clusters are rejected.
    #[prost(string, tag = "2")]
    pub cluster_name: String,
    /// The ID with which the calling node has started, or 0. The cluster may since have assigned another.
    #[prost(uint32, tag = "3")]
    pub node: u32,
    /// The random id that the cluster got at creation; empty while unknown. It distinguishes clusters that have the
    /// same name.
    #[prost(bytes = "bytes", tag = "4")]
    pub cluster_id: Bytes,
    /// The oldest version that the caller supports; 0 means only `protocol_version`.
    #[prost(uint32, tag = "5")]
    pub oldest_version: u32,
    /// The nodes that a group recovery has declared lost; see [`Fence`](crate::Fence).
    #[prost(uint32, repeated, tag = "50")]
    pub lost_nodes: Vec<u32>,
    /// The ID under which the sender has registered, or 0.
    #[prost(uint32, tag = "51")]
    pub member: u32,
    /// The sender's generation; absent until a group recovery starts one.
    #[prost(message, optional, tag = "52")]
    pub lineage: Option<Lineage>,
}

impl Hello {
    /// Creates the hello of a node that does not know its cluster id yet. `node` is 0 for a client that is not a node.
    pub fn new(cluster_name: &str, node: u32) -> Hello {
        Hello {
            protocol_version: PROTOCOL_VERSION,
            cluster_name: cluster_name.to_owned(),
            node,
            cluster_id: Bytes::new(),
            oldest_version: PREVIOUS_VERSION,
            ..Hello::default()
        }
    }

    /// Returns the sender's ID, or 0. Its ID at startup counts until it has registered.
    pub(crate) fn sender(&self) -> u32 {
        match self.member {
            0 => self.node,
            member => member,
        }
    }

    /// Whether the sender has the ID `node`.
    pub(crate) fn is_from(&self, node: u32) -> bool {
        node != 0 && self.sender() == node
    }

    /// Returns the oldest and newest versions that the sender supports.
    fn versions(&self) -> (u32, u32) {
        match self.oldest_version {
            0 => (self.protocol_version, self.protocol_version),
            oldest => (oldest, self.protocol_version),
        }
    }

    /// Whether both sides speak one version of the protocol.
    pub(crate) fn shares_version(&self, theirs: &Hello) -> bool {
        let ((oldest, newest), (their_oldest, their_newest)) = (self.versions(), theirs.versions());
        oldest <= their_newest && their_oldest <= newest
    }

    /// Returns the reason to reject a link with this peer, if any.
    pub(crate) fn refusal(&self, theirs: &Hello) -> Option<String> {
        if !self.shares_version(theirs) {
            let (oldest, newest) = self.versions();
            let (their_oldest, their_newest) = theirs.versions();
            return Some(format!(
                "the peer runs another release: it supports protocol versions {their_oldest} to {their_newest}, not {oldest} \
                 to {newest}"
            ));
        }
        if self.cluster_name != theirs.cluster_name {
            return Some(format!(
                "the peer belongs to cluster `{}`, not `{}`",
                theirs.cluster_name, self.cluster_name
            ));
        }
        let known = !self.cluster_id.is_empty() && !theirs.cluster_id.is_empty();
        (known && self.cluster_id != theirs.cluster_id).then(|| {
            format!(
                "the peer belongs to another cluster `{}`",
                theirs.cluster_name
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_of_other_clusters_are_rejected() {
        let hello = |name: &str, id: &'static [u8]| Hello {
            protocol_version: PROTOCOL_VERSION,
            cluster_name: name.to_owned(),
            node: 1,
            cluster_id: Bytes::from_static(id),
            ..Hello::default()
        };
        let ours = hello("a", b"1");
        assert_eq!(ours.refusal(&hello("a", b"1")), None);
        // A joining node does not know the id yet.
        assert_eq!(ours.refusal(&hello("a", b"")), None);
        assert_eq!(hello("a", b"").refusal(&ours), None);
        let refused = |theirs: &Hello| ours.refusal(theirs).unwrap();
        assert!(refused(&hello("b", b"1")).contains("`b`, not `a`"));
        assert!(refused(&hello("a", b"2")).contains("another cluster `a`"));
        let newer = Hello {
            protocol_version: PROTOCOL_VERSION + 1,
            ..ours.clone()
        };
        assert!(refused(&newer).contains("versions 3 to 3"));
        let both = Hello {
            oldest_version: PROTOCOL_VERSION,
            ..newer
        };
        assert_eq!(ours.refusal(&both), None);
    }
}
