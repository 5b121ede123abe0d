//! The progress bar for commands that wait for replicas or vnodes to move.

use indicatif::ProgressBar;
use serde_json::Value;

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
    pub(super) fn show(&mut self, left: u64, copies: &Value) {
        let bar = self.bar.get_or_insert_with(|| {
            let what = self.what;
            let template = format!("{{spinner}} {{bar:20}} {{pos}}/{{len}} {what}, {{msg}}");
            progress::start(&template, Some(left))
        });
        // The total may have grown since the last update.
        let all = bar.length().unwrap_or(0).max(left);
        bar.set_length(all);
        bar.set_position(all - left);
        let message = describe_copies(copies).unwrap_or_else(|| describe_times(bar));
        bar.set_message(message);
    }
}

/// Returns the cluster's progress in bytes. It is null without a terminal, and if the cluster does not report it.
pub(super) async fn copy_progress(endpoints: &Endpoints) -> Value {
    if !stderr_is_active() {
        return Value::Null;
    }
    let status = endpoints.send_for_json(&get(STATUS)).await;
    status.map_or(Value::Null, |it| it["progress"].clone())
}

fn describe_copies(copies: &Value) -> Option<String> {
    let copied = units::bytes(copies["copied_bytes"].as_f64()?);
    let left = units::bytes(copies["remaining_bytes"].as_f64()?);
    Some(match copies["remaining_seconds"].as_u64() {
        Some(time) => format!("{copied} copied, {left} and {} left", units::duration(time)),
        None => format!("{copied} copied, {left} left"),
    })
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
        let mut copies = serde_json::json!({"copied_bytes": 1024, "remaining_bytes": 2048});
        for (seconds, expected) in [
            (None, "1.0 KiB copied, 2.0 KiB left"),
            (Some(90), "1.0 KiB copied, 2.0 KiB and 1m30s left"),
        ] {
            copies["remaining_seconds"] = serde_json::json!(seconds);
            progress.show(1, &copies);
            assert_eq!(progress.bar.as_ref().unwrap().message(), expected);
        }
    }

    #[test]
    fn bar_counts_completed_items() {
        let mut progress = MoveProgressBar::of("replicas");
        for (left, expected) in [(3, (0, 3)), (1, (2, 3)), (4, (0, 4)), (2, (2, 4))] {
            progress.show(left, &Value::Null);
            let bar = progress
                .bar
                .as_ref()
                .expect("the bar exists after an update");
            assert_eq!((bar.position(), bar.length().unwrap_or(0)), expected);
        }
    }
}
