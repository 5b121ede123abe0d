//! Overloaded nodes. Overload is only a warning, because the cluster is intact and the remedy often lies with its clients.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::{HealthWarning, View, listed};

impl View<'_> {
    pub(super) fn overload(&self) -> Option<HealthWarning> {
        let (mut nodes, mut queues) = (Vec::new(), BTreeSet::new());
        let (mut shed, mut wait_ms) = (0_u64, 0);
        for node in self.map.nodes() {
            if let Some(overload) = self.about(node.id).and_then(|it| it.overload.as_ref()) {
                nodes.push(node.id.0);
                queues.extend(overload.queues.iter().map(String::as_str));
                shed = shed.saturating_add(overload.shed_requests);
                wait_ms = wait_ms.max(overload.long_wait_ms);
            }
        }
        let verb = match nodes.len() {
            0 => return None,
            1 => "is",
            _ => "are",
        };
        let refusals =
            (shed > 0).then(|| format!("{shed} recent requests were refused or dropped"));
        let seconds = wait_ms as f64 / 1000.0;
        let waits = (wait_ms > 0).then(|| format!("requests have waited for up to {seconds:.1} s"));
        let effects = Vec::from_iter(refusals.into_iter().chain(waits)).join(", and ");
        let mut advice = "resolve any problems first, and do not restart an overloaded node; find the source of the load \
                          with `caucus top` and `caucus top --by user`, and slow that client down"
            .to_owned();
        for queue in queues {
            // Writing to a string cannot fail.
            _ = write!(advice, "; for the queue `{queue}`, {}", remedy(queue));
        }
        Some(HealthWarning {
            kind: "overloaded",
            problem: format!("{} {verb} overloaded: {effects}", listed("node", nodes)),
            advice,
        })
    }
}

/// The remedy for a legitimate load. docs/operate/overload.md has the same table.
fn remedy(queue: &str) -> &'static str {
    match queue {
        "admission" => "spread the clients over all nodes, raise the CPU quota, or add nodes",
        "link" => "check the network and the load of the other nodes",
        "write" => "check the disks and spread hot spots",
        "read" => "spread hot spots, or replace polling with watches",
        "scan" => "list less often, list keys only, or use watches",
        "transaction" => "keep the keys of a transaction in one directory",
        "lease" => "use fewer leases or longer TTLs",
        "password" => "use tokens or client certificates",
        "zookeeper" => "find out why the sessions keep reconnecting",
        // A later release may report other queues.
        _ => "see the dashboard \"Caucus: overload\"",
    }
}
