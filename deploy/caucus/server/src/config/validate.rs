//! Validation of individual values and of their combinations.

mod log_filter;
mod warnings;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use caucus_api::limits::{TXN_OPERATIONS_MAX, ZNODE_BYTES_MAX};
use caucus_placement::catalog::{GROUPS_MAX, NODE_ID_MAX, REPLICAS_PER_GROUP_MAX};
use caucus_ring::{VNODES_MAX, VNODES_MIN};
use http::uri::Authority;

use super::{
    Backup, Balance, ClusterConfig, Config, Http, Listen, NodeConfig, NodeRole, Raft, Storage,
    Traces, ValidatedConfig, Zookeeper, memory,
};

const MIB: usize = 1 << 20;
/// The maximum number of threads, which exceeds the core count of any intended machine.
const THREADS_MAX: u32 = 1024;

impl Config {
    /// Performs all checks that need no access to the machine. The error names the field.
    pub(crate) fn validate(self) -> Result<ValidatedConfig, String> {
        self.node.validate()?;
        self.listen.validate()?;
        self.tls.validate(self.security.secret().is_some())?;
        self.cluster.validate()?;
        self.raft.validate()?;
        self.storage.validate()?;
        self.http.validate()?;
        self.validate_limits()?;
        let liveness = self.balance.liveness().validate();
        liveness.map_err(|error| format!("balance.dead_after_seconds: {error}"))?;
        self.balance.work()?;
        self.log.validate()?;
        self.traces.validate()?;
        self.backup.validate()?;
        self.zookeeper.validate()?;
        self.dns.options()?;
        let checked = ValidatedConfig::new(self);
        membership(&checked)?;
        checked.validate_security()?;
        Ok(checked)
    }
}

impl Traces {
    fn validate(&self) -> Result<(), String> {
        let url = self.endpoint.parse::<http::Uri>();
        let is_http = |url: http::Uri| url.scheme_str() == Some("http") && url.host().is_some();
        match self.endpoint.is_empty() || url.is_ok_and(is_http) {
            true => Ok(()),
            false => Err(format!(
                "traces.endpoint: `{}` is not an HTTP URL such as http://127.0.0.1:4318",
                self.endpoint
            )),
        }
    }
}

impl Zookeeper {
    fn validate(&self) -> Result<(), String> {
        const HOUR_MS: u64 = 3_600_000;
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if self.tree.is_empty() || self.tree.len() > 64 || !self.tree.bytes().all(is_name) {
            return Err(format!(
                "zookeeper.tree: `{}` must consist of 1 to 64 letters, digits, `-`, `_` or `.`",
                self.tree
            ));
        }
        let (least, most) = (self.session_timeout_ms_min, self.session_timeout_ms_max);
        within("zookeeper.session_timeout_ms_min", least, 1000, HOUR_MS)?;
        within("zookeeper.session_timeout_ms_max", most, least, HOUR_MS)?;
        within(
            "zookeeper.connections_max",
            self.connections_max,
            1,
            1 << 20,
        )?;
        within(
            "zookeeper.frame_bytes_max",
            self.frame_bytes_max,
            1024,
            ZNODE_BYTES_MAX,
        )?;
        let interval = self.expiry_interval_ms;
        within("zookeeper.expiry_interval_ms", interval, 100, 24 * HOUR_MS)?;
        let known = caucus_frontend::zookeeper::FOUR_LETTER_COMMANDS;
        let mut commands = self.four_letter_commands.iter();
        if let Some(word) = commands.find(|word| *word != "*" && !known.contains(&word.as_str())) {
            return Err(format!(
                "zookeeper.four_letter_commands: `{word}` is not `*` or one of {}",
                known.join(", ")
            ));
        }
        self.validate_authentication()
    }

