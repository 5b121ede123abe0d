//! Converts etcd's users and roles to Caucus's accounts, for a follower and for `caucus import etcd`.

use caucus_accounts::{Accounts, Change, NewRole, Permission, ROOT, Role, UserSpec};
use caucus_api::backup::ClusterMetadata;
use caucus_etcd_wire::bolt::{
    AUTH_ENABLED_KEY, AUTH_REVISION_KEY, BoltError, Database, RoleRecord, UserRecord,
};
use caucus_ring::Rules;

use crate::losses::quoted;

/// Applies etcd's records to empty accounts, which validates them.
#[derive(Default)]
pub struct AccountConverter {
    accounts: Accounts,
    omissions: Vec<String>,
    is_enabled: bool,
    revision: u64,
}

impl AccountConverter {
    /// Converts the accounts of an etcd database.
    pub fn of_database(database: &Database) -> Result<AccountConverter, BoltError> {
        let pairs = |bucket: &str| -> Result<Vec<_>, BoltError> {
            database.bucket(bucket)?.into_iter().flatten().collect()
        };
        let mut converter = AccountConverter::default();
        for (name, value) in pairs("authRoles")? {
            converter.add_role(name, decode(&value)?);
        }
        for (name, value) in pairs("authUsers")? {
            converter.add_user(name, decode(&value)?);
        }
        for (key, value) in pairs("auth")? {
            if key == AUTH_ENABLED_KEY {
                converter.is_enabled = value == [1];
            } else if key == AUTH_REVISION_KEY {
                converter.revision = value.try_into().map_or(0, u64::from_be_bytes);
            }
        }
        Ok(converter)
    }

    /// Returns the converted users, roles and authentication setting.
    pub fn metadata(&self) -> ClusterMetadata {
        ClusterMetadata {
            auth_enabled: self.is_enabled,
            ..ClusterMetadata::new(&self.accounts, &Rules::default())
        }
    }

    /// Describes each item that Caucus has rejected.
    pub fn omissions(&self) -> &[String] {
        &self.omissions
    }

    /// Returns the revision of the accounts in the database.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    fn apply(&mut self, what: &str, change: Change) {
        if let Err(why) = self.accounts.apply(change) {
            self.omissions.push(format!("{what}: {why}"));
        }
    }

    fn name(&mut self, kind: &str, name: Vec<u8>) -> Option<(String, String)> {
        let what = format!("the {kind} {}", quoted(&name));
        match String::from_utf8(name) {
            Ok(name) => Some((what, name)),
            Err(_) => {
                self.omissions
                    .push(format!("{what}: the name is not UTF-8"));
                None
            }
        }
    }

    pub(super) fn add_role(&mut self, name: Vec<u8>, record: RoleRecord) {
        let Some((what, name)) = self.name("role", name) else {
            return;
        };
        let role = Role {
            // etcd has no compaction privilege, and clients such as Kubernetes compact.
            compact: Some(record.permissions.iter().any(|one| one.perm_type != 0)),
            ..Role::default()
        };
        let new = NewRole {
            name: name.clone(),
            role: Some(role),
        };
        self.apply(&what, Change::SetRole(new));
        for one in record.permissions {
            let what = format!("the permission of {what} on {}", quoted(&one.key));
            let is_from_start = one.key.is_empty() && !one.range_end.is_empty();
            let permission = Permission {
                role: name.clone(),
                key: if is_from_start {
                    vec![0].into()
                } else {
                    one.key
                },
                range_end: one.range_end,
                access: one.perm_type,
            };
            self.apply(&what, Change::Permit(permission));
        }
    }

    fn add_user(&mut self, name: Vec<u8>, record: UserRecord) {
        let Some((what, name)) = self.name("user", name) else {
            return;
        };
        let exists = |role: &String| role == ROOT || self.accounts.role(role).is_some();
        let (roles, missing): (Vec<_>, Vec<_>) = record.roles.into_iter().partition(exists);
        for role in missing {
            let omission = format!(
                "the role {} of {what}: no such role",
                quoted(role.as_bytes())
            );
            self.omissions.push(omission);
        }
        let password = match record.options.is_some_and(|options| options.no_password) {
            true => String::new(),
            false => String::from_utf8_lossy(&record.password).into_owned(),
        };
        let user = UserSpec {
            name,
            password: Some(password),
            roles,
            ..UserSpec::default()
        };
        self.apply(&what, Change::SetUser(user));
    }
}

fn decode<T: prost::Message + Default>(value: &[u8]) -> Result<T, BoltError> {
    T::decode(value).map_err(|_| BoltError::NoDatabase)
}

#[cfg(test)]
mod tests {
    use caucus_accounts::Access;
    use caucus_etcd_wire::etcdserverpb;

    use super::*;

    #[test]
    fn invalid_items_are_reported_and_the_others_are_converted() {
        let permission = |key: &'static str, end: &'static str| etcdserverpb::Permission {
            perm_type: Access::ReadWrite as i32,
            key: key.into(),
            range_end: end.into(),
        };
        let role = RoleRecord {
            permissions: vec![permission("", "b"), permission("z", "y")],
            ..RoleRecord::default()
        };
        let user = UserRecord {
            password: b"$2a$hash".to_vec(),
            roles: vec!["app".to_owned(), "deleted".to_owned()],
            ..UserRecord::default()
        };
        let mut converter = AccountConverter::default();
        converter.add_role(b"app".to_vec(), role);
        converter.add_user(b"ann".to_vec(), user.clone());
        converter.add_user(b"\xff".to_vec(), user);
        assert_eq!(converter.omissions.len(), 3, "{:?}", converter.omissions);
        let ann = converter.accounts.permissions_of("ann").unwrap();
        assert!(ann.may(Access::ReadWrite, b"a") && !ann.may(Access::Read, b"z") && ann.compacts());
        assert_eq!(converter.accounts.user("ann").unwrap().password, "$2a$hash");
    }
}
