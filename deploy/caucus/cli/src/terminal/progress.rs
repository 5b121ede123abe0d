//! Progress indicators on standard error. Each is hidden without a terminal, and is erased when it is dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::{is_active, stderr_is_active};

const TICK_INTERVAL: Duration = Duration::from_millis(120);

/// Starts an indicator with an `indicatif` template.
pub(crate) fn start(template: &str, total: Option<u64>) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    let bar = match stderr_is_active() {
        true => ProgressBar::no_length(),
        false => ProgressBar::hidden(),
    };
    let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
    if let Some(total) = total {
        bar.set_length(total);
    }
    if !bar.is_hidden() {
        bar.tick();
        bar.enable_steady_tick(TICK_INTERVAL);
    }
    bar
}

/// Starts an indicator for work of unknown size. It is hidden in a pipeline, where another program may use the terminal.
pub fn spinner(activity: &'static str) -> ProgressBar {
    match is_active() {
        true => start(&format!("{{spinner}} {activity}, {{elapsed}}"), None),
        false => ProgressBar::hidden(),
    }
}

/// Shows a spinner until a future completes.
pub(crate) async fn during<T>(activity: &'static str, work: impl Future<Output = T>) -> T {
    let _spinner = spinner(activity);
    work.await
}

/// Starts an indicator that counts bytes.
pub(crate) fn transfer(activity: &'static str, total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => "{bar:20} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left",
        None => "{bytes}, {bytes_per_sec}, {elapsed}",
    };
    start(&format!("{{spinner}} {activity} {template}"), total)
}
