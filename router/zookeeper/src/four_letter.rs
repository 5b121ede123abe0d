//! The four-letter commands, with which operators and monitors query a server's status.

use std::fmt::Write as _;
use std::time::Duration;

use caucus_api::health::Access;
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::time::Instant;

use super::tree::ZnodeTree;

/// The reported version. Older clients check it, and need at least 3.5 to use all features.
const VERSION: &str = "3.9.0-caucus";
/// ZooKeeper's response without a quorum. Monitors match this text.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";
/// The timeout for reaching the placement leader. It outlasts an ordinary election.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(1500);

/// Returns the response to a four-letter command, or `None` if `word` is not one.
pub(super) async fn answer(tree: &ZnodeTree, word: &[u8]) -> Option<String> {
    let access = match word {
        b"isro" | b"conf" | b"srvr" | b"stat" | b"mntr" | b"wchs" => Some(access(tree).await),
        _ => None,
    };
    Some(match word {
        b"isro" if access == Some(Access::Unavailable) => "null".to_owned(),
        b"isro" if access == Some(Access::ReadOnly) => "ro".to_owned(),
        _ if access == Some(Access::Unavailable) => NOT_SERVING.to_owned(),
        b"ruok" => "imok".to_owned(),
        b"isro" => "rw".to_owned(),
        b"envi" => format!("Environment:\nzookeeper.version={VERSION}\nhost.name=caucus\n"),
        b"conf" => conf(tree),
        b"srvr" | b"stat" => srvr(tree, word == b"stat").await,
        b"mntr" => mntr(tree).await,
        b"wchs" => {
            let (clients, paths, watches) = tree.lane.count();
            format!("{clients} connections watching {paths} paths\nTotal watches:{watches}\n")
        }
        b"cons" | b"dirs" | b"dump" | b"wchc" | b"wchp" | b"crst" | b"srst" | b"gtmk" | b"stmk"
        | b"hash" => {
            let word = String::from_utf8_lossy(word);
            format!("{word} is not executed because it is not in the whitelist.\n")
        }
        _ => return None,
    })
}

/// Returns the requests that the tree's group serves, according to the health model.
async fn access(tree: &ZnodeTree) -> Access {
    let Some(map) = tree.frontend.map().filter(|map| map.has_owners()) else {
        return Access::Unavailable;
    };
    let health = tree.frontend.health(Instant::now() + HEALTH_TIMEOUT).await;
    health.access(map.locate(&tree.root).1)
}

fn conf(tree: &ZnodeTree) -> String {
    let options = &tree.options;
    format!(
        "maxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\n",
        options.connections_max,
        options.session_timeout_min.as_millis(),
        options.session_timeout_max.as_millis(),
    )
}

/// Whether this node leads the group that holds the tree. Monitors expect exactly one leader.
fn leads(tree: &ZnodeTree) -> bool {
    let map = tree.frontend.map();
    let group = map.map(|map| map.locate(&tree.root).1);
    let leader = group.and_then(|group| tree.frontend.leader(group));
    leader.is_some_and(|leader| leader.0 == tree.options.node)
}

/// Returns the number of znodes in the tree and their total size.
async fn size(tree: &ZnodeTree) -> (u64, u64) {
    let listing = Listing {
        start: tree.root.clone(),
        end: caucus_api::range::prefix_end(&tree.root).unwrap_or_default(),
        limit: 1,
        count_only: true,
        ..Listing::default()
    };
    let deadline = tree.deadline(tree.options.session_timeout_min);
    let frontend = tree.frontend.as_system();
    let page = frontend.list(&listing, Revision(0), deadline).await;
    page.map_or((0, 0), |page| (page.count, page.bytes))
}

async fn srvr(tree: &ZnodeTree, lists: bool) -> String {
    let mode = if leads(tree) { "leader" } else { "follower" };
    let (nodes, _) = size(tree).await;
    let clients = tree.sessions.addresses();
    let listed = clients.iter().map(|from| format!(" /{from}[1]()\n"));
    let listed = match lists {
        true => format!("Clients:\n{}\n", listed.collect::<String>()),
        false => String::new(),
    };
    let known = tree.meters.summary();
    format!(
        "Zookeeper version: {VERSION}\n{listed}Latency min/avg/max: 0/{:.4}/{}\nReceived: {}\nSent: {}\n\
         Connections: {}\nOutstanding: {}\nZxid: {:#x}\nMode: {mode}\nNode count: {nodes}\n",
        known.mean_ms,
        known.longest_ms,
        known.requests_received,
        known.answered,
        clients.len(),
        known.waiting,
        tree.frontend.highest().0,
    )
}

async fn mntr(tree: &ZnodeTree) -> String {
    let (nodes, bytes) = size(tree).await;
    let (_, _, watches) = tree.lane.count();
    let state = if leads(tree) { "leader" } else { "follower" };
    let known = tree.meters.summary();
    let facts = [
        ("version", VERSION.to_owned()),
        ("server_state", state.to_owned()),
        ("avg_latency", format!("{:.4}", known.mean_ms)),
        ("max_latency", known.longest_ms.to_string()),
        ("packets_received", known.requests_received.to_string()),
        ("packets_sent", known.answered.to_string()),
        (
            "num_alive_connections",
            tree.sessions.addresses().len().to_string(),
        ),
        ("outstanding_requests", known.waiting.to_string()),
        ("znode_count", nodes.to_string()),
        ("watch_count", watches.to_string()),
        ("approximate_data_size", bytes.to_string()),
    ];
    let mut text = String::new();
    for (name, value) in facts {
        // Writing to a `String` cannot fail.
        _ = writeln!(text, "zk_{name}\t{value}");
    }
    text
}
