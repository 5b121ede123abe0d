//! Things on their way to somewhere else, for who waits at a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// A bar, from the first look on; hidden where standard error is no terminal.
pub(super) struct Progress {
    what: &'static str,
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Of replicas, or whatever there is several of.
    pub(super) fn of(what: &'static str) -> Progress {
        Progress { what, bar: None }
    }

    /// So many are not there yet.
    pub(super) fn show(&mut self, left: u64) {
        let bar = self.bar.get_or_insert_with(|| {
            let template = "{bar:40} {pos}/{len} {msg}, {per_sec}, {elapsed} passed, {eta} left";
            let style = ProgressStyle::with_template(template).expect("a fixed template");
            ProgressBar::new(left)
                .with_style(style)
                .with_message(self.what)
        });
        // More may have come to it meanwhile.
        let all = bar.length().unwrap_or(0).max(left);
        bar.set_length(all);
        bar.set_position(all - left);
    }
}

impl Drop for Progress {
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
    fn a_bar_counts_what_has_arrived() {
        let mut progress = Progress::of("replicas");
        for (left, expected) in [(3, (0, 3)), (1, (2, 3)), (4, (0, 4)), (2, (2, 4))] {
            progress.show(left);
            let bar = progress.bar.as_ref().expect("it was shown");
            assert_eq!((bar.position(), bar.length().unwrap_or(0)), expected);
        }
    }
}
