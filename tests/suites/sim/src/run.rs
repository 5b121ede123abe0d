//! Runs one seed, from the first step to the verdict.

use std::panic;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use caucus_history::history::Type;
use caucus_planted::Mark;
use serde_json::{Value, json};

use crate::calm::CalmPeriods;
use crate::cancellation;
use crate::careless;
use crate::crowds;
use crate::entropy;
use crate::fairness::{self, FairnessOptions, SteadyLoad};
use crate::faults::SimFaultKind;
use crate::follow;
use crate::group_recovery;
use crate::judge;
use crate::liveness;
use crate::nemesis::Nemesis;
use crate::offline::OfflineRecoveries;
use crate::plan::SimPlan;
use crate::trace::Trace;
use crate::world::SimWorld;

/// The time within which a new cluster must serve requests, in ms.
const START_LIMIT: u64 = 60_000;

/// The panics from anywhere in the process, which tasks would otherwise swallow.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The parameters of one run.
pub(crate) struct RunOptions {
    pub(crate) seed: u64,
    /// The duration of the fault injection phase, in ms.
    pub(crate) length: u64,
    /// The number of data groups, unless the seed draws it.
    pub(crate) groups: Option<u32>,
    /// The faults to include regardless of the seed.
    pub(crate) with: Vec<SimFaultKind>,
    /// Whether the run keeps its basic plan.
    pub(crate) is_basic: bool,
    /// Whether the run is the scenario of follower mode.
    pub(crate) follows: bool,
    /// Whether the run consists of the fairness phase.
    pub(crate) only_fairness: bool,
    /// The load of that phase, unless the seed draws it.
    pub(crate) load: Option<SteadyLoad>,
    /// Whether the run consists of the cancellation phase.
    pub(crate) only_cancellations: bool,
    /// Whether the run is the scenario of the careless operator.
    pub(crate) has_careless_operator: bool,
    /// Whether the run is that operator's recovery scenario.
    pub(crate) has_recovery: bool,
    /// Whether the run is the scenario of overlaps.
    pub(crate) has_overlaps: bool,
    /// The bug to plant.
    pub(crate) planted: Option<caucus_planted::Bug>,
    /// Whether to print the trace.
    pub(crate) traces: bool,
    /// The directory in which the history of a failed run is saved.
    pub(crate) keep: PathBuf,
}

/// The report of a run.
#[derive(Debug)]
pub(crate) struct SeedReport {
    pub(crate) value: Value,
    pub(crate) is_ok: bool,
}

/// Runs a seed in a new thread, so that all thread-local state starts fresh.
pub(crate) fn run(order: RunOptions) -> SeedReport {
    entropy::seed(order.seed);
    caucus_planted::plant(order.planted);
    panic::set_hook(Box::new(|info| {
        let mut panics = PANICS
            .lock()
            .unwrap_or_else(|poisoned| poisoned.into_inner());
        panics.push(info.to_string());
    }));
    let running = std::thread::spawn(move || simulate_phases(&order));
    match running.join() {
        Ok(report) => report,
        Err(_) => {
            let panics = PANICS
                .lock()
                .unwrap_or_else(|poisoned| poisoned.into_inner());
            SeedReport {
                value: json!({"wrong": *panics}),
                is_ok: false,
            }
        }
    }
}

