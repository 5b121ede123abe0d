//! Maps leases to their home vnodes.

use crate::{Ring, Vnode};

/// The prefix that precedes the id in a lease key.
const PREFIX: &[u8] = b"\0lease\0";

impl Ring {
    /// Returns a lease's home vnode: its id modulo the number of vnodes. Choosing the id therefore chooses the vnode.
    pub fn lease_vnode(&self, lease: u64) -> Vnode {
        // Below VNODES_MAX.
        Vnode((lease % u64::from(self.vnodes())) as u16)
    }
}

/// Returns the pseudo-key that represents a lease in request routing and locking. Nothing is stored under it. A user
/// key of the same form is an ordinary key, except that a request for only that key may have a different home vnode.
pub fn lease_key(lease: u64) -> [u8; 15] {
    let mut key = [0; 15];
    key[..7].copy_from_slice(PREFIX);
    key[7..].copy_from_slice(&lease.to_be_bytes());
    key
}

/// Returns the lease id encoded in a [`lease_key`].
pub fn parse_lease_key(key: &[u8]) -> Option<u64> {
    let id = key.strip_prefix(PREFIX)?.try_into().ok()?;
    Some(u64::from_be_bytes(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_key_encoding_is_stable() {
        let ring = Ring::new(4096).expect("the ring size is valid");
        assert_eq!(ring.lease_vnode(0x1234_5678_9abc_def0), Vnode(0x0ef0));
        assert_eq!(lease_key(0x0102), *b"\0lease\0\0\0\0\0\0\0\x01\x02");
        assert_eq!(parse_lease_key(&lease_key(u64::MAX)), Some(u64::MAX));
        assert_eq!(parse_lease_key(b"\0lease\0"), None);
    }
}
