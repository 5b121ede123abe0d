//! The users, roles and authentication setting of an etcd snapshot.
//!
//! etcd verifies only bcrypt hashes. Any other hash is written unchanged: etcd rejects every password for it, and an import
//! into Caucus can use it again.

use caucus_api::backup::ClusterMetadata;
use caucus_etcd_wire::bolt::{AUTH_ENABLED_KEY, AUTH_REVISION_KEY, RoleRecord, UserRecord};
use caucus_etcd_wire::etcdserverpb::{Permission, UserAddOptions};
use prost::Message as _;

use super::snapshot::BucketEntries;

/// The maximum number of user names in the log.
const NAMES_MAX: usize = 20;

/// The contents of etcd's three authentication buckets, each in key order.
pub(super) struct AuthBuckets {
    pub(super) auth: BucketEntries,
    pub(super) roles: BucketEntries,
    pub(super) users: BucketEntries,
}

impl AuthBuckets {
    /// Converts the metadata, and logs the parts that etcd cannot use.
    pub(super) fn new(metadata: &ClusterMetadata) -> AuthBuckets {
        log_omissions(metadata);
        let roles = metadata.roles.iter().map(|named| {
            let permissions = named.role.iter().flat_map(|role| &role.permissions);
            let permissions = permissions.map(|permission| Permission {
                perm_type: permission.access,
                key: permission.key.clone(),
                range_end: permission.range_end.clone(),
            });
            let record = RoleRecord {
                name: named.name.clone().into(),
                permissions: permissions.collect(),
            };
            (record.name.clone(), record.encode_to_vec())
        });
        let users = metadata.users.iter().map(|user| {
            let record = UserRecord {
                name: user.name.clone().into(),
                password: user.password().into(),
                roles: user.roles.clone(),
                options: Some(UserAddOptions {
                    no_password: user.password().is_empty(),
                }),
            };
            (record.name.clone(), record.encode_to_vec())
        });
        // etcd treats requests with revision 0 as anonymous.
        let revision = metadata.accounts_version.max(1);
        AuthBuckets {
            auth: vec![
                (AUTH_ENABLED_KEY.into(), vec![metadata.auth_enabled.into()]),
                (AUTH_REVISION_KEY.into(), revision.to_be_bytes().into()),
            ],
            roles: roles.collect(),
            users: users.collect(),
        }
    }
}

/// The snapshot protocol has no field for warnings, so they go to the node's log.
fn log_omissions(metadata: &ClusterMetadata) {
    let users = metadata.users.iter();
    let locked =
        users.filter(|user| !user.password().is_empty() && !user.password().starts_with("$2"));
    let locked: Vec<&str> = locked.map(|user| user.name.as_str()).collect();
    if !locked.is_empty() {
        tracing::warn!(
            count = locked.len(),
            users = locked[..locked.len().min(NAMES_MAX)].join(", "),
            "etcd snapshot: etcd cannot verify the Argon2 password hashes of these users; they need client certificates or new passwords in etcd"
        );
    }
    let roles = metadata
        .roles
        .iter()
        .filter_map(|named| named.role.as_ref());
    let roles = roles.filter(|role| role.duty != 0 || role.limits.is_some());
    let (roles, quotas, rules) = (roles.count(), metadata.quotas.len(), metadata.rules.len());
    if roles + quotas + rules > 0 {
        tracing::warn!(
            roles,
            quotas,
            rules,
            "etcd snapshot: the privileges and limits of roles, quotas and routing rules are omitted"
        );
    }
}
