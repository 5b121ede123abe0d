//! Watches that are behind. Their lag is only a warning, because a restart causes it and scripts then wait for `healthy`.

use super::{HealthWarning, View, listed};
use crate::placement::LaggingWatches;

/// A shorter lag is likely to have ended before the next report.
const SHOWN_FROM_MS: u64 = 1000;
/// The alert `CaucusWatchesLag` has the same threshold.
const WARNING_FROM_MS: u64 = 10_000;

impl View<'_> {
    /// The total over the nodes on which a watch has been behind for at least a second.
    pub fn watch_lag(&self) -> Option<LaggingWatches> {
        self.watch_lag_from(SHOWN_FROM_MS).map(|(_, total)| total)
    }

    /// Returns the nodes whose lag has reached a threshold, and their total.
    fn watch_lag_from(&self, threshold_ms: u64) -> Option<(Vec<u32>, LaggingWatches)> {
        let (mut nodes, mut total) = (Vec::new(), LaggingWatches::default());
        for node in self.map.nodes() {
            if let Some(lag) = self.about(node.id).and_then(|it| it.lagging_watches)
                && lag.oldest_ms >= threshold_ms
            {
                nodes.push(node.id.0);
                total.behind = total.behind.saturating_add(lag.behind);
                total.oldest_ms = total.oldest_ms.max(lag.oldest_ms);
            }
        }
        (!nodes.is_empty()).then_some((nodes, total))
    }

    pub(super) fn lasting_watch_lag(&self) -> Option<HealthWarning> {
        let (nodes, total) = self.watch_lag_from(WARNING_FROM_MS)?;
        let (nodes, seconds) = (listed("node", nodes), total.oldest_ms / 1000);
        let watches = match total.behind {
            1 => "1 watch is".to_owned(),
            count => format!("{count} watches are"),
        };
        Some(HealthWarning {
            kind: "watch_lag",
            problem: format!("{watches} behind on {nodes}, the oldest for {seconds} s"),
            advice: format!(
                "resolve any problems first, and postpone restarts and moves until the watches have caught up; if the lag \
                 keeps growing, check the CPU and disk load of {nodes} and of the leaders"
            ),
        })
    }
}
