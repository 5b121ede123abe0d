//! Reads the edge counters of LLVM's SanitizerCoverage. Only the build of `tests/suites/state-machines/run` has them.
#![allow(
    unsafe_code,
    reason = "the compiler's instrumentation has a C interface"
)]

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};

static COUNTERS: OnceLock<&[AtomicU8]> = OnceLock::new();

/// Every instrumented module calls this function before `main`, with the bounds of the same section.
#[unsafe(no_mangle)]
unsafe extern "C" fn __sanitizer_cov_8bit_counters_init(
    start: *const AtomicU8,
    end: *const AtomicU8,
) {
    // SAFETY: the section is writable, and lives as long as the process. One thread runs the cases and reads the counters.
    COUNTERS
        .get_or_init(|| unsafe { std::slice::from_raw_parts(start, end.addr() - start.addr()) });
}

/// For each edge, one bit per binary order of magnitude of the counts that cases have reached.
pub(crate) struct EdgeCoverage(Vec<u8>);

fn counters() -> &'static [AtomicU8] {
    COUNTERS.get().copied().unwrap_or_default()
}

impl EdgeCoverage {
    pub(crate) fn new() -> EdgeCoverage {
        EdgeCoverage(vec![0; counters().len()])
    }

    /// Resets the counters, and returns whether they show anything new.
    pub(crate) fn collect(&mut self) -> bool {
        let mut is_new = false;
        for (counter, seen) in counters().iter().zip(&mut self.0) {
            if let Some(magnitude) = counter.load(Ordering::Relaxed).checked_ilog2() {
                counter.store(0, Ordering::Relaxed);
                is_new |= *seen & (1 << magnitude) == 0;
                *seen |= 1 << magnitude;
            }
        }
        is_new
    }

    pub(crate) fn edges(&self) -> usize {
        self.0.iter().filter(|seen| **seen != 0).count()
    }
}
