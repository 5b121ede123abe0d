//! Imports etcd's users, roles and authentication setting.
//!
//! Only etcd's database has the password hashes, so an import from a running etcd downloads a snapshot for them.

use caucus_api::backup::ClusterMetadata;
use caucus_cli::fatal::Fatal;
use caucus_cli::notice;
use caucus_etcd_wire::bolt::{BoltError, Database};
use caucus_follow::etcd::AccountConverter;
use tonic::Code;

use super::store::EtcdStore;

/// Reads the accounts of a database, and prints a warning for each item that Caucus rejects.
pub(super) fn of_database(database: &Database) -> Result<ClusterMetadata, BoltError> {
    let converter = AccountConverter::of_database(database)?;
    for omission in converter.omissions() {
        notice!("warning: not imported: {omission}");
    }
    Ok(converter.metadata())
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
