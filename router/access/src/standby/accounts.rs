//! The accounts for a standby, which polls them every second.
//!
//! The tag of a response is `HISTORY-EPOCH-VERSION-DIGEST`. An equal epoch and version save the work of building the
//! metadata. An equal digest saves its transfer and the audit line, because moves and alarms also change those numbers.

use aws_lc_rs::digest::{SHA256, digest};
use caucus_api::backup::ClusterMetadata;
use caucus_api::standby::PrimaryAccounts;
use caucus_router::{Error, Outcome};
use prost::Message as _;
use tokio::time::Instant;

use crate::{Accessor, unavailable};

impl Accessor {
    /// Returns the users, roles and quotas with the routing rules and splits, unless they are those of `known_tag`.
    pub async fn standby_accounts(
        &self,
        known_tag: &str,
        deadline: Instant,
    ) -> Result<PrimaryAccounts, Error> {
        let known = self.newest_accounts(deadline).await?;
        self.allow_standby(deadline).await?;
        let history = self.copyable_history(known.accounts())?;
        let missing = || unavailable("the node has no cluster map yet", Outcome::Read);
        let (map, accounts) = (self.map().ok_or_else(missing)?, known.accounts());
        let version = format!("{history}-{}-{}", map.epoch().0, accounts.version());
        let build = || ClusterMetadata::new(accounts, map.rules()).with_splits(&map);
        let response = accounts_since(known_tag, &version, build);
        let users = response.metadata.as_ref().map_or(0, |it| it.users.len());
        if users > 0 {
            let draft = self.draft("export_users", || users.into());
            self.record_admitted(draft, deadline).await?;
        }
        Ok(response)
    }
}

fn accounts_since(
    known_tag: &str,
    version: &str,
    build: impl FnOnce() -> ClusterMetadata,
) -> PrimaryAccounts {
    let (known_version, known_digest) = known_tag.rsplit_once('-').unwrap_or_default();
    if known_version == version {
        return PrimaryAccounts {
            tag: known_tag.to_owned(),
            metadata: None,
        };
    }
    let metadata = ClusterMetadata {
        accounts_version: 0,
        ..build()
    };
    let hash = digest(&SHA256, &metadata.encode_to_vec());
    let bytes = hash.as_ref().iter().take(16);
    let hash = bytes.fold(0, |hash: u128, byte| (hash << 8) | u128::from(*byte));
    let hash = format!("{hash:x}");
    PrimaryAccounts {
        tag: format!("{version}-{hash}"),
        metadata: (known_digest != hash).then_some(metadata),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_sent_only_when_its_content_has_changed() {
        let first = accounts_since("", "a-0-1-1", ClusterMetadata::default);
        assert!(first.metadata.is_some());

        let newer = || ClusterMetadata {
            accounts_version: 2,
            ..ClusterMetadata::default()
        };
        let second = accounts_since(&first.tag, "a-0-1-2", newer);
        assert!(second.metadata.is_none() && second.tag != first.tag);
        let unused = || panic!("an equal version needs no metadata");
        assert!(accounts_since(&second.tag, "a-0-1-2", unused) == second);

        // A split changes only the epoch.
        let split = || ClusterMetadata {
            splits: Some(Default::default()),
            ..newer()
        };
        let third = accounts_since(&second.tag, "a-0-2-2", split);
        assert!(third.metadata.unwrap().splits.is_some());
    }
}
