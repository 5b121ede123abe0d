//! The checks and the preparation of a restore's destination.

use caucus_accounts::{Access, ClusterPrivilege};
use caucus_api::backup::ClusterMetadata;
use caucus_api::range::prefix_end;
use caucus_api::znode;
use caucus_ring::{Revision, wire};
use caucus_router::{Completion, Error};
use tokio::time::Instant;

use super::error::RestoreError;
use crate::{Accessor, AccountChangeError, AuthAction};

/// The highest revision that a restore may skip to: the largest integer that JSON numbers represent exactly.
pub const RESTORED_REVISION_MAX: u64 = 1 << 53;

impl Accessor {
    /// Checks that no key has the prefix, and advances the revision beyond `above` unless that is 0. Returns the revision
    /// that new revisions follow.
    pub async fn begin_restore(
        &self,
        prefix: &str,
        above: u64,
        dry_run: bool,
        deadline: Instant,
    ) -> Result<Revision, RestoreError> {
        let start = prefix.as_bytes();
        let end = prefix_end(start).unwrap_or_default();
        self.allow(AuthAction::Range(Access::Write, start, &end), deadline)
            .await?;
        if above > RESTORED_REVISION_MAX {
            let why = format!("the revision must be at most {RESTORED_REVISION_MAX}");
            return Err(RestoreError::Invalid(why));
        }
        // Child counts and sequence numbers are in other records, which a partial restore would leave wrong.
        if znode::root_of(start).is_some_and(|root| root.len() < start.len()) {
            return Err(RestoreError::Invalid(format!(
                "`{prefix}` is inside a ZooKeeper tree, which can only be restored as a whole"
            )));
        }
        let (first, revision) = self.first_client_key(start, deadline).await?;
        if let Some(first) = first {
            let first = String::from_utf8_lossy(&first);
            let why = format!("the destination already contains keys, such as `{first}`");
            return Err(RestoreError::Occupied(why));
        }
        if above > 0 {
            self.require(ClusterPrivilege::Admin, deadline).await?;
        }
        if above == 0 || dry_run {
            return Ok(revision);
        }
        let (accessor, is_whole) = (self.clone(), prefix.is_empty());
        let steps = async move {
            let revision = accessor.skip_to(Revision(above), deadline).await?;
            // The restore must not discard the history of the keys outside its prefix.
            if is_whole {
                accessor.end_history(revision, deadline).await?;
            }
            Ok::<_, Error>(revision)
        };
        Ok(Completion::new(steps).await?)
    }

    /// Advances the cluster's revision to at least `up_to`, and returns the last granted revision.
    pub async fn grant_zxids(
        &self,
        up_to: Revision,
        deadline: Instant,
    ) -> Result<Revision, RestoreError> {
        self.require(ClusterPrivilege::Admin, deadline).await?;
        match self.granted(deadline).await? {
            granted if granted >= up_to => Ok(granted),
            _ => Ok(self.skip_to(up_to, deadline).await?),
        }
    }

    /// Adds the routing rules of a source to a primary that is about to follow it. A rule takes no revision, but cannot
    /// change once keys exist. Later rules and the splits follow at the promotion.
    pub async fn adopt_rules(
        &self,
        rules: Vec<wire::RuleEntry>,
        deadline: Instant,
    ) -> Result<(), AccountChangeError> {
        // A cluster with keys cannot start to follow, and must stay unchanged.
        if rules.is_empty() || self.first_client_key(b"", deadline).await?.0.is_some() {
            return Ok(());
        }
        let metadata = ClusterMetadata {
            rules,
            ..ClusterMetadata::default()
        };
        let restored = self.restore_metadata((metadata, 0), false, deadline);
        restored.await.map(drop)
    }
}
