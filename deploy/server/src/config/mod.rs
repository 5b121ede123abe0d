//! The configuration of a node.
//!
//! `deploy/config/caucus.toml` is compiled in and is the default: there is no second place for one.
//! On top of it come the file named by `--config`, the environment and flags, each as a TOML table;
//! the result is read into [`Config`], and [`Config::validate`] turns that into [`Checked`], which is
//! all that a node gets to see.
//!
//! ```text
//!   caucus.toml ◀── file ◀── CAUCUS_SECTION_FIELD ◀── --set, flags      load
//!        └───────────────▶ Config ── validate ──▶ Checked
//! ```
//!
//! Invariant: a field that no struct below knows is an error that names it, wherever it came from.

mod checked;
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
use caucus_placement::planner::Limits;
use serde::{Deserialize, Serialize};

pub(crate) use checked::Checked;
pub(crate) use load::{Error, Layers, surroundings};
pub(crate) use memory::{MemoryPlan, memory_share};
pub(crate) use tls::{PeerTls, Tls};

/// The commented reference file.
pub(crate) const REFERENCE: &str = include_str!("../../../config/caucus.toml");

/// All settings of a node, as they stand in a file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// This node.
    pub(crate) node: Node,
    /// Its addresses.
    pub(crate) listen: Listen,
    /// Encryption, and who may come.
    pub(crate) tls: Tls,
    /// The cluster it belongs to.
    pub(crate) cluster: Cluster,
    /// Timing and limits of consensus.
    pub(crate) raft: Raft,
    /// The storage engine.
    pub(crate) storage: Storage,
    /// The client port.
    pub(crate) http: Http,
    /// The part of the past that is kept.
    pub(crate) history: History,
    /// Replicas and the nodes that have them.
    pub(crate) balance: Balance,
    /// Requests that clients name.
    pub(crate) idempotency: Idempotency,
    /// etcd's API.
    pub(crate) etcd: Etcd,
    /// ZooKeeper's protocol.
    pub(crate) zookeeper: Zookeeper,
    /// The service registry.
    pub(crate) services: Services,
    /// Logging.
    pub(crate) log: Log,
    /// Traces of requests.
    pub(crate) traces: Traces,
    /// Who did what.
    pub(crate) audit: Audit,
    /// What the cluster saves of itself.
    pub(crate) backup: Backup,
}

/// This node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Node {
    /// From 1; 0 if the cluster assigns it.
    pub(crate) id: u32,
    /// Empty: none.
    pub(crate) name: String,
    /// Failure domain; empty: none.
    pub(crate) zone: String,
    /// Everything the node keeps.
    pub(crate) data_dir: PathBuf,
    /// Its roles.
    pub(crate) roles: Vec<Role>,
    /// Threads of the runtime; 0: one for each core.
    pub(crate) threads: u32,
    /// A cap on the memory that the caches are sized for; 0: none.
    pub(crate) memory_bytes: u64,
    /// Whether memory may come in transparent huge pages.
    pub(crate) huge_pages: bool,
}

impl Node {
    /// Threads of the runtime.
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
pub(crate) enum Role {
    /// Answers clients.
    Router,
    /// Holds replicas of data groups.
    Shard,
    /// Holds a replica of the placement group.
    Placement,
}

/// Addresses to listen at.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listen {
    /// For clients.
    pub(crate) client: SocketAddr,
    /// For other nodes.
    pub(crate) peer: SocketAddr,
    /// For ZooKeeper's clients; empty: none.
    pub(crate) zookeeper: String,
    /// For probes and metrics over plain HTTP; empty: none.
    pub(crate) probes: String,
    /// `host:port`; empty: as `client`.
    pub(crate) advertise_client: String,
    /// `host:port`; empty: as `peer`.
    pub(crate) advertise_peer: String,
}

/// Of a node for which one data group is enough.
const FEW_THREADS: usize = 4;

/// The cluster that the node belongs to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cluster {
    /// Clusters refuse each other by it.
    pub(crate) name: String,
    /// The first members of the placement group.
    pub(crate) initial_placement: Vec<PlacementMember>,
    /// Shard nodes that must have registered before the data groups are created.
    pub(crate) initial_nodes: u32,
    /// Data groups; 0: by the threads of a node, see [`Cluster::groups_wanted`].
    pub(crate) groups: u32,
    /// Points of the ring.
    pub(crate) vnodes: u32,
    /// Replicas of each data group.
    pub(crate) replication: u32,
    /// Peer addresses to ask when joining.
    pub(crate) seeds: Vec<String>,
    /// Whether a node with a new data directory joins under a new number when the cluster refuses the configured one.
    pub(crate) rejoin_after_data_loss: bool,
}

impl Cluster {
    /// Data groups of a new cluster whose nodes have so many threads.
    ///
    /// An entry costs as much as a dozen writes, and fewer groups make fewer and larger ones. But a group applies one entry
    /// after the other: with three replicas and one group a node, three threads have work, so more cores want more groups.
    pub(super) fn groups_wanted(&self, threads: usize) -> u32 {
        match self.groups {
            0 if threads <= FEW_THREADS => self.initial_nodes,
            0 => self.initial_nodes.saturating_mul(2),
            groups => groups,
        }
    }
}

/// One first member of the placement group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlacementMember {
    /// Its node's number.
    pub(crate) id: u32,
    /// Its peer address, `host:port`.
    pub(crate) peer: String,
}

