//! The configuration of a node.
//!
//! `deploy/config/caucus.toml` is compiled in and is the only source of defaults. It also documents every field. The
//! file named by `--config`, the environment and the flags are merged over it, each as a TOML table. The result is deserialized
//! into [`Config`], and [`Config::validate`] turns that into [`ValidatedConfig`], which is the only form that a node uses.
//!
//! ```text
//!   caucus.toml ◀── file ◀── CAUCUS_SECTION_FIELD ◀── --set, flags      load
//!        └── secret file ─▶ Config ── validate ──▶ ValidatedConfig
//! ```
//!
//! Invariant: an unknown field from any source causes an error that names the field.

mod checked;
mod descriptors;
mod dns;
mod load;
mod memory;
mod secrets;
mod security;
mod tls;
mod validate;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use caucus_api::placement::IdempotencyLimit;
use caucus_frontend::recipes::services::Network;
use caucus_placement::liveness;
use caucus_placement::planner::PlannerLimits;
use serde::{Deserialize, Serialize};

pub(crate) use checked::ValidatedConfig;
pub(crate) use load::{Error, Layers, file_and_environment};
pub(crate) use memory::{MemoryPlan, memory_share, number_after};
pub(crate) use security::{OpenPort, is_host};
pub(crate) use tls::{PeerTls, Tls, is_pipe};
pub(crate) use validate::host_port;

/// The commented reference file.
pub(crate) const REFERENCE: &str = include_str!("../../../../config/caucus.toml");

/// All settings of a node, in the structure of the configuration file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) node: NodeConfig,
    pub(crate) listen: Listen,
    pub(crate) security: security::Security,
    pub(crate) tls: Tls,
    pub(crate) cluster: ClusterConfig,
    pub(crate) raft: Raft,
    pub(crate) storage: Storage,
    pub(crate) http: Http,
    pub(crate) history: HistoryConfig,
    pub(crate) balance: Balance,
    pub(crate) idempotency: Idempotency,
    pub(crate) etcd: EtcdConfig,
    pub(crate) zookeeper: Zookeeper,
    pub(crate) services: Services,
    pub(crate) dns: dns::Dns,
    pub(crate) log: LogConfig,
    pub(crate) traces: Traces,
    pub(crate) audit: Audit,
    pub(crate) backup: Backup,
}

/// The node's identity and resources.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeConfig {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) roles: Vec<NodeRole>,
    pub(crate) threads: u32,
    pub(crate) memory_bytes: u64,
    pub(crate) huge_pages: bool,
}

impl NodeConfig {
    /// Returns the effective number of runtime threads.
    pub(crate) fn threads_wanted(&self) -> usize {
        match self.threads {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            threads => threads as usize,
        }
    }
}

/// A role of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeRole {
    /// Serves client requests.
    Router,
    /// Holds replicas of data groups.
    Shard,
    /// Holds a replica of the placement group.
    Placement,
}

/// The listen and advertise addresses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listen {
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) zookeeper: String,
    pub(crate) dns: String,
    pub(crate) probes: String,
    pub(crate) advertise_client: String,
    pub(crate) advertise_peer: String,
    pub(crate) connections_per_address_max: usize,
}

/// The highest thread count for which one data group per node is enough.
const FEW_THREADS: usize = 4;

/// The cluster that the node belongs to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterConfig {
    pub(crate) name: String,
    pub(crate) initial_placement: Vec<PlacementMember>,
    pub(crate) initial_nodes: u32,
    pub(crate) create_before: String,
    pub(crate) groups: u32,
    pub(crate) vnodes: u32,
    pub(crate) replication: u32,
    pub(crate) seeds: Vec<String>,
    pub(crate) rejoin_after_data_loss: bool,
}

