//! Runs many seeds, each in its own process, so that a hang or abort fails only that seed.
#![allow(
    clippy::disallowed_methods,
    reason = "this code runs outside the simulation, in real time"
)]

use std::collections::BTreeMap;
use std::io::Read as _;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};

use crate::{Args, careless, follow, hunts};

/// A run counts as hung once it has used this much CPU time, or has used none for this long. Wall-clock time alone is
/// unreliable on a busy machine.
const LIMIT: Duration = Duration::from_secs(300);
/// The unit in which Linux reports a process's CPU time.
const TICK: Duration = Duration::from_millis(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The rare paths that a long run must reach, by their names in the summary.
const RARE_PATHS: [&str; 11] = [
    "early-grant",
    "reservation",
    "deferred-read",
    "wrong-recipient",
    "completed-colocation",
    "completed-split",
    "completed-merge",
    "recover-group",
    "recovered",
    "crowd",
    "compacted-watch",
];
/// The number of seeds from which a run is long.
const LONG_RUN_SEEDS: u64 = 200;
/// The number of seeds from which the share of an outcome is significant.
const OUTCOME_SEEDS_MIN: u64 = 50;

#[derive(Default)]
struct SeedSummary {
    seeds: u64,
    last: u64,
    seconds: u64,
    simulated_ms: u64,
    checked: u64,
    faults: BTreeMap<String, u64>,
    failed: BTreeMap<u64, String>,
}

/// Runs the requested seeds, and prints each failure at once and a summary at the end.
pub(crate) fn run(args: &Args) -> ExitCode {
    let first = args.from.unwrap_or_else(fresh);
    match args.planted.as_deref() {
        None => plain(args, first),
        Some("all") => {
            let names = caucus_planted::ALL.map(|bug| bug.name());
            let found = names.map(|name| match hunts::covered_by(name) {
                Some(guard) => {
                    println!("| {name} | not searched | {guard} |");
                    true
                }
                None => hunt(args, name, first),
            });
            ExitCode::from(u8::from(found.contains(&false)))
        }
        Some(name) => ExitCode::from(u8::from(!hunt(args, name, first))),
    }
}

fn plain(args: &Args, first: u64) -> ExitCode {
    let sum = all(args, None, first);
    let is_unrestricted = args.with.is_empty()
        && !args.basic
        && args.fairness.is_none()
        && !args.cancellations
        && !args.overlaps;
    let unreached = match (is_unrestricted, args.follow) {
        (true, false) if args.operator => sum.unreached(&careless::rare_paths()),
        (true, false) if args.recovery => sum.unreached(careless::RECOVERY_PATHS),
        (true, false) => sum.unreached(&RARE_PATHS),
        (true, true) => sum.unreached(&follow::RARE_PATHS),
        (false, _) => Vec::new(),
    };
    for path in &unreached {
        println!("no seed reached the rare path `{path}`");
    }
    let lacks_recoveries = args.recovery && sum.lacks_recoveries();
    if lacks_recoveries {
        println!("fewer than half of the seeds completed their recovery");
    }
    let hours = Duration::from_millis(sum.simulated_ms).as_secs_f64() / 3600.0;
    if let Some(file) = &args.report {
        let report = json!({
            "seeds": [first, sum.last],
            "seconds": sum.seconds,
            "hours": (hours * 10.0).round() / 10.0,
            "answers": sum.checked,
            "faults": sum.faults,
            "failed": sum.failed.keys().collect::<Vec<_>>(),
        });
        if let Err(error) = std::fs::write(file, report.to_string()) {
            eprintln!("{}: {error}", file.display());
            return ExitCode::from(2);
        }
    }
    println!(
        "{} seeds from {first}, {hours:.1} simulated hours, {} responses checked, {} failed, faults {:?}",
        sum.seeds,
        sum.checked,
        sum.failed.len(),
        sum.faults
    );
    ExitCode::from(u8::from(
        !sum.failed.is_empty() || !unreached.is_empty() || lacks_recoveries,
    ))
}

/// Searches for a planted bug, and returns whether it was found. A seed that also fails without the bug does not count.
fn hunt(args: &Args, name: &str, first: u64) -> bool {
    let sum = all(args, Some(name), first);
    match sum.failed.first_key_value() {
        Some((seed, wrong)) => {
            let wrong: String = wrong.chars().take(160).collect();
            let mut without = SeedSummary::default();
            without.add(
                *seed,
                &one(args, Some(name), false, *seed, &mut String::new()),
            );
            match without.failed.get(seed) {
                Some(wrong) => {
                    println!("| {name} | seed {seed} also fails without the bug | {wrong} |")
                }
                None => println!("| {name} | {} | {wrong} |", seed - first + 1),
            }
            without.failed.is_empty()
        }
        None => {
            println!("| {name} | not found in {} seeds | |", sum.seeds);
            false
        }
    }
}

/// Runs all seeds, or stops at the first failure if a bug is planted.
fn all(args: &Args, planted: Option<&str>, first: u64) -> SeedSummary {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = args.jobs.unwrap_or(cores).max(1);
    let next = AtomicU64::new(first);
    let found = AtomicBool::new(false);
    let begun = Instant::now();
    let is_late = || {
        args.seconds
            .is_some_and(|most| begun.elapsed().as_secs() >= most)
    };
    let sum = Mutex::new(SeedSummary::default());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while !found.load(Ordering::Relaxed) && !is_late() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + args.seeds {
                        return;
                    }
                    let mut journal = String::new();
                    let report = one(args, planted, true, seed, &mut journal);
                    let mut sum = sum.lock().expect("the mutex is not poisoned");
                    sum.add(seed, &report);
                    if let Some(wrong) = sum.failed.get(&seed).filter(|_| planted.is_none()) {
                        print_failure(args, seed, wrong, &journal);
                    }
                    let is_found = planted.is_some() && !sum.failed.is_empty();
                    found.fetch_or(is_found, Ordering::Relaxed);
                }
            });
        }
    });
    let mut sum = sum.into_inner().expect("the mutex is not poisoned");
    sum.seconds = begun.elapsed().as_secs();
    sum
}

