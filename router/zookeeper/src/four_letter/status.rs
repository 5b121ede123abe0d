//! The commands that summarize a server: `conf`, `srvr`, `stat` and `mntr`.

use std::fmt::Display;

use super::VERSION;
use super::ensemble::{Ensemble, ServerState};
use crate::tree::ZnodeTree;
use crate::usage::SubtreeSize;

pub(super) fn conf(tree: &ZnodeTree, ensemble: &Ensemble) -> String {
    let options = &tree.options;
    let peer_type = u8::from(ensemble.state == ServerState::Observer);
    // ZooKeeper shows a port that is not in use as -1.
    let (port, unused) = (i32::from(options.port), -1);
    let (plain, secure) = match options.acceptor.acceptor() {
        Some(_) => (unused, port),
        None => (port, unused),
    };
    let fields: [(&str, &dyn Display); 11] = [
        ("clientPort", &plain),
        ("secureClientPort", &secure),
        ("dataDir", &options.data_dir),
        ("dataDirSize", &ensemble.disk_bytes),
        ("dataLogDir", &options.data_dir),
        // ZooKeeper's minimum session timeout is two ticks.
        ("tickTime", &(options.session_timeout_min.as_millis() / 2)),
        ("maxClientCnxns", &options.connections_max),
        (
            "minSessionTimeout",
            &options.session_timeout_min.as_millis(),
        ),
        (
            "maxSessionTimeout",
            &options.session_timeout_max.as_millis(),
        ),
        ("serverId", &options.node),
        ("peerType", &peer_type),
    ];
    let lines = fields.map(|(name, value)| format!("{name}={value}\n"));
    lines.concat()
}

pub(super) fn srvr(
    tree: &ZnodeTree,
    ensemble: &Ensemble,
    size: &SubtreeSize,
    clients: &str,
) -> String {
    let (traffic, open) = tree.statistics.snapshot();
    let (min, mean, max) = traffic.latency_ms();
    format!(
        "Zookeeper version: {VERSION}\n{clients}Latency min/avg/max: {min}/{mean:.4}/{max}\n\
         Received: {}\nSent: {}\nConnections: {}\nOutstanding: {}\nZxid: {:#x}\nMode: {}\nNode count: {}\n",
        traffic.received,
        traffic.sent,
        open.len(),
        traffic.outstanding,
        tree.accessor.highest().0,
        ensemble.state.names().0,
        size.znodes,
    )
}

pub(super) fn mntr(tree: &ZnodeTree, ensemble: &Ensemble, size: &SubtreeSize) -> String {
    let (traffic, open) = tree.statistics.snapshot();
    let (min, mean, max) = traffic.latency_ms();
    let watches = tree.lane.table().len();
    let (server_state, peer_state) = ensemble.state.names();
    let line = |(name, value): (&str, &dyn Display)| format!("zk_{name}\t{value}\n");
    let fields: [(&str, &dyn Display); 16] = [
        ("version", &VERSION),
        ("server_state", &server_state),
        ("peer_state", &peer_state),
        ("avg_latency", &format!("{mean:.4}")),
        ("max_latency", &max),
        ("min_latency", &min),
        ("packets_received", &traffic.received),
        ("packets_sent", &traffic.sent),
        ("num_alive_connections", &open.len()),
        ("outstanding_requests", &traffic.outstanding),
        ("znode_count", &size.znodes),
        ("watch_count", &watches),
        ("ephemerals_count", &size.ephemerals),
        (
            "approximate_data_size",
            &(size.path_bytes + size.data_bytes),
        ),
        ("uptime", &tree.started.elapsed().as_millis()),
        ("quorum_size", &ensemble.voters),
    ];
    let mut text = fields.map(line).concat();
    if let Some((open, max)) = file_descriptors() {
        text += &line(("open_file_descriptor_count", &open));
        text += &line(("max_file_descriptor_count", &max));
    }
    if ensemble.state == ServerState::Leader {
        // ZooKeeper 3.6 renamed `followers` to `learners`, and monitors read either.
        text += &line(("followers", &ensemble.learners));
        text += &line(("learners", &ensemble.learners));
        text += &line(("synced_followers", &ensemble.synced_followers));
        text += &line(("synced_observers", &ensemble.synced_observers));
        // Each node serves `sync` itself, so the leader queues none for its followers.
        text += &line(("pending_syncs", &0));
    }
    text
}

/// Returns the number of open file descriptors and their limit, if the operating system reports them.
fn file_descriptors() -> Option<(usize, u64)> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    let mut lines = limits.lines();
    let limits = lines.find_map(|line| line.strip_prefix("Max open files"))?;
    let max = limits.split_whitespace().next()?.parse().ok()?;
    Some((std::fs::read_dir("/proc/self/fd").ok()?.count(), max))
}
