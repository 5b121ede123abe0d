//! The progress bar for commands that wait for replicas or vnodes to move.

use indicatif::{ProgressBar, ProgressStyle};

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

    /// Updates the bar with the number of remaining items.
    pub(super) fn show(&mut self, left: u64) {
        let bar = self.bar.get_or_insert_with(|| {
            let template = "{bar:40} {pos}/{len} {msg}, {per_sec}, {elapsed} elapsed, {eta} left";
            let style = ProgressStyle::with_template(template).expect("the template is valid");
            ProgressBar::new(left)
                .with_style(style)
                .with_message(self.what)
        });
        // The total may have grown since the last update.
        let all = bar.length().unwrap_or(0).max(left);
        bar.set_length(all);
        bar.set_position(all - left);
    }
}

impl Drop for MoveProgressBar {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_counts_completed_items() {
        let mut progress = MoveProgressBar::of("replicas");
        for (left, expected) in [(3, (0, 3)), (1, (2, 3)), (4, (0, 4)), (2, (2, 4))] {
            progress.show(left);
            let bar = progress
                .bar
                .as_ref()
                .expect("the bar exists after an update");
            assert_eq!((bar.position(), bar.length().unwrap_or(0)), expected);
        }
    }
}
