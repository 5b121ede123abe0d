//! Checks the syntax of configuration files. The result is advice, so no failure of a check fails a request.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_api::shard::Record;
use caucus_schema::TIME_LIMIT;
use caucus_schema::formats::{self, Format, SyntaxError};
use tokio::time::Instant;

use super::queue::{Claim, ValidationQueue};
use super::worker;
use crate::config::Path;
use crate::metrics::CONFIG_SYNTAX_CHECKS_TOTAL;

/// The checks have their own queue, so that they take no place from a validation that a publication depends on.
static QUEUE: ValidationQueue = ValidationQueue::new();

/// The result of checking the files of one request.
#[derive(Debug, Default)]
pub struct SyntaxReport {
    /// The malformed files, in request order.
    pub errors: Vec<(Path, SyntaxError)>,
    /// The number of files that were not checked in time.
    pub unchecked: usize,
}

/// Checks those values that have a known format, unless the checks wait in the queue for longer than `wait_max`. They
/// take at most half of the time until the request's deadline, so that the client does not time out because of them.
pub async fn check_syntax(
    accessor: &Accessor,
    values: impl IntoIterator<Item = (Path, Record)>,
    wait_max: Duration,
    deadline: Instant,
) -> SyntaxReport {
    let files = Vec::from_iter(values.into_iter().filter_map(|(path, record)| {
        let essence = record.content_type.split(';').next().unwrap_or_default();
        // Malformed values of this type are rejected earlier.
        let is_checked = essence.trim().eq_ignore_ascii_case("application/json");
        let format = Format::of(&record.content_type, &path.to_string());
        Some((path, format.filter(|_| !is_checked)?, record))
    }));
    let mut report = SyntaxReport {
        errors: Vec::new(),
        unchecked: files.len(),
    };
    if files.is_empty() {
        return report;
    }
    let now = Instant::now();
    let limit = TIME_LIMIT.min(deadline.saturating_duration_since(now) / 2);
    let (start_deadline, deadline) = (now + limit.min(wait_max), now + limit);
    let claim = Claim {
        user: accessor.user_name().map(str::to_owned),
        schemas: Vec::new(),
    };
    let (sender, results) = std::sync::mpsc::sync_channel(files.len());
    let check_all = move || {
        for (path, format, record) in files {
            let result = formats::check_until(
                format,
                &record.content_type,
                &record.value,
                deadline.into_std(),
            );
            if sender.send((path, result)).is_err() {
                break;
            }
        }
    };
    // After a timeout or a failure, the files without a result count as unchecked.
    let _ = worker::run(&QUEUE, claim, start_deadline, deadline, check_all).await;
    let mut valid = 0;
    for (path, result) in results.try_iter() {
        match result {
            Ok(()) => valid += 1,
            Err(error) if error.timed_out => {}
            Err(error) => report.errors.push((path, error)),
        }
    }
    report.unchecked -= valid + report.errors.len();
    for (label, count) in [
        ("valid", valid),
        ("malformed", report.errors.len()),
        ("unchecked", report.unchecked),
    ] {
        metrics::counter!(CONFIG_SYNTAX_CHECKS_TOTAL, "result" => label).increment(count as u64);
    }
    report
}
