//! The configuration of a node.
//!
//! `deploy/config/caucus.toml` is compiled in and is the only source of defaults. The file named by `--config`, the
//! environment and the flags are merged over it, each as a TOML table. The result is deserialized into [`Config`], and
//! [`Config::validate`] turns that into [`ValidatedConfig`], which is the only form that a node uses.
//!
//! ```text
//!   caucus.toml ◀── file ◀── CAUCUS_SECTION_FIELD ◀── --set, flags      load
//!        └───────────────▶ Config ── validate ──▶ Checked
//! ```
//!
//! Invariant: an unknown field from any source causes an error that names the field.

mod checked;
mod descriptors;
mod dns;
mod load;
mod memory;
mod secrets;
mod tls;
mod validate;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use caucus_frontend::recipes::services::Network;
use caucus_placement::liveness;
use caucus_placement::planner::PlannerLimits;
use serde::{Deserialize, Serialize};

pub(crate) use checked::ValidatedConfig;
pub(crate) use load::{Error, Layers, file_and_environment};
pub(crate) use memory::{MemoryPlan, memory_share, number_after};
pub(crate) use tls::{PeerTls, Tls};

/// The commented reference file.
pub(crate) const REFERENCE: &str = include_str!("../../../config/caucus.toml");

/// All settings of a node, in the structure of the configuration file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// The node's identity and resources.
    pub(crate) node: NodeConfig,
    /// The listen and advertise addresses.
    pub(crate) listen: Listen,
    /// TLS and client certificate authentication.
    pub(crate) tls: Tls,
    /// The cluster that the node belongs to.
    pub(crate) cluster: ClusterConfig,
    /// Raft timing and limits.
    pub(crate) raft: Raft,
    /// The storage engine.
    pub(crate) storage: Storage,
    /// The client port.
    pub(crate) http: Http,
    /// History retention.
    pub(crate) history: HistoryConfig,
    /// Failure detection and rebalancing.
    pub(crate) balance: Balance,
    /// Idempotency keys.
    pub(crate) idempotency: Idempotency,
    /// etcd's API.
    pub(crate) etcd: EtcdConfig,
    /// ZooKeeper's protocol.
    pub(crate) zookeeper: Zookeeper,
    /// The service registry.
    pub(crate) services: Services,
    /// DNS for the service registry.
    pub(crate) dns: dns::Dns,
    /// Logging.
    pub(crate) log: LogConfig,
    /// Request tracing.
    pub(crate) traces: Traces,
    /// The audit log.
    pub(crate) audit: Audit,
    /// Scheduled backups.
    pub(crate) backup: Backup,
}

/// The node's identity and resources.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeConfig {
    /// The node ID, starting at 1; 0 if the cluster assigns it.
    pub(crate) id: u32,
    /// The display name; empty for none.
    pub(crate) name: String,
    /// The failure domain; empty for none.
    pub(crate) zone: String,
    /// The data directory.
    pub(crate) data_dir: PathBuf,
    /// The node's roles.
    pub(crate) roles: Vec<NodeRole>,
    /// The number of runtime threads; 0 for one per core.
    pub(crate) threads: u32,
    /// A cap on the memory that the caches are sized for; 0 for no cap.
    pub(crate) memory_bytes: u64,
    /// Whether to allow transparent huge pages.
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
    /// The listen address for clients.
    pub(crate) client: SocketAddr,
    /// The listen address for peers.
    pub(crate) peer: SocketAddr,
    /// The listen address for ZooKeeper clients; empty disables it.
    pub(crate) zookeeper: String,
    /// The listen address for DNS over UDP and TCP; empty disables it.
    pub(crate) dns: String,
    /// The listen address for probes and metrics over plain HTTP; empty disables it.
    pub(crate) probes: String,
    /// The `host:port` advertised to clients; empty uses `client`.
    pub(crate) advertise_client: String,
    /// The `host:port` advertised to peers; empty uses `peer`.
    pub(crate) advertise_peer: String,
}

/// The highest thread count for which one data group per node is enough.
const FEW_THREADS: usize = 4;

