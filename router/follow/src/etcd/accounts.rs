//! Reads etcd's users, roles and authentication setting.
//!
//! Only etcd's database has the password hashes. If users exist, each change of the accounts costs one snapshot.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caucus_api::backup::ClusterMetadata;
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::bolt::{Database, RoleRecord};
use caucus_etcd_wire::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthStatusRequest, AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListRequest, AuthUserListResponse, AuthenticateRequest, SnapshotRequest,
    SnapshotResponse,
};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::connection::{AUTHENTICATE, BULK_TIMEOUT};
use super::download::DetachedDownload;
use super::messages::decode;
use super::{AccountConverter, EtcdConnection};
use crate::SourceError;
use crate::losses::abridged;

/// Identifies a state of the users and roles.
#[derive(PartialEq)]
enum AccountsVersion {
    Revision(u64),
    /// etcd 3.4 has no AuthStatus call, so a changed password goes unnoticed until another change.
    Listed(ListedAccounts),
}

/// The accounts as etcd's API shows them.
#[derive(PartialEq)]
struct ListedAccounts {
    roles: Vec<RoleRecord>,
    /// The names, each with its roles.
    users: Vec<(String, Vec<String>)>,
}

/// Reads the accounts, and caches the last version.
pub(super) struct AccountReader {
    scratch: PathBuf,
    cached: Mutex<CachedEtcdAccounts>,
}

#[derive(Default)]
struct CachedEtcdAccounts {
    last: Option<(Arc<AccountsVersion>, Arc<ClusterMetadata>)>,
    /// The items that `last` lacks.
    omissions: Vec<String>,
    download: DetachedDownload<Arc<AccountsVersion>, (ClusterMetadata, Vec<String>)>,
}

impl AccountReader {
    pub(super) fn new(scratch: PathBuf) -> AccountReader {
        AccountReader {
            scratch,
            cached: Mutex::default(),
        }
    }

    pub(super) async fn omissions(&self) -> Vec<String> {
        self.cached.lock().await.omissions.clone()
    }

    pub(super) async fn read(
        &self,
        connection: &EtcdConnection,
    ) -> Result<Arc<ClusterMetadata>, SourceError> {
        let mut cached = self.cached.lock().await;
        let (version, is_enabled) = version(connection).await?;
        let version = Arc::new(version);
        let last = cached.last.clone().filter(|(known, _)| *known == version);
        let mut metadata = match last {
            Some((_, metadata)) => metadata,
            None => {
                let work = load(connection.clone(), self.scratch.clone(), version.clone());
                let (metadata, omissions) = cached.download.run(version.clone(), work).await?;
                cached.omissions = omissions;
                Arc::new(metadata)
            }
        };
        // Enabling authentication does not change the revision.
        if metadata.auth_enabled != is_enabled {
            Arc::make_mut(&mut metadata).auth_enabled = is_enabled;
        }
        cached.last = Some((version, metadata.clone()));
        Ok(metadata)
    }
}

async fn load(
    connection: EtcdConnection,
    scratch: PathBuf,
    version: Arc<AccountsVersion>,
) -> Result<(ClusterMetadata, Vec<String>), SourceError> {
    let mut converter = AccountConverter::default();
    if list_users(&connection).await?.is_empty() {
        for role in list_roles(&connection).await? {
            converter.add_role(role.name.clone(), role);
        }
    } else {
        converter = from_snapshot(&connection, &scratch).await?;
        if matches!(*version, AccountsVersion::Revision(wanted) if converter.revision() < wanted) {
            let why = "the snapshot of an etcd member lacks the last change of the accounts";
            return Err(SourceError::Unavailable(why.to_owned()));
        }
    }
    for omission in converter.omissions() {
        tracing::warn!(%omission, "a part of etcd's accounts is not copied");
    }
    let noun = "users, roles or permissions, which the placement leader logs";
    let omissions = abridged(converter.omissions().iter().cloned(), noun);
    Ok((converter.metadata(), omissions))
}