    fn validate_authentication(&self) -> Result<(), String> {
        let has_keytab = !self.kerberos_keytab.as_os_str().is_empty();
        if has_keytab && !caucus_frontend::zookeeper::HAS_KERBEROS {
            return Err("zookeeper.kerberos_keytab: this binary does not support Kerberos; build it with `--features kerberos`".to_owned());
        }
        let is_known = |scheme: &str| matches!(scheme, "sasl" | "x509");
        let mut schemes = self.required_auth_schemes.iter();
        if let Some(scheme) = schemes.find(|scheme| !is_known(scheme)) {
            return Err(format!(
                "zookeeper.required_auth_schemes: expected `sasl` or `x509`, found `{scheme}`"
            ));
        }
        let is_identity = |(scheme, id): (&str, &str)| is_known(scheme) && !id.is_empty();
        let mut users = self.super_users.iter();
        if let Some(user) = users.find(|user| !user.split_once(':').is_some_and(is_identity)) {
            return Err(format!(
                "zookeeper.super_users: expected `sasl:USER` or `x509:SUBJECT`, found `{user}`"
            ));
        }
        match self.super_digest.is_empty() || self.super_digest.contains(':') {
            true => Ok(()),
            false => Err("zookeeper.super_digest: expected `USER:DIGEST`, as `DigestAuthenticationProvider` prints it".to_owned()),
        }
    }
}

impl Backup {
    fn validate(&self) -> Result<(), String> {
        if !self.to.is_empty() {
            caucus_backup::Destination::check(&self.to)
                .map_err(|error| format!("backup.to: {error}"))?;
        }
        within("backup.every_minutes", self.every_minutes, 1, 7 * 24 * 60)?;
        within("backup.full_every_hours", self.full_every_hours, 1, 90 * 24)?;
        within("backup.keep_days", self.keep_days, 0, 100 * 365)
    }
}

impl Balance {
    /// Validates the zone, and the concurrency and rate limits.
    fn work(&self) -> Result<(), String> {
        short_name("balance.leader_zone", &self.leader_zone)?;
        within("balance.moves", self.moves, 0, 64)?;
        within("balance.replica_changes", self.replica_changes, 0, 64)?;
        within("balance.moves_per_node", self.moves_per_node, 1, 64)?;
        let changes = self.replica_changes_per_node;
        within("balance.replica_changes_per_node", changes, 1, 64)?;
        // Slower moves would never finish.
        let bytes = self.bytes_per_second;
        within("balance.bytes_per_second", bytes, 1 << 16, 1 << 40)
    }
}

impl Config {
    /// Validates the history, idempotency and etcd settings.
    fn validate_limits(&self) -> Result<(), String> {
        const YEARS: u64 = 10 * 365 * 24 * 3600;
        within("history.keep_seconds", self.history.keep_seconds, 0, YEARS)?;
        let idempotency = &self.idempotency;
        within(
            "idempotency.window_seconds",
            idempotency.window_seconds,
            1,
            YEARS,
        )?;
        within("idempotency.keys_max", idempotency.keys_max, -1, 10_000_000)?;
        within(
            "etcd.txn_operations_max",
            self.etcd.txn_operations_max,
            1,
            TXN_OPERATIONS_MAX,
        )?;
        within(
            "etcd.watch_progress_interval_ms",
            self.etcd.watch_progress_interval_ms,
            100,
            24 * 3600 * 1000,
        )
    }
}

/// Validates the node's membership settings.
fn membership(config: &ValidatedConfig) -> Result<(), String> {
    let cluster = &config.cluster;
    let Some(id) = config.node_id() else {
        if cluster.seeds.is_empty() {
            return Err(
                "node.id: start the node with the secret file of `caucus init`, or set its ID, or set cluster.seeds to \
                 have the cluster assign it"
                    .to_owned(),
            );
        }
        return Ok(());
    };
    let mut members = cluster.initial_placement.iter();
    let member = members.find(|member| member.id == id.get());
    match member {
        Some(member) if config.has(NodeRole::Placement) => {
            let advertised = config.advertise_peer();
            if member.peer != advertised {
                return Err(format!(
                    "cluster.initial_placement: node {id} is at {}, but listen.advertise_peer is {advertised}",
                    member.peer
                ));
            }
        }
        Some(_) => {
            return Err(format!(
                "node.roles: node {id} is in cluster.initial_placement and needs the role placement"
            ));
        }
        None => {}
    }
    match config.placement_addresses().is_empty() {
        true => Err(
            "cluster.initial_placement: must not be empty unless cluster.seeds is set".to_owned(),
        ),
        false => Ok(()),
    }
}

