//! `caucus-sim` is a deterministic simulator that runs a whole cluster in one thread, driven by a single seed.
//!
//! ```text
//!  seed ─▶ Plan ─▶ World: hosts (runtime, clocks, disk) ─── wire ─── hosts with routers and clients
//!                    ▲ Nemesis: crashes, partitions, pauses, disks    │ Recorder
//!                    └─ step by step ─▶ healed ─▶ judge ◀─────────────┘ caucus-history
//! ```
//!
//! The nodes run the product code: `caucus_node` on the in-memory engine, which loses unsynced data in a crash. Only
//! sockets, disks, clocks and randomness are simulated. The same seed produces the same trace, byte for byte, so the
//! seed reproduces any failure.

mod backups;
mod calm;
mod cancellation;
mod careless;
mod census;
mod clients;
mod contention;
mod crowds;
mod duplicates;
mod entropy;
mod fairness;
mod faults;
mod follow;
mod group_recovery;
mod holds;
mod host;
mod hunts;
mod judge;
mod leaders;
mod ledger;
mod lessees;
mod liveness;
mod lock_liveness;
mod lockers;
mod many;
mod moves;
mod nemesis;
mod offline;
mod plain;
mod plan;
mod repairs;
#[cfg(test)]
mod revocation;
mod rules;
mod run;
mod scan_time;
mod scene;
mod socket;
mod splits;
mod stale_oracle;
mod takers;
mod targeted;
mod trace;
mod tuning;
mod voters;
mod watchers;
mod wire;
mod world;

use std::path::PathBuf;
use std::process::ExitCode;

use caucus_placement::catalog::{GROUPS_MAX, NODES_MAX};
use clap::Parser;
use clap::builder::ArgPredicate;

/// Serializes the unit tests that run a world, because the simulator's wall clock and entropy are global.
#[cfg(test)]
static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// A fast allocator, because allocation dominates the simulator's run time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run deterministic cluster simulations, one per seed.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100, args_override_self = true)]
struct Args {
    /// Single seed to run
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    seeds: u64,
    /// First seed to run; defaults to a fresh seed based on the current time
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// Print every packet, fault and history line
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Duration of the fault injection phase, in simulated seconds; 30 with `--follow`, and 60 with `--groups`
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    #[arg(default_value_if("follow", "true", Some("30")))]
    #[arg(default_value_if("groups", ArgPredicate::IsPresent, Some("60")))]
    length: u64,
    /// Wall-clock time after which no new seed is started, in seconds
    #[arg(long, value_name = "SECONDS")]
    seconds: Option<u64>,
    /// File to which a JSON summary of all seeds is written
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Number of seeds to run in parallel; defaults to the number of cores
    #[arg(long, value_name = "COUNT")]
    jobs: Option<usize>,
    /// Bug to plant in every run, or `all` to try each in turn. With several seeds, the search stops at the first seed
    /// that finds the bug
    #[arg(long, value_name = "NAME")]
    planted: Option<String>,
    /// Fault kinds to include in every run, in addition to those that the seed selects; useful for rare faults
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',', value_parser = faults::SimFaultKind::named)]
    with: Vec<faults::SimFaultKind>,
    /// Draw only the basic faults, and keep the default thresholds; the regression seeds need these plans
    #[arg(long)]
    basic: bool,
    /// Simulate follower mode: the cluster follows a model of etcd, and an operator promotes it
    #[arg(long, conflicts_with = "census")]
    follow: bool,
    /// Run only the fairness phase, with all of its probes; the seed draws the load by default
    #[arg(long, value_name = "LOAD", value_enum)]
    #[arg(conflicts_with_all = ["census", "follow"])]
    fairness: Option<Option<fairness::SteadyLoad>>,
    /// Run only the cancellation phase, with all of its cases
    #[arg(long, conflicts_with_all = ["census", "follow", "fairness"])]
    cancellations: bool,
    /// Simulate a careless operator, who sends random commands and then follows the advice of the status
    #[arg(long, conflicts_with_all = ["census", "follow", "fairness", "cancellations", "with"])]
    operator: bool,
    /// Simulate a careless operator who changes the cluster while a node is down, and then recovers from a lost quorum
    #[arg(long, conflicts_with_all = ["census", "follow", "fairness", "cancellations", "with", "operator"])]
    recovery: bool,
    /// Simulate compactions and routing changes under an idle watch, and the interrupted rollback of a large move
    #[arg(long, conflicts_with_all = ["census", "follow", "fairness", "cancellations", "with", "operator", "recovery"])]
    overlaps: bool,
    /// Directory in which the histories of failed runs are saved
    #[arg(long, value_name = "DIR", default_value = "target/sim")]
    keep: PathBuf,
    /// Count the peer traffic of a fault-free cluster with this many nodes, and print it as JSON
    #[arg(long, value_name = "NODES", value_parser = clap::value_parser!(u32).range(3..=NODES_MAX as i64))]
    #[arg(conflicts_with_all = ["seeds", "trace", "length", "report", "planted", "with", "basic"])]
    census: Option<u32>,
    /// Number of data groups; a seed draws 2 to 6 by default, and a census has one per node. The run omits the fairness
    /// and cancellation phases, which have their own clusters
    #[arg(long, value_name = "COUNT")]
    #[arg(conflicts_with_all = ["follow", "fairness", "cancellations", "operator", "recovery", "overlaps"])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(GROUPS_MAX)))]
    groups: Option<u32>,
    /// Phases of the census; defaults to all
    #[arg(long, value_name = "PHASE,…", requires = "census")]
    #[arg(value_enum, value_delimiter = ',')]
    phases: Vec<census::CensusPhase>,
    /// Duration of each phase of the census, in simulated milliseconds
    #[arg(long, value_name = "MS", default_value_t = 2000, requires = "census")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    phase_ms: u64,
    /// Count the sequential round trips of single requests in the census, instead of the frames
    #[arg(long, requires = "census", conflicts_with_all = ["phases", "phase_ms"])]
    round_trips: bool,
}