fn simulate_phases(order: &RunOptions) -> SeedReport {
    if order.has_careless_operator || order.has_recovery {
        let trace = Trace::new(order.traces);
        let (world, checked) = careless::simulate(order, trace);
        return report(&world, json!({ "checked": checked }));
    }
    if order.has_overlaps {
        let world = fairness::simulate_overlaps(order.seed, Trace::new(order.traces));
        return report(&world, json!({}));
    }
    if order.only_fairness {
        return simulate_fairness(order);
    }
    if order.only_cancellations {
        return simulate_cancellations(order.seed, true, json!({ "seed": order.seed }));
    }
    let mut report = simulate(order);
    let has_later_phases = !order.is_basic && order.groups.is_none();
    if report.is_ok && has_later_phases && !order.follows {
        let phase = simulate_fairness(order);
        report.is_ok = phase.is_ok;
        report.value["wrong"] = phase.value["wrong"].clone();
        report.value["faults"]["fairness"] = json!(1);
        report.value["fairness"] = phase.value;
    }
    let is_exhaustive = order.with.contains(&SimFaultKind::Cancellation);
    if report.is_ok && !order.follows && (is_exhaustive || has_later_phases) {
        return simulate_cancellations(order.seed, is_exhaustive, report.value);
    }
    report
}

/// Runs the cancellation phase, and adds its result to the report of the earlier phases.
fn simulate_cancellations(seed: u64, is_exhaustive: bool, mut value: Value) -> SeedReport {
    let checked = cancellation::check(seed, is_exhaustive);
    let mut wrong = take_panics();
    match checked {
        Ok(points) => value["faults"]["cancellation"] = json!(points),
        Err(why) => wrong.push(why),
    }
    value["wrong"] = json!(wrong);
    let is_ok = wrong.is_empty();
    SeedReport { value, is_ok }
}

fn take_panics() -> Vec<String> {
    let mut panics = PANICS
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    std::mem::take(&mut *panics)
}

fn simulate_fairness(order: &RunOptions) -> SeedReport {
    let options = FairnessOptions {
        seed: order.seed,
        load: order.load,
        is_abridged: !order.only_fairness,
    };
    let (world, details) = fairness::simulate(&options, Trace::new(order.traces));
    report(&world, details)
}

fn simulate(order: &RunOptions) -> SeedReport {
    let mut plan = SimPlan::basic(order.seed, order.length);
    plan.groups = order.groups.unwrap_or(plan.groups);
    let plan = if order.is_basic {
        plan
    } else {
        plan.extended()
    };
    let with = order.with.iter().copied();
    let plan = with.fold(plan, SimPlan::with);
    let trace = Trace::new(order.traces);
    if order.follows {
        let (world, checked) = follow::simulate(plan, trace);
        return report(&world, json!({ "checked": checked }));
    }
    trace.record_event(0, format!("{plan:?}"));
    let mut world = SimWorld::new(plan, trace);
    (world.scene.records_compactions).store(true, std::sync::atomic::Ordering::Relaxed);
    crowds::install(&mut world);
    let names: Vec<&str> = world.plan.kinds.iter().map(|kind| kind.name()).collect();
    let rates = world.plan.rates.iter().any(|rate| *rate != 1000);
    // The time-based checkers must know about clock drift.
    let clocks: &[&str] = if rates { &["clock-rate"] } else { &[] };
    let header = json!({
        "seed": order.seed, "faults": names, "nemesis": clocks, "least": {"all": 50, "after": 5, "placed": 5},
    });
    world
        .scene
        .recorder
        .record_event(Type::Info, "harness", "header", header);
    for host in &mut world.hosts {
        host.boot();
    }
    let responses = |world: &SimWorld| world.scene.recorder.count("txn", Type::Ok);
    if !world.wait(START_LIMIT, |world| responses(world) > 0) {
        world.fail("the cluster did not start serving");
    }
    let mut nemesis = Nemesis::new(order.seed);
    let mut recoveries = OfflineRecoveries::new(order.seed);
    let length = world.plan.length;
    let mut end = length;
    if world.plan.recovers_groups() {
        inject_until(&mut world, &mut nemesis, &mut recoveries, length / 2);
        group_recovery::inject(&mut world);
        end = world.now + length / 2;
    }
    inject_until(&mut world, &mut nemesis, &mut recoveries, end);
    if rates {
        record_clock_drift(&world);
    }
    if world.wrong.is_empty() {
        judge::end(&mut world);
        recoveries.check(&mut world);
        look(&mut world);
    }
    if world.wrong.is_empty() && world.plan.recovers_groups() {
        group_recovery::judge(&mut world);
    } else if world.wrong.is_empty() {
        world.longest_outage = liveness::check(&mut world);
        look(&mut world);
    }
    verdict(world, order)
}

