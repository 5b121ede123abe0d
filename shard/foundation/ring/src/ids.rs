//! Identifier types. Each is a newtype, so that ids of different kinds cannot be mixed up.

use std::fmt;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }

        impl From<$name> for $inner {
            fn from(value: $name) -> Self {
                value.0
            }
        }
    };
}

number! {
    /// The id of a Raft group. [`GroupId::PLACEMENT`] is the placement group, which owns no vnodes; data group ids
    /// start at 1.
    GroupId(u32)
}

number! {
    /// The id of a node: a server process with its data directory. Ids start at 1.
    NodeId(u32)
}

number! {
    /// The id of a replica: one member of one group on one node. Ids start at 1 and are never reused in a cluster, even
    /// after the replica is removed.
    ReplicaId(u64)
}

number! {
    /// A virtual node: one point of the ring and the arc that ends there.
    Vnode(u16)
}

number! {
    /// The version of the cluster map. Not a Raft term.
    Epoch(u64)
}

number! {
    /// The sequence number of a change. The whole cluster shares one sequence.
    Revision(u64)
}

impl GroupId {
    /// The placement group. In the vnode table it means "no owner yet".
    pub const PLACEMENT: GroupId = GroupId(0);
}

impl Epoch {
    /// Returns the next epoch.
    #[must_use]
    pub fn next(self) -> Epoch {
        Epoch(self.0.saturating_add(1))
    }
}

/// The id of a cluster, generated randomly at creation so that nodes of different clusters never mix. Formatted as 32
/// hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// Returns the first eight bytes, for protocols with a 64-bit cluster id.
    pub fn short(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_format_as_plain_numbers_in_text_and_json() {
        assert_eq!(GroupId(7).to_string(), "7");
        assert_eq!(serde_json::to_string(&ReplicaId(9)).unwrap(), "9");
        assert_eq!(
            serde_json::from_str::<Vnode>("65535").unwrap(),
            Vnode(65535)
        );
    }

    #[test]
    fn cluster_id_formats_as_hexadecimal() {
        let id = ClusterId(*b"\x00\x01\xfe\xffabcdefghijkl");
        assert_eq!(id.to_string(), "0001feff6162636465666768696a6b6c");
    }
}
