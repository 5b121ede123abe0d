//! The cluster metadata in a backup: routing rules, directory splits, quotas, users, roles and the authentication setting.
//!
//! The metadata can exceed the maximum entry size, so its encoding is split into consecutive [`MetadataChunk`] entries.

use std::fmt;

use bytes::{Bytes, BytesMut};
use caucus_accounts::{Accounts, NewRole, Quota, Role, UserSpec};
use caucus_ring::{ClusterMap, Rules, wire};
use prost::Message;

use super::{BadEntry, Entry, Kind, SavedSplits, take};

/// The size of all chunks but the last.
const CHUNK_BYTES: usize = 1 << 20;
/// The maximum size of the encoded metadata that a reader accepts.
const METADATA_BYTES_MAX: u64 = 1 << 30;

/// The state of a cluster that is not stored in keys. The secret that signs tokens is left out, so a backup cannot be
/// used to forge a token.
#[derive(Clone, PartialEq, Message)]
pub struct ClusterMetadata {
    /// The version of the routing rules.
    #[prost(uint64, tag = "1")]
    pub rules_version: u64,
    /// The routing rules.
    #[prost(message, repeated, tag = "2")]
    pub rules: Vec<wire::RuleEntry>,
    /// The version of the users, roles, quotas and the authentication setting.
    #[prost(uint64, tag = "3")]
    pub accounts_version: u64,
    /// The quotas.
    #[prost(message, repeated, tag = "4")]
    pub quotas: Vec<Quota>,
    /// Whether authentication is enabled.
    #[prost(bool, tag = "5")]
    pub auth_enabled: bool,
    /// Whether `roles` and `users` are empty because the creator of the backup had no permission to read them.
    #[prost(bool, tag = "6")]
    pub users_omitted: bool,
    /// The roles, sorted by name.
    #[prost(message, repeated, tag = "7")]
    pub roles: Vec<NewRole>,
    /// The users with their password hashes, old passwords and SASL credentials, sorted by name. An empty hash means no password.
    #[prost(message, repeated, tag = "8")]
    pub users: Vec<UserSpec>,
    /// The amount by which earlier restores have advanced all sequences. A sequence applies it at its next allocation.
    #[prost(uint64, tag = "9")]
    pub sequence_offset: u64,
    /// The split and pinned directories; absent in the backups of earlier releases.
    #[prost(message, optional, tag = "10")]
    pub splits: Option<SavedSplits>,
    /// The lineage of the data; absent in the backups of earlier releases.
    #[prost(message, optional, tag = "11")]
    pub lineage: Option<SavedLineage>,
}

/// The lineage of a backup's data (router/protocols/follower-mode.md).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedLineage {
    /// The short ID of the cluster, which is the origin of the data if `forks` is `None`.
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    /// The lineage in the encoding of the follower's state.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub forks: Option<Bytes>,
}

/// A part of the encoded [`ClusterMetadata`], the payload of [`Kind::Metadata`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct MetadataChunk {
    /// The position of `bytes` in the encoding. Offset 0 starts a new copy of the metadata.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// The size of the whole encoding.
    #[prost(uint64, tag = "2")]
    pub total_bytes: u64,
    /// The content, which contains password hashes.
    #[prost(bytes = "bytes", tag = "3")]
    pub bytes: Bytes,
}

impl fmt::Debug for MetadataChunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "offset {} of {}", self.offset, self.total_bytes)
    }
}

impl ClusterMetadata {
    /// Builds the metadata of a cluster. `accounts` includes the quotas.
    pub fn new(accounts: &Accounts, rules: &Rules) -> ClusterMetadata {
        let roles = accounts.roles().into_iter().map(|name| NewRole {
            name: name.to_owned(),
            role: accounts.role(name).map(|role| Role {
                // A role that predates the compaction privilege has it implicitly, but a new role does not.
                compact: Some(role.compacts()),
                ..role.clone()
            }),
        });
        let users = accounts.users().into_iter().filter_map(|name| {
            let user = accounts.user(name)?;
            Some(UserSpec {
                name: name.to_owned(),
                password: Some(user.password.clone()),
                roles: user.roles.clone(),
                sasl_digest: user.sasl_digest.clone(),
                old_password: user.exported_old_password(),
            })
        });
        ClusterMetadata {
            users_omitted: false,
            roles: roles.collect(),
            users: users.collect(),
            ..ClusterMetadata::without_users(accounts, rules)
        }
    }