impl ClusterConfig {
    /// Returns the number of data groups for a new cluster whose nodes have `threads` threads.
    ///
    /// A log entry costs as much as a dozen writes, and fewer groups produce fewer, larger entries. However, a group
    /// applies its entries sequentially. With three replicas and one group per node, only three threads have work, so
    /// more cores need more groups.
    pub(super) fn groups_wanted(&self, threads: usize) -> u32 {
        match self.groups {
            0 if threads <= FEW_THREADS => self.initial_nodes,
            0 => self.initial_nodes.saturating_mul(2),
            groups => groups,
        }
    }
}

/// An initial member of the placement group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlacementMember {
    pub(crate) id: u32,
    pub(crate) peer: String,
}

/// Raft timing and limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Raft {
    pub(crate) heartbeat_interval_ms: u64,
    pub(crate) election_timeout_ms_min: u64,
    pub(crate) election_timeout_ms_max: u64,
    pub(crate) append_bytes_max: usize,
    pub(crate) tail_bytes_max: usize,
    pub(crate) log_bytes_max: u64,
    pub(crate) log_bytes_kept: u64,
    pub(crate) snapshot_chunk_bytes: usize,
    pub(crate) snapshot_bytes_per_second: u64,
}

/// The storage engine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Storage {
    pub(crate) engine: Engine,
    pub(crate) block_cache_bytes: usize,
    pub(crate) read_cache_bytes: usize,
    pub(crate) write_buffer_bytes: usize,
    pub(crate) write_buffers_bytes: usize,
    pub(crate) background_jobs: u32,
    pub(crate) free_space_reserve_bytes: u64,
    pub(crate) check_interval_seconds: u64,
    pub(crate) check_bytes_per_second: u64,
}

/// Implementations of the storage engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lowercase")]
pub(crate) enum Engine {
    /// Store all data on disk.
    RocksDb,
    /// Keep all data in memory; it is lost when the process exits.
    Memory,
}

/// The client port.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Http {
    pub(crate) connections_max: usize,
    pub(crate) request_timeout_ms: u64,
    pub(crate) header_timeout_ms: u64,
    pub(crate) body_timeout_ms: u64,
    pub(crate) shutdown_timeout_ms: u64,
    pub(crate) origins: Vec<String>,
    pub(crate) metrics_users_max: u32,
}

/// History retention.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HistoryConfig {
    pub(crate) keep_revisions: u64,
    pub(crate) keep_seconds: u64,
}

/// Failure detection and rebalancing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Balance {
    pub(crate) suspect_after_seconds: u64,
    pub(crate) dead_after_seconds: u64,
    pub(crate) auto: bool,
    pub(crate) auto_rebuild: bool,
    pub(crate) colocate_waiters: u32,
    pub(crate) leader_zone: String,
    pub(crate) moves_per_node: usize,
    pub(crate) replica_changes_per_node: usize,
    pub(crate) moves: usize,
    pub(crate) replica_changes: usize,
    pub(crate) bytes_per_second: u64,
}

impl Balance {
    /// Returns these settings as the planner's limits.
    pub(crate) fn limits(&self, snapshot_bytes_per_second: u64) -> PlannerLimits {
        let or_unlimited = |limit: usize| if limit == 0 { usize::MAX } else { limit };
        PlannerLimits {
            is_auto: self.auto,
            auto_rebuild: self.auto_rebuild,
            colocate_waiters: self.colocate_waiters,
            moves: or_unlimited(self.moves),
            replica_changes: or_unlimited(self.replica_changes),
            moves_per_node: self.moves_per_node,
            replica_changes_per_node: self.replica_changes_per_node,
            move_bytes_per_second: self.bytes_per_second,
            snapshot_bytes_per_second,
        }
    }

    /// Returns these settings as the placement group's liveness options.
    pub(crate) fn liveness(&self) -> liveness::Options {
        liveness::Options {
            suspect_after: Duration::from_secs(self.suspect_after_seconds),
            dead_after: Duration::from_secs(self.dead_after_seconds),
        }
    }
}

