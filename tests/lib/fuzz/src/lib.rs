//! The harness of the fuzz tests. It feeds a parser arbitrary bytes and mutations of valid inputs, and fails if a case
//! panics or exceeds a limit on memory or CPU time.
//!
//! A fuzz test is named `fuzz_*` and calls [`Fuzzer::run`] once; `tests/long/fuzz` finds it by that name. A case depends
//! only on its seed. `FUZZ_SEED` sets the first seed, and `FUZZ_SECONDS` replaces the number of cases by a duration.
//!
//! The limits cover the test's own thread, and the memory limit covers only Rust's allocations.
#![allow(clippy::disallowed_methods, reason = "the harness measures real time")]

mod coverage;
mod cpu;
mod memory;
mod mutate;
mod sequences;

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use cpu::CpuMeter;
pub use memory::{LiveHeap, allocated_bytes};
pub use sequences::{SequenceFuzzer, StepBytes};

/// The maximum number of input bytes that a failure shows.
const SHOWN_BYTES_MAX: usize = 2000;

/// A fuzz test of one parser.
pub struct Fuzzer {
    corpus: Vec<Vec<u8>>,
    cases: u64,
    memory_bytes_max: usize,
    cpu_max: Duration,
}

impl Fuzzer {
    /// Creates a test from valid inputs. By default it runs 2,000 cases, each with at most 16 MiB and one second.
    pub fn new(corpus: impl IntoIterator<Item: AsRef<[u8]>>) -> Fuzzer {
        let corpus = corpus.into_iter().map(|input| input.as_ref().to_vec());
        Fuzzer {
            corpus: corpus.collect(),
            cases: 2000,
            memory_bytes_max: 16 << 20,
            cpu_max: Duration::from_secs(1),
        }
    }

    /// Sets the number of cases of a normal run.
    #[must_use]
    pub fn cases(self, cases: u64) -> Fuzzer {
        Fuzzer { cases, ..self }
    }

    /// Sets the memory that one case may allocate.
    #[must_use]
    pub fn memory_mib_max(mut self, mib: usize) -> Fuzzer {
        self.memory_bytes_max = mib << 20;
        self
    }

    /// Sets the CPU time that one case may take.
    #[must_use]
    pub fn cpu_max(self, cpu_max: Duration) -> Fuzzer {
        Fuzzer { cpu_max, ..self }
    }

    /// Like [`run`](Self::run), for a parser of text. Invalid UTF-8 becomes replacement characters.
    pub fn run_text(self, mut parse: impl FnMut(&str) -> bool) {
        self.run(|input| parse(&String::from_utf8_lossy(input)));
    }

    /// Runs the cases. `parse` returns whether it accepts an input, and must accept the whole corpus. That proves that the
    /// mutations start from inputs that reach the parser.
    pub fn run(self, mut parse: impl FnMut(&[u8]) -> bool) {
        let mut cpu = CpuMeter::start(self.cpu_max);
        for input in &self.corpus {
            let is_accepted = self.case(None, input, &mut cpu, &mut parse);
            assert!(is_accepted, "a valid input is rejected: {}", shown(input));
        }
        let (first, seconds) = (setting("FUZZ_SEED").unwrap_or(1), setting("FUZZ_SECONDS"));
        let (started, mut cases, mut accepted) = (Instant::now(), 0, 0);
        while seconds.map_or(cases < self.cases, |end| started.elapsed().as_secs() < end) {
            let seed = first.wrapping_add(cases);
            let input = mutate::input(seed, &self.corpus);
            accepted += u64::from(self.case(Some(seed), &input, &mut cpu, &mut parse));
            cases += 1;
        }
        println!("fuzzed {cases} cases, {accepted} accepted");
    }

    fn case(
        &self,
        seed: Option<u64>,
        input: &[u8],
        cpu: &mut CpuMeter,
        parse: &mut impl FnMut(&[u8]) -> bool,
    ) -> bool {
        cpu.begin(seed);
        memory::begin(seed, self.memory_bytes_max);
        let parsed = catch_unwind(AssertUnwindSafe(|| parse(input)));
        let (bytes, took) = (memory::end(), cpu.end());
        let failure = match parsed {
            Err(_) => "panicked".to_owned(),
            Ok(_) if bytes > self.memory_bytes_max => format!("allocated {bytes} bytes"),
            Ok(_) if took > self.cpu_max => format!("took {took:?} of CPU time"),
            Ok(is_accepted) => return is_accepted,
        };
        panic!("{} {failure}: {}", CaseName(seed), shown(input));
    }
}

/// Names a case by the setting that repeats it.
struct CaseName(Option<u64>);

impl std::fmt::Display for CaseName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(seed) => write!(f, "the case FUZZ_SEED={seed}"),
            None => f.write_str("a valid input"),
        }
    }
}

/// Ends the process, for a case that cannot be stopped otherwise. The message bypasses the capture of test output.
fn abort(seed: Option<u64>, failure: &str) -> ! {
    _ = writeln!(std::io::stderr(), "{} {failure}", CaseName(seed));
    std::process::abort();
}

fn shown(input: &[u8]) -> String {
    let start = &input[..input.len().min(SHOWN_BYTES_MAX)];
    format!("{} ({} bytes)", start.escape_ascii(), input.len())
}

fn setting(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable} must be a number, not `{text}`")))
}
