//! Imports etcd's users, roles and authentication setting.
//!
//! Only etcd's database has the password hashes, so an import from a running etcd downloads a snapshot for them.

use caucus_accounts::{Accounts, Change, NewRole, Permission, ROOT, Role, UserSpec};
use caucus_api::backup::ClusterMetadata;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_etcd::bolt::{AUTH_ENABLED_KEY, BoltError, Database, RoleRecord, UserRecord};
use caucus_ring::Rules;
use tonic::Code;

use super::store::EtcdStore;

/// Reads the accounts of a database, and prints a warning for each item that Caucus rejects.
pub(super) fn of_database(database: &Database) -> Result<ClusterMetadata, BoltError> {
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
    for omission in &converter.omissions {
        notice!("warning: not imported: {omission}");
    }
    let is_enabled = |(key, value): &(Vec<u8>, Vec<u8>)| key == AUTH_ENABLED_KEY && value == &[1];
    Ok(ClusterMetadata {
        auth_enabled: pairs("auth")?.iter().any(is_enabled),
        ..ClusterMetadata::new(&converter.accounts, &Rules::default())
    })
}

fn decode<T: prost::Message + Default>(value: &[u8]) -> Result<T, BoltError> {
    T::decode(value).map_err(|_| BoltError::NoDatabase)
}

/// Reads the accounts of a running etcd. Returns `None` if it has none, or does not let this client read them.
pub(super) async fn of_server(source: &EtcdStore) -> Result<Option<ClusterMetadata>, Fatal> {
    match source.count_accounts().await {
        Ok(0) => return Ok(None),
        Ok(_) => {}
        Err(status) if status.code() == Code::Unimplemented => return Ok(None),
        Err(status) if status.code() == Code::PermissionDenied => {
            warn_of_omission("reading them requires etcd's root role");
            return Ok(None);
        }
        Err(status) => return Err(source.failure(&status)),
    }
    let failed = |why: String| {
        Fatal::failed(format!(
            "cannot read users and roles from a snapshot of the source: {why}; --skip-users imports only the keys"
        ))
    };
    let mut file = tempfile::tempfile().map_err(|error| failed(error.to_string()))?;
    source.save_snapshot(&mut file).await.map_err(failed)?;
    let database = super::snapshot::open_file(file).map_err(failed)?;
    let metadata = of_database(&database).map_err(|error| failed(error.to_string()))?;
    Ok(Some(metadata))
}

/// Warns that the source's users and roles are left out.
pub(super) fn warn_of_omission(why: &str) {
    notice!(
        "warning: the source's users and roles are not imported: {why}; without `caucus auth enable`, the keys are open to all clients"
    );
}

/// Applies etcd's records to empty accounts, which validates them.
#[derive(Default)]
struct AccountConverter {
    accounts: Accounts,
    omissions: Vec<String>,
}

impl AccountConverter {
    fn apply(&mut self, what: &str, change: Change) {
        if let Err(why) = self.accounts.apply(change) {
            self.omissions.push(format!("{what}: {why}"));
        }
    }

    fn name(&mut self, kind: &str, name: Vec<u8>) -> Option<(String, String)> {
        let what = format!("the {kind} `{}`", name.escape_ascii());
        match String::from_utf8(name) {
            Ok(name) => Some((what, name)),
            Err(_) => {
                self.omissions
                    .push(format!("{what}: the name is not UTF-8"));
                None
            }
        }
    }

    fn add_role(&mut self, name: Vec<u8>, record: RoleRecord) {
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
            let what = format!("the permission of {what} on `{}`", one.key.escape_ascii());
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
            let omission = format!("the role {role:?} of {what}: no such role");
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

#[cfg(test)]
mod tests {
    use caucus_accounts::Access;
    use caucus_etcd::etcdserverpb;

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
