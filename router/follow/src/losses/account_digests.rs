//! Compares a deposed primary's accounts with its successor's. Accounts have no history from which to list lost changes.

use std::collections::BTreeMap;

use caucus_api::backup::ClusterMetadata;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::{abridged, quoted};

/// The maximum encoded size, which is half of a primary's limit for a hand-over.
const BYTES_MAX: usize = 256 << 10;
const NOT_COMPARED: &str = "the new primary has not reported its accounts: compare the output of `caucus user list`, \
     `caucus role list` and `caucus quota list` on both clusters";

/// The digests of a cluster's users, roles, quotas and authentication setting.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AccountDigests {
    /// The digests by the descriptions of their items. Both are permanent formats.
    #[prost(btree_map = "string, fixed64", tag = "1")]
    items: BTreeMap<String, u64>,
}

impl AccountDigests {
    /// Returns the digests, unless they are too large for a hand-over.
    pub(super) fn of(metadata: &ClusterMetadata) -> Option<AccountDigests> {
        let digests = AccountDigests {
            items: items(metadata),
        };
        (digests.encoded_len() <= BYTES_MAX).then_some(digests)
    }

    /// Describes the items that differ in the successor.
    pub(super) fn differences(
        own: &ClusterMetadata,
        successor: Option<&AccountDigests>,
    ) -> Vec<String> {
        let Some(AccountDigests { items: theirs }) = successor else {
            return vec![NOT_COMPARED.to_owned()];
        };
        let own = items(own);
        let lost = own
            .iter()
            .filter_map(|(item, digest)| match theirs.get(item) {
                None => Some(format!("the new primary lacks the {item}")),
                Some(other) => {
                    (other != digest).then(|| format!("the {item} differs in the new primary"))
                }
            });
        let extra = theirs.keys().filter(|item| !own.contains_key(*item));
        let extra = extra.map(|item| format!("only the new primary has the {item}"));
        abridged(lost.chain(extra), "users, roles or quotas differ")
    }
}

fn items(metadata: &ClusterMetadata) -> BTreeMap<String, u64> {
    let setting = (
        "authentication setting".to_owned(),
        u64::from(metadata.auth_enabled),
    );
    let mut items = BTreeMap::from([setting]);
    let mut add = |kind: &str, name: &[u8], encoded: Vec<u8>| {
        // Long names with the same start share an item.
        *items.entry(format!("{kind} {}", quoted(name))).or_default() ^= xxh3_64(&encoded);
    };
    for user in &metadata.users {
        add("user", user.name.as_bytes(), user.encode_to_vec());
    }
    for role in &metadata.roles {
        add("role", role.name.as_bytes(), role.encode_to_vec());
    }
    for quota in &metadata.quotas {
        add("quota", &quota.prefix[..], quota.encode_to_vec());
    }
    items
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Quota, UserSpec};

    use super::*;

    fn with_users(names: impl IntoIterator<Item = u32>) -> ClusterMetadata {
        let user = |name: u32| UserSpec {
            name: name.to_string(),
            ..UserSpec::default()
        };
        ClusterMetadata {
            users: names.into_iter().map(user).collect(),
            ..ClusterMetadata::default()
        }
    }

    #[test]
    fn lost_creations_changes_and_deletions_are_named() {
        let (mut own, theirs) = (
            with_users([1, 2]),
            AccountDigests::of(&with_users([1, 2, 3])),
        );
        own.users[1].password = Some("new".to_owned());
        own.quotas.push(Quota {
            prefix: "/a/".into(),
            keys: 1,
            bytes: 0,
        });
        let expected = [
            "the new primary lacks the quota \"/a/\"",
            "the user \"2\" differs in the new primary",
            "only the new primary has the user \"3\"",
        ];
        assert_eq!(AccountDigests::differences(&own, theirs.as_ref()), expected);
    }

    #[test]
    fn unreported_accounts_do_not_pass_for_equal_ones() {
        let own = with_users(0..20_000);
        let theirs = AccountDigests::of(&own);
        assert_eq!(
            AccountDigests::differences(&own, theirs.as_ref()),
            [NOT_COMPARED]
        );
    }
}
