//! The message census, which counts the peer traffic of a fault-free cluster under a few workloads.
//!
//! The census records no history and runs no checker, so that one thread can simulate a large cluster.

mod cluster;
mod frames;
mod load;
mod rates;
mod round_trips;

use std::panic;
use std::process::{self, ExitCode};
use std::sync::Arc;

use clap::ValueEnum as _;
use serde_json::{Map, Value, json};

pub(crate) use self::cluster::CensusCluster;
use self::cluster::STEP_MS;
pub(crate) use self::frames::FrameCounter;
pub(crate) use self::load::CensusPhase;
use self::load::{CLIENTS_PER_NODE, PhaseLoad};
use crate::entropy;

/// The maximum time for which a workload runs before it is measured, in ms. Routers open their links in this time.
const WARM_UP_MS_MAX: u64 = 200;

/// The parameters of a census.
pub(crate) struct CensusOptions {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) groups: u32,
    /// The phases to measure. An empty list selects all of them.
    pub(crate) phases: Vec<CensusPhase>,
    pub(crate) phase_ms: u64,
    /// Whether to count the round trips of single requests instead.
    pub(crate) round_trips: bool,
}

/// Takes the census and prints it as one line of JSON.
pub(crate) fn run(options: &CensusOptions) -> ExitCode {
    entropy::seed(options.seed);
    // A task would otherwise swallow its panic, and the counts would describe a broken cluster.
    let print_panic = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print_panic(info);
        process::exit(1);
    }));
    let census = match options.round_trips {
        true => round_trips::measure_all(options),
        false => measure_all(options),
    };
    match census {
        Ok(census) => {
            println!("{census}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("the census failed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn measure_all(options: &CensusOptions) -> Result<Value, String> {
    let mut cluster = CensusCluster::start(options, STEP_MS)?;
    let mut phases = Map::new();
    // The order is fixed, because a workload causes background traffic for a few seconds after its end.
    for phase in CensusPhase::value_variants() {
        if options.phases.is_empty() || options.phases.contains(phase) {
            let measured = measure(&mut cluster, *phase, options)?;
            let name = phase.to_possible_value().expect("no phase is hidden");
            phases.insert(name.get_name().to_owned(), measured);
        }
    }
    let (_, map) = cluster.oracle()?;
    Ok(json!({
        "seed": options.seed,
        "nodes": options.nodes,
        "groups": map.groups().len(),
        "vnodes": map.ring().vnodes(),
        "clients_per_node": CLIENTS_PER_NODE,
        "phase_ms": options.phase_ms,
        "phases": phases,
    }))
}

fn measure(
    cluster: &mut CensusCluster,
    phase: CensusPhase,
    options: &CensusOptions,
) -> Result<Value, String> {
    let (oracle, map_before) = cluster.oracle()?;
    let load = Arc::new(PhaseLoad::new(phase, &map_before));
    let mut random = fastrand::Rng::with_seed(options.seed);
    for host in &cluster.hosts {
        load.start(host, &mut random);
    }
    cluster.run_for(options.phase_ms.min(WARM_UP_MS_MAX))?;
    cluster.take_frames();
    load.take_results();
    cluster.run_for(options.phase_ms)?;
    let (mut others, results) = (cluster.take_frames(), load.take_results());
    load.stop();
    let (oracle_after, map_after) = cluster.oracle()?;
    if oracle_after != oracle {
        return Err("the placement leader changed during a phase".to_owned());
    }
    let own = [others.remove(oracle)];
    let map_changes = map_after.epoch().0.saturating_sub(map_before.epoch().0);
    Ok(json!({
        "operations": results.operations,
        "watch_events": results.watch_events,
        "errors": results.errors,
        "map_changes": map_changes,
        "oracle": rates::per_second(&own, options.phase_ms, rates::mean),
        "others_mean": rates::per_second(&others, options.phase_ms, rates::mean),
        "others_max": rates::per_second(&others, options.phase_ms, rates::max),
    }))
}