    /// Builds the metadata for a reader that may not see users and roles.
    pub fn without_users(accounts: &Accounts, rules: &Rules) -> ClusterMetadata {
        ClusterMetadata {
            rules_version: rules.version(),
            rules: rules.entries().iter().map(Into::into).collect(),
            accounts_version: accounts.version(),
            quotas: accounts.quotas().to_vec(),
            auth_enabled: accounts.is_on(),
            users_omitted: !accounts.users().is_empty() || !accounts.roles().is_empty(),
            roles: Vec::new(),
            users: Vec::new(),
            sequence_offset: accounts.sequence_offset(),
            splits: None,
            lineage: None,
        }
    }

    /// Adds the split and pinned directories of a cluster.
    #[must_use]
    pub fn with_splits(self, map: &ClusterMap) -> ClusterMetadata {
        ClusterMetadata {
            splits: Some(SavedSplits::of(map)),
            ..self
        }
    }

    /// Adds the lineage of a cluster.
    #[must_use]
    pub fn with_lineage(self, accounts: &Accounts, map: &ClusterMap) -> ClusterMetadata {
        let lineage = Some(SavedLineage {
            cluster: map.cluster_id().short(),
            forks: accounts.following().facts().lineage,
        });
        ClusterMetadata { lineage, ..self }
    }

    /// Returns the metadata as one or more entries. They belong at the start of a backup stream.
    pub fn entries(&self) -> impl Iterator<Item = Entry> + use<> {
        let encoded = Bytes::from(self.encode_to_vec());
        let offsets = (0..encoded.len().max(1)).step_by(CHUNK_BYTES);
        offsets.map(move |offset| {
            Entry::from(Kind::Metadata(MetadataChunk {
                offset: offset as u64,
                total_bytes: encoded.len() as u64,
                bytes: encoded.slice(offset..encoded.len().min(offset + CHUNK_BYTES)),
            }))
        })
    }

    /// Appends the [`entries`](Self::entries) to a backup stream.
    pub fn append(&self, out: &mut BytesMut) {
        self.entries().for_each(|entry| entry.append(out));
    }

    /// Decodes a stream that contains only the metadata.
    ///
    /// # Errors
    ///
    /// The stream is malformed or incomplete, or has other entries.
    pub fn from_stream(stream: Bytes) -> Result<ClusterMetadata, BadEntry> {
        let (mut stream, mut reader) = (BytesMut::from(stream), MetadataReader::default());
        while let Some(Kind::Metadata(chunk)) = take(&mut stream)?.and_then(|entry| entry.kind) {
            if let Some(metadata) = reader.push(&chunk)?.filter(|_| stream.is_empty()) {
                return Ok(metadata);
            }
        }
        Err(BadEntry::MisplacedChunk)
    }
}

/// Reassembles [`ClusterMetadata`] from its chunks.
#[derive(Default)]
pub struct MetadataReader {
    received: Vec<u8>,
}

