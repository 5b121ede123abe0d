//! Fuzzes a state machine with sequences of steps. In an instrumented build, most cases are mutations of the cases that
//! have reached new edges.
//!
//! `FUZZ_SAVE` names a file for the running case, which survives an abort. `FUZZ_REPLAY` runs only the case in such a file.

use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::coverage::EdgeCoverage;
use crate::cpu::CpuMeter;
use crate::{CaseName, memory, setting};

/// The choices of one step. The fixed size keeps a mutation from changing the meaning of later steps.
pub type StepBytes = [u8; 256];

const STEPS: usize = 48;
/// The mutation of fewer cases would make the corpus uniform.
const CORPUS_MIN: usize = 300;
const STEPS_MAX: usize = 96;
/// A case that needs more memory is not mutated, because its descendants would be slow.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// A fuzz test of one state machine.
pub struct SequenceFuzzer {
    /// The number of cases of a normal run.
    pub cases: u64,
    /// The memory that one case may allocate.
    pub memory_bytes_max: usize,
    /// The CPU time that one case may take.
    pub cpu_max: Duration,
}

impl SequenceFuzzer {
    /// Runs the cases, each of at least one step. `execute` returns the number of accepted commands.
    pub fn run(self, mut execute: impl FnMut(&[StepBytes]) -> u64) {
        if let Some(path) = std::env::var_os("FUZZ_REPLAY") {
            execute(
                std::fs::read(path)
                    .expect("the saved case is readable")
                    .as_chunks()
                    .0,
            );
            return;
        }
        let (first, seconds) = (setting("FUZZ_SEED").unwrap_or(1), setting("FUZZ_SECONDS"));
        let file = std::env::var_os("FUZZ_SAVE").map(std::fs::File::create);
        let file = file.transpose().expect("the case can be saved");
        let save = |steps: &[StepBytes]| {
            if let Some(file) = &file {
                let written = file.write_all_at(steps.as_flattened(), 0);
                written
                    .and(file.set_len(size_of_val(steps) as u64))
                    .expect("the case can be saved");
            }
        };
        let (mut cpu, mut coverage) = (CpuMeter::start(self.cpu_max), EdgeCoverage::new());
        let (started, mut corpus, mut cases, mut accepted) = (Instant::now(), Vec::new(), 0, 0);
        while seconds.map_or(cases < self.cases, |end| started.elapsed().as_secs() < end) {
            let seed = first.wrapping_add(cases);
            let (steps, name) = (
                generate(&mut Rng::with_seed(seed), &corpus),
                CaseName(Some(seed)),
            );
            let mut attempt = |steps: &[StepBytes]| {
                cpu.begin(Some(seed));
                memory::begin(Some(seed), self.memory_bytes_max);
                (
                    catch_unwind(AssertUnwindSafe(|| execute(steps))),
                    memory::end(),
                    cpu.end(),
                )
            };
            save(&steps);
            let (Ok(commands), bytes, took) = attempt(&steps) else {
                if file.is_some() {
                    save(&shrink(steps, |steps| attempt(steps).0.is_err()));
                }
                panic!("{name} panicked");
            };
            assert!(
                bytes <= self.memory_bytes_max,
                "{name} allocated {bytes} bytes"
            );
            assert!(took <= self.cpu_max, "{name} took {took:?} of CPU time");
            if coverage.collect() && bytes <= KEPT_BYTES_MAX {
                corpus.push(steps);
            }
            (cases, accepted) = (cases + 1, accepted + commands);
        }
        let (edges, kept) = (coverage.edges(), corpus.len());
        println!(
            "fuzzed {cases} cases, {accepted} accepted commands, {edges} edges, {kept} cases in the corpus"
        );
    }
}

/// Removes the steps that a failure does not need.
fn shrink(
    mut steps: Vec<StepBytes>,
    mut fails: impl FnMut(&[StepBytes]) -> bool,
) -> Vec<StepBytes> {
    for at in (1..steps.len()).rev() {
        let step = steps.remove(at);
        if !fails(&steps) {
            steps.insert(at, step);
        }
    }
    steps
}

fn random_step(rng: &mut Rng) -> StepBytes {
    let mut step = [0; size_of::<StepBytes>()];
    rng.fill(&mut step);
    step
}

fn generate(rng: &mut Rng, corpus: &[Vec<StepBytes>]) -> Vec<StepBytes> {
    if corpus.len() < CORPUS_MIN || rng.u8(..4) == 0 {
        return (0..STEPS).map(|_| random_step(rng)).collect();
    }
    let mut steps = corpus[rng.usize(..corpus.len())].clone();
    for _ in 0..1 << rng.u8(..5) {
        let (at, other) = (rng.usize(..steps.len()), &corpus[rng.usize(..corpus.len())]);
        // Most steps use only their first bytes.
        let byte = usize::from(rng.u8(..) >> rng.u8(..6));
        match rng.u8(..8) {
            0 => steps.insert(at + 1, random_step(rng)),
            1 => steps.insert(at + 1, steps[rng.usize(..steps.len())]),
            2 => {
                let part = other[rng.usize(..other.len())..]
                    .iter()
                    .take(rng.usize(1..8));
                steps.splice(at..=at, part.copied());
            }
            3 if at > 0 => _ = steps.remove(at),
            4 => rng.fill(&mut steps[at][byte..]),
            _ => steps[at][byte] = rng.u8(..),
        }
    }
    steps.truncate(STEPS_MAX);
    steps
}
