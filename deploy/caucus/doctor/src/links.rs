//! Checks that the election timeout fits the round-trip time between the nodes.

use super::finding::Finding;
use super::samples::Samples;

const WHAT: &str = "election timeout";
const ROUND_TRIP: &str = "caucus_raft_peer_round_trip_seconds";
/// An election timeout must cover this many round trips, so that a few delayed heartbeats cause no election.
const ROUND_TRIPS_MIN: f64 = 10.0;
/// The minimum number of measured round trips to a peer.
const SAMPLES_MIN: f64 = 10.0;

/// Returns a finding for the link that is slowest relative to its node's timeout, if any link was measured.
pub(super) fn examine<'a>(nodes: impl Iterator<Item = (u64, &'a Samples)>) -> Option<Finding> {
    let links = nodes.filter_map(|(node, samples)| {
        let timeout = samples.value("caucus_raft_election_timeout_seconds")?;
        let count = format!("{ROUND_TRIP}_count");
        let peers = samples.series(&count);
        let peers = peers.filter(|(_, count)| *count >= SAMPLES_MIN);
        let slowest = peers.map(|(peer, count)| round_trip(samples, peer, count));
        Some((node, 1000.0 * slowest.reduce(f64::max)?, 1000.0 * timeout))
    });
    let (node, round_trip, timeout) = links.max_by(|a, b| (a.1 / a.2).total_cmp(&(b.1 / b.2)))?;
    let why = format!(
        "the slowest link, from node {node}, has a round-trip time of {round_trip:.1} ms, \
         and the election timeout is {timeout:.0} ms"
    );
    if ROUND_TRIPS_MIN * round_trip <= timeout {
        return Some(Finding::ok(WHAT, why));
    }
    let min = (ROUND_TRIPS_MIN * round_trip / 100.0).ceil() * 100.0;
    let remedy = format!(
        "set raft.election_timeout_ms_min = {min:.0} and raft.election_timeout_ms_max = {:.0} on all nodes, \
         with a rolling restart",
        1.2 * min
    );
    Some(Finding::warning(WHAT, why, &remedy))
}

/// Returns the mean round-trip time since the node started, limited to the median's bucket so that pauses do not count.
fn round_trip(samples: &Samples, peer: &str, count: f64) -> f64 {
    let mean = samples.sum(&format!("{ROUND_TRIP}_sum"), |labels| labels == peer) / count;
    let buckets = format!("{ROUND_TRIP}_bucket");
    let bounds = samples.series(&buckets).filter_map(|(labels, within)| {
        let bound = labels.strip_prefix(peer)?.strip_prefix(",le=")?;
        let bound = bound.trim_matches('"').parse().ok();
        bound.filter(|_| 2.0 * within >= count)
    });
    bounds.fold(mean, f64::min)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Severity;
    use super::*;

    /// Examines a node with 100 round trips to a peer, of which `fast` took at most 10 ms.
    fn examined(timeout: f64, sum: f64, fast: u32) -> Finding {
        let samples = Samples::read(&format!(
            "caucus_raft_election_timeout_seconds {timeout}\n\
             {ROUND_TRIP}_bucket{{node=\"2\",le=\"0.01\"}} {fast}\n\
             {ROUND_TRIP}_bucket{{node=\"2\",le=\"+Inf\"}} 100\n\
             {ROUND_TRIP}_sum{{node=\"2\"}} {sum}\n\
             {ROUND_TRIP}_count{{node=\"2\"}} 100\n"
        ));
        examine([(1, &samples)].into_iter()).expect("a link was measured")
    }

    #[test]
    fn slow_link_names_the_timeouts_to_set() {
        let slow = examined(0.65, 14.5, 0);
        assert_eq!(slow.severity, Severity::Warning);
        assert!(slow.why.contains("145.0 ms"), "{slow:?}");
        let settings = "ms_min = 1500 and raft.election_timeout_ms_max = 1800";
        assert!(slow.remedy.is_some_and(|it| it.contains(settings)));
        assert_eq!(examined(1.8, 14.5, 0).severity, Severity::Ok);
    }

    #[test]
    fn pauses_on_a_fast_link_cause_no_warning() {
        assert_eq!(examined(0.65, 14.5, 80).severity, Severity::Ok);
    }
}
