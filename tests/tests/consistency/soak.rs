//! The soak test, which `tests/long/soak` runs for hours with fresh seeds and any mix of faults. By default it runs one
//! seed, which is useful to reproduce a run.
//!
//! - `SOAK_SECONDS`: the duration.
//! - `SOAK_SEED`: the first seed. Each run uses the next seed.
//! - `SOAK_FAULTS`: the names of the only faults to inject.
//! - `SOAK_REPORT`: the file for the summary, which is one line of JSON.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use caucus_tests::random::Random;
use caucus_tests::wait::Stopwatch;
use serde_json::json;

use crate::nemesis::NemesisFault;
use crate::{RUN, run};

/// The number of fault kinds per run.
const MIX: usize = 4;

pub(super) fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the faults for a seed.
fn mix(seed: u64) -> Vec<NemesisFault> {
    if let Ok(names) = std::env::var("SOAK_FAULTS") {
        let named = |fault: &NemesisFault| names.split(',').any(|name| name == fault.name());
        return NemesisFault::ALL.into_iter().filter(named).collect();
    }
    let mut random = Random::nth(seed, 2000);
    let mut left = NemesisFault::ALL.to_vec();
    (0..MIX)
        .map(|_| left.swap_remove(random.below(left.len() as u64) as usize))
        .collect()
}

#[test]
#[ignore = "runs for SOAK_SECONDS"]
fn soak() {
    let time = Duration::from_secs(number("SOAK_SECONDS").unwrap_or(1));
    let first = number("SOAK_SEED").unwrap_or(1000);
    let begun = Stopwatch::start();
    let (mut seed, mut responses, mut failed) = (first, 0, Vec::new());
    let mut faults: BTreeMap<&str, u64> = BTreeMap::new();
    while seed == first || begun.elapsed() < time {
        let run_time = RUN.min(time);
        match catch_unwind(AssertUnwindSafe(|| run(seed, &mix(seed), run_time))) {
            Ok(report) => {
                responses += report.responses;
                for fault in report.faults {
                    *faults.entry(fault.name()).or_default() += 1;
                }
            }
            Err(_) => failed.push(seed),
        }
        seed += 1;
    }
    let report = json!({
        "seeds": [first, seed - 1], "answers": responses, "faults": faults, "failed": failed,
        "seconds": begun.elapsed().as_secs(),
    });
    eprintln!("{report}");
    if let Ok(file) = std::env::var("SOAK_REPORT") {
        std::fs::write(file, format!("{report}\n")).expect("failed to write the report");
    }
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}
