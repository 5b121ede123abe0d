//! The progress bar for commands that wait for replicas or vnodes to move.

use indicatif::ProgressBar;

use crate::terminal::progress;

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
            let what = self.what;
            let template = format!(
                "{{spinner}} {{bar:30}} {{pos}}/{{len}} {what}, {{elapsed}} elapsed, {{eta}} left"
            );
            progress::start(&template, Some(left))
        });
        // The total may have grown since the last update.
        let all = bar.length().unwrap_or(0).max(left);
        bar.set_length(all);
        bar.set_position(all - left);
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