/// Idempotency keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Idempotency {
    pub(crate) window_seconds: u64,
    /// -1 sets no limit.
    pub(crate) keys_max: i64,
}

impl Idempotency {
    /// Names the write rate that an explicit limit allows.
    pub(crate) fn rate_warning(&self) -> Option<String> {
        let limit = IdempotencyLimit {
            keys_max: self.keys_max.try_into().ok()?,
            window_seconds: self.window_seconds,
            nearly_full_groups: Vec::new(),
        };
        Some(format!(
            "{}; {}",
            limit.describe(),
            IdempotencyLimit::ADVICE
        ))
    }
}

/// etcd's API.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EtcdConfig {
    pub(crate) txn_operations_max: usize,
    pub(crate) watch_progress_interval_ms: u64,
}

/// ZooKeeper's protocol.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Zookeeper {
    pub(crate) tree: String,
    pub(crate) session_timeout_ms_min: u64,
    pub(crate) session_timeout_ms_max: u64,
    pub(crate) connections_max: usize,
    pub(crate) frame_bytes_max: usize,
    pub(crate) reads: ZookeeperReads,
    pub(crate) expiry_interval_ms: u64,
    pub(crate) four_letter_commands: Vec<String>,
    pub(crate) super_digest: String,
    pub(crate) super_users: Vec<String>,
    pub(crate) required_auth_schemes: Vec<String>,
    pub(crate) kerberos_keytab: PathBuf,
    pub(crate) kerberos_remove_host: bool,
    pub(crate) kerberos_remove_realm: bool,
}

/// The consistency of ZooKeeper reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ZookeeperReads {
    /// A read reflects every write that was acknowledged before it.
    Linearizable,
    /// A read reflects everything that its session has seen.
    Sequential,
}

/// The service registry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Services {
    pub(crate) check_networks: Vec<Network>,
}

/// Logging.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogConfig {
    pub(crate) filter: String,
    pub(crate) format: LogFormat,
    pub(crate) slow_request_ms: u64,
}

/// The audit log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Audit {
    pub(crate) file: PathBuf,
}

/// Scheduled backups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backup {
    pub(crate) to: String,
    pub(crate) every_minutes: u64,
    pub(crate) full_every_hours: u64,
    pub(crate) keep_days: u64,
    pub(crate) key_file: PathBuf,
    pub(crate) unencrypted: bool,
}

/// Request tracing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Traces {
    pub(crate) endpoint: String,
    pub(crate) one_in: u64,
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

impl Default for Config {
    fn default() -> Self {
        toml::from_str(REFERENCE).expect("the reference configuration is valid")
    }
}

impl Config {
    /// Serializes the configuration as TOML, for a generated file.
    pub(crate) fn to_toml(&self) -> String {
        toml::to_string(self).expect("every field serializes to TOML")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the `section.field` name of every field, sorted.
    fn fields(config: &toml::Table) -> Vec<String> {
        let mut found = Vec::new();
        for (section, fields) in config {
            let fields = fields.as_table().expect("each section is a table");
            found.extend(fields.keys().map(|field| format!("{section}.{field}")));
        }
        found.sort();
        found
    }

    #[test]
    fn the_reference_is_the_default_and_mentions_every_field() {
        let reference: toml::Table = REFERENCE.parse().unwrap();
        let default = toml::Table::try_from(Config::default()).unwrap();
        assert_eq!(fields(&reference), fields(&default));
        assert_eq!(reference, default);
    }

    #[test]
    fn every_field_of_the_reference_has_a_comment() {
        let mut explained = false;
        for line in REFERENCE.lines() {
            if line.starts_with('#') {
                explained = true;
            } else if line.is_empty() || line.starts_with('[') {
                explained = false;
            } else {
                assert!(explained, "no comment above `{line}`");
            }
        }
    }

    #[test]
    fn generated_file_round_trips() {
        let config = Config::default();
        assert_eq!(toml::from_str::<Config>(&config.to_toml()).unwrap(), config);
    }
}