impl NodeConfig {
    fn validate(&self) -> Result<(), String> {
        let distinct = self
            .roles
            .iter()
            .map(|role| *role as u8)
            .collect::<BTreeSet<_>>();
        if self.roles.is_empty() || distinct.len() != self.roles.len() {
            return Err("node.roles: must list at least one role, without duplicates".to_owned());
        }
        if self.threads > THREADS_MAX {
            return Err(format!("node.threads: must be at most {THREADS_MAX}"));
        }
        if self.memory_bytes > 0 {
            within(
                "node.memory_bytes",
                self.memory_bytes,
                memory::BYTES_MIN,
                u64::MAX,
            )?;
        }
        short_name("node.zone", &self.zone)?;
        short_name("node.name", &self.name)
    }
}

impl Listen {
    fn validate(&self) -> Result<(), String> {
        if self.client == self.peer {
            return Err("listen.peer: must differ from listen.client".to_owned());
        }
        for (field, text) in [
            ("zookeeper", &self.zookeeper),
            ("dns", &self.dns),
            ("probes", &self.probes),
        ] {
            let address = text.parse::<SocketAddr>().ok().filter(|a| a.port() != 0);
            if address.is_none() && !text.is_empty() {
                return Err(format!(
                    "listen.{field}: `{text}` is not an IP address with a port, such as 0.0.0.0:2181"
                ));
            }
        }
        advertised("client", self.client, &self.advertise_client)?;
        advertised("peer", self.peer, &self.advertise_peer)
    }
}

fn advertised(which: &str, listen: SocketAddr, advertise: &str) -> Result<(), String> {
    if listen.port() == 0 {
        return Err(format!("listen.{which}: the port must not be 0"));
    }
    match advertise {
        "" if listen.ip().is_unspecified() => Err(format!(
            "listen.advertise_{which}: required, because listen.{which} is a wildcard address"
        )),
        "" => Ok(()),
        address => host_port(&format!("listen.advertise_{which}"), address),
    }
}

impl ClusterConfig {
    fn validate(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("cluster.name: must not be empty".to_owned());
        }
        short_name("cluster.name", &self.name)?;
        let mut seen = BTreeSet::new();
        for member in &self.initial_placement {
            host_port("cluster.initial_placement", &member.peer)?;
            if member.id == 0 || member.id > NODE_ID_MAX || !seen.insert(member.id) {
                return Err(format!(
                    "cluster.initial_placement: IDs must be unique and between 1 and {NODE_ID_MAX}"
                ));
            }
        }
        if seen.len() > REPLICAS_PER_GROUP_MAX as usize {
            return Err(format!(
                "cluster.initial_placement: more than {REPLICAS_PER_GROUP_MAX} members"
            ));
        }
        for seed in &self.seeds {
            host_port("cluster.seeds", seed)?;
        }
        if !self.create_before.is_empty() {
            crate::creation::deadline(&self.create_before)?;
        }
        within("cluster.initial_nodes", self.initial_nodes, 1, 1000)?;
        within("cluster.groups", self.groups, 0, GROUPS_MAX)?;
        within("cluster.vnodes", self.vnodes, VNODES_MIN, VNODES_MAX)?;
        // Assume the highest thread count, so that the file is valid on any machine.
        let groups = self.groups_wanted(usize::MAX);
        if groups > self.vnodes {
            return Err(format!("cluster.groups: {groups} exceeds cluster.vnodes"));
        }
        within("cluster.replication", self.replication, 1, 7)?;
        if self.replication > self.initial_nodes {
            return Err(format!(
                "cluster.replication: {} replicas require at least as many cluster.initial_nodes, not {}",
                self.replication, self.initial_nodes
            ));
        }
        Ok(())
    }
}

impl Raft {
    fn validate(&self) -> Result<(), String> {
        within(
            "raft.heartbeat_interval_ms",
            self.heartbeat_interval_ms,
            10,
            60_000,
        )?;
        // A follower must survive one lost heartbeat.
        if self.election_timeout_ms_min < 2 * self.heartbeat_interval_ms {
            return Err(
                "raft.election_timeout_ms_min: must be at least two heartbeat intervals".to_owned(),
            );
        }
        // The first release had a higher default maximum. A configuration that sets only the minimum must stay valid.
        let default = caucus_raft::Options::default().election_timeout_ms_max;
        let is_below = self.election_timeout_ms_max <= self.election_timeout_ms_min;
        if is_below && self.election_timeout_ms_max != default {
            return Err(
                "raft.election_timeout_ms_max: must be above election_timeout_ms_min".to_owned(),
            );
        }
        let bytes = self.append_bytes_max;
        within("raft.append_bytes_max", bytes, 1 << 10, 64 * MIB)?;
        within("raft.tail_bytes_max", self.tail_bytes_max, 0, 1 << 30)?;
        within("raft.log_bytes_max", self.log_bytes_max, 1 << 20, 1 << 40)?;
        if self.log_bytes_kept >= self.log_bytes_max {
            return Err("raft.log_bytes_kept: must be below log_bytes_max".to_owned());
        }
        if (1..1 << 20).contains(&self.snapshot_bytes_per_second) {
            return Err("raft.snapshot_bytes_per_second: must be 0 or at least 1048576".to_owned());
        }
        within(
            "raft.snapshot_chunk_bytes",
            self.snapshot_chunk_bytes,
            1 << 10,
            16 * MIB,
        )
    }
}

