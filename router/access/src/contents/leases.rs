//! The leases of a backup. Leases have no history, so a node lists them before and after it chooses the revision.

use std::collections::BTreeMap;

use bytes::BytesMut;
use caucus_api::backup::{Entry, Kind, Lease};
use caucus_api::shard::Item;
use caucus_ring::Revision;
use caucus_router::LeaseStatus;

/// The leases that a stream has not sent, by ID and grant revision.
#[derive(Default)]
pub(super) struct UnsentLeases(BTreeMap<(u64, u64), Lease>);

impl UnsentLeases {
    pub(super) fn new(listed: Vec<LeaseStatus>) -> UnsentLeases {
        let entry = |status: LeaseStatus| {
            let lease = Lease {
                id: status.id,
                ttl_s: status.ttl.as_secs(),
                owner: status.owner.unwrap_or_default(),
            };
            ((status.id, status.grant.0), lease)
        };
        UnsentLeases(listed.into_iter().map(entry).collect())
    }

    /// Merges the second listing, and appends the leases that certainly existed at the revision.
    pub(super) fn append_live(&mut self, later: UnsentLeases, at: Revision, out: &mut BytesMut) {
        for ((id, grant), lease) in later.0 {
            if grant <= at.0 {
                self.0.remove(&(id, grant));
                Entry::from(Kind::Lease(lease)).append(out);
            } else {
                self.0.insert((id, grant), lease);
            }
        }
    }

    /// Appends a key, and then its lease if that is unsent.
    pub(super) fn append_key(&mut self, item: Item, out: &mut BytesMut) {
        let record = item.record.as_ref();
        let lease = record.and_then(|record| self.0.remove(&(record.lease, record.lease_grant)));
        Entry::from(Kind::Key(item)).append(out);
        if let Some(lease) = lease {
            Entry::from(Kind::Lease(lease)).append(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;

    use super::*;

    #[test]
    fn leases_that_begin_or_end_between_the_listings_are_sent() {
        // The ID of each lease is also its grant revision.
        let lease = |id| Lease {
            id,
            ..Lease::default()
        };
        let listed = |ids: [u64; 3]| UnsentLeases(ids.map(|id| ((id, id), lease(id))).into());
        let (mut leases, mut out) = (listed([1, 2, 3]), BytesMut::new());
        leases.append_live(listed([1, 4, 6]), Revision(5), &mut out);
        for id in [1, 2, 2] {
            let record = Some(Record {
                lease: id,
                lease_grant: id,
                ..Record::default()
            });
            leases.append_key(
                Item {
                    key: "/a".into(),
                    record,
                },
                &mut out,
            );
        }
        let mut sent = Vec::new();
        while let Some(entry) = caucus_api::backup::take(&mut out).unwrap() {
            if let Some(Kind::Lease(lease)) = entry.kind {
                sent.push(lease.id);
            }
        }
        assert_eq!(sent, [1, 4, 2]);
    }
}
