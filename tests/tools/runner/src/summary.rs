//! Reports the progress of a run, and its result.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

use crate::Options;
use crate::execution::{FinishedJob, Verdict};

/// A test that passes faster than this gets no line of its own.
const REPORTED_FROM: Duration = Duration::from_secs(5);
/// The number of lines that the summary shows from the end of a failed test's output.
const LOG_LINES_MAX: usize = 200;

pub(crate) struct Summary {
    start: Instant,
    finished: Vec<FinishedJob>,
    /// The number of selected tests so far.
    pub(crate) submitted: usize,
    /// The number of tests that belong to another tier or sample.
    pub(crate) omitted: usize,
    /// The failures of the run itself.
    pub(crate) errors: Vec<String>,
}

impl Default for Summary {
    fn default() -> Summary {
        Summary {
            start: Instant::now(),
            finished: Vec::new(),
            submitted: 0,
            omitted: 0,
            errors: Vec::new(),
        }
    }
}

impl Summary {
    pub(crate) fn add(&mut self, job: FinishedJob, options: &Options) {
        // An interrupted run keeps these lines. `print` sorts them, and reports a file that it cannot write.
        let durations = File::options().append(true).open(options.durations());
        let _ = durations.and_then(|mut file| writeln!(file, "{}", line(&job)));
        if job.verdict != Verdict::Passed || job.duration >= REPORTED_FROM {
            let (elapsed, done) = (self.start.elapsed().as_secs(), self.finished.len() + 1);
            let (minutes, seconds) = (elapsed / 60, elapsed % 60);
            println!(
                "{minutes:2}:{seconds:02} {done:4}/{:<4} {}",
                self.submitted,
                line(&job)
            );
        }
        self.finished.push(job);
    }

    /// Prints the output of the failed tests, and then the summary. Returns whether the run has passed.
    pub(crate) fn print(mut self, options: &Options) -> bool {
        self.finished.sort_by_key(|job| Reverse(job.duration));
        let (mut listed, mut failed, mut skipped) = (String::new(), 0, 0);
        for job in &self.finished {
            match &job.verdict {
                Verdict::Passed => {}
                Verdict::Skipped(why) => {
                    skipped += 1;
                    let _ = writeln!(listed, "{}: {why}", line(job));
                }
                Verdict::Failed(why) => {
                    failed += 1;
                    print_log(job);
                    let _ = writeln!(listed, "{}: {why}; see {}", line(job), job.log.display());
                }
            }
        }
        let durations = options.durations();
        let all: String = self.finished.iter().map(|job| line(job) + "\n").collect();
        let written = std::fs::write(&durations, all).err();
        self.errors
            .extend(written.map(|error| format!("{}: {error}", durations.display())));

        println!("\n== Summary after {} s", self.start.elapsed().as_secs());
        self.print_cpu_time();
        println!(
            "{} lists the duration and the CPU time of each test.",
            durations.display()
        );
        if self.omitted > 0 {
            println!(
                "`.ci/run --full` runs {} more tests and checks.",
                self.omitted
            );
        }
        if let Some(seed) = caucus_sample::seed() {
            println!(
                "{}={seed} repeats the sample of this run.",
                caucus_sample::SEED_VARIABLE
            );
        }
        print!("{listed}");
        if let Some(repetition) = &options.repetition {
            for (name, failures) in self.failures_by_test() {
                println!("failed in {failures} of {} runs: {name}", repetition.count);
            }
        }
        self.errors
            .iter()
            .for_each(|error| println!("error: {error}"));
        let passed = self.finished.len() - failed - skipped;
        let failed = failed + self.errors.len();
        println!("{passed} passed, {failed} failed, {skipped} skipped");
        failed == 0
    }

    fn print_cpu_time(&self) {
        let seconds = |uses_cargo: bool| {
            let jobs = self
                .finished
                .iter()
                .filter(|job| job.uses_cargo == uses_cargo);
            jobs.map(|job| job.cpu_time).sum::<Duration>().as_secs()
        };
        println!(
            "CPU time: {} s in tests, and {} s in commands that compile.",
            seconds(false),
            seconds(true)
        );
    }

    fn failures_by_test(&self) -> BTreeMap<&str, usize> {
        let mut failures = BTreeMap::new();
        for job in &self.finished {
            if matches!(job.verdict, Verdict::Failed(_)) {
                *failures.entry(&job.name[..]).or_default() += 1;
            }
        }
        failures
    }
}

fn line(job: &FinishedJob) -> String {
    let word = match job.verdict {
        Verdict::Passed => "ok",
        Verdict::Skipped(_) => "skipped",
        Verdict::Failed(_) => "FAILED",
    };
    format!(
        "{word:7} {:6.1} s {:7.2} CPU s  {}",
        job.duration.as_secs_f64(),
        job.cpu_time.as_secs_f64(),
        job.name
    )
}

fn print_log(job: &FinishedJob) {
    let output = std::fs::read(&job.log).unwrap_or_default();
    let output = String::from_utf8_lossy(&output);
    let lines: Vec<&str> = output.lines().collect();
    let tail = &lines[lines.len().saturating_sub(LOG_LINES_MAX)..];
    println!("\n== Output of {}\n{}", job.name, tail.join("\n"));
}
