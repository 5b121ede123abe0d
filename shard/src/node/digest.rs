//! Digests of the local data replicas, for consistency checks.

use caucus_raft::Checkpoint;
use caucus_state::digest::StateDigest;

use super::shard::Shard;

impl Shard {
    /// Returns a function that begins the digest of a group's local replica. The function must be called from the
    /// checkpoint's sink, because it reads the vnodes that the group owns at that moment.
    pub fn digester(
        &self,
        group: u32,
    ) -> Option<impl FnOnce(Checkpoint) -> StateDigest + Send + Sync + use<>> {
        let published = self.replicas().get(&group)?.replica.published.clone();
        Some(move |checkpoint: Checkpoint| {
            let owned = published.view().scope.owned.clone();
            StateDigest::new(checkpoint.snapshot, checkpoint.storage, owned)
        })
    }
}