/// Clock drift lasts for the whole run. It is recorded as ending with the other faults, so that the coverage checker can
/// count the responses after the last fault.
fn record_clock_drift(world: &SimWorld) {
    for step in ["begin", "end"] {
        let recorder = &world.scene.recorder;
        recorder.record_event(Type::Info, "nemesis", "clock-rate", json!({"step": step}));
    }
}

/// Injects faults until `end`, and then heals them.
fn inject_until(
    world: &mut SimWorld,
    nemesis: &mut Nemesis,
    recoveries: &mut OfflineRecoveries,
    end: u64,
) {
    let mut calm = CalmPeriods::default();
    while world.now < end && world.wrong.is_empty() {
        nemesis.act(world);
        recoveries.act(world);
        crowds::disturb(world);
        calm.observe(world, !nemesis.active.is_empty());
        world.step();
        look(world);
    }
    // The later phases inject faults without the nemesis.
    calm.observe(world, true);
    nemesis.heal(world);
}

/// Fails the run if a process has exited unexpectedly or panicked.
pub(crate) fn look(world: &mut SimWorld) {
    let ended: Vec<String> = world
        .hosts
        .iter()
        .enumerate()
        .filter_map(|(host, process)| Some(format!("host {host} exited: {}", process.ended()?)))
        .collect();
    for why in ended.into_iter().chain(take_panics()) {
        world.fail(why);
    }
}

fn verdict(mut world: SimWorld, order: &RunOptions) -> SeedReport {
    let history = world.scene.recorder.history();
    let checked = caucus_history::check(&history);
    let shown = if world.may_have_lost { 0 } else { 20 };
    for violation in checked.violations.iter().take(shown) {
        world.fail(violation.to_string());
    }
    for line in &history.lines {
        let line = serde_json::to_string(line).expect("failed to serialize a history line");
        world.trace.record_event(line.len() as u64, line);
    }
    let mut kept = None;
    if !world.wrong.is_empty() {
        let file = order.keep.join(format!("sim-{}.jsonl", order.seed));
        let written = std::fs::create_dir_all(&order.keep)
            .and_then(|()| std::fs::write(&file, history.to_text()));
        kept = written.is_ok().then(|| file.display().to_string());
    }
    let colocated = world.scene.contention.colocated.load(Ordering::Relaxed);
    let reached = [
        ("completed-colocation", colocated),
        ("early-grant", Mark::EarlyGrant.count()),
        ("reservation", Mark::Reservation.count()),
        ("deferred-read", Mark::DeferredRead.count()),
        ("wrong-recipient", Mark::WrongRecipient.count()),
    ];
    world
        .faults
        .extend(reached.into_iter().filter(|(_, count)| *count > 0));
    let details = json!({
        "lines": history.lines.len(),
        "answers": history.operations().iter().filter(|o| o.outcome == caucus_history::Outcome::Ok).count(),
        "checked": checked.responses,
        "placed": checked.placed,
        "longest_outage_ms": world.longest_outage,
        "history": kept,
    });
    report(&world, details)
}

/// Adds the fields that all scenarios share to those of one scenario.
fn report(world: &SimWorld, mut value: Value) -> SeedReport {
    let (digest, packets) = world.trace.digest();
    value["seed"] = json!(world.plan.seed);
    value["groups"] = json!(world.plan.groups);
    value["simulated_ms"] = json!(world.now);
    value["packets"] = json!(packets);
    value["faults"] = json!(world.faults);
    value["trace"] = json!(format!("{digest:016x}"));
    value["wrong"] = json!(world.wrong);
    let is_ok = world.wrong.is_empty();
    SeedReport { value, is_ok }
}