/// The cluster that the node belongs to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterConfig {
    /// The cluster name. Nodes with different names reject each other.
    pub(crate) name: String,
    /// The initial members of the placement group.
    pub(crate) initial_placement: Vec<PlacementMember>,
    /// The number of shard nodes that must register before the data groups are created.
    pub(crate) initial_nodes: u32,
    /// The initial number of data groups; 0 derives it from the thread count, see [`ClusterConfig::groups_wanted`].
    pub(crate) groups: u32,
    /// The number of vnodes on the ring.
    pub(crate) vnodes: u32,
    /// The replication factor of each data group.
    pub(crate) replication: u32,
    /// The peer addresses to contact when joining.
    pub(crate) seeds: Vec<String>,
    /// Whether a node with a new data directory joins under a new ID when the cluster rejects the configured one.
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
    /// The node ID.
    pub(crate) id: u32,
    /// The peer address, `host:port`.
    pub(crate) peer: String,
}

/// Raft timing and limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Raft {
    /// The heartbeat interval of an idle leader.
    pub(crate) heartbeat_interval_ms: u64,
    /// The minimum time before an election is retried.
    pub(crate) election_timeout_ms_min: u64,
    /// The maximum election timeout, which is also the leader's lease.
    pub(crate) election_timeout_ms_max: u64,
    /// The maximum size of one append message.
    pub(crate) append_bytes_max: usize,
    /// The maximum size of the recent entries that a replica keeps in memory.
    pub(crate) tail_bytes_max: usize,
    /// The log size above which the log is compacted.
    pub(crate) log_bytes_max: u64,
    /// The log size that remains after a log compaction.
    pub(crate) log_bytes_kept: u64,
    /// The size of one snapshot chunk.
    pub(crate) snapshot_chunk_bytes: usize,
    /// The rate limit for all snapshots that the node sends; 0 is no limit.
    pub(crate) snapshot_bytes_per_second: u64,
}

/// The storage engine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Storage {
    /// The engine.
    pub(crate) engine: Engine,
    /// The capacity of the block cache; 0 derives it from the [`MemoryPlan`].
    pub(crate) block_cache_bytes: usize,
    /// The capacity of the cache of decoded records; 0 derives it from the [`MemoryPlan`].
    pub(crate) read_cache_bytes: usize,
    /// The size of a memtable; 0 derives it from the [`MemoryPlan`].
    pub(crate) write_buffer_bytes: usize,
    /// The memory for all memtables; 0 derives it from the [`MemoryPlan`].
    pub(crate) write_buffers_bytes: usize,
    /// The free space reserved for essential writes.
    pub(crate) free_space_reserve_bytes: u64,
    /// The time between consistency checks of a group; 0 disables them.
    pub(crate) check_interval_seconds: u64,
    /// The rate limit of consistency checks; 0 means none.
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
    /// The maximum number of concurrent connections.
    pub(crate) connections_max: usize,
    /// The request timeout.
    pub(crate) request_timeout_ms: u64,
    /// The timeout for receiving the request headers, including the wait for their first bytes.
    pub(crate) header_timeout_ms: u64,
    /// The timeout for receiving the request body.
    pub(crate) body_timeout_ms: u64,
    /// The grace period for requests in flight when the node stops.
    pub(crate) shutdown_timeout_ms: u64,
    /// The origins whose web pages may send write requests.
    pub(crate) origins: Vec<String>,
}

/// History retention.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HistoryConfig {
    /// The number of revisions to retain; 0 disables this limit.
    pub(crate) keep_revisions: u64,
    /// The number of seconds to retain; 0 disables this limit.
    pub(crate) keep_seconds: u64,
}

