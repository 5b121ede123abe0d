//! Repeats the tests that use real time while all cores are busy, to find those that depend on scheduling.

use std::num::NonZeroU16;
use std::process::{Child, Command, Stdio};

use crate::execution::TestJob;
use crate::pools::Pools;
use crate::schedule::Schedule;
use crate::summary::Summary;
use crate::{Options, binaries};

pub(crate) struct Repetition {
    pub(crate) count: NonZeroU16,
    /// The beginnings of the tests' names.
    patterns: Vec<String>,
}

impl Repetition {
    /// Parses `COUNT [PATTERN]...`.
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Repetition, String> {
        let count = arguments.next().unwrap_or_default();
        let invalid = |_| format!("`{count}` is not a number of repetitions");
        let count = count.parse().map_err(invalid)?;
        let mut patterns: Vec<String> = arguments.collect();
        if patterns.is_empty() {
            patterns.push(String::new());
        }
        Ok(Repetition { count, patterns })
    }

    pub(crate) fn run(&self, schedule: &Schedule, options: &Options) -> Result<Summary, String> {
        let jobs = self.select(schedule, options)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let load: Result<Vec<_>, _> = (0..cores).map(|_| BusyProcess::start()).collect();
        let _load = load.map_err(|error| format!("cannot start a busy process: {error}"))?;
        Ok(Pools::run(schedule, options, |pools| {
            for round in (1..=self.count.get()).map(Some) {
                let jobs = jobs.iter().cloned();
                pools.submit(jobs.map(|job| TestJob { round, ..job }).collect());
            }
            Ok(())
        }))
    }

    /// Builds all tests, and returns those to repeat.
    fn select(&self, schedule: &Schedule, options: &Options) -> Result<Vec<TestJob>, String> {
        let mut jobs = schedule.commands(false, &options.cargo);
        binaries::build(&schedule.builds, options, &mut |more| jobs.extend(more))?;
        jobs.retain(|job| {
            let place = schedule.place(&job.name, options.selection);
            place.is_some_and(|(pool, _)| !schedule.pools[pool].low_priority)
                && self.patterns.iter().any(|it| job.name.starts_with(it))
        });
        let is_unused = |pattern: &&String| !jobs.iter().any(|job| job.name.starts_with(*pattern));
        match self.patterns.iter().find(is_unused) {
            Some(pattern) => Err(format!(
                "`{pattern}` selects no test of this tier that uses real time"
            )),
            None => Ok(jobs),
        }
    }
}

/// A process that occupies a core until it is dropped or the runner ends.
struct BusyProcess(Child);

impl BusyProcess {
    fn start() -> std::io::Result<BusyProcess> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"]);
        command.stdin(Stdio::null()).spawn().map(BusyProcess)
    }
}

impl Drop for BusyProcess {
    fn drop(&mut self) {
        // The process may have received the terminal's interrupt.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
