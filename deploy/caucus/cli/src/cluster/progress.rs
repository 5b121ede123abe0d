//! The progress bar for commands that wait for replicas or vnodes to move.

use caucus_http_types::rebalance::{Rebalance, RebalanceProgress};
use indicatif::ProgressBar;

use super::outcome::STATUS;
use crate::endpoints::Endpoints;
use crate::request::get;
use crate::terminal::{progress, stderr_is_active, units};

/// A progress bar that appears at the first update. It is hidden if standard error is not a terminal.
pub(super) struct MoveProgressBar {
    what: &'static str,
    bar: Option<ProgressBar>,
}

impl MoveProgressBar {
    /// Creates a progress bar for items with this plural name, such as "replicas".
    pub(super) fn of(what: &'static str) -> MoveProgressBar {
        MoveProgressBar { what, bar: None }
    }

    /// Updates the bar with the number of remaining items, and with the result of [`copy_progress`].
    pub(super) fn show(&mut self, left: u64, copies: Option<RebalanceProgress>) {
        let bar = self.bar.get_or_insert_with(|| {
            let what = self.what;
            let template = format!("{{spinner}} {{bar:20}} {{pos}}/{{len}} {what}, {{msg}}");
            progress::start(&template, Some(left))
        });
        // The total may have grown since the last update.
        let all = bar.length().unwrap_or(0).max(left);
        bar.set_length(all);
        bar.set_position(all - left);
        let message = copies
            .as_ref()
            .map_or_else(|| describe_times(bar), describe_copies);
        bar.set_message(message);
    }
}

/// Returns the cluster's progress in bytes, or `None` without a terminal and if the cluster does not report it.
pub(super) async fn copy_progress(endpoints: &Endpoints) -> Option<RebalanceProgress> {
    if !stderr_is_active() {
        return None;
    }
    let status: Rebalance = endpoints.send_for(&get(STATUS)).await.ok()?;
    status.progress
}

fn describe_copies(copies: &RebalanceProgress) -> String {
    let copied = units::bytes(copies.copied_bytes as f64);
    let left = units::bytes(copies.remaining_bytes as f64);
    match copies.remaining_seconds {
        Some(time) => format!("{copied} copied, {left} and {} left", units::duration(time)),
        None => format!("{copied} copied, {left} left"),
    }
}

/// Estimates the remaining time from the completed items.
fn describe_times(bar: &ProgressBar) -> String {
    let elapsed = units::duration(bar.elapsed().as_secs());
    match bar.eta().as_secs() {
        0 => format!("{elapsed} elapsed"),
        time => format!("{elapsed} elapsed, {} left", units::duration(time)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_shows_the_bytes_and_the_time_that_the_cluster_reports() {
        let mut progress = MoveProgressBar::of("changes");
        for (seconds, expected) in [
            (None, "1.0 KiB copied, 2.0 KiB left"),
            (Some(90), "1.0 KiB copied, 2.0 KiB and 1m30s left"),
        ] {
            let copies = RebalanceProgress {
                bytes_per_s: 0,
                copied_bytes: 1024,
                remaining_bytes: 2048,
                remaining_seconds: seconds,
            };
            progress.show(1, Some(copies));
            assert_eq!(progress.bar.as_ref().unwrap().message(), expected);
        }
    }

    #[test]
    fn bar_counts_completed_items() {
        let mut progress = MoveProgressBar::of("replicas");
        for (left, expected) in [(3, (0, 3)), (1, (2, 3)), (4, (0, 4)), (2, (2, 4))] {
            progress.show(left, None);
            let bar = progress
                .bar
                .as_ref()
                .expect("the bar exists after an update");
            assert_eq!((bar.position(), bar.length().unwrap_or(0)), expected);
        }
    }
}