fn print_failure(args: &Args, seed: u64, wrong: &str, journal: &str) {
    println!("{journal}seed {seed} failed: {wrong}");
    let program = std::env::args().next().unwrap_or_default();
    let arguments = arguments(args, None, seed).join(" ");
    println!("  repeat it with: {program} {arguments}");
}

/// Returns a fresh seed based on the current time.
fn fresh() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(1, |since| since.as_millis() as u64)
}

/// Returns the arguments that determine the plan of a seed. The search for a bug uses basic plans with the faults that the
/// bug requires, because other faults would replace the workloads and checkers that expose it.
fn arguments(args: &Args, bug: Option<&str>, seed: u64) -> Vec<String> {
    let mut words = format!("--seed {seed} --length {}", args.length);
    if let Some(groups) = args.groups {
        words = format!("{words} --groups {groups}");
    }
    if args.basic || bug.is_some() {
        words.push_str(" --basic");
    }
    if args.follow || bug.is_some_and(hunts::needs_follower) {
        words.push_str(" --follow");
    }
    match args.fairness.or(bug.and_then(hunts::load_for).map(Some)) {
        Some(Some(load)) => words = format!("{words} --fairness {}", load.name()),
        Some(None) => words.push_str(" --fairness"),
        None => {}
    }
    if args.operator || bug.is_some_and(hunts::needs_operator) {
        words.push_str(" --operator");
    }
    if args.recovery || bug.is_some_and(hunts::needs_recovery) {
        words.push_str(" --recovery");
    }
    if args.overlaps || bug.is_some_and(hunts::needs_overlaps) {
        words.push_str(" --overlaps");
    }
    if args.cancellations {
        words.push_str(" --cancellations");
    }
    let aimed = bug.into_iter().flat_map(hunts::faults_for);
    for kind in args.with.iter().copied().chain(aimed) {
        words = format!("{words} --with {}", kind.name());
    }
    words.split(' ').map(str::to_owned).collect()
}

/// Runs one seed with the faults that `bug` requires. The bug itself is planted only if `plants` is set. The lines
/// before the report go to `journal`.
fn one(
    args: &Args,
    bug: Option<&str>,
    plants: bool,
    seed: u64,
    journal: &mut String,
) -> Result<Value, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    command.args(arguments(args, bug, seed));
    command.arg("--keep").arg(&args.keep);
    if let Some(name) = bug.filter(|_| plants) {
        command.args(["--planted", name]);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(|error| error.to_string())?;
    let mut output = child.stdout.take().expect("stdout is piped");
    // A journal may not fit in the pipe buffer.
    let (status, read) = std::thread::scope(|scope| {
        let exit = scope.spawn(|| await_exit(&mut child));
        let read = output.read_to_string(journal);
        (exit.join().expect("the wait does not panic"), read)
    });
    let status = status?;
    read.map_err(|error| error.to_string())?;
    let last = journal.trim_end().rfind('\n').map_or(0, |at| at + 1);
    let line = journal.split_off(last);
    serde_json::from_str(&line).map_err(|_| format!("{status}: {}", line.trim_end()))
}

