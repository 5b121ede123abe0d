//! The ACL check of a revocation, which deletes the ephemeral znodes of a ZooKeeper session.

use std::collections::BTreeSet;

use bytes::Bytes;
use caucus_api::znode::{self, TREES, permission};
use caucus_router::{BatchOpResponse, Denial, Error, LeaseError, Op};
use tokio::time::Instant;

use super::LOOKUP_KEYS_MAX;
use crate::Accessor;

impl Accessor {
    /// Returns the denial of a revocation if the lease is a session, and an ACL forbids deleting one of its znodes.
    pub(crate) async fn session_denial(
        &self,
        id: u64,
        deadline: Instant,
    ) -> Result<Option<Denial>, Error> {
        let Some(reader) = self.acl_reader() else {
            return Ok(None);
        };
        let router = &self.shared.router;
        let leases = router.leases_by_id(&[id], deadline).await?;
        let Some(session) = leases.iter().find(|lease| lease.is_session) else {
            return Ok(None);
        };
        let keys = match router.possible_lease_keys(session, deadline).await {
            Ok(keys) => keys,
            Err(LeaseError::NotFound | LeaseError::Exists) => return Ok(None),
            Err(LeaseError::Store(error)) => return Err(error),
        };
        let mut parents: BTreeSet<Bytes> = BTreeSet::new();
        for key in &keys {
            if key.starts_with(TREES) {
                parents.extend(znode::directory_above(key));
            }
        }
        for some in Vec::from_iter(parents).chunks(LOOKUP_KEYS_MAX) {
            let reads = Vec::from_iter(some.iter().map(|key| Op::Get { key: key.clone() }));
            let results = router.batch(reads, deadline).await;
            for (key, result) in some.iter().zip(results) {
                if let BatchOpResponse::Read(read) = &result?
                    && let Some(record) = &read.record
                    && let Some(directory) = &record.directory
                    && !reader.allows(&directory.acl, permission::DELETE)
                {
                    let denial = self.acl_denial("deleting its children", Some(&key[..]));
                    return Ok(Some(denial));
                }
            }
        }
        Ok(None)
    }
}