/// Timing and limits of consensus.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Raft {
    /// Between heartbeats of an idle leader.
    pub(crate) heartbeat_interval_ms: u64,
    /// Shortest time after which an election is repeated.
    pub(crate) election_timeout_ms_min: u64,
    /// Longest, and the lease of a leader.
    pub(crate) election_timeout_ms_max: u64,
    /// Bytes in one append message.
    pub(crate) append_bytes_max: usize,
    /// Recent entries that a replica keeps in memory.
    pub(crate) tail_bytes_max: usize,
    /// A larger log is cut.
    pub(crate) log_bytes_max: u64,
    /// The rest that a cut leaves.
    pub(crate) log_bytes_kept: u64,
    /// Bytes in one chunk of a snapshot.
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
    /// Memory for blocks read from disk; 0: see [`MemoryPlan`].
    pub(crate) block_cache_bytes: usize,
    /// Size of a memtable; 0: see [`MemoryPlan`].
    pub(crate) write_buffer_bytes: usize,
    /// Memory for all memtables; 0: see [`MemoryPlan`].
    pub(crate) write_buffers_bytes: usize,
    /// Free space kept for essential writes.
    pub(crate) free_space_reserve_bytes: u64,
}

/// Implementations of the storage engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lowercase")]
pub(crate) enum Engine {
    /// Keeps everything on disk.
    RocksDb,
    /// Forgets everything when the process ends.
    Memory,
}

/// The client port.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Http {
    /// Connections at a time.
    pub(crate) connections_max: usize,
    /// Deadline of a request.
    pub(crate) request_timeout_ms: u64,
    /// Deadline for the head of a request, also the first bytes of it.
    pub(crate) header_timeout_ms: u64,
    /// Deadline for the rest of a request.
    pub(crate) body_timeout_ms: u64,
    /// The time for requests under way when the node stops.
    pub(crate) shutdown_timeout_ms: u64,
    /// Origins whose pages may write.
    pub(crate) origins: Vec<String>,
}

/// The part of the past that is kept.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct History {
    /// Revisions; 0: no limit of this kind.
    pub(crate) keep_revisions: u64,
    /// Seconds; 0: no limit of this kind.
    pub(crate) keep_seconds: u64,
}

/// Replicas and the nodes that have them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Balance {
    /// A node that is silent for so long gets no new replicas.
    pub(crate) suspect_after_seconds: u64,
    /// Other nodes get the replicas of one that is silent for so long.
    pub(crate) dead_after_seconds: u64,
    /// Whether replicas and vnodes go where there are fewer.
    pub(crate) auto: bool,
    /// Moves of vnodes at a time.
    pub(crate) moves: usize,
    /// Groups that get other replicas at a time.
    pub(crate) replica_changes: usize,
    /// The pace at which a group's vnodes are copied.
    pub(crate) bytes_per_second: u64,
}

impl Balance {
    /// The same as the planner has it.
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            is_auto: self.auto,
            moves: self.moves,
            replica_changes: self.replica_changes,
        }
    }

    /// The same as the placement group has it.
    pub(crate) fn liveness(&self) -> liveness::Options {
        liveness::Options {
            suspect_after: Duration::from_secs(self.suspect_after_seconds),
            dead_after: Duration::from_secs(self.dead_after_seconds),
        }
    }
}

/// Requests that clients name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Idempotency {
    /// The time for which they are remembered.
    pub(crate) window_seconds: u64,
    /// The number that a group remembers.
    pub(crate) keys_max: usize,
}

/// etcd's API.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Etcd {
    /// Operations of a branch of a transaction.
    pub(crate) txn_operations_max: usize,
    /// Between two words of progress to a quiet watch.
    pub(crate) watch_progress_interval_ms: u64,
}

/// ZooKeeper's protocol.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Zookeeper {
    /// The name of the tree of nodes.
    pub(crate) tree: String,
    /// Shortest life of a session without a sign of life.
    pub(crate) session_timeout_ms_min: u64,
    /// Longest.
    pub(crate) session_timeout_ms_max: u64,
    /// Connections at a time.
    pub(crate) connections_max: usize,
    /// The longest message.
    pub(crate) frame_bytes_max: usize,
    /// Who may do everything; empty: nobody.
    pub(crate) super_digest: String,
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
pub(crate) struct Log {
    /// As `tracing_subscriber::EnvFilter` reads it.
    pub(crate) filter: String,
    /// Form of a line.
    pub(crate) format: LogFormat,
    /// Requests for which groups took so long are logged; 0: none are.
    pub(crate) slow_request_ms: u64,
}

/// Who did what.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Audit {
    /// The file that says so; empty: none.
    pub(crate) file: PathBuf,
}

/// What the cluster saves of itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backup {
    /// A folder or an address; empty: nowhere.
    pub(crate) to: String,
    /// Between two backups of what has changed.
    pub(crate) every_minutes: u64,
    /// Between two of everything.
    pub(crate) full_every_hours: u64,
    /// How far one can go back; 0: to the first.
    pub(crate) keep_days: u64,
    /// What encrypts them; empty: nothing.
    pub(crate) key_file: PathBuf,
}

/// Traces of requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Traces {
    /// The collector that gets them; empty: none.
    pub(crate) endpoint: String,
    /// Of the requests that no client traces, one of so many is traced; 0: none is.
    pub(crate) one_in: u64,
}

/// Form of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// For eyes.
    Text,
    /// For machines.
    Json,
}

impl Default for Config {
    fn default() -> Self {
        toml::from_str(REFERENCE).expect("the reference configuration is tested")
    }
}

impl Config {
    /// As TOML, for a generated file.
    pub(crate) fn to_toml(&self) -> String {
        toml::to_string(self).expect("every field has a TOML form")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `section.field` of every leaf.
    fn fields(config: &toml::Table) -> Vec<String> {
        let mut found = Vec::new();
        for (section, fields) in config {
            let fields = fields.as_table().expect("sections hold fields");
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
    fn a_generated_file_reads_back() {
        let config = Config::default();
        assert_eq!(toml::from_str::<Config>(&config.to_toml()).unwrap(), config);
    }
}