/// Returns the version of the accounts, and whether authentication is enabled. All these calls are linearizable.
async fn version(connection: &EtcdConnection) -> Result<(AccountsVersion, bool), Status> {
    let path = "/etcdserverpb.Auth/AuthStatus";
    let status: Result<AuthStatusResponse, Status> =
        connection.call(path, AuthStatusRequest {}).await;
    match status {
        Ok(status) => {
            return Ok((
                AccountsVersion::Revision(status.auth_revision),
                status.enabled,
            ));
        }
        Err(status) if status.code() == Code::Unimplemented => {}
        Err(status) => return Err(status),
    }
    let mut listed = ListedAccounts {
        roles: list_roles(connection).await?,
        users: Vec::new(),
    };
    for name in list_users(connection).await? {
        let request = AuthUserGetRequest { name: name.clone() };
        let user: AuthUserGetResponse = connection
            .call("/etcdserverpb.Auth/UserGet", request)
            .await?;
        listed.users.push((name, user.roles));
    }
    let is_enabled = !listed.users.is_empty() && requires_login(connection).await?;
    Ok((AccountsVersion::Listed(listed), is_enabled))
}

/// Whether etcd 3.4 has authentication enabled. Otherwise it rejects tokens, and reports that to an attempt to log in.
async fn requires_login(connection: &EtcdConnection) -> Result<bool, Status> {
    if connection.has_token().await {
        return Ok(true);
    }
    match connection
        .call(AUTHENTICATE, AuthenticateRequest::default())
        .await
    {
        Err(status) if Refusal::AuthNotEnabled.matches(&status) => Ok(false),
        Err(status) if !Refusal::AuthFailed.matches(&status) => Err(status),
        Ok(()) | Err(_) => Ok(true),
    }
}

async fn list_users(connection: &EtcdConnection) -> Result<Vec<String>, Status> {
    let path = "/etcdserverpb.Auth/UserList";
    let listed: AuthUserListResponse = connection.call(path, AuthUserListRequest {}).await?;
    Ok(listed.users)
}

async fn list_roles(connection: &EtcdConnection) -> Result<Vec<RoleRecord>, Status> {
    let path = "/etcdserverpb.Auth/RoleList";
    let listed: AuthRoleListResponse = connection.call(path, AuthRoleListRequest {}).await?;
    let mut roles = Vec::new();
    for name in listed.roles {
        let request = AuthRoleGetRequest { role: name.clone() };
        let role: AuthRoleGetResponse = connection
            .call("/etcdserverpb.Auth/RoleGet", request)
            .await?;
        // The API shows a permission for the root role that etcd does not store.
        let is_root = name == caucus_accounts::ROOT;
        roles.push(RoleRecord {
            name: name.into_bytes(),
            permissions: if is_root { Vec::new() } else { role.perm },
        });
    }
    Ok(roles)
}

/// Downloads a snapshot into a file without a name, which no crash can leave behind, and reads its accounts.
async fn from_snapshot(
    connection: &EtcdConnection,
    scratch: &Path,
) -> Result<AccountConverter, SourceError> {
    let created = std::fs::create_dir_all(scratch).and_then(|()| tempfile::tempfile_in(scratch));
    let mut file = tokio::fs::File::from_std(created.map_err(unusable_snapshot)?);
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let mut call = connection.stream(path, SnapshotRequest {}).await?;
    let mut next = Some(call.first);
    while let Some(message) = next {
        let chunk: SnapshotResponse = decode(message)?;
        file.write_all(&chunk.blob)
            .await
            .map_err(unusable_snapshot)?;
        let received = timeout(BULK_TIMEOUT, call.rest.next()).await;
        next = received
            .map_err(|_| Status::unavailable("the download of a snapshot has stalled"))??;
    }
    file.flush().await.map_err(unusable_snapshot)?;
    let file = file.into_std().await;
    let read = move || AccountConverter::of_database(&Database::open(file)?);
    let converter = tokio::task::spawn_blocking(read).await;
    converter
        .map_err(unusable_snapshot)?
        .map_err(unusable_snapshot)
}

fn unusable_snapshot(why: impl Display) -> SourceError {
    SourceError::Refused(format!(
        "cannot read etcd's password hashes from a snapshot, which needs as much disk space as etcd's database: {why}"
    ))
}