impl Storage {
    fn validate(&self) -> Result<(), String> {
        let buffers_min = self.write_buffer_bytes.max(MIB);
        for (field, bytes, min) in [
            ("storage.block_cache_bytes", self.block_cache_bytes, MIB),
            ("storage.read_cache_bytes", self.read_cache_bytes, MIB),
            ("storage.write_buffer_bytes", self.write_buffer_bytes, MIB),
            (
                "storage.write_buffers_bytes",
                self.write_buffers_bytes,
                buffers_min,
            ),
        ] {
            // 0 derives the size from the node's memory.
            if bytes > 0 {
                within(field, bytes, min, usize::MAX)?;
            }
        }
        match self.background_jobs {
            0 => Ok(()),
            // RocksDB always runs one flush thread and one compaction thread.
            jobs => within("storage.background_jobs", jobs, 2, THREADS_MAX),
        }
    }
}

/// Whether the text is `*` or an origin as a browser sends it: a scheme and a host, without a path.
fn is_origin(text: &str) -> bool {
    let rest = ["https://", "http://"]
        .iter()
        .find_map(|scheme| text.strip_prefix(scheme));
    let is_authority = |rest: &str| !rest.contains('@') && rest.parse::<Authority>().is_ok();
    text == "*" || rest.is_some_and(is_authority)
}

impl Http {
    fn validate(&self) -> Result<(), String> {
        if let Some(origin) = self.origins.iter().find(|origin| !is_origin(origin)) {
            return Err(format!(
                "http.origins: `{origin}` is neither `*` nor an origin without a path, such as \
                 https://ops.example.org"
            ));
        }
        within("http.connections_max", self.connections_max, 1, 1 << 20)?;
        within(
            "http.request_timeout_ms",
            self.request_timeout_ms,
            100,
            600_000,
        )?;
        within(
            "http.header_timeout_ms",
            self.header_timeout_ms,
            100,
            600_000,
        )?;
        within(
            "http.shutdown_timeout_ms",
            self.shutdown_timeout_ms,
            0,
            600_000,
        )
    }
}

pub(super) fn within<T: PartialOrd + std::fmt::Display>(
    field: &str,
    value: T,
    min: T,
    max: T,
) -> Result<(), String> {
    if value < min {
        Err(format!("{field}: {value} is below {min}"))
    } else if value > max {
        Err(format!("{field}: {value} is above {max}"))
    } else {
        Ok(())
    }
}

/// Validates a peer or client address. The error names the field.
pub(crate) fn host_port(field: &str, address: &str) -> Result<(), String> {
    if address.contains("://") {
        return Err(format!(
            "{field}: `{address}` is a URL; write host:port without a scheme"
        ));
    }
    let is_host = |host: &str| {
        !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || "/@,;=".contains(c))
    };
    let parts = address.rsplit_once(':');
    let port = parts.and_then(|(_, port)| port.parse::<u16>().ok());
    match parts {
        Some((host, _)) if is_host(host) && port.is_some_and(|port| port > 0) => Ok(()),
        _ => Err(format!("{field}: `{address}` is not host:port")),
    }
}

