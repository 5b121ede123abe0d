//! The number of current keys in each large vnode, as readers see it.

use std::sync::Arc;

use caucus_ring::Vnode;

/// A vnode with fewer keys is cheap to scan. Omitting it keeps the table small, which an apply round may have to copy.
const KEYS_MIN: u64 = if cfg!(test) { 2 } else { 256 };

/// The key counts of a replica's large vnodes, sorted by vnode. A count covers all stored keys of its vnode, including
/// those that a move is copying or removing. Views share the table until it changes.
#[derive(Debug, Clone, Default)]
pub struct KeyCounts(Arc<Vec<(Vnode, u64)>>);

impl KeyCounts {
    pub(crate) fn get(&self, vnode: Vnode) -> Option<u64> {
        self.find(vnode).ok().map(|index| self.0[index].1)
    }

    pub(crate) fn set(&mut self, vnode: Vnode, keys: u64) {
        match (self.find(vnode), keys >= KEYS_MIN) {
            (Ok(index), true) => Arc::make_mut(&mut self.0)[index].1 = keys,
            (Ok(index), false) => _ = Arc::make_mut(&mut self.0).remove(index),
            (Err(index), true) => Arc::make_mut(&mut self.0).insert(index, (vnode, keys)),
            (Err(_), false) => {}
        }
    }

    fn find(&self, vnode: Vnode) -> Result<usize, usize> {
        self.0.binary_search_by_key(&vnode, |entry| entry.0)
    }
}