/// The seed of a census without `--seed`.
const CENSUS_SEED: u64 = 1;

/// The environment variable that sends the simulated nodes' logs to standard error. It has the syntax of `RUST_LOG`.
const LOG: &str = "CAUCUS_SIM_LOG";

fn main() -> ExitCode {
    let args = Args::parse();
    let planted = args.planted.as_deref().and_then(caucus_planted::Bug::named);
    let is_known =
        planted.is_some() || (args.planted.as_deref() == Some("all") && args.seed.is_none());
    if args.planted.is_some() && !(caucus_planted::COMPILED_IN && is_known) {
        return unknown_bug();
    }
    let unfit = args.with.iter().find(|kind| !follow::applies(**kind));
    if let Some(kind) = unfit.filter(|_| args.follow) {
        eprintln!("the fault `{}` does not apply to a follower", kind.name());
        return ExitCode::from(2);
    }
    let Some(seed) = args.seed.or(args.census.and(Some(CENSUS_SEED))) else {
        return many::run(&args);
    };
    if std::env::var_os(LOG).is_some() {
        let filter = tracing_subscriber::EnvFilter::from_env(LOG);
        let log = tracing_subscriber::fmt().with_env_filter(filter);
        let log = log.with_timer(trace::LogTime).with_ansi(false);
        log.with_writer(std::io::stderr).init();
    }
    if let Some(nodes) = args.census {
        return census::run(&census::CensusOptions {
            seed,
            nodes: nodes as usize,
            groups: args.groups.unwrap_or(nodes),
            phases: args.phases,
            phase_ms: args.phase_ms,
            round_trips: args.round_trips,
        });
    }
    let report = run::run(run::RunOptions {
        seed,
        planted,
        length: args.length * 1000,
        groups: args.groups,
        with: args.with,
        is_basic: args.basic,
        follows: args.follow,
        only_fairness: args.fairness.is_some(),
        load: args.fairness.flatten(),
        only_cancellations: args.cancellations,
        has_careless_operator: args.operator,
        has_recovery: args.recovery,
        has_overlaps: args.overlaps,
        traces: args.trace,
        keep: args.keep,
    });
    println!("{}", report.value);
    ExitCode::from(u8::from(!report.is_ok))
}

fn unknown_bug() -> ExitCode {
    if caucus_planted::COMPILED_IN {
        let names = caucus_planted::ALL.map(|bug| bug.name());
        eprintln!("unknown bug; expected one of: {}", names.join(", "));
    } else {
        eprintln!(
            "this binary was built without planted bugs; build it with `deploy/local/build caucus-sim`"
        );
    }
    ExitCode::from(2)
}
