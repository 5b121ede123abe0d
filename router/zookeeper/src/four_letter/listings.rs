//! The commands that list connections, sessions and watches: `cons`, `dump`, `wchc` and `wchp`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use caucus_zookeeper_wire::Request;

use crate::statistics::ConnectionStats;
use crate::tree::ZnodeTree;
use crate::usage::SubtreeSize;

/// The maximum number of watches in a response.
const WATCHES_MAX: usize = 100_000;

/// Describes a connection. `more` holds further fields, each with a leading comma.
fn client_line(stats: &ConnectionStats, more: &str) -> String {
    let traffic = &stats.traffic;
    format!(
        " /{}[1](queued={},recved={},sent={}{more})\n",
        stats.from, traffic.outstanding, traffic.received, traffic.sent
    )
}

/// Returns the client list of `stat`. A hidden list keeps its heading, which monitors parse.
pub(super) fn clients(tree: &ZnodeTree, is_visible: bool) -> String {
    let open = tree.statistics.snapshot().1.into_values();
    let lines = open
        .filter(|_| is_visible)
        .map(|stats| client_line(&stats, ""));
    format!("Clients:\n{}\n", lines.collect::<String>())
}

pub(super) fn cons(tree: &ZnodeTree) -> String {
    let lines = tree.statistics.snapshot().1.into_values().map(|stats| {
        let name = stats.last.map_or("SESS", |last| Request::name(last.kind));
        let operation: String = name.to_uppercase().chars().take(4).collect();
        let (xid, zxid, responded_ms, took) = match stats.last {
            Some(last) => (last.xid, last.zxid, last.unix_ms, last.took.as_millis()),
            None => (0, 0, stats.established_ms, 0),
        };
        let (min, mean, max) = stats.traffic.latency_ms();
        let more = format!(
            ",sid={:#x},lop={operation},est={},to={},lcxid={xid:#x},lzxid={zxid:#x},lresp={responded_ms},\
             llat={took},minlat={min},avglat={mean:.0},maxlat={max}",
            stats.session,
            stats.established_ms,
            stats.session_timeout.as_millis(),
        );
        client_line(&stats, &more)
    });
    lines.chain(["\n".to_owned()]).collect()
}

/// Lists the sessions of this node, and the ephemeral znodes of all sessions.
pub(super) fn dump(tree: &ZnodeTree, size: &SubtreeSize) -> String {
    let open = tree.statistics.snapshot().1;
    let sessions = open.values().map(|stats| {
        let timeout_ms = stats.session_timeout.as_millis();
        format!("{:#x}\t{timeout_ms}ms\n", stats.session)
    });
    let owners = size.owned.iter().map(|(session, paths)| {
        let paths = paths.iter().map(|path| String::from_utf8_lossy(path));
        section(format!("{session:#x}:"), paths)
    });
    let connections = open
        .values()
        .map(|stats| format!("\tip: /{} sessionId: {:#x}\n", stats.from, stats.session));
    format!(
        "SessionTracker dump:\nGlobal Sessions({count}):\n{}ephemeral nodes dump:\nSessions with Ephemerals ({}):\n{}\
         Connections dump:\nConnections ({count}):\n{}",
        sessions.collect::<String>(),
        size.owned.len(),
        owners.collect::<String>(),
        connections.collect::<String>(),
        count = open.len(),
    )
}

pub(super) fn watches_by_session(tree: &ZnodeTree) -> String {
    grouped(watches(tree))
}

pub(super) fn watches_by_path(tree: &ZnodeTree) -> String {
    grouped(watches(tree).map(|(session, path)| (path, session)))
}

/// Returns the session and the path of each watch of this node.
fn watches(tree: &ZnodeTree) -> impl Iterator<Item = (String, Arc<str>)> {
    let open = tree.statistics.snapshot().1;
    let watches = tree.lane.table().list(WATCHES_MAX).into_iter();
    watches.filter_map(move |(number, path)| {
        let session = open.get(&number)?.session;
        Some((format!("{session:#x}"), path))
    })
}

fn grouped<K: Ord + Display, V: Ord + Display>(pairs: impl Iterator<Item = (K, V)>) -> String {
    let mut groups = BTreeMap::<K, BTreeSet<V>>::new();
    for (heading, item) in pairs {
        groups.entry(heading).or_default().insert(item);
    }
    let sections = groups.into_iter();
    let sections = sections.map(|(heading, items)| section(heading, items.into_iter()));
    sections.chain(["\n".to_owned()]).collect()
}

/// Formats a heading with an indented line for each item. A watched path is not validated, so line breaks are replaced.
fn section(heading: impl Display, items: impl Iterator<Item = impl Display>) -> String {
    let printable = |text: &dyn Display| text.to_string().replace(char::is_control, "?");
    let lines = items.map(|item| format!("\t{}\n", printable(&item)));
    format!("{}\n{}", printable(&heading), lines.collect::<String>())
}
