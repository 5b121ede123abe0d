//! Names what a promotion drops, or has dropped. The source may be lost, so all inputs are stored in this cluster.
//!
//! Names stand in double quotes, by which the API hides them from callers without permission.

mod account_digests;
mod sign_in;

use caucus_api::backup::ClusterMetadata;
use caucus_ring::Rules;

pub use self::account_digests::AccountDigests;
pub use self::sign_in::SignInMethods;
use crate::{FollowState, Follower, Phase, SourceKind};

/// The maximum number of items of one kind that are named.
const LISTED_MAX: usize = 64;
/// The number of leading bytes that name an item.
const NAME_BYTES: usize = 128;
const INACTIVE_QUOTAS: &str = "etcd has no quotas, so this cluster's quotas apply only after the promotion: see `caucus quota list`";

impl Follower {
    /// Returns the differences from the source that a promotion leaves, or a deposed primary's differences from its
    /// successor's accounts. They never block a promotion.
    pub(crate) fn warnings(&self, state: &FollowState) -> Vec<String> {
        let successor = state.successor.as_ref();
        if state.phase() == Phase::Deposed {
            let theirs = successor.and_then(|it| it.accounts.as_ref());
            return AccountDigests::differences(&self.own_metadata(), theirs);
        }
        if state.phase().accepts_writes() || state.source.is_none() {
            return Vec::new();
        }
        let mut warnings = of_copy(state);
        if state.is_complete && self.has_recovered(state) {
            warnings.push(
                "a forced promotion drops the changes that a group recovery has lost".to_owned(),
            );
        }
        if let (Some(layout), Some(map)) = (&state.layout, self.router.map()) {
            warnings.extend(layout.warnings(map.rules()));
        }
        if let Some(known) = self.known_accounts() {
            let accounts = known.accounts();
            warnings.extend(self.sign_in.warnings(accounts));
            if state.source_kind() == Some(SourceKind::Etcd) && !accounts.quotas().is_empty() {
                warnings.push(INACTIVE_QUOTAS.to_owned());
            }
        }
        warnings
    }

    /// Returns the digests for the primary that a forced promotion deposes.
    pub(crate) fn account_digests(&self, state: &FollowState) -> Option<AccountDigests> {
        let deposes = state.skips_to > 0 && state.source_kind() == Some(SourceKind::Caucus);
        if !deposes {
            return None;
        }
        AccountDigests::of(&self.own_metadata())
    }

    fn own_metadata(&self) -> ClusterMetadata {
        let known = self.known_accounts();
        let metadata = known.map(|it| ClusterMetadata::new(it.accounts(), &Rules::default()));
        metadata.unwrap_or_default()
    }
}

/// Describes the keys and the parts of the accounts that the copy lacks.
fn of_copy(state: &FollowState) -> Vec<String> {
    let omissions = state.omissions.iter();
    let mut warnings = Vec::from_iter(omissions.map(|it| format!("a promotion drops {it}")));
    if !state.skipped.is_empty() {
        let mut keys = Vec::from_iter(state.skipped.listed.iter().map(|it| quoted(&it.start)));
        keys.extend(state.skipped.has_more.then(|| "further keys".to_owned()));
        warnings.push(format!(
            "a forced promotion drops the oversized keys: {}",
            keys.join(", ")
        ));
    }
    warnings
}

/// Returns the start of a name, escaped and in double quotes.
pub(crate) fn quoted(name: &[u8]) -> String {
    let (start, rest) = name.split_at(name.len().min(NAME_BYTES));
    let ellipsis = if rest.is_empty() { "" } else { "..." };
    format!("\"{}{ellipsis}\"", start.escape_ascii())
}

/// Returns the first items, and the number of the others, which `noun` names.
pub(crate) fn abridged(mut items: impl Iterator<Item = String>, noun: &str) -> Vec<String> {
    let mut listed: Vec<String> = items.by_ref().take(LISTED_MAX).collect();
    let more = items.count();
    listed.extend((more > 0).then(|| format!("{more} more {noun}")));
    listed
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;

    use super::*;

    #[test]
    fn omitted_accounts_and_keys_are_named_within_bounds() {
        let names = (0..100).map(|_| quoted(&[b'u'; 5000]));
        let mut state = FollowState {
            omissions: abridged(names, "users"),
            ..FollowState::default()
        };
        state.skipped.admit(&[b'k'; 5000], Some(&Record::default()));
        let warnings = of_copy(&state);
        assert!(warnings.iter().all(|it| it.len() < 200));
        assert_eq!(warnings[LISTED_MAX], "a promotion drops 36 more users");
        assert!(warnings[LISTED_MAX + 1].contains("\"kkk"));
    }
}