fn short_name(field: &str, name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match name.len() <= 64 && name.chars().all(allowed) {
        true => Ok(()),
        false => Err(format!(
            "{field}: must have at most 64 characters from a-z, A-Z, 0-9, '-', '_' and '.'"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Layers;

    fn check(assignments: &[&str]) -> Result<(), String> {
        let mut layers = Layers::reference();
        for assignment in assignments {
            layers = layers
                .assignment(assignment)
                .map_err(|error| error.to_string())?;
        }
        layers.check().map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn zookeeper_identities_need_a_supported_scheme() {
        let with = |setting: &str| check(&["node.id=1", &format!("zookeeper.{setting}")]);
        assert_eq!(with("required_auth_schemes=sasl,x509"), Ok(()));
        assert_eq!(with(r#"super_users=["sasl:a", "x509:CN=a,O=b"]"#), Ok(()));
        for bad in ["required_auth_schemes=digest", "super_users=admin"] {
            assert!(with(bad).unwrap_err().contains("expected `sasl"), "{bad}");
        }
    }

    #[test]
    fn a_keytab_needs_the_kerberos_feature() {
        let checked = check(&["node.id=1", "zookeeper.kerberos_keytab=/a.keytab"]);
        match cfg!(feature = "kerberos") {
            true => assert_eq!(checked, Ok(())),
            false => assert!(checked.unwrap_err().contains("--features kerberos")),
        }
    }

    #[test]
    fn the_reference_needs_only_an_id() {
        assert!(check(&[]).unwrap_err().contains("node.id"));
        assert_eq!(check(&["node.id=1"]), Ok(()));
        let joining = ["cluster.seeds=h:1", "node.roles=router,shard"];
        assert_eq!(check(&joining), Ok(()));
        let older = ["node.id=1", "raft.election_timeout_ms_min=690"];
        assert_eq!(check(&older), Ok(()));
    }

    #[test]
    fn errors_name_their_field() {
        for (assignment, field) in [
            ("node.roles=[]", "node.roles"),
            ("node.roles=router,shard", "node.roles"),
            ("node.zone=a b", "node.zone"),
            ("balance.leader_zone=a b", "balance.leader_zone"),
            ("listen.client=127.0.0.1:0", "listen.client"),
            ("listen.peer=127.0.0.1:7400", "listen.peer"),
            ("listen.peer=127.0.0.1:7402", "cluster.initial_placement"),
            ("listen.client=0.0.0.0:7400", "listen.advertise_client"),
            ("listen.advertise_client=nowhere", "listen.advertise_client"),
            ("cluster.name=", "cluster.name"),
            ("cluster.seeds=here", "cluster.seeds"),
            ("cluster.initial_nodes=2", "cluster.replication"),
            ("cluster.groups=5000", "cluster.groups"),
            ("cluster.vnodes=0", "cluster.vnodes"),
            (
                "raft.election_timeout_ms_min=300",
                "raft.election_timeout_ms_min",
            ),
            (
                "raft.election_timeout_ms_max=550",
                "raft.election_timeout_ms_max",
            ),
            ("raft.append_bytes_max=0", "raft.append_bytes_max"),
            ("raft.log_bytes_kept=67108864", "raft.log_bytes_kept"),
            (
                "raft.snapshot_bytes_per_second=128",
                "raft.snapshot_bytes_per_second",
            ),
            (
                "storage.write_buffers_bytes=1",
                "storage.write_buffers_bytes",
            ),
            ("storage.background_jobs=1", "storage.background_jobs"),
            ("storage.background_jobs=1025", "storage.background_jobs"),
            ("node.memory_bytes=512", "node.memory_bytes"),
            ("listen.dns=localhost", "listen.dns"),
            ("dns.domain=a..b", "dns.domain"),
            ("dns.domain=.", "dns.domain"),
            ("dns.ttl_seconds=86401", "dns.ttl_seconds"),
            ("dns.udp_bytes_max=511", "dns.udp_bytes_max"),
            ("dns.connections_max=0", "dns.connections_max"),
            ("dns.instances_max=0", "dns.instances_max"),
            ("http.connections_max=0", "http.connections_max"),
            (
                "etcd.watch_progress_interval_ms=99",
                "etcd.watch_progress_interval_ms",
            ),
            ("log.filter=a=b=c", "log.filter"),
            ("traces.endpoint=127.0.0.1:4318", "traces.endpoint"),
            ("traces.endpoint=https://collector", "traces.endpoint"),
        ] {
            let error = check(&["node.id=1", assignment]).unwrap_err();
            assert!(
                error.starts_with(&format!("configuration: {field}: ")),
                "{assignment}: {error}"
            );
        }
    }
}