/// Failure detection and rebalancing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Balance {
    /// The time without a heartbeat after which a node receives no new replicas.
    pub(crate) suspect_after_seconds: u64,
    /// The time without a heartbeat after which a node's replicas are rebuilt on other nodes.
    pub(crate) dead_after_seconds: u64,
    /// Whether replicas and vnodes are rebalanced, and directories are split and merged, automatically.
    pub(crate) auto: bool,
    /// Whether corrupt replicas and stores are rebuilt automatically.
    pub(crate) auto_rebuild: bool,
    /// The mean number of transactions that must wait for locks before their vnodes are colocated, or 0 for never.
    pub(crate) colocate_waiters: u32,
    /// The preferred zone of leaders, or empty for none.
    pub(crate) leader_zone: String,
    /// The maximum number of concurrent vnode moves.
    pub(crate) moves: usize,
    /// The maximum number of groups that change their replicas concurrently.
    pub(crate) replica_changes: usize,
    /// The rate limit for copying a group's vnodes.
    pub(crate) bytes_per_second: u64,
}

impl Balance {
    /// Returns these settings as the planner's limits.
    pub(crate) fn limits(&self) -> PlannerLimits {
        PlannerLimits {
            is_auto: self.auto,
            auto_rebuild: self.auto_rebuild,
            colocate_waiters: self.colocate_waiters,
            moves: self.moves,
            replica_changes: self.replica_changes,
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
    /// The time for which a key is retained.
    pub(crate) window_seconds: u64,
    /// The maximum number of keys that a group retains.
    pub(crate) keys_max: usize,
}

/// etcd's API.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EtcdConfig {
    /// The maximum number of operations in one branch of a transaction.
    pub(crate) txn_operations_max: usize,
    /// The interval between progress notifications to an idle watch.
    pub(crate) watch_progress_interval_ms: u64,
}

/// ZooKeeper's protocol.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Zookeeper {
    /// The name of the znode tree.
    pub(crate) tree: String,
    /// The minimum session timeout.
    pub(crate) session_timeout_ms_min: u64,
    /// The maximum session timeout.
    pub(crate) session_timeout_ms_max: u64,
    /// The maximum number of concurrent connections.
    pub(crate) connections_max: usize,
    /// The maximum message size.
    pub(crate) frame_bytes_max: usize,
    /// The consistency of reads.
    pub(crate) reads: ZookeeperReads,
    /// The interval between the checks for empty containers and expired TTL znodes.
    pub(crate) expiry_interval_ms: u64,
    /// The four-letter commands that are served; `*` stands for all.
    pub(crate) four_letter_commands: Vec<String>,
    /// The digest of the superuser, who bypasses all ACLs; empty for none.
    pub(crate) super_digest: String,
    /// Further superusers, each as `sasl:USER` or `x509:SUBJECT`.
    pub(crate) super_users: Vec<String>,
    /// The schemes of which a client must have one; empty admits all clients.
    pub(crate) required_auth_schemes: Vec<String>,
    /// The keytab with the service keys; empty disables Kerberos.
    pub(crate) kerberos_keytab: PathBuf,
    /// Whether the identity of a principal of the default realm omits the host.
    pub(crate) kerberos_remove_host: bool,
    /// Whether the identity of a principal of the default realm omits the realm.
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
    /// The networks that health checks may connect to; empty: all except link-local ones.
    pub(crate) check_networks: Vec<Network>,
}

/// Logging.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogConfig {
    /// The filter, in the syntax of `tracing_subscriber::EnvFilter`.
    pub(crate) filter: String,
    /// The format of a log line.
    pub(crate) format: LogFormat,
    /// The time spent in groups above which a request is logged as slow; 0 disables this.
    pub(crate) slow_request_ms: u64,
}

/// The audit log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Audit {
    /// The audit log file; empty disables the log.
    pub(crate) file: PathBuf,
}

/// Scheduled backups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backup {
    /// The destination, a folder or an S3 address; empty disables scheduled backups.
    pub(crate) to: String,
    /// The interval between incremental backups.
    pub(crate) every_minutes: u64,
    /// The interval between full backups.
    pub(crate) full_every_hours: u64,
    /// The retention period; 0 keeps all backups.
    pub(crate) keep_days: u64,
    /// The file with the encryption key; empty disables encryption.
    pub(crate) key_file: PathBuf,
}

/// Request tracing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Traces {
    /// The URL of the trace collector; empty disables tracing.
    pub(crate) endpoint: String,
    /// The sampling rate for requests that the client does not trace: one in this many; 0 for none.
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
