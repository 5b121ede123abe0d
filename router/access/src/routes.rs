//! Checks a new routing rule against the stored keys.

use caucus_api::znode;
use caucus_ring::{Revision, RuleEntry, Rules};
use caucus_router::Error;
use tokio::time::Instant;

use crate::Accessor;

impl Accessor {
    /// Whether adding `wanted` to `rules` separates a subtree from an existing ZooKeeper tree. `alone` holds only that
    /// rule. The placement group has no such check, because a restore and a standby must be able to copy any stored rule.
    ///
    /// # Errors
    ///
    /// The root of the tree cannot be read.
    pub async fn divides_znode_tree(
        &self,
        rules: &Rules,
        wanted: &RuleEntry,
        alone: &Rules,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let prefix = wanted.prefix.as_slice();
        let Some(root) = znode::root_of(prefix).filter(|root| root.len() < prefix.len()) else {
            return Ok(false);
        };
        if rules.entries().contains(wanted) || alone.routing_key(prefix) == rules.routing_key(root)
        {
            return Ok(false);
        }
        let top = self.get(znode::key(root, b"/"), true, Revision(0), deadline);
        Ok(Box::pin(top).await?.record.is_some())
    }
}
