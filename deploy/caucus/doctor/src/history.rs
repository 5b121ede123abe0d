//! Checks the disk space that history uses, separately from live data. The thresholds match the alert
//! `CaucusHistoryLarge`.

use super::finding::Finding;
use super::samples::Samples;

const CHECK: &str = "history";
const MIB: f64 = 1_048_576.0;
/// A smaller history causes no warning.
const HISTORY_BYTES_MIN: f64 = 128.0 * MIB;
/// The highest acceptable ratio of history to live data if no retention is set.
const LIVE_RATIO_MAX: f64 = 10.0;
/// The highest ratio of history to the free space above the reserve.
const FREE_RATIO_MAX: f64 = 0.5;

/// The figures of one node.
struct Usage {
    node: u64,
    live: f64,
    history: f64,
    free: f64,
    has_retention: bool,
}

impl Usage {
    /// Returns `None` for a node without replicas, or one whose release lacks these metrics.
    fn of(node: u64, samples: &Samples) -> Option<Usage> {
        let reserve = samples.value("caucus_engine_reserve_bytes")?;
        Some(Usage {
            node,
            live: samples.value("caucus_engine_live_bytes")?,
            history: samples.value("caucus_engine_history_bytes")?,
            free: (samples.value("caucus_engine_free_bytes")? - reserve).max(0.0),
            has_retention: samples.value("caucus_node_history_retention")? > 0.0,
        })
    }

    fn summary(&self) -> String {
        let (node, history, live) = (self.node, self.history / MIB, self.live / MIB);
        format!("node {node}: about {history:.0} MiB of history and {live:.0} MiB of live data")
    }

    fn warning(&self) -> Option<Finding> {
        let cause = if self.history < HISTORY_BYTES_MIN {
            return None;
        } else if self.history > FREE_RATIO_MAX * self.free {
            format!("only {:.0} MiB are free", self.free / MIB)
        } else if !self.has_retention && self.history > LIVE_RATIO_MAX * self.live {
            "no retention is set".to_owned()
        } else {
            return None;
        };
        let remedy = match self.has_retention {
            true => "shorten the retention in [history] on all nodes, or enlarge the disk",
            false => "run `caucus compact --keep 1h`, and set history.keep_seconds on all nodes",
        };
        let why = format!("{}; {cause}", self.summary());
        Some(Finding::warning(CHECK, why, remedy))
    }
}

/// A warning for each node with too much history, or else the figures of the node with the most.
pub(super) fn examine<'a>(nodes: impl Iterator<Item = (u64, &'a Samples)>) -> Vec<Finding> {
    let usages = nodes.filter_map(|(node, samples)| Usage::of(node, samples));
    let usages: Vec<Usage> = usages.collect();
    let mut findings: Vec<Finding> = usages.iter().filter_map(Usage::warning).collect();
    if findings.is_empty() {
        let largest = usages.iter().max_by(|a, b| a.history.total_cmp(&b.history));
        findings.extend(largest.map(|usage| Finding::ok(CHECK, usage.summary())));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The finding for sizes in MiB.
    fn finding(sizes: [f64; 3], retention: u8) -> Finding {
        let [live, history, free] = sizes.map(|mib| mib * MIB);
        let samples = Samples::read(&format!(
            "caucus_engine_live_bytes {live}\ncaucus_engine_history_bytes {history}\n\
             caucus_engine_free_bytes {free}\ncaucus_engine_reserve_bytes 0\n\
             caucus_node_history_retention {retention}"
        ));
        examine([(2, &samples)].into_iter()).remove(0)
    }

    #[test]
    fn unbounded_history_warns_long_before_the_disk_is_full() {
        let found = finding([1.0, 445.0, 1e6], 0);
        let why = "node 2: about 445 MiB of history and 1 MiB of live data; no retention is set";
        assert_eq!(found.why, why);
        assert!(found.remedy.unwrap().contains("caucus compact --keep 1h"));
        assert_eq!(finding([1.0, 445.0, 1e6], 1).remedy, None);
        assert_eq!(finding([100.0, 445.0, 1e6], 0).remedy, None);
        assert_eq!(finding([0.0, 100.0, 1e6], 0).remedy, None);
    }

    #[test]
    fn a_retention_that_is_too_long_for_the_disk_warns() {
        let found = finding([2000.0, 3000.0, 5000.0], 1);
        assert!(found.why.ends_with("only 5000 MiB are free"));
        assert!(found.remedy.unwrap().contains("shorten the retention"));
    }

    #[test]
    fn a_node_without_the_metrics_is_skipped() {
        assert_eq!(examine([(1, &Samples::default())].into_iter()), []);
    }
}
