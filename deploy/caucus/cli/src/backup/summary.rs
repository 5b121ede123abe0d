//! The output of a restore or an import.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::fatal::Fatal;
use crate::output::OutputFormat;

/// The result of a restore or an import. Each command sets the fields that apply to its source.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoreSummary {
    /// The source's revision.
    pub revision: Option<u64>,
    /// The number of keys in the source.
    pub keys: Option<u64>,
    /// The number of znodes in the source.
    pub nodes: Option<u64>,
    /// The number of keys or znodes that an import has written.
    pub copied: Option<u64>,
    /// The number of keys that could not be copied.
    pub failed: Option<u64>,
    /// The number of the source's keys that have a lease.
    pub with_lease: Option<u64>,
    /// The number of skipped ephemeral znodes.
    pub left_out: Option<u64>,
    /// The number of passes over the source.
    pub passes: Option<u32>,
    /// Whether the cluster has all changes of the source.
    pub complete: Option<bool>,
    /// The number of keys with the prefix after an import.
    pub keys_in_cluster: Option<u64>,
    /// The number of puts and deletes.
    pub entries: Option<u64>,
    /// The number of leases that were granted again.
    pub leases: Option<u64>,
    /// The revision that new revisions follow.
    pub revisions_from: Option<u64>,
    /// The number of restored users.
    pub users: Option<usize>,
    /// The number of restored roles.
    pub roles: Option<usize>,
    /// The number of restored quotas.
    pub quotas: Option<usize>,
    /// The number of restored routing rules.
    pub routing_rules: Option<usize>,
    /// Whether authentication is enabled afterwards.
    pub auth_enabled: Option<bool>,
    /// The name of the restored backup.
    pub backup: Option<String>,
    /// The names of all backups in its chain.
    pub backups: Option<Vec<String>>,
    /// The ID of the backup's cluster.
    pub cluster: Option<String>,
    /// The time of the backup.
    pub time: Option<String>,
    /// The time of the restored state, in a point-in-time restore.
    pub to_time: Option<String>,
}

impl RestoreSummary {
    /// Prints the fields that are set, sorted by name.
    pub fn print(&self, output: OutputFormat) -> Result<(), Fatal> {
        let mut fields = serde_json::to_value(self).map_err(Fatal::failed)?;
        if let Value::Object(fields) = &mut fields {
            fields.retain(|_, value| !value.is_null());
        }
        output.print(&fields)
    }
}
