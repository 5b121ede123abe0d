//! The leases that the backups of a chain describe.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use caucus_api::backup::{Lease, UNKNOWN_TTL_S};

#[derive(Default)]
pub(super) struct SavedLeases {
    known: BTreeMap<u64, Lease>,
    /// The IDs that have different leases before and after the restored revision.
    reused: BTreeSet<u64>,
    /// The leases that existed at the restored revision, with or without keys.
    pub(super) live: BTreeSet<u64>,
    /// The leases of the current backup, each with whether it existed at that backup's revision.
    current: Vec<(Lease, bool)>,
    /// Whether a key of the current backup has been read.
    pub(super) has_keys: bool,
}

impl SavedLeases {
    pub(super) fn add(&mut self, lease: Lease) {
        self.current.push((lease, !self.has_keys));
    }

    /// Ends the current backup. `is_later` tells whether its revision is above the restored one.
    pub(super) fn end_backup(&mut self, is_later: bool) {
        let earlier = take(&mut self.live);
        self.has_keys = false;
        for (mut lease, is_live) in take(&mut self.current) {
            let known = self.known.get(&lease.id);
            if let Some(known) = known.filter(|known| is_later && **known != lease) {
                // The shorter TTL could end a lock that its holder still relies on.
                lease.ttl_s = lease.ttl_s.max(known.ttl_s);
                self.reused.insert(lease.id);
            } else if is_live && (!is_later || earlier.contains(&lease.id)) {
                self.live.insert(lease.id);
            }
            self.known.insert(lease.id, lease);
        }
    }

    /// Ends a source that has no end marker.
    pub(super) fn end_source(&mut self) {
        if !self.current.is_empty() {
            self.end_backup(false);
        }
    }

    pub(super) fn is_certain(&self, id: u64) -> bool {
        self.known.contains_key(&id) && !self.reused.contains(&id)
    }

    pub(super) fn get(&self, id: u64) -> Lease {
        self.known.get(&id).cloned().unwrap_or(Lease {
            id,
            ttl_s: UNKNOWN_TTL_S,
            owner: String::new(),
        })
    }
}