/// Waits for a run, and kills it if it hangs.
fn await_exit(child: &mut Child) -> Result<ExitStatus, String> {
    let (mut worked, mut since) = (Duration::ZERO, Instant::now());
    loop {
        if let Some(status) = child.try_wait().map_err(|error| error.to_string())? {
            return Ok(status);
        }
        let now = cpu_time(child.id()).unwrap_or(worked);
        if now > worked {
            (worked, since) = (now, Instant::now());
        }
        if worked > LIMIT || since.elapsed() > LIMIT {
            // The child may have just exited.
            let _ = child.kill();
            let _ = child.wait();
            return Err(format!(
                "the run hung after {} s of CPU time",
                worked.as_secs()
            ));
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Returns the CPU time of a process, or `None` if the process does not exist.
fn cpu_time(process: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The parenthesized name may contain spaces. The user and system times follow 11 fields after it.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut ticks = fields.split_whitespace().skip(11).map(str::parse::<u32>);
    Some(TICK * (ticks.next()?.ok()? + ticks.next()?.ok()?))
}

impl SeedSummary {
    /// Returns the rare paths that a long run has missed.
    fn unreached(&self, paths: &[&'static str]) -> Vec<&'static str> {
        let is_missed =
            |path: &&str| self.seeds >= LONG_RUN_SEEDS && !self.faults.contains_key(*path);
        paths.iter().copied().filter(is_missed).collect()
    }

    /// Whether too many recoveries were refused. A product that refuses all of them would violate no rule.
    fn lacks_recoveries(&self) -> bool {
        let completed = self.faults.get(careless::RECOVERY_COMPLETED);
        self.seeds >= OUTCOME_SEEDS_MIN && 2 * completed.copied().unwrap_or(0) < self.seeds
    }

    fn add(&mut self, seed: u64, report: &Result<Value, String>) {
        self.seeds += 1;
        self.last = self.last.max(seed);
        let wrong = match report {
            Ok(report) => {
                self.simulated_ms += report["simulated_ms"].as_u64().unwrap_or(0);
                self.checked += report["checked"].as_u64().unwrap_or(0);
                for (name, count) in report["faults"].as_object().into_iter().flatten() {
                    *self.faults.entry(name.clone()).or_default() += count.as_u64().unwrap_or(0);
                }
                let wrong = report["wrong"].as_array();
                wrong.and_then(|wrong| wrong.first()).map(Value::to_string)
            }
            Err(why) => Some(why.clone()),
        };
        if let Some(wrong) = wrong {
            self.failed.insert(seed, wrong);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn only_a_long_run_must_reach_every_rare_path() {
        let mut sum = SeedSummary::default();
        let reached: BTreeMap<&str, u64> = RARE_PATHS[1..].iter().map(|path| (*path, 1)).collect();
        for seed in 0..LONG_RUN_SEEDS {
            assert!(sum.unreached(&RARE_PATHS).is_empty());
            sum.add(seed, &Ok(json!({ "faults": reached })));
        }
        assert_eq!(sum.unreached(&RARE_PATHS), ["early-grant"]);
    }

    #[test]
    fn a_run_fails_if_most_recoveries_are_refused() {
        let mut sum = SeedSummary::default();
        for (outcome, fails) in [
            ("recovery-refused", true),
            (careless::RECOVERY_COMPLETED, false),
        ] {
            for seed in 0..OUTCOME_SEEDS_MIN {
                sum.add(seed, &Ok(json!({ "faults": { outcome: 1 } })));
            }
            assert_eq!(sum.lacks_recoveries(), fails);
        }
    }

    #[test]
    fn the_printed_command_has_every_option_of_the_plan() {
        let args =
            Args::parse_from("sim --seeds 9 --length 60 --basic --with rot,split".split(' '));
        let expected = "--seed 7 --length 60 --basic --with rot --with split";
        assert_eq!(arguments(&args, None, 7).join(" "), expected);
        for option in [
            "--fairness",
            "--fairness short-leases",
            "--operator",
            "--recovery",
            "--overlaps",
        ] {
            let args = Args::parse_from(format!("sim {option}").split(' '));
            let expected = format!("--seed 7 --length 300 {option}");
            assert_eq!(arguments(&args, None, 7).join(" "), expected);
        }
        let args = Args::parse_from(["sim", "--groups", "30"]);
        let expected = "--seed 7 --length 60 --groups 30";
        assert_eq!(arguments(&args, None, 7).join(" "), expected);
        let args = Args::parse_from(["sim", "--follow"]);
        let expected = "--seed 7 --length 30 --follow";
        assert_eq!(arguments(&args, None, 7).join(" "), expected);
    }
}