impl MetadataReader {
    /// Adds a chunk, and returns the metadata after its last chunk. A resumed backup can contain an incomplete copy,
    /// which the next copy replaces.
    ///
    /// # Errors
    ///
    /// The chunk does not continue the previous one, or the metadata is malformed.
    pub fn push(&mut self, chunk: &MetadataChunk) -> Result<Option<ClusterMetadata>, BadEntry> {
        if chunk.offset == 0 {
            self.received.clear();
        }
        let end = (self.received.len() + chunk.bytes.len()) as u64;
        if chunk.offset != self.received.len() as u64
            || end > chunk.total_bytes
            || chunk.total_bytes > METADATA_BYTES_MAX
        {
            return Err(BadEntry::MisplacedChunk);
        }
        self.received.extend_from_slice(&chunk.bytes);
        if end < chunk.total_bytes {
            return Ok(None);
        }
        let encoded = Bytes::from(std::mem::take(&mut self.received));
        Ok(Some(ClusterMetadata::decode(encoded)?))
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::{Access, AccountRules, Change, Permission, ROOT};
    use caucus_ring::{Rule, RuleEntry};
    use data_encoding::HEXLOWER;

    use super::*;

    fn cluster() -> (Accounts, Rules) {
        let rules = AccountRules {
            records_privileges: false,
            ..AccountRules::CURRENT
        };
        let mut accounts = Accounts::default();
        let root = UserSpec {
            name: ROOT.to_owned(),
            password: Some("hash".to_owned()),
            roles: vec![ROOT.to_owned()],
            ..UserSpec::default()
        };
        for change in [
            Change::AddRole("r".to_owned()),
            Change::Permit(Permission::below("r", b"/a", Access::Write)),
            Change::SetUser(root),
            Change::SetQuota(Quota {
                prefix: "/q".into(),
                keys: 9,
                bytes: 0,
            }),
            Change::EnableAuth("secret".into()),
        ] {
            accounts.apply_under(rules, change).unwrap();
        }
        let rule = RuleEntry {
            prefix: b"/k/".to_vec(),
            rule: Rule::WholeKey,
        };
        (accounts, Rules::new(3, vec![rule]).unwrap())
    }

    fn chunks(metadata: &ClusterMetadata) -> Vec<MetadataChunk> {
        let mut stream = BytesMut::new();
        metadata.append(&mut stream);
        let entries = std::iter::from_fn(|| take(&mut stream).unwrap());
        let chunks = entries.map(|entry| match entry.kind {
            Some(Kind::Metadata(chunk)) => chunk,
            other => panic!("{other:?}"),
        });
        chunks.collect()
    }

    #[test]
    fn encoding_is_stable() {
        let (accounts, rules) = cluster();
        let mut stream = BytesMut::new();
        ClusterMetadata::new(&accounts, &rules).append(&mut stream);
        let expected = concat!(
            "46324410401a40080312070a032f6b2f1003180522060a022f71100928013a130a017212",
            "0e0a0a12022f611a022f622001200142120a04726f6f741204686173681a04726f6f74"
        );
        assert_eq!(HEXLOWER.encode(&stream), expected);
    }

    #[test]
    fn metadata_without_users_records_the_omission() {
        let (accounts, rules) = cluster();
        let metadata = ClusterMetadata::without_users(&accounts, &rules);
        assert!(metadata.users_omitted && metadata.auth_enabled);
        assert!(metadata.users.is_empty() && metadata.roles.is_empty());
        assert!(!ClusterMetadata::without_users(&Accounts::default(), &rules).users_omitted);
    }

    #[test]
    fn empty_and_large_metadata_are_reassembled() {
        let user = |number: u32| UserSpec {
            name: format!("user-{number}"),
            password: Some("h".repeat(100)),
            ..UserSpec::default()
        };
        let large = ClusterMetadata {
            users: (0..20_000).map(user).collect(),
            ..ClusterMetadata::default()
        };
        let (mut reader, parts) = (MetadataReader::default(), chunks(&large));
        assert_eq!(parts.len(), 3);
        // An interrupted copy is followed by a complete one.
        for chunk in [&parts[0], &parts[0], &parts[1]] {
            assert!(reader.push(chunk).unwrap().is_none());
        }
        assert!(reader.push(&parts[2]).unwrap() == Some(large));
        assert!(reader.push(&parts[1]).is_err());
        let empty = ClusterMetadata::default();
        assert_eq!(reader.push(&chunks(&empty)[0]).unwrap(), Some(empty));
    }
}
